//! [`XetTermLayout`]: splits a file into Xet terms (separately downloaded ranges) and chunks, based only on its length.
use std::iter::once;
use std::ops::Range;

/// Maximum size in bytes of a Xet chunk that clients accept.
pub const XET_CHUNK_BYTES: u64 = 128 << 10;
const HEADER_BYTES: u64 = 8;
/// Maximum size in bytes of a Xet term (a separately downloaded range). Clients hold a whole term in memory, and the hub uses the same
/// limit.
const MAX_TERM_BYTES: u64 = 64 << 20;
const MIN_TERM_BYTES: u64 = 2 << 20;
/// The target number of Xet terms (separately downloaded ranges) per file. The term size is scaled to approximate it.
const WANTED_TERMS: u64 = 256;
/// Maximum size in bytes of a file served over Xet, eight times the hub's limit. This bounds the number of download ranges per file.
const MAX_FILE_BYTES: u64 = 4 << 40;

/// How a file is split into Xet terms, the ranges that a client downloads separately. Each term is served as one xorb (Xet's chunk
/// container) of uncompressed chunks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct XetTermLayout {
    file_bytes: u64,
    term_bytes: u64,
}

impl XetTermLayout {
    /// Computes the layout for a file of `file_bytes` bytes. Returns `None` if the file is empty or larger than 4 TiB.
    pub fn of(file_bytes: u64) -> Option<Self> {
        let term_bytes =
            (file_bytes / WANTED_TERMS).next_power_of_two().clamp(MIN_TERM_BYTES, MAX_TERM_BYTES);
        (1..=MAX_FILE_BYTES).contains(&file_bytes).then_some(Self { file_bytes, term_bytes })
    }

    /// The length of the file.
    pub fn file_bytes(self) -> u64 {
        self.file_bytes
    }

    /// Returns the number of Xet terms (separately downloaded ranges) in the file.
    pub fn count(self) -> u64 {
        self.file_bytes.div_ceil(self.term_bytes)
    }

    /// Returns the byte range of the file that the Xet term number `term` covers. Empty if there is no such term.
    pub fn bytes(self, term: u64) -> Range<u64> {
        let offset_of = |term: u64| term.saturating_mul(self.term_bytes).min(self.file_bytes);
        offset_of(term)..offset_of(term.saturating_add(1))
    }

    /// Returns the encoded size in bytes of a Xet term (a separately downloaded range), including its chunk headers.
    pub fn framed_bytes(self, term: u64) -> u64 {
        let (len, chunks) = self.extent(term);
        len + chunks * HEADER_BYTES
    }

    /// Streams the Xet reconstruction JSON, which tells a client which terms (parts of the file) to download for `range`.
    ///
    /// Each term's hash is the caller-chosen prefix `hash_prefix` followed by the term's number. Clients may use the hash as a cache key.
    /// `url` returns a term's URL, which must not need JSON escaping.
    pub fn reconstruction(
        self,
        range: &Range<u64>,
        hash_prefix: u64,
        url: impl Fn(u64) -> String + Send + 'static,
    ) -> impl Iterator<Item = String> + Send + 'static {
        let first_term = range.start / self.term_bytes;
        let terms = first_term..range.end.div_ceil(self.term_bytes).min(self.count());
        let comma = move |term| if term == first_term { "" } else { "," };
        let terms_json = terms.clone().map(move |term| {
            let comma = comma(term);
            let (len, chunks) = self.extent(term);
            format!(
                r#"{comma}{{"hash":"{hash_prefix:032x}{term:032x}","unpacked_length":{len},"range":{{"start":0,"end":{chunks}}}}}"#
            )
        });
        let fetch_info_json = terms.map(move |term| {
            let comma = comma(term);
            let url = url(term);
            let chunks = self.extent(term).1;
            let last_byte = self.framed_bytes(term) - 1;
            format!(
                r#"{comma}"{hash_prefix:032x}{term:032x}":[{{"range":{{"start":0,"end":{chunks}}},"url":"{url}","url_range":{{"start":0,"end":{last_byte}}}}}]"#
            )
        });
        once(format!(r#"{{"offset_into_first_range":{},"terms":["#, range.start % self.term_bytes))
            .chain(terms_json)
            .chain(once(r#"],"fetch_info":{"#.to_owned()))
            .chain(fetch_info_json)
            .chain(once("}}".to_owned()))
    }

    /// Returns `(length in bytes, number of chunks)` for a Xet term (a separately downloaded range).
    fn extent(self, term: u64) -> (u64, u64) {
        let Range { start, end } = self.bytes(term);
        (end - start, (end - start).div_ceil(XET_CHUNK_BYTES))
    }
}

/// Builds the Xet header for an uncompressed chunk of `len` bytes. Its fields are the version, compressed length, compression scheme and
/// uncompressed length.
pub fn chunk_header(len: u64) -> [u8; 8] {
    let [low, middle, high, ..] = len.to_le_bytes();
    [0, low, middle, high, 0, low, middle, high]
}
