//! [`PageWriter`]: makes a package's page from streamed pages and records, in one pass.
//!
//! ```text
//!   source --> PageExcerpt --+--> entries that the edits do not offer: dropped
//!                            +--> other entries without a record -----------------------------+--> gzip
//!                            +--> the package's fields, recorded entries --> PackagePage::add -+
//! ```
use std::collections::HashSet;
use std::io::Write as _;
use std::mem::replace;

use data_encoding::HEXLOWER;
use flate2::write::DeflateEncoder;
use flate2::{Compression, CrcWriter};
use http::header::{CONTENT_ENCODING, ETAG};
use http::{HeaderValue, Response};
use ring::digest::{Context, SHA256};

use super::{PackagePage, PageAddition, PageEdits, PageEntry, PageExcerpt, RecordKind};

/// A gzip header without a name, a time or an operating system (RFC 1952).
const GZIP_HEADER: [u8; 10] = [0x1f, 0x8b, 8, 0, 0, 0, 0, 0, 0, 0xff];
/// The fastest level that adapts its codes to the text, much of which is digests.
const LEVEL: Compression = Compression::new(2);

/// Makes one page. Of the entries without a record, it holds only the compressed text and the version numbers.
pub struct PageWriter {
    kind: RecordKind,
    page: Box<dyn PackagePage>,
    edits: PageEdits,
    recorded_names: HashSet<String>,
    omitted_names: HashSet<String>,
    excerpt: PageExcerpt,
    entries: CrcWriter<DeflateEncoder<Vec<u8>>>,
    hasher: Context,
    has_lines: bool,
    is_changed: bool,
    has_failed: bool,
}

impl PageWriter {
    /// Begins to fill the empty `page`.
    pub fn new(kind: RecordKind, page: Box<dyn PackagePage>, edits: PageEdits) -> Self {
        let recorded_names = edits.additions.iter().flat_map(|PageAddition { record, .. }| {
            record.files.iter().map(|file| &file.name).chain([&record.version]).cloned()
        });
        Self {
            kind,
            page,
            recorded_names: recorded_names.collect(),
            omitted_names: HashSet::new(),
            is_changed: !edits.refusals.is_empty(),
            edits,
            excerpt: PageExcerpt::new(kind),
            entries: CrcWriter::new(DeflateEncoder::new(Vec::new(), LEVEL)),
            hasher: Context::new(&SHA256),
            has_lines: kind.rules().page_syntax().line_entry.is_some(),
            has_failed: false,
        }
    }

    /// Leaves out the entries with these [names](PageEntry::name), even if the kind would list them as [refused](PageEdits::refusals).
    #[must_use]
    pub fn omitting(self, names: HashSet<String>) -> Self {
        Self { omitted_names: names, ..self }
    }

    /// Reads the next bytes of a source, and reports the link of each entry in them.
    pub fn push(&mut self, bytes: &[u8], mut on_link: impl FnMut(&str)) {
        let mut excerpt = self.take_excerpt();
        excerpt.push(bytes, |entry| self.hold_or_pass(entry, &mut on_link));
        self.excerpt = excerpt;
    }

    /// Ends a source, which may complete an entry. For npm, another source may follow.
    pub fn end_source(&mut self, mut on_link: impl FnMut(&str)) {
        let excerpt = self.take_excerpt().finish(|entry| self.hold_or_pass(entry, &mut on_link));
        self.has_failed |= !excerpt.is_some_and(|text| self.page.read(&text, &self.edits.base_url));
    }

    fn take_excerpt(&mut self) -> PageExcerpt {
        replace(&mut self.excerpt, PageExcerpt::new(self.kind))
    }

