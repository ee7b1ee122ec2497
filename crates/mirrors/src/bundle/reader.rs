//! [`BundleReader`]: reads a bundle as a stream, in the order in which it is exported.
use std::collections::BTreeMap;

use super::archive::{EntryName, EntryReader, EntryStep};
use super::blob::BundleBlob;
use super::error::BundleError;
use super::layout::{BundleContents, ImportMode, LayoutReader, check_marker};
use super::limits::check_document_len;

const OUT_OF_ORDER: &str = "is there twice, belongs to no artifact, or is out of order; `straightway import FILE` takes any order";

/// The result of feeding bytes to a [`BundleReader`]: what comes next in the stream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BundleStep {
    /// The reader needs more input. Call [`BundleReader::feed`] again.
    More,
    /// This blob's content comes next in the stream. The caller must read and verify the content, instead of feeding it to the reader.
    Blob(BundleBlob),
    /// The archive has ended, and no blob is missing.
    End,
}

/// A streaming bundle parser. It parses `oci-layout`, `index.json` and the manifests itself, and leaves each blob's content to the caller.
#[derive(Debug)]
pub struct BundleReader {
    mode: ImportMode,
    entry_reader: EntryReader,
    phase: ReadPhase,
    /// The name and length of the metadata document that comes next in the stream, if any.
    next_document: Option<(EntryName, usize)>,
    contents: Option<BundleContents>,
}

#[derive(Debug)]
enum ReadPhase {
    Marker,
    Index,
    Documents(Box<LayoutReader>),
    /// Reading blobs. Holds the lengths of the blobs still expected.
    Blobs(BTreeMap<String, u64>),
}

impl BundleReader {
    /// Creates a reader positioned at the start of a bundle.
    pub fn new(mode: ImportMode) -> Self {
        let entry_reader = EntryReader::default();
        Self { mode, entry_reader, phase: ReadPhase::Marker, next_document: None, contents: None }
    }

    /// The number of bytes that [`Self::feed`] takes next. At most [`MAX_DOCUMENT_BYTES`](super::MAX_DOCUMENT_BYTES).
    pub fn wanted(&self) -> usize {
        self.next_document.as_ref().map_or_else(|| self.entry_reader.wanted(), |(_, len)| *len)
    }

    /// Takes the bundle's metadata. It is available once, after [`Self::feed`] first returns something other than [`BundleStep::More`].
    pub fn take_contents(&mut self) -> Option<BundleContents> {
        self.contents.take()
    }

    /// Consumes the next [`Self::wanted`] bytes. Passing fewer bytes signals the end of the stream. The reader must not be used after an
    /// error.
    pub fn feed(&mut self, bytes: Vec<u8>) -> Result<BundleStep, BundleError> {
        if let Some((name, len)) = self.next_document.take() {
            if bytes.len() != len {
                return Err(BundleError::Truncated);
            }
            match (&mut self.phase, name) {
                (ReadPhase::Documents(layout), EntryName::Blob(hex)) => layout.add(&hex, bytes)?,
                (_, EntryName::Index) => {
                    self.phase = ReadPhase::Documents(Box::new(LayoutReader::new(bytes)?));
                }
                _ => {
                    check_marker(&bytes)?;
                    self.phase = ReadPhase::Index;
                }
            }
            return Ok(BundleStep::More);
        }
        match self.entry_reader.feed(&bytes)? {
            EntryStep::More => Ok(BundleStep::More),
            EntryStep::File(name, len) => self.begin(name, len),
            EntryStep::End => match self.begin_blobs()?.pop_first() {
                Some((hex, _)) => Err(BundleError::Missing(EntryName::Blob(hex).to_string())),
                None => Ok(BundleStep::End),
            },
        }
    }

    fn begin(&mut self, name: EntryName, len: u64) -> Result<BundleStep, BundleError> {
        let out_of_order_error = || BundleError::entry(&name.to_string(), OUT_OF_ORDER);
        match (&self.phase, &name) {
            (ReadPhase::Marker, EntryName::Marker) | (ReadPhase::Index, EntryName::Index) => {}
            (ReadPhase::Documents(layout), EntryName::Blob(hex))
                if layout.wanted_len(hex).is_some() =>
            {
                if layout.wanted_len(hex) != Some(len) {
                    return Err(BundleError::WrongSize(hex.clone()));
                }
            }
            (ReadPhase::Documents(_) | ReadPhase::Blobs(_), EntryName::Blob(hex)) => {
                return match self.begin_blobs()?.remove(hex) {
                    Some(expected_len) if expected_len == len => {
                        Ok(BundleStep::Blob(BundleBlob { hex: hex.clone(), len }))
                    }
                    Some(_) => Err(BundleError::WrongSize(hex.clone())),
                    None => Err(out_of_order_error()),
                };
            }
            _ => return Err(out_of_order_error()),
        }
        self.next_document = Some((name, check_document_len(len)?));
        Ok(BundleStep::More)
    }

    /// Switches from reading metadata to reading blobs, unless that has already happened. Returns the lengths of the blobs still expected,
    /// by hex digest.
    fn begin_blobs(&mut self) -> Result<&mut BTreeMap<String, u64>, BundleError> {
        self.phase = match std::mem::replace(&mut self.phase, ReadPhase::Marker) {
            ReadPhase::Documents(layout) => {
                let blobs = self.contents.insert(layout.finish(self.mode)?).blobs.iter();
                ReadPhase::Blobs(blobs.map(|blob| (blob.hex.clone(), blob.len)).collect())
            }
            other => other,
        };
        match &mut self.phase {
            ReadPhase::Blobs(blobs) => Ok(blobs),
            _ => Err(BundleError::Missing(EntryName::Index.to_string())),
        }
    }
}
