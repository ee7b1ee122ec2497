//! Hostile wheels, source archives, npm tarballs and Go modules, their metadata, and the bodies that upload them.
#![no_main]
use libfuzzer_sys::fuzz_target;

#[path = "../../crates/mirrors/tests/mirrors/any_package.rs"]
mod any_package;
#[expect(dead_code, reason = "the tests use the rest")]
#[path = "../../crates/mirrors/tests/mirrors/packing.rs"]
mod packing;

fuzz_target!(|input: &[u8]| any_package::check(input));
