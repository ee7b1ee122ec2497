//! Any bytes as all that an origin sends.
#![no_main]
use std::sync::LazyLock;

use libfuzzer_sys::fuzz_target;

#[path = "../../../crates/straightway/tests/proxy/mutations/checks.rs"]
mod checks;

static SITE: LazyLock<checks::Site> = LazyLock::new(checks::Site::start);

fuzz_target!(|bytes: &[u8]| SITE.response(bytes));
