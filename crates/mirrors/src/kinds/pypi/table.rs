//! The table of a Python project's page, in HTML (PEP 503) or JSON (PEP 691), whose links already point to the node.
use std::borrow::Cow;
use std::mem::take;

use memchr::memmem;
use serde::Deserialize;
use serde_json::Value;
use serde_json::value::RawValue;

use super::link::{file_name_of_url, is_anchor};
use super::names::{METADATA_SUFFIX, normalize_name, parse_archive_name};
use crate::digest::Digest;
use crate::document::html::{HtmlScanner, HtmlToken, attribute};
use crate::document::parse_bounded;
use crate::document::split::{JsonPiece, JsonSplitter};
use crate::path::percent_decode;
use crate::releases::{IndexEntry, IndexReader, NewRow, ReleaseTable, RowFacts, Search, WITHDRAWN};

/// A page has its title within this length.
const BEGINNING_BYTES: usize = 32 << 10;

enum Syntax {
    Html(HtmlScanner),
    Json(JsonSplitter),
}

/// What a page has said so far, apart from what is in its table already.
#[derive(Default)]
struct PageScanner {
    project: String,
    /// The first [`BEGINNING_BYTES`] of a page in HTML.
    beginning: Vec<u8>,
    /// Whether it has the tag or the list of files that only an index sends.
    is_from_index: bool,
    stated_name: String,
}

/// The fields whose type differs between indexes stay JSON.
#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
struct ListedArchive<'a> {
    #[serde(borrow)]
    url: Cow<'a, str>,
    filename: Option<&'a RawValue>,
    hashes: Option<&'a RawValue>,
    core_metadata: Option<&'a RawValue>,
    dist_info_metadata: Option<&'a RawValue>,
    size: Option<&'a RawValue>,
    upload_time: Option<&'a RawValue>,
    yanked: Option<&'a RawValue>,
}

/// Begins to read a page of `project`. A row's key is the decoded path of its archive, and its name is that of the file.
pub(super) fn page_reader(project: String) -> IndexReader {
    // The page's first byte that is not white space chooses the syntax.
    let mut syntax = None;
    let mut page = PageScanner { project, ..PageScanner::default() };
    let reader = IndexReader::new(Box::new(move |chunk, table| {
        let Some(chunk) = chunk else { return take(&mut page).finish(syntax.take(), table) };
        if let (None, Some(first_byte)) = (&syntax, chunk.trim_ascii_start().first()) {
            syntax = Some(match first_byte {
                b'{' => Syntax::Json(JsonSplitter::default()),
                _ => Syntax::Html(HtmlScanner::default()),
            });
        }
        if let Some(Syntax::Json(splitter)) = &mut syntax {
            return splitter.push(chunk, |piece| page.add_piece(piece, table));
        }
        page.beginning.extend(chunk.iter().take(BEGINNING_BYTES - page.beginning.len()));
        if let Some(Syntax::Html(scanner)) = &mut syntax {
            scanner.push(chunk, |token| {
                if let HtmlToken::Tag(tag) = token {
                    page.add_tag(tag, table);
                }
            });
        }
    }));
    reader.with_digests(parse_hashes)
}

/// Creates a search for the archive or metadata file at `node_path`.
pub(super) fn search_page(node_path: &str) -> Search {
    let node_path = percent_decode(node_path).into_owned();
    Search::new(move |table, _| {
        let archive_path = node_path.trim_end_matches(METADATA_SUFFIX);
        let row = table.rows_with_key(archive_path).next()?;
        let link = row.link()?;
        let (path, query) = split_query(&link);
        let (suffix, digest) = if archive_path == node_path {
            ("", row.digest())
        } else {
            (METADATA_SUFFIX, row.metadata_digest())
        };
        Some(IndexEntry::new(Some(format!("{path}{suffix}{query}")), digest))
    })
}

impl PageScanner {
    fn add_tag(&mut self, tag: &[u8], table: &mut ReleaseTable) {
        let Some(href) = attribute(tag, "href") else {
            self.is_from_index |= memmem::find(tag, b"pypi:repository-version").is_some();
            return;
        };
        let (link, digest) = href.split_once('#').unwrap_or((&href, ""));
        let metadata =
            ["data-core-metadata", "data-dist-info-metadata"].map(|name| attribute(tag, name));
        // Search for `data-yanked` as a word, because the attribute may have no value and `attribute` would then miss it.
        let mut words = tag.split(|byte| byte.is_ascii_whitespace() || b"=>".contains(byte));
        let name = if is_anchor(tag) { file_name_of_url(link) } else { String::new() };
        let row = NewRow {
            name: &name,
            link,
            digest,
            metadata_digest: metadata.iter().flatten().next().map_or("", |hashes| hashes),
            facts: RowFacts {
                is_yanked: words.any(|word| word.eq_ignore_ascii_case(b"data-yanked")),
                has_metadata: metadata.iter().flatten().any(|value| value != "false"),
                ..RowFacts::default()
            },
            ..NewRow::default()
        };
        self.add_file(row, attribute(tag, "data-upload-time").as_deref(), tag, table);
    }

