//! The content that a crash would leave in a file that is still being written.
use std::path::Path;

use crate::waiting::wait_until;

/// Returns the file of a running cache as it was at one instant, which is what a killed process leaves.
///
/// One read is not enough, because the cache's threads write meanwhile. It can see both checkpoints half written, although they
/// never are at the same time. Two equal reads show the file as it was between them.
pub fn crash_image(path: &Path) -> Vec<u8> {
    let read = || std::fs::read(path).expect("the file is read");
    let mut image = Vec::new();
    wait_until("two equal reads of the file", || {
        image = read();
        image == read()
    });
    image
}
