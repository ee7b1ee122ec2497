//! Takes files of metadata out of zip and gzipped tar archives, within limits on time and memory.
use std::cell::Cell;
use std::io::{self, Read, Seek, SeekFrom};

use flate2::read::MultiGzDecoder;
use zip::ZipReadOptions;
use zip::read::{ArchiveOffset, Config};
use zip::unstable::read::ZipIterable;

use super::error::ArchiveFault;
use crate::digest::{Algorithm, Digest, Hasher};

/// How many bytes [`is_package_file`] needs.
pub const SIGNATURE_BYTES: u64 = 512;

const MAX_ENTRIES: u64 = 250_000;
/// Maximum total length of the extracted files, which are held in memory.
const MAX_EXTRACTED_BYTES: u64 = 16 << 20;
/// Maximum number of bytes that are read from a zip archive: its directory, and the extracted files.
const MAX_ZIP_READ_BYTES: u64 = 128 << 20;
/// A tar archive may unpack to this many bytes, plus [`MAX_RATIO`] times its length.
const BASE_UNPACKED_BYTES: u64 = 256 << 20;
const MAX_RATIO: u64 = 50;
/// Maximum length of the headers of one tar entry, because the crate `tar` reads long names into memory.
const MAX_HEADER_BYTES: u64 = 1 << 20;
const READ_BYTES: usize = 256 << 10;
const TOO_MANY_ENTRIES: ArchiveFault = ArchiveFault::Limit(MAX_ENTRIES, "files and folders");

/// An archive that can be read more than once.
pub trait SeekRead: Read + Seek {}

impl<T: Read + Seek> SeekRead for T {}

/// Whether a file that begins with `signature` is meant as a package. A bundle is a plain tar archive, whatever its name.
pub fn is_package_file(file_name: &str, signature: &[u8]) -> bool {
    !is_tar(signature) && (signature.starts_with(b"\x1f\x8b") || has_package_ending(file_name))
}

/// Whether a file is named like a package that can be published.
pub fn has_package_ending(file_name: &str) -> bool {
    [".whl", ".zip", ".tgz", ".tar.gz"].iter().any(|end| file_name.ends_with(end))
}

/// Whether a file that begins with `signature` declares itself a tar archive.
pub fn is_tar(signature: &[u8]) -> bool {
    signature.get(257..262) == Some(b"ustar")
}

/// Whether `file_name` is that of a zip archive. Any other package is a gzipped tar archive.
pub(crate) fn is_zip(file_name: &str) -> bool {
    matches!(file_name.rsplit('.').next(), Some("whl" | "zip"))
}

/// The path and the content of each extracted file, in the order of the archive.
pub(crate) type ExtractedFiles = Vec<(String, Vec<u8>)>;

/// Extracts the files of a zip archive whose path `is_wanted` accepts.
pub(crate) fn extract_zip(
    input: &mut dyn SeekRead,
    is_wanted: &dyn Fn(&str) -> bool,
) -> Result<ExtractedFiles, ArchiveFault> {
    let allowance = Cell::new(MAX_ZIP_READ_BYTES);
    let config = Config { archive_offset: ArchiveOffset::Known(0) };
    let mut archive = ZipIterable::try_new(Limited { input, allowance: &allowance }, config)
        .map_err(io::Error::other)?;
    if archive.len() as u64 > MAX_ENTRIES {
        return Err(TOO_MANY_ENTRIES);
    }
    let mut extraction = Extraction::default();
    let entries = archive.files().map_err(io::Error::other)?;
    while let Some(entry) = entries.next() {
        let entry = entry.map_err(io::Error::other)?;
        let path = String::from_utf8_lossy(entry.name_raw()).into_owned();
        if is_wanted(&path) {
            let file = entry.with_reader(entries.reader_mut(), ZipReadOptions::new());
            extraction.push(path, &mut file.map_err(io::Error::other)?)?;
        }
    }
    Ok(extraction.files)
}

