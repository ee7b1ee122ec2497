//! [`IndexTable`]: the rows of a package index, read from a stream and found by a key.
use std::fmt;
use std::hash::{BuildHasher as _, RandomState};
use std::ops::Range;

use crate::document::DocumentFilter;

/// Maximum memory of one table. A row takes about 200 bytes.
const MAX_TABLE_BYTES: usize = 128 << 20;
/// Maximum length of a line, or of a document that is parsed whole. Longer input is skipped.
const MAX_RECORD_BYTES: usize = 4 << 20;
/// Maximum number of decompressed bytes that [`scan_file_prefix`] reads.
const MAX_PREFIX_BYTES: usize = 16 << 20;

/// A syntax of package indexes.
#[derive(Debug, Clone, Copy)]
pub struct IndexFormat {
    /// Tells apart the tables that different formats make of one document.
    pub name: &'static str,
    pub(crate) scanner: fn() -> RowScanner,
}

/// Takes each chunk of a document and then `None`, and adds the rows that are complete.
pub(crate) type RowScanner = Box<dyn FnMut(Option<&[u8]>, &mut IndexTable) + Send>;

/// What one version of an index says about all of its files. Its [`IndexFormat`] defines the key and the fields of a row.
#[derive(Default)]
pub struct IndexTable {
    hasher: RandomState,
    /// The hash of each row's key and the index of its first field. Sorted once the table is complete.
    rows: Vec<(u64, usize)>,
    /// The place of each field in `bytes`.
    fields: Vec<Range<u32>>,
    bytes: Vec<u8>,
    document_bytes: u64,
}

/// Makes an [`IndexTable`] from the chunks of a document. The result does not depend on how the document is split.
pub struct IndexReader {
    scanner: RowScanner,
    table: IndexTable,
}

impl IndexFormat {
    /// A short document as the only field of the row with the empty key.
    pub(crate) const WHOLE: Self = Self {
        name: "whole",
        scanner: || {
            let mut document = BoundedRecord::default();
            Box::new(move |chunk, table| match chunk {
                Some(chunk) => document.push(chunk),
                None => document.end(|document| table.push("", [document])),
            })
        },
    };

    /// Begins to read a document of this format.
    pub fn reader(self) -> IndexReader {
        IndexReader { scanner: (self.scanner)(), table: IndexTable::default() }
    }
}

impl IndexReader {
    /// Reads the next chunk.
    pub fn feed(&mut self, chunk: &[u8]) {
        self.table.document_bytes += chunk.len() as u64;
        (self.scanner)(Some(chunk), &mut self.table);
    }

    /// Ends the document. Malformed rows are left out. Returns `None` if the table would take more than 128 MiB.
    pub fn finish(self) -> Option<IndexTable> {
        let Self { mut scanner, mut table } = self;
        scanner(None, &mut table);
        table.rows.sort_unstable();
        table.rows.shrink_to_fit();
        table.fields.shrink_to_fit();
        table.bytes.shrink_to_fit();
        (table.memory_bytes() <= MAX_TABLE_BYTES).then_some(table)
    }
}

impl IndexTable {
    /// The memory that the rows take.
    pub fn memory_bytes(&self) -> usize {
        size_of_val(&*self.rows) + size_of_val(&*self.fields) + self.bytes.len()
    }

    /// The length of the document from which the table was made.
    pub fn document_bytes(&self) -> u64 {
        self.document_bytes
    }

    /// Adds a row. All rows of a table must have the same number of fields.
    pub(crate) fn push<const N: usize>(&mut self, key: &str, fields: [&[u8]; N]) {
        if self.memory_bytes() > MAX_TABLE_BYTES {
            return;
        }
        self.rows.push((self.hasher.hash_one(key), self.fields.len()));
        for field in fields {
            // Most versions have the dependencies and the folder of the one before.
            let above =
                self.fields.len().checked_sub(N).filter(|above| self.field(*above) == field);
            let place = if let Some(above) = above {
                self.fields[above].clone()
            } else {
                let end_of = |bytes: &[u8]| u32::try_from(bytes.len()).unwrap_or(u32::MAX);
                let start = end_of(&self.bytes);
                self.bytes.extend_from_slice(field);
                start..end_of(&self.bytes)
            };
            self.fields.push(place);
        }
    }

    /// The rows with `key`, in the order of the document.
    pub(crate) fn rows_of<const N: usize>(
        &self,
        key: &str,
    ) -> impl Iterator<Item = [&[u8]; N]> + use<'_, N> {
        let hash = self.hasher.hash_one(key);
        let rows = &self.rows[self.rows.partition_point(|(other, _)| *other < hash)..];
        rows.iter().take_while(move |(other, _)| *other == hash).map(|(_, first)| self.row(*first))
    }

    /// The first row with `key`, as text.
    pub(crate) fn text_row<const N: usize>(&self, key: &str) -> Option<[&str; N]> {
        self.rows_of(key).next().map(|row| row.map(text_of))
    }

    /// All rows, in no order.
    pub(crate) fn all_rows<const N: usize>(&self) -> impl Iterator<Item = [&[u8]; N]> {
        self.rows.iter().map(|(_, first)| self.row(*first))
    }

    fn row<const N: usize>(&self, first_field: usize) -> [&[u8]; N] {
        std::array::from_fn(|column| self.field(first_field + column))
    }

    fn field(&self, index: usize) -> &[u8] {
        self.fields
            .get(index)
            .map_or(&[], |place| &self.bytes[place.start as usize..place.end as usize])
    }
}

impl fmt::Debug for IndexTable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("IndexTable").field("rows", &self.rows.len()).finish_non_exhaustive()
    }
}

/// A field as text, which is empty unless it is UTF-8.
pub(crate) fn text_of(field: &[u8]) -> &str {
    str::from_utf8(field).unwrap_or_default()
}

/// Creates a scanner that calls `on_line` for each line.
pub(crate) fn scan_lines(
    mut on_line: impl FnMut(&[u8], &mut IndexTable) + Send + 'static,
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
