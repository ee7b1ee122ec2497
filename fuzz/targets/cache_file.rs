//! Any bytes as damage to a cache file, with or without new checksums: the file is refused, or serves only right bytes.
#![no_main]
use std::sync::LazyLock;

use libfuzzer_sys::fuzz_target;

#[path = "../../crates/cache/tests/damaged_files/checks.rs"]
mod checks;

static SAMPLE: LazyLock<checks::Sample> = LazyLock::new(checks::Sample::new);

fuzz_target!(|bytes: &[u8]| {
    SAMPLE.check(bytes);
});
