//! Searches in a service's index for the link and the digest of a file.
use crate::digest::Digest;
use crate::document::DocumentFilter;
use crate::resource::Resource;

/// Maximum size in bytes of a document or line that a search buffers for parsing. Longer input is skipped.
const MAX_BUFFER_BYTES: usize = 4 << 20;
/// The number of bytes that [`search_around`] retains on each side of a match.
const CONTEXT_BYTES: usize = 8 * 1024;
const MAX_ATTEMPTS: usize = 8;
/// Maximum number of decompressed bytes that [`search_file_prefix`] searches at the start of an index.
const MAX_PREFIX_BYTES: usize = 16 << 20;

/// An index document to fetch and search for a file's URL or digest.
pub struct IndexLookup {
    /// The document's path relative to the mirror.
    pub path: String,
    /// How the document is fetched and cached.
    pub resource: Resource,
    /// Finds the file in the document.
    pub search: Box<dyn Search>,
}

/// A file's download link and digest, as found in a package index.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct IndexEntry {
    /// The file's download link, exactly as written in the index.
    pub link: Option<String>,
    /// The file's digest.
    pub digest: Option<Digest>,
    /// Whether the origin's credentials must be sent with the link, even if it points to another host.
    pub needs_login: bool,
}

/// A search in a document of any length, in bounded memory.
pub trait Search: Send {
    /// Searches the next chunk of the document.
    fn feed(&mut self, bytes: &[u8]);

    /// Ends the search and merges its result into `entry`. Returns `false` if the document does not describe the file.
    fn finish(self: Box<Self>, entry: &mut IndexEntry) -> bool;
}

/// Creates a search that buffers the whole document, then calls `parse` with the document and the result of earlier lookups.
pub(crate) fn search_document(
    parse: impl FnOnce(&[u8], &IndexEntry) -> Option<IndexEntry> + Send + 'static,
) -> Box<dyn Search> {
    Box::new(DocumentSearch { parse, buffer: BoundedBuffer::default() })
}

/// Creates a search that calls `parse` on each line, until `parse` returns an entry.
pub(crate) fn search_lines(
    parse: impl FnMut(&[u8]) -> Option<IndexEntry> + Send + 'static,
) -> Box<dyn Search> {
    Box::new(LineSearch { parse, line: BoundedBuffer::default(), result: None })
}

/// Creates a search of a package index for `needle`. For each of the first few matches, it calls `parse` with the surrounding bytes and
/// the offset of the match in them, until `parse` returns an entry.
pub(crate) fn search_around(
    needle: String,
    parse: impl Fn(&[u8], usize) -> Option<IndexEntry> + Send + 'static,
) -> Box<dyn Search> {
    Box::new(NeedleSearch {
        needle,
        parse,
        window: Vec::new(),
        resume_offset: 0,
        attempts: 0,
        result: None,
    })
}

/// Limits `search` to the start of a possibly gzipped file. This avoids decompressing a distribution's whole package list for every
/// package.
pub(crate) fn search_file_prefix(is_gzip: bool, search: Box<dyn Search>) -> Box<dyn Search> {
    let filter = Some(DocumentFilter::new(is_gzip, None));
    Box::new(FilePrefixSearch { filter, search, remaining: MAX_PREFIX_BYTES })
}

impl IndexEntry {
    pub(crate) fn new(link: Option<String>, digest: Option<Digest>) -> Self {
        Self { link, digest, needs_login: false }
    }

    /// Merges the result of another lookup into this entry. Returns whether `other` was `Some`.
    pub(crate) fn merge(&mut self, other: Option<Self>) -> bool {
        let Some(Self { link, digest, needs_login }) = other else { return false };
        self.needs_login |= needs_login;
        self.link = link.or(self.link.take());
        self.digest = digest.or(self.digest.take());
        true
    }
}

#[derive(Default)]
struct BoundedBuffer {
    bytes: Vec<u8>,
    is_too_long: bool,
}

impl BoundedBuffer {
    fn push(&mut self, bytes: &[u8]) {
        self.is_too_long |= self.bytes.len() + bytes.len() > MAX_BUFFER_BYTES;
        if !self.is_too_long {
            self.bytes.extend_from_slice(bytes);
        }
    }

    fn take(&mut self) -> Option<Vec<u8>> {
        let Self { bytes, is_too_long } = std::mem::take(self);
        (!is_too_long).then_some(bytes)
    }
}

