//! The file that all bodies are parts of. The object `/ANYTHING/SIZE/N` has the SIZE bytes from N * SIZE on, modulo the file's length.
//!
//! An object that would reach beyond the end of the file ends with it instead.
use std::fs::File;
use std::io::{self, Write};
use std::path::Path;

use rustix::fs::{Advice, fadvise};

use crate::sys::Mapping;

pub const KIB: u64 = 1 << 10;
pub const MIB: u64 = 1 << 20;
pub const GIB: u64 = 1 << 30;

/// The file from which all bodies are taken, locked in memory.
pub struct DataFile {
    pub file: File,
    mapping: Mapping,
}

impl DataFile {
    /// Writes `len` random bytes, a multiple of 1 MiB.
    pub fn create(path: &Path, len: u64) -> io::Result<Self> {
        let mut file = File::create(path)?;
        let mut block = vec![0; MIB as usize];
        let mut state = 1_u64;
        for _ in 0..len / MIB {
            for word in block.as_chunks_mut::<8>().0 {
                state = state
                    .wrapping_mul(6_364_136_223_846_793_005)
                    .wrapping_add(1_442_695_040_888_963_407);
                word.copy_from_slice(&(state ^ state >> 29).to_le_bytes());
            }
            file.write_all(&block)?;
        }
        file.sync_data()?;
        // So that it is read again into large folios.
        fadvise(&file, 0, None, Advice::DontNeed)?;
        Self::open(path)
    }

    pub fn open(path: &Path) -> io::Result<Self> {
        let file = File::open(path)?;
        Ok(Self { mapping: Mapping::resident(&file)?, file })
    }

    pub fn bytes(&self, at: u64, len: u64) -> &[u8] {
        &self.mapping.bytes()[at as usize..][..len as usize]
    }

    /// Where an object begins in the file.
    pub fn start_of(&self, size: u64, number: u64) -> u64 {
        let len = self.mapping.bytes().len() as u64;
        (number * size % len).min(len.saturating_sub(size))
    }
}

/// Formats a size, such as `64 KiB`.
pub fn size_name(bytes: u64) -> String {
    let (unit, name) = [(GIB, "GiB"), (MIB, "MiB")]
        .into_iter()
        .find(|(unit, _)| bytes >= *unit)
        .unwrap_or((KIB, "KiB"));
    format!("{} {name}", bytes / unit)
}
