//! The content that a crash would leave in a file that is still being written.
use std::fs::File;
use std::io::{Read, Seek, SeekFrom, Write};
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

/// Gives an existing file this content. Only the parts that differ are written, so that the next flush is short.
pub fn restore_image(path: &Path, image: &[u8]) {
    const PART_BYTES: usize = 64 << 10;
    let mut file = File::options().read(true).write(true).open(path).expect("opened");
    file.set_len(image.len() as u64).expect("resized");
    let mut buffer = vec![0; PART_BYTES];
    for (number, wanted) in image.chunks(PART_BYTES).enumerate() {
        let found = &mut buffer[..wanted.len()];
        file.read_exact(found).expect("read");
        if *found != *wanted {
            file.seek(SeekFrom::Start((number * PART_BYTES) as u64)).expect("an offset");
            file.write_all(wanted).expect("written");
        }
    }
}