struct DocumentSearch<P> {
    parse: P,
    buffer: BoundedBuffer,
}

impl<P: FnOnce(&[u8], &IndexEntry) -> Option<IndexEntry> + Send> Search for DocumentSearch<P> {
    fn feed(&mut self, bytes: &[u8]) {
        self.buffer.push(bytes);
    }

    fn finish(mut self: Box<Self>, entry: &mut IndexEntry) -> bool {
        let result = self.buffer.take().and_then(|bytes| (self.parse)(&bytes, entry));
        entry.merge(result)
    }
}

struct LineSearch<P> {
    parse: P,
    line: BoundedBuffer,
    result: Option<IndexEntry>,
}

impl<P: FnMut(&[u8]) -> Option<IndexEntry> + Send> Search for LineSearch<P> {
    fn feed(&mut self, mut bytes: &[u8]) {
        while self.result.is_none() {
            let Some(end) = memchr::memchr(b'\n', bytes) else { return self.line.push(bytes) };
            self.line.push(&bytes[..end]);
            self.result = self.line.take().and_then(|line| (self.parse)(&line));
            bytes = &bytes[end + 1..];
        }
    }

    fn finish(mut self: Box<Self>, entry: &mut IndexEntry) -> bool {
        self.feed(b"\n");
        entry.merge(self.result)
    }
}

struct NeedleSearch<P> {
    needle: String,
    /// The parser. It receives the bytes around a match, and the match's offset within them.
    parse: P,
    window: Vec<u8>,
    /// The offset in `window` at which the search resumes.
    resume_offset: usize,
    attempts: usize,
    result: Option<IndexEntry>,
}

impl<P: Fn(&[u8], usize) -> Option<IndexEntry>> NeedleSearch<P> {
    /// Parses the matches that start before the offset `end`, and drops the buffered bytes that later matches cannot need.
    fn search(&mut self, end: usize) {
        let match_offsets =
            memchr::memmem::find_iter(&self.window[self.resume_offset..], &self.needle);
        for offset in match_offsets
            .map(|offset| self.resume_offset + offset)
            .take_while(|offset| *offset < end)
        {
            if self.result.is_none() && self.attempts < MAX_ATTEMPTS {
                self.attempts += 1;
                let start = offset.saturating_sub(CONTEXT_BYTES);
                let context = &self.window[start..self.window.len().min(offset + CONTEXT_BYTES)];
                self.result = (self.parse)(context, offset - start);
            }
        }
        self.window.drain(..end.saturating_sub(CONTEXT_BYTES));
        self.resume_offset = end.min(CONTEXT_BYTES);
    }
}

impl<P: Fn(&[u8], usize) -> Option<IndexEntry> + Send> Search for NeedleSearch<P> {
    fn feed(&mut self, bytes: &[u8]) {
        self.window.extend_from_slice(bytes);
        if self.window.len() >= 4 * CONTEXT_BYTES {
            self.search(self.window.len() - CONTEXT_BYTES);
        }
    }

    fn finish(mut self: Box<Self>, entry: &mut IndexEntry) -> bool {
        self.search(self.window.len());
        entry.merge(self.result)
    }
}

struct FilePrefixSearch {
    /// The decompressor. `None` after a decoding error, or once the search has reached its size limit.
    filter: Option<DocumentFilter>,
    search: Box<dyn Search>,
    remaining: usize,
}

impl FilePrefixSearch {
    fn feed_decoded(&mut self, decoded: &[u8]) {
        let decoded = &decoded[..decoded.len().min(self.remaining)];
        self.remaining -= decoded.len();
        self.search.feed(decoded);
    }
}

impl Search for FilePrefixSearch {
    fn feed(&mut self, mut bytes: &[u8]) {
        while let Some(filter) = self.filter.as_mut().filter(|_| !bytes.is_empty()) {
            let mut decoded = Vec::new();
            let consumed_bytes = filter.step(bytes, &mut decoded);
            self.feed_decoded(&decoded);
            match consumed_bytes {
                Ok(consumed_bytes) if self.remaining > 0 => bytes = &bytes[consumed_bytes..],
                _ => self.filter = None,
            }
        }
    }

    fn finish(mut self: Box<Self>, entry: &mut IndexEntry) -> bool {
        let mut decoded = Vec::new();
        if self.filter.take().is_some_and(|filter| filter.finish(&mut decoded).is_ok()) {
            self.feed_decoded(&decoded);
        }
        self.search.finish(entry)
    }
}
