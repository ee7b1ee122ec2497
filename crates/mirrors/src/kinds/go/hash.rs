//! The `h1:` hash of `go.sum`: the SHA-256 of a list with the SHA-256 and the name of each unpacked file, sorted by name.
use std::io::{self, Read};

use data_encoding::{BASE64, HEXLOWER};
use zip::ZipReadOptions;
use zip::read::{ArchiveOffset, Config};
use zip::unstable::read::ZipIterable;

use crate::preset::ReadSeek;
use crate::sha256::Sha256;

pub(super) const HASH_PREFIX: &str = "h1:";

/// Go's limit on a `go.mod`.
const MAX_MANIFEST_BYTES: u64 = 16 << 20;
/// Go's limit on a module, both packed and unpacked.
const MAX_MODULE_BYTES: u64 = 500 << 20;
/// Maximum size of the list of an archive's files, which is held in memory. It has room for about 300,000.
const MAX_LIST_BYTES: u64 = 64 << 20;
const READ_BYTES: usize = 64 << 10;

/// The name of a file, and the SHA-256 of its content.
type HashedFile = (Vec<u8>, [u8; 32]);

/// The bytes that remain of one limit.
struct Allowance {
    limit: u64,
    remaining: u64,
    /// What is limited, for the message.
    subject: &'static str,
}

impl Allowance {
    fn new(limit: u64, subject: &'static str) -> Self {
        Self { limit, remaining: limit, subject }
    }

    fn spend(&mut self, bytes: u64) -> io::Result<()> {
        self.remaining = self.remaining.checked_sub(bytes).ok_or_else(|| {
            io::Error::other(format!("{} has more than {} MiB", self.subject, self.limit >> 20))
        })?;
        Ok(())
    }
}

pub(super) fn hash_manifest(file: &mut dyn Read) -> io::Result<String> {
    let mut allowance = Allowance::new(MAX_MANIFEST_BYTES, "the go.mod");
    let digest = digest_of(file, &mut vec![0; READ_BYTES], &mut allowance)?;
    Ok(hash_list(vec![(b"go.mod".to_vec(), digest)]))
}

pub(super) fn hash_archive(file: &mut dyn ReadSeek) -> io::Result<String> {
    // Entries may share their packed bytes, so the archive's length does not bound the work.
    let mut packed = Allowance::new(MAX_MODULE_BYTES, "the archive");
    let mut unpacked = Allowance::new(MAX_MODULE_BYTES, "the unpacked module");
    let mut list = Allowance::new(MAX_LIST_BYTES, "the list of the module's files");
    let config = Config { archive_offset: ArchiveOffset::Known(0) };
    let mut archive = ZipIterable::try_new(file, config)?;
    let entries = archive.files()?;
    let mut buffer = vec![0; READ_BYTES];
    let mut files = Vec::new();
    while let Some(entry) = entries.next() {
        let entry = entry?;
        let name = entry.name_raw().to_vec();
        // Such a name could pass for two lines of the list.
        if name.contains(&b'\n') {
            return Err(io::Error::other("the name of a file in the archive has a line break"));
        }
        list.spend((name.len() + size_of::<HashedFile>()) as u64)?;
        packed.spend(entry.compressed_size())?;
        let mut content = entry.with_reader(entries.reader_mut(), ZipReadOptions::new())?;
        files.push((name, digest_of(&mut content, &mut buffer, &mut unpacked)?));
    }
    Ok(hash_list(files))
}

fn digest_of(
    content: &mut dyn Read,
    buffer: &mut [u8],
    allowance: &mut Allowance,
) -> io::Result<[u8; 32]> {
    let mut hasher = Sha256::new();
    loop {
        let len = content.read(buffer)?;
        if len == 0 {
            return Ok(hasher.finalize());
        }
        allowance.spend(len as u64)?;
        hasher.update(&buffer[..len]);
    }
}

fn hash_list(mut files: Vec<HashedFile>) -> String {
    files.sort_unstable();
    let mut hasher = Sha256::new();
    for (name, digest) in &files {
        for part in [HEXLOWER.encode(digest).as_bytes(), b"  ", name, b"\n"] {
            hasher.update(part);
        }
    }
    format!("{HASH_PREFIX}{}", BASE64.encode(&hasher.finalize()))
}
