//! Any bytes as a request target, sent to a node with private paths.
#![no_main]
use std::sync::LazyLock;

use libfuzzer_sys::fuzz_target;

#[path = "../../../crates/straightway/tests/proxy/mutations/checks.rs"]
mod checks;

static SITE: LazyLock<checks::Site> = LazyLock::new(checks::Site::start);

fuzz_target!(|bytes: &[u8]| SITE.rights(bytes));
