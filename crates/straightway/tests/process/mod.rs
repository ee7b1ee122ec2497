//! What the tests of real processes share.
#![allow(dead_code, unused_imports, unreachable_pub, reason = "each test binary uses a part of it")]
use std::process::{Command, Stdio};

pub use straightway_testing::Node;
pub use straightway_testing::http::{Answer, Client};
use straightway_testing::random_bytes;

/// Bytes that only this key, version and offset have: any mix-up shows.
pub fn body_of(key: &str, version: u64, len: usize) -> Vec<u8> {
    let mut seed = 0xcbf2_9ce4_8422_2325u64 ^ version.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    for byte in key.bytes() {
        seed = (seed ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
    }
    random_bytes(seed, len)
}

/// Runs a shell command, and returns its error output if it fails.
pub fn sh(command: &str) -> Result<(), String> {
    let output = Command::new("sh").args(["-c", command]).stdin(Stdio::null()).output();
    let output = output.map_err(|error| error.to_string())?;
    if output.status.success() {
        return Ok(());
    }
    Err(String::from_utf8_lossy(&output.stderr).trim().to_owned())
}
