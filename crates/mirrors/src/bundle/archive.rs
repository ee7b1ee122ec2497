//! The tar framing of a bundle.
//!
//! This module uses only the `tar` crate's header types, because `tar::Archive` blocks on its input and reads long names into memory
//! without a limit.
use std::fmt;

use tar::{EntryType, Header, PaxExtensions};

use super::blob::{algorithm_name, is_blob_digest};
use super::error::BundleError;
use super::limits::MAX_HEADERS;

const BLOCK_BYTES: usize = 512;
/// Maximum length of a path that fits into a header.
const MAX_SHORT_PATH_BYTES: usize = 100;
/// The two empty blocks that end an archive.
pub const END_OF_ARCHIVE: &[u8] = &[0; 2 * BLOCK_BYTES];
/// The content of `oci-layout`.
pub(super) const OCI_LAYOUT_JSON: &[u8] = br#"{"imageLayoutVersion":"1.0.0"}"#;
/// Maximum length of a pax header or long name.
const MAX_EXTENSION_BYTES: usize = 16 * 1024;
/// Maximum size of a tar entry in bytes. The limit ensures that sums of entry sizes cannot overflow.
pub(super) const MAX_ENTRY_BYTES: u64 = 1 << 44;

/// A file of an OCI image layout.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum EntryName {
    /// The `oci-layout` file, which marks the archive as an OCI image layout.
    Marker,
    /// The `index.json` file, which lists the layout's manifests.
    Index,
    /// The blob with this hex digest.
    Blob(String),
    /// A file that other tools add, such as `manifest.json`.
    Other(String),
}

/// The result of feeding bytes to an [`EntryReader`]: what comes next in the tar stream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum EntryStep {
    /// The reader needs more header or padding bytes.
    More,
    /// A file of this length. The caller reads or skips its bytes itself.
    File(EntryName, u64),
    /// The archive has ended.
    End,
}

/// Finds the files of a tar stream.
#[derive(Debug, Default)]
pub struct EntryReader {
    expected: ExpectedInput,
    /// The number of padding bytes after the previous entry, up to the next block boundary.
    padding_len: usize,
    header_count: usize,
    /// The path that an extension header has given the next entry.
    next_path: Option<Vec<u8>>,
    next_len: Option<u64>,
}

#[derive(Debug, Default, Clone, Copy)]
enum ExpectedInput {
    #[default]
    Header,
    Extension(EntryType, usize),
    LastBlock,
}

impl EntryReader {
    /// Returns the number of bytes to pass to the next call of [`Self::feed`].
    pub fn wanted(&self) -> usize {
        match self.expected {
            ExpectedInput::Extension(_, len) => len,
            ExpectedInput::Header | ExpectedInput::LastBlock => self.padding_len + BLOCK_BYTES,
        }
    }

    /// Consumes the next [`Self::wanted`] bytes. Passing fewer bytes signals the end of the stream.
    pub fn feed(&mut self, bytes: &[u8]) -> Result<EntryStep, BundleError> {
        if bytes.len() != self.wanted() {
            let is_first_header =
                self.header_count == 0 && matches!(self.expected, ExpectedInput::Header);
            return Err(if is_first_header {
                BundleError::Archive("it is too short")
            } else {
                BundleError::Truncated
            });
        }
        let block = &bytes[std::mem::take(&mut self.padding_len)..];
        let is_zero_block = || block.iter().all(|byte| *byte == 0);
        match std::mem::take(&mut self.expected) {
            ExpectedInput::Extension(kind, len) => {
                self.padding_len = padding(len as u64).len();
                self.read_extended_header(kind, block).map(|()| EntryStep::More)
            }
            ExpectedInput::LastBlock if is_zero_block() => Ok(EntryStep::End),
            ExpectedInput::LastBlock => Err(BundleError::Archive("a header is empty")),
            ExpectedInput::Header if is_zero_block() => {
                self.expected = ExpectedInput::LastBlock;
                Ok(EntryStep::More)
            }
            ExpectedInput::Header => self.begin(Header::from_byte_slice(block)),
        }
    }

    fn begin(&mut self, header: &Header) -> Result<EntryStep, BundleError> {
        let mut recomputed_header = header.clone();
        recomputed_header.set_cksum();
        if header.cksum().ok() != recomputed_header.cksum().ok() {
            let is_gzip = self.header_count == 0 && header.as_bytes().starts_with(&[0x1f, 0x8b]);
            let reason =
                if is_gzip { "decompress it first" } else { "a header has a wrong checksum" };
            return Err(BundleError::Archive(reason));
        }
        self.header_count += 1;
        if self.header_count > MAX_HEADERS {
            return Err(BundleError::Limit(MAX_HEADERS as u64, "entries"));
        }
        let declared_len =
            header.entry_size().map_err(|_| BundleError::Archive("a size is no number"))?;
        let kind = header.entry_type();
        if matches!(kind, EntryType::XHeader | EntryType::XGlobalHeader | EntryType::GNULongName) {
            let len = usize::try_from(declared_len).ok().filter(|len| *len <= MAX_EXTENSION_BYTES);
            let len = len.ok_or(BundleError::Archive("an extended header is too long"))?;
            self.expected = ExpectedInput::Extension(kind, len);
            return Ok(EntryStep::More);
        }
        let path = self.next_path.take().unwrap_or_else(|| header.path_bytes().into_owned());
        let path = String::from_utf8_lossy(&path);
        let len = self.next_len.take().unwrap_or(declared_len);
        let name = EntryName::from_path(&path)?;
        match kind {
            EntryType::Directory if len == 0 => Ok(EntryStep::More),
            EntryType::Regular if len <= MAX_ENTRY_BYTES => {
                self.padding_len = padding(len).len();
                Ok(EntryStep::File(name, len))
            }
            EntryType::Regular => Err(BundleError::entry(&path, "is too long")),
            EntryType::Symlink if path.ends_with("/layer.tar") => Err(BundleError::DockerArchive),
            _ => Err(BundleError::entry(&path, "is a link or a special file")),
        }
    }