    fn add_piece(&mut self, piece: JsonPiece<'_>, table: &mut ReleaseTable) {
        match piece {
            JsonPiece::Scalar { name: "name", value } => {
                self.stated_name = serde_json::from_slice(value).unwrap_or_default();
            }
            JsonPiece::Open { name: "files", is_array: true } => self.is_from_index = true,
            JsonPiece::Item { parent: "files", value, .. } => self.add_element(value, table),
            _ => {}
        }
    }

    fn add_element(&self, element: &[u8], table: &mut ReleaseTable) {
        let Ok(Ok(file)) = str::from_utf8(element).map(serde_json::from_str::<ListedArchive<'_>>)
        else {
            return;
        };
        let is_set = |value: Option<&RawValue>| value.is_some_and(|value| value.get() != "false");
        let text = |value: Option<&RawValue>| serde_json::from_str::<String>(value?.get()).ok();
        let link = file.url.split_once('#').map_or(&*file.url, |(link, _)| link);
        let name = text(file.filename).filter(|name| !name.is_empty());
        let row = NewRow {
            name: &name.unwrap_or_else(|| file_name_of_url(link)),
            link,
            digest: file.hashes.map_or("", RawValue::get),
            metadata_digest: file
                .core_metadata
                .or(file.dist_info_metadata)
                .map_or("", RawValue::get),
            facts: RowFacts {
                size: file.size.and_then(|size| size.get().parse().ok()),
                is_yanked: is_set(file.yanked),
                has_metadata: is_set(file.core_metadata) || is_set(file.dist_info_metadata),
                ..RowFacts::default()
            },
            ..NewRow::default()
        };
        self.add_file(row, text(file.upload_time).as_deref(), element, table);
    }

    /// `source` is the tag or the element from which `row` was read.
    fn add_file(
        &self,
        mut row: NewRow<'_>,
        upload_time: Option<&str>,
        source: &[u8],
        table: &mut ReleaseTable,
    ) {
        // A node gives its reason for a withdrawal as that of a yanked file.
        row.facts.is_withdrawn =
            row.facts.is_yanked && memmem::find(source, WITHDRAWN.as_bytes()).is_some();
        if !table.names_package {
            table.names_package =
                parse_archive_name(row.name).is_some_and(|(project, _)| project == self.project);
        }
        if let Some(time) = upload_time {
            table.add_date(row.name, time);
        }
        table.add_row(&NewRow { key: &percent_decode(split_query(row.link).0), ..row });
    }

    fn finish(self, syntax: Option<Syntax>, table: &mut ReleaseTable) {
        let is_named = |name: &str| normalize_name(name).is_some_and(|name| name == self.project);
        table.is_package_page = table.names_package || self.is_from_index;
        if let Some(Syntax::Json(splitter)) = syntax {
            table.is_json = splitter.finish();
            table.names_package |= self.is_from_index && is_named(&self.stated_name);
            table.names_package &= table.is_json;
            table.is_package_page &= table.is_json;
            return;
        }
        let titles = titles_of(&self.beginning);
        // An index puts the tag on its other pages too, but those have a title or links.
        let has_links = self.beginning.windows(5).any(|word| word.eq_ignore_ascii_case(b"href="));
        let is_bare = titles.is_empty() && !has_links;
        table.names_package |= self.is_from_index && is_bare
            || titles.iter().filter_map(|title| project_in(title)).any(is_named);
    }
}

/// The texts of the `title` and `h1` elements, in lower case.
fn titles_of(html: &[u8]) -> Vec<String> {
    let html = String::from_utf8_lossy(html).to_ascii_lowercase();
    let elements = html.split('<').filter_map(|element| element.split_once('>'));
    elements
        .filter(|(tag, _)| matches!(tag.split_whitespace().next(), Some("title" | "h1")))
        .map(|(_, text)| text.to_owned())
        .collect()
}

/// The project in the usual title of a Python index's page.
fn project_in(title: &str) -> Option<&str> {
    title.split_once("links for ")?.1.split_whitespace().next()
}

fn split_query(link: &str) -> (&str, &str) {
    link.split_at(link.find('?').unwrap_or(link.len()))
}

/// Parses `{"sha256": "HEX"}` from JSON, or `sha256=HEX` from HTML.
fn parse_hashes(text: &str) -> Option<Digest> {
    match parse_bounded::<Value>(text.as_bytes()) {
        Ok(hashes) => ["sha256", "sha512", "sha1"]
            .into_iter()
            .find_map(|name| format!("{name}:{}", hashes.get(name)?.as_str()?).parse().ok()),
        Err(_) => {
            text.split('&').find_map(|parameter| parameter.replacen('=', ":", 1).parse().ok())
        }
    }
}
