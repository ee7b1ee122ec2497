//! The table of a Python project page whose links already point to the node.
use std::borrow::Cow;

use serde::Deserialize;
use serde_json::Value;
use serde_json::value::RawValue;

use crate::digest::Digest;
use crate::document::html::{HtmlScanner, HtmlToken, attribute};
use crate::document::parse_bounded;
use crate::document::split::{JsonPiece, JsonSplitter};
use crate::index_table::{IndexFormat, IndexTable, RowScanner};
use crate::lookup::{IndexEntry, Search};
use crate::path::percent_decode;

/// The suffix appended to an archive's file name to get its metadata file (PEP 658).
pub(super) const METADATA_SUFFIX: &str = ".metadata";
/// Rows by an archive's decoded path. The fields are its link, unless that equals the key, its hashes, and those of its metadata. Hashes
/// stay as the page has them, because few rows are ever used.
const PROJECT_PAGE: IndexFormat = IndexFormat { name: "project", scanner: scan_page };

enum PageScanner {
    Html(HtmlScanner),
    Json(JsonSplitter),
}

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
struct ListedArchive<'a> {
    #[serde(borrow)]
    url: Cow<'a, str>,
    hashes: Option<&'a RawValue>,
    core_metadata: Option<&'a RawValue>,
    dist_info_metadata: Option<&'a RawValue>,
}

/// Creates a search for the archive or metadata file at `node_path`.
pub(super) fn search_page(node_path: &str) -> Search {
    let node_path = percent_decode(node_path).into_owned();
    Search::new(PROJECT_PAGE, move |table| {
        let archive_path = node_path.trim_end_matches(METADATA_SUFFIX);
        let [link, archive_hashes, metadata_hashes] = table.text_row(archive_path)?;
        let (path, query) = if link.is_empty() { (archive_path, "") } else { split_query(link) };
        let (suffix, hashes) = if archive_path == node_path {
            ("", archive_hashes)
        } else {
            (METADATA_SUFFIX, metadata_hashes)
        };
        Some(IndexEntry::new(Some(format!("{path}{suffix}{query}")), parse_hashes(hashes)))
    })
}

fn scan_page() -> RowScanner {
    // The page's first byte that is not white space chooses the syntax.
    let mut scanner = None;
    Box::new(move |chunk, table| {
        let chunk = chunk.unwrap_or_default();
        if let (None, Some(first_byte)) = (&scanner, chunk.trim_ascii_start().first()) {
            scanner = Some(match first_byte {
                b'{' => PageScanner::Json(JsonSplitter::default()),
                _ => PageScanner::Html(HtmlScanner::default()),
            });
        }
        match &mut scanner {
            Some(PageScanner::Html(html_scanner)) => html_scanner.push(chunk, |token| {
                if let HtmlToken::Tag(tag) = token {
                    add_tag(tag, table);
                }
            }),
            Some(PageScanner::Json(splitter)) => splitter.push(chunk, |piece| {
                if let JsonPiece::Item { parent: "files", value, .. } = piece {
                    add_element(value, table);
                }
            }),
            None => {}
        }
    })
}

fn add_tag(tag: &[u8], table: &mut IndexTable) {
    let Some(href) = attribute(tag, "href") else { return };
    let hashes = href.split_once('#').map_or("", |(_, fragment)| fragment);
    let names = ["data-core-metadata", "data-dist-info-metadata"];
    let metadata_hashes = names.into_iter().find_map(|name| attribute(tag, name));
    add_row(&href, [hashes, &metadata_hashes.unwrap_or_default()], table);
}

fn add_element(element: &[u8], table: &mut IndexTable) {
    let Ok(Ok(file)) = str::from_utf8(element).map(serde_json::from_str::<ListedArchive<'_>>)
    else {
        return;
    };
    let hashes = [file.hashes, file.core_metadata.or(file.dist_info_metadata)];
    add_row(&file.url, hashes.map(|hashes| hashes.map_or("", RawValue::get)), table);
}

fn add_row(url: &str, [hashes, metadata_hashes]: [&str; 2], table: &mut IndexTable) {
    let link = url.split_once('#').map_or(url, |(link, _)| link);
    let key = percent_decode(split_query(link).0);
    let link = if key == link { "" } else { link };
    table.push(&key, [link, hashes, metadata_hashes].map(str::as_bytes));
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
