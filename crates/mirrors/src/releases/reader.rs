//! [`IndexReader`]: makes the table of an index from a stream, and the scanners that several kinds share.
use std::fmt;

use super::table::ReleaseTable;
use crate::digest::Digest;
use crate::document::DocumentFilter;

/// Maximum length of a line, or of a document that is parsed whole. Longer input is skipped.
const MAX_RECORD_BYTES: usize = 4 << 20;
/// Maximum number of decompressed bytes that [`scan_file_prefix`] reads.
const MAX_PREFIX_BYTES: usize = 16 << 20;

/// Takes each chunk of a document and then `None`, and adds the rows that are complete.
pub(crate) type RowScanner = Box<dyn FnMut(Option<&[u8]>, &mut ReleaseTable) + Send>;

/// Makes a [`ReleaseTable`] from the chunks of a document. The result does not depend on how the document is split.
pub struct IndexReader {
    scanner: RowScanner,
    table: ReleaseTable,
}

impl IndexReader {
    /// Begins to read an index whose digests are SHA-256 in hexadecimal digits.
    pub(crate) fn new(scanner: RowScanner) -> Self {
        Self { scanner, table: ReleaseTable::default() }
    }

    /// For an index that spells its digests in another way.
    pub(crate) fn with_digests(mut self, parse: fn(&str) -> Option<Digest>) -> Self {
        self.table.rows.parse_digest = parse;
        self
    }

    /// Reads the next chunk.
    pub fn feed(&mut self, chunk: &[u8]) {
        self.table.document_bytes += chunk.len() as u64;
        (self.scanner)(Some(chunk), &mut self.table);
    }

    /// Ends the document. Malformed rows are left out. Returns `None` if the table would take more than 128 MiB.
    pub fn finish(self) -> Option<ReleaseTable> {
        let Self { mut scanner, mut table } = self;
        scanner(None, &mut table);
        table.rows.finish();
        table.fits().then_some(table)
    }

    /// Reads a document that is whole in memory.
    pub fn read(mut self, document: &[u8]) -> Option<ReleaseTable> {
        self.feed(document);
        self.finish()
    }
}

impl fmt::Debug for IndexReader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("IndexReader").finish_non_exhaustive()
    }
}

/// Creates a scanner that calls `on_document` with a whole short document.
pub(crate) fn scan_document(on_document: fn(&[u8], &mut ReleaseTable)) -> RowScanner {
    let mut document = BoundedRecord::default();
    Box::new(move |chunk, table| match chunk {
        Some(chunk) => document.push(chunk),
        None => document.end(|document| on_document(document, table)),
    })
}

/// Creates a scanner that calls `on_line` for each line.
pub(crate) fn scan_lines(
    mut on_line: impl FnMut(&[u8], &mut ReleaseTable) + Send + 'static,
) -> RowScanner {
    let mut line = BoundedRecord::default();
    Box::new(move |chunk, table| {
        let mut rest = chunk.unwrap_or(b"\n");
        while let Some(end) = memchr::memchr(b'\n', rest) {
            line.push(&rest[..end]);
            line.end(|line| on_line(line, table));
            rest = &rest[end + 1..];
        }
        line.push(rest);
    })
}

/// Limits `scanner` to the start of a possibly gzipped file, so that no download waits for a distribution's whole list of packages.
pub(crate) fn scan_file_prefix(is_gzip: bool, mut scanner: RowScanner) -> RowScanner {
    // `None` after a decoding error, and at the limit.
    let mut decoder = Some(DocumentFilter::new(is_gzip, None));
    let mut remaining = MAX_PREFIX_BYTES;
    Box::new(move |chunk, table| {
        let mut text = Vec::new();
        let Some(mut rest) = chunk else {
            if decoder.take().is_some_and(|decoder| decoder.finish(&mut text).is_ok()) {
                text.truncate(remaining);
                scanner(Some(&text), table);
            }
            return scanner(None, table);
        };
        while let Some(filter) = decoder.as_mut().filter(|_| !rest.is_empty()) {
            text.clear();
            let consumed_bytes = filter.step(rest, &mut text);
            text.truncate(remaining);
            remaining -= text.len();
            scanner(Some(&text), table);
            match consumed_bytes {
                Ok(consumed_bytes) if remaining > 0 => rest = &rest[consumed_bytes..],
                _ => decoder = None,
            }
        }
    })
}

#[derive(Default)]
struct BoundedRecord {
    bytes: Vec<u8>,
    is_too_long: bool,
}

impl BoundedRecord {
    fn push(&mut self, bytes: &[u8]) {
        self.is_too_long |= self.bytes.len() + bytes.len() > MAX_RECORD_BYTES;
        if !self.is_too_long {
            self.bytes.extend_from_slice(bytes);
        }
    }

    fn end(&mut self, on_record: impl FnOnce(&[u8])) {
        if !std::mem::take(&mut self.is_too_long) {
            on_record(&self.bytes);
        }
        self.bytes.clear();
    }
}