    /// Returns whether the page has to hold `entry`. Otherwise it is written or dropped.
    fn hold_or_pass(&mut self, mut entry: PageEntry<'_>, on_link: &mut impl FnMut(&str)) -> bool {
        let is_relative = self.edits.base_url.contains("://") && !entry.link.contains("://");
        if is_relative || self.has_lines {
            entry.link.insert_str(0, &self.edits.base_url);
        }
        self.is_changed |= is_relative;
        on_link(&entry.link);
        // This is the one place that decides whether an entry of the service stays on the page.
        if !self.edits.offers(&entry.link) || self.omitted_names.contains(&entry.name) {
            self.is_changed = true;
            return false;
        }
        if is_relative || self.recorded_names.contains(&entry.name) {
            return true;
        }
        let text = self.page.pass(entry, &self.edits).unwrap_or_default();
        self.hasher.update(&text);
        self.has_failed |= self.entries.write_all(&text).is_err();
        false
    }

    /// Whether a source was unusable, so that no page will be made.
    pub fn has_failed(&self) -> bool {
        self.has_failed
    }

    /// Returns the links of the recorded files for which the sources state other digests.
    pub fn republished_links(&self) -> Vec<&str> {
        let mut republished = Vec::new();
        for PageAddition { record, links, .. } in &self.edits.additions {
            for (index, link) in links {
                if record
                    .files
                    .get(*index)
                    .is_some_and(|file| self.page.contradicts(record, file, link))
                {
                    republished.push(link.as_str());
                }
            }
        }
        republished
    }

    /// Returns the page in gzip, with its `ETag`. Returns `None` if the source needs no change or is malformed, or if the requested version
    /// is not listed.
    pub fn finish(mut self) -> Option<Response<Vec<u8>>> {
        if self.edits.available_links.is_some() {
            self.page.retain(&mut |link| {
                self.is_changed |= !self.edits.offers(link);
                self.edits.offers(link)
            });
        }
        for PageAddition { record, tags, links } in &self.edits.additions {
            let tags: Vec<_> = tags.iter().map(String::as_str).collect();
            for (index, link) in links {
                let file = record.files.get(*index)?;
                self.is_changed |=
                    self.page.add(record, file, link.clone(), &tags, self.edits.mode);
            }
        }
        self.is_changed |= self.page.complete(&self.edits);
        if self.has_failed || !self.is_changed {
            return None;
        }
        self.enclose_entries()
    }

    /// Puts the rest of the page around the entries. Its beginning is known only now, so it gets deflate blocks of its own. They are part
    /// of the same gzip member, because some clients read only the first.
    fn enclose_entries(mut self) -> Option<Response<Vec<u8>>> {
        let (mut head, text) = self.page.write(self.edits.accept)?.into_parts();
        let has_entries = self.entries.crc().amount() > 0;
        let opening = if has_entries { self.page.opening(self.edits.accept) } else { "" };
        let (before, after) = text.split_at(text.find(opening)? + opening.len());
        if has_entries && !self.has_lines && after.starts_with(['"', '{']) {
            self.entries.write_all(b",").ok()?;
        }
        self.entries.write_all(after.as_bytes()).ok()?;
        let mut beginning = DeflateEncoder::new(GZIP_HEADER.to_vec(), LEVEL);
        beginning.write_all(before.as_bytes()).ok()?;
        // Empty the encoder first, because a flush that fills its buffer may not end at a byte boundary.
        beginning.flush().ok()?;
        let mut crc = flate2::Crc::new();
        crc.update(before.as_bytes());
        crc.combine(self.entries.crc());
        let mut body = self.entries.into_inner().finish().ok()?;
        body.splice(..0, beginning.flush_finish().ok()?);
        body.extend([crc.sum(), crc.amount()].into_iter().flat_map(u32::to_le_bytes));
        body.shrink_to_fit();

        self.hasher.update(text.as_bytes());
        let etag = format!("W/\"{}\"", HEXLOWER.encode(&self.hasher.finish().as_ref()[..16]));
        head.headers.insert(ETAG, etag.try_into().ok()?);
        head.headers.insert(CONTENT_ENCODING, HeaderValue::from_static("gzip"));
        Some(Response::from_parts(head, body))
    }
}

impl std::fmt::Debug for PageWriter {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PageWriter").finish_non_exhaustive()
    }
}
