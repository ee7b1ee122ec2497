//! Requests of a hostile client of S3. The input has a line `METHOD TARGET`, and then lines of headers.
#![no_main]
use libfuzzer_sys::fuzz_target;

#[path = "../../crates/s3/tests/protocol/any_request.rs"]
mod any_request;

fuzz_target!(|input: &[u8]| any_request::check(&String::from_utf8_lossy(input)));
