//! The bytes of the model: one random block, repeated.
use std::fs::File;
use std::io::{self, Write};
use std::net::TcpStream;
use std::ops::Range;

use ring::digest::{Context, SHA256};
use rustix::fs::{MemfdFlags, memfd_create, sendfile};

/// The length of the repeated block. It is odd, so that a part or slice in the wrong place has other bytes.
const BLOCK_BYTES: u64 = (1 << 20) + 4099;

pub struct Model {
    pub len: u64,
    block: Vec<u8>,
    /// A file with a copy of the block, for `sendfile`.
    file: File,
}

impl Model {
    pub fn new(len: u64) -> io::Result<Self> {
        let next =
            |state: &u64| Some(state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1));
        let states = std::iter::successors(Some(1), next).take(BLOCK_BYTES as usize);
        let block: Vec<u8> = states.map(|state| (state >> 56) as u8).collect();
        let mut file = File::from(memfd_create("block", MemfdFlags::CLOEXEC)?);
        file.write_all(&block)?;
        Ok(Self { len, block, file })
    }

    /// Computes the SHA-256 of the model, in hexadecimal digits.
    pub fn sha256(&self) -> String {
        let mut hasher = Context::new(&SHA256);
        in_block(0..self.len).for_each(|run| hasher.update(&self.block[run]));
        hasher.finish().as_ref().iter().map(|byte| format!("{byte:02x}")).collect()
    }

    pub fn has_at(&self, offset: u64, bytes: &[u8]) -> bool {
        let mut rest = bytes;
        in_block(offset..offset + bytes.len() as u64)
            .all(|run| rest.split_off(..run.len()) == Some(&self.block[run]))
    }

    pub fn send(&self, range: Range<u64>, socket: &TcpStream) -> io::Result<()> {
        for run in in_block(range) {
            let mut at = run.start as u64;
            let end = run.end as u64;
            while at < end {
                let left = (end - at) as usize;
                sendfile(socket, &self.file, Some(&mut at), left)?;
            }
        }
        Ok(())
    }
}

/// The runs of the block that make up a range of the model.
fn in_block(Range { mut start, end }: Range<u64>) -> impl Iterator<Item = Range<usize>> {
    std::iter::from_fn(move || {
        let at = start % BLOCK_BYTES;
        let len = (end - start).min(BLOCK_BYTES - at);
        start += len;
        (len > 0).then_some(at as usize..(at + len) as usize)
    })
}
