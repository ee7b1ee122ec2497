//! Any bytes as a configuration file.
#![no_main]
use libfuzzer_sys::fuzz_target;

#[path = "../../../crates/straightway/tests/proxy/mutations/checks.rs"]
mod checks;

fuzz_target!(|bytes: &[u8]| checks::settings(bytes));
