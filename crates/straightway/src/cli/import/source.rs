//! [`BundleSource`]: streams a bundle from a pipe, an archive or a folder, in the order in which `export` writes it. It does blocking I/O.
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read, Seek as _, SeekFrom};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use straightway_artifacts::bundle::{Blake3, SealKey};
use straightway_mirrors::bundle::{
    BundleContents, BundleError, END_OF_ARCHIVE, EntryName, padding,
};
use straightway_mirrors::package::PackageError;
use thiserror::Error;
use tokio::sync::mpsc::Sender;

use crate::sys;

/// Number of bytes read at a time.
pub(super) const READ_BYTES: u64 = 512 * 1024;

/// Why a file or a folder cannot be imported.
#[derive(Debug, Error)]
pub(super) enum SourceError {
    #[error(transparent)]
    Bundle(#[from] BundleError),
    #[error(transparent)]
    Package(#[from] PackageError),
    #[error("{} is no wheel, source archive or npm tarball, so nothing is imported; leave it out, and import a bundle or a folder by itself", .0.display())]
    NoPackage(PathBuf),
    #[error("{} is no tar archive with a bundle or an image, and no wheel, source archive or npm tarball; decompress a bundle first, and get packages of other kinds from their service with warm --keep", .0.display())]
    UnknownFile(PathBuf),
    #[error("reading {} failed", .0.display())]
    Read(PathBuf, #[source] io::Error),
    #[error(
        "a bundle that another tool has packed is first copied from the pipe to a temporary file, which failed; set TMPDIR, or import it as a file"
    )]
    Spool(#[source] io::Error),
    #[error("{} holds neither a Hugging Face cache with files nor an OCI image layout, and not only packages; name its wheels, source archives and npm tarballs one by one, or name a model with --as huggingface:ORG/MODEL", .0.display())]
    UnknownFolder(PathBuf),
    #[error("{} has no file that can be imported", .0.display())]
    NoFiles(PathBuf),
    #[error("{} has too many files and folders; import its parts one at a time", .0.display())]
    TooManyFiles(PathBuf),
    #[error("{} is a Hugging Face cache; import it with --publish, or give --as one folder of its snapshots", .0.display())]
    CacheAsModel(PathBuf),
    #[error("{} is an OCI image layout; to give its images their names, pack it with tar and import that file", .0.display())]
    PublishedLayout(PathBuf),
    #[error("{} has changed while it was read; import it again when it is complete", .0.display())]
    Changed(PathBuf),
    #[error("{} is no whole model, so nothing is imported: {}. Complete these files, or remove them and their index, and import it again", .0.display(), .1)]
    BrokenModel(PathBuf, String),
}

/// The place from which the bytes of a bundle are read.
pub(super) enum BundleSource {
    /// A stream whose entries are already in the order in which `export` writes them.
    Stream(PathBuf, Box<dyn Read + Send>),
    /// A tar file: its path, its parsed contents, the open file, and a map from each blob's digest to its byte offset.
    Archive(PathBuf, BundleContents, File, BTreeMap<String, u64>),
    /// A folder: the bundle's contents, the local path of each blob, and the BLAKE3 of each long one that the command has hashed.
    Folder(BundleContents, BTreeMap<String, PathBuf>, BTreeMap<String, Blake3>),
}

impl BundleSource {
    /// The bundle's metadata, unless it is a stream.
    pub(super) fn contents(&self) -> Option<&BundleContents> {
        match self {
            Self::Stream(..) => None,
            Self::Archive(_, contents, ..) | Self::Folder(contents, ..) => Some(contents),
        }
    }

    pub(super) fn has_seals(&self) -> bool {
        matches!(self, Self::Folder(.., hashes) if !hashes.is_empty())
    }

    /// Seals the blob `hex`, if the command has computed that digest itself and may read the node's key.
    pub(super) fn seal(&self, hex: &str, key_path: &str) -> Option<Vec<u8>> {
        let Self::Folder(.., hashes) = self else { return None };
        let hash = hashes.get(hex)?;
        let mut key = SealKey::default();
        sys::read_shared_secret(key_path, &mut key.0).ok()?;
        Some(key.seal(hex, hash))
    }

    /// Opens the file that holds the blob `hex`. Returns it with its path and the blob's offset.
    pub(super) fn open_blob(&self, hex: &str) -> Result<(&Path, File, u64), SourceError> {
        let found = match self {
            Self::Stream(..) => None,
            Self::Archive(path, _, file, offsets) => {
                offsets.get(hex).map(|offset| (path, file.try_clone(), *offset))
            }
            Self::Folder(_, paths, _) => paths.get(hex).map(|path| (path, File::open(path), 0)),
        };
        let (path, file, offset) = found.ok_or(BundleError::Truncated)?;
        Ok((path, file.map_err(read_error_for(path))?, offset))
    }

    /// Sends the bundle through `sender`, in the order in which `export` writes it. Returns `Ok` early if the node stops reading.
    pub(super) fn send(self, sender: &Sender<Bytes>) -> Result<(), SourceError> {
        match self {
            Self::Stream(path, mut input) => {
                copy(&mut input, u64::MAX, sender).map(drop).map_err(read_error_for(&path))
            }
            Self::Archive(_, ref contents, ..) | Self::Folder(ref contents, ..) => {
                send_all(&self, contents, sender)
            }
        }
    }
}

fn send_all(
    source: &BundleSource,
    contents: &BundleContents,
    sender: &Sender<Bytes>,
) -> Result<(), SourceError> {
    let mut framing = contents.head();
    for blob in &contents.blobs {
        framing.extend(EntryName::Blob(blob.hex.clone()).header(blob.len));
        if sender
            .blocking_send(std::mem::replace(&mut framing, padding(blob.len).into()).into())
            .is_err()
        {
            return Ok(());
        }
        let (path, mut file, offset) = source.open_blob(&blob.hex)?;
        file.seek(SeekFrom::Start(offset)).map_err(read_error_for(path))?;
        if copy(&mut file, blob.len, sender).map_err(read_error_for(path))? != blob.len
            && !sender.is_closed()
        {
            return Err(SourceError::Changed(path.to_owned()));
        }
    }
    framing.extend(END_OF_ARCHIVE);
    drop(sender.blocking_send(framing.into()));
    Ok(())
}

/// Copies up to `max_bytes` bytes from the reader to the channel, and returns the number of bytes read. Stops early if the channel is
/// closed.
fn copy(reader: &mut impl Read, max_bytes: u64, sender: &Sender<Bytes>) -> io::Result<u64> {
    let mut bytes_read = 0;
    loop {
        let chunk = read_up_to(reader, READ_BYTES.min(max_bytes - bytes_read))?;
        bytes_read += chunk.len() as u64;
        if chunk.is_empty() || sender.blocking_send(chunk.into()).is_err() {
            return Ok(bytes_read);
        }
    }
}

/// Reads `len` bytes, or fewer if the input ends first.
pub(super) fn read_up_to(reader: &mut impl Read, len: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::with_capacity(usize::try_from(len.min(READ_BYTES)).unwrap_or_default());
    reader.take(len).read_to_end(&mut bytes)?;
    Ok(bytes)
}

pub(super) fn read_error_for(path: &Path) -> impl Fn(io::Error) -> SourceError {
    |error| SourceError::Read(path.to_owned(), error)
}

/// Checks that every blob of the bundle exists and has its declared length, before any blob is sent.
pub(super) fn check_blobs(
    contents: &BundleContents,
    len_of: impl Fn(&str) -> Option<u64>,
) -> Result<(), BundleError> {
    contents.blobs.iter().try_for_each(|blob| match len_of(&blob.hex) {
        None => Err(BundleError::Missing(EntryName::Blob(blob.hex.clone()).to_string())),
        Some(len) if len != blob.len => Err(BundleError::WrongSize(blob.hex.clone())),
        Some(_) => Ok(()),
    })
}