/// Shows `is_wanted` the path of each file of a gzipped tar archive, and extracts those that it accepts. Verifies the whole archive.
pub(crate) fn extract_tar(
    input: &mut dyn SeekRead,
    is_wanted: &mut dyn FnMut(&str) -> Result<bool, ArchiveFault>,
) -> Result<ExtractedFiles, ArchiveFault> {
    let packed_bytes = input.seek(SeekFrom::End(0))?;
    input.rewind()?;
    let max_bytes = packed_bytes.saturating_mul(MAX_RATIO).saturating_add(BASE_UNPACKED_BYTES);
    let allowance = Cell::new(MAX_HEADER_BYTES);
    let mut archive =
        tar::Archive::new(Limited { input: MultiGzDecoder::new(input), allowance: &allowance });
    let mut extraction = Extraction::default();
    let mut unpacked_bytes = 0_u64;
    for (entry, count) in archive.entries()?.zip(1_u64..) {
        let mut entry = entry?;
        let header_bytes = MAX_HEADER_BYTES - allowance.replace(entry.size());
        unpacked_bytes = unpacked_bytes.saturating_add(header_bytes).saturating_add(entry.size());
        if unpacked_bytes > max_bytes {
            return Err(ArchiveFault::Limit(max_bytes >> 20, "MiB when unpacked"));
        }
        if count > MAX_ENTRIES {
            return Err(TOO_MANY_ENTRIES);
        }
        let path = String::from_utf8_lossy(&entry.path_bytes()).into_owned();
        if entry.header().entry_type().is_file() && is_wanted(&path)? {
            extraction.push(path, &mut entry)?;
        }
        io::copy(&mut entry, &mut io::sink())?;
        allowance.set(MAX_HEADER_BYTES);
    }
    // The checksum of gzip follows the padding of tar. Installers ignore any bytes after it, which leave the decoder without a header.
    allowance.set(max_bytes - unpacked_bytes + MAX_HEADER_BYTES);
    let mut rest = archive.into_inner();
    match io::copy(&mut rest, &mut io::sink()) {
        Err(error) if rest.input.header().is_some() => Err(error.into()),
        _ => Ok(extraction.files),
    }
}

/// Hashes all of `input` in one pass. Returns its length, and a digest for each of `algorithms`.
pub(crate) fn digests_of<const N: usize>(
    input: &mut dyn SeekRead,
    algorithms: [Algorithm; N],
) -> io::Result<(u64, [Digest; N])> {
    let mut hashers = algorithms.map(|algorithm| Digest::zero(algorithm).hasher(None));
    let len = for_each_chunk(input, &mut |chunk| {
        hashers.iter_mut().flatten().for_each(|hasher| hasher.update(chunk));
    })?;
    let digest_at = |index: usize| {
        hashers[index].as_ref().map_or_else(|| Digest::zero(algorithms[index]), Hasher::actual)
    };
    Ok((len, std::array::from_fn(digest_at)))
}

/// Passes all of `input` to `consume`, and returns its length.
pub(crate) fn for_each_chunk(
    input: &mut dyn SeekRead,
    consume: &mut dyn FnMut(&[u8]),
) -> io::Result<u64> {
    input.rewind()?;
    let mut buffer = vec![0; READ_BYTES];
    loop {
        match input.read(&mut buffer)? {
            0 => return input.stream_position(),
            len => consume(&buffer[..len]),
        }
    }
}

#[derive(Default)]
struct Extraction {
    files: ExtractedFiles,
    total_bytes: u64,
}

impl Extraction {
    fn push(&mut self, path: String, file: &mut dyn Read) -> Result<(), ArchiveFault> {
        let mut content = Vec::new();
        file.take(MAX_EXTRACTED_BYTES + 1 - self.total_bytes).read_to_end(&mut content)?;
        self.total_bytes += (path.len() + content.len()) as u64;
        if self.total_bytes > MAX_EXTRACTED_BYTES {
            return Err(ArchiveFault::Limit(MAX_EXTRACTED_BYTES >> 20, "MiB of metadata"));
        }
        self.files.push((path, content));
        Ok(())
    }
}

/// A reader that fails once it has used up an allowance, which its owner can renew while a parser holds the reader.
struct Limited<'a, R> {
    input: R,
    allowance: &'a Cell<u64>,
}

impl<R: Read> Read for Limited<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.allowance.get() == 0 && !buffer.is_empty() {
            return Err(io::Error::other("its headers or its padding are too long"));
        }
        let len = (&mut self.input).take(self.allowance.get()).read(buffer)?;
        self.allowance.set(self.allowance.get() - len as u64);
        Ok(len)
    }
}

impl<R: Seek> Seek for Limited<'_, R> {
    fn seek(&mut self, position: SeekFrom) -> io::Result<u64> {
        self.input.seek(position)
    }
}