    fn read_extended_header(&mut self, kind: EntryType, bytes: &[u8]) -> Result<(), BundleError> {
        const MALFORMED: BundleError = BundleError::Archive("an extended header is malformed");
        match kind {
            EntryType::GNULongName => {
                self.next_path = bytes.split(|byte| *byte == 0).next().map(Vec::from);
            }
            // Skip pax records that cannot be parsed. They hold binary file attributes, which are not needed.
            EntryType::XHeader => {
                for record in PaxExtensions::new(bytes).flatten() {
                    match record.key_bytes() {
                        b"path" => self.next_path = Some(record.value_bytes().into()),
                        b"size" => {
                            let len = record.value().ok().and_then(|text| text.parse().ok());
                            self.next_len = Some(len.ok_or(MALFORMED)?);
                        }
                        _ => {}
                    }
                }
            }
            _ => {}
        }
        Ok(())
    }
}

impl EntryName {
    fn from_path(path: &str) -> Result<Self, BundleError> {
        let segments: Vec<_> =
            path.split('/').filter(|segment| !matches!(*segment, "" | ".")).collect();
        if path.starts_with('/') || path.split(['/', '\\']).any(|segment| segment == "..") {
            return Err(BundleError::entry(path, "has a path that leaves the bundle"));
        }
        Ok(match segments[..] {
            ["oci-layout"] => Self::Marker,
            ["index.json"] => Self::Index,
            ["blobs", algorithm, hex] if is_blob_digest(algorithm, hex) => {
                Self::Blob(hex.to_owned())
            }
            _ => Self::Other(super::error::truncate_for_message(path)),
        })
    }

    /// Builds the tar header blocks for this file. The path of a SHA-512 blob needs an extra GNU long-name entry.
    pub fn header(&self, len: u64) -> Vec<u8> {
        let path = self.to_string();
        let mut blocks = Vec::new();
        if path.len() > MAX_SHORT_PATH_BYTES {
            let name_len = path.len() as u64 + 1;
            blocks.extend(header_block(EntryType::GNULongName, "././@LongLink", name_len));
            blocks.extend(path.bytes().chain([0]));
            blocks.extend_from_slice(padding(name_len));
        }
        blocks.extend(header_block(EntryType::Regular, &path, len));
        blocks
    }

    /// Returns the size that a file of `len` bytes occupies in the archive, including tar headers and padding.
    pub fn archived_len(&self, len: u64) -> u64 {
        self.header(len).len() as u64 + len.next_multiple_of(BLOCK_BYTES as u64)
    }
}

/// One tar header. It has no time and no owner, so that the same content gives the same bytes.
fn header_block(kind: EntryType, path: &str, len: u64) -> [u8; BLOCK_BYTES] {
    let mut header = Header::new_gnu();
    for (slot, byte) in header.as_old_mut().name.iter_mut().zip(path.bytes()) {
        *slot = byte;
    }
    header.set_entry_type(kind);
    header.set_mode(0o644);
    header.set_uid(0);
    header.set_gid(0);
    header.set_mtime(0);
    // `set_size` uses GNU tar's binary encoding for sizes of 8 GiB or more.
    header.set_size(len);
    header.set_cksum();
    *header.as_bytes()
}

impl fmt::Display for EntryName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Marker => f.write_str("oci-layout"),
            Self::Index => f.write_str("index.json"),
            Self::Blob(hex) => write!(f, "blobs/{}/{hex}", algorithm_name(hex)),
            Self::Other(path) => f.write_str(path),
        }
    }
}

/// Returns the zero bytes that pad a file of `len` bytes to a whole number of tar blocks.
pub fn padding(len: u64) -> &'static [u8] {
    let padding_len = len.wrapping_neg() % BLOCK_BYTES as u64;
    &END_OF_ARCHIVE[..usize::try_from(padding_len).unwrap_or_default()]
}

/// Returns the tar block with which every exported bundle begins. An archive that starts differently was packed by another tool, and its
/// entries may be in any order.
pub fn first_block() -> [u8; BLOCK_BYTES] {
    header_block(EntryType::Regular, &EntryName::Marker.to_string(), OCI_LAYOUT_JSON.len() as u64)
}
