//! Writes the `Release` of a suite and its lists from records. No path in this file is percent-encoded.
use std::collections::{BTreeMap, BTreeSet};

use data_encoding::HEXLOWER;
use jiff::Timestamp;

use super::openpgp::clearsign;
use super::paths::{LIST, RELEASE, SIGNED_RELEASE, architecture_of, split_at_dists};
use super::release::{ARCHITECTURES, COMPONENTS, DATE, Header, SUITE};
use super::row::listed_row;
use crate::path::percent_decode;
use crate::preset::{IndexInputs, PLAIN_TEXT, WrittenDocument, WrittenDocuments};
use crate::record::{ArtifactRecord, is_safe_path};
use crate::sha256::Sha256;

/// How far the clock of an archive may be ahead of the node's.
const MAX_CLOCK_ERROR_MS: i128 = 24 * 3_600_000;
/// Maximum number of empty lists that a header's components and architectures add to a `Release`.
const MAX_EMPTY_LISTS: usize = 1024;
/// For a header without any. apt accepts that a list is absent only if the header names architectures.
const USUAL_ARCHITECTURES: &str = "all amd64 arm64 armhf i386 ppc64el riscv64 s390x";

/// The text of each list, by its folder.
type Lists = BTreeMap<String, String>;

/// Writes the documents that lie directly in `folder`.
///
/// A mirror from which nothing has travelled knows no suite, but a machine's sources may name it. Each of its lists is empty. It has no
/// `Release` unless it must sign one, because apt asks before it accepts the real `Origin` after a `Release` without that.
pub(super) fn write(folder: &str, inputs: &IndexInputs<'_>) -> Option<WrittenDocuments> {
    let mut lists = lists_below(folder, inputs.records);
    let mut documents = WrittenDocuments::new();
    let mut add = |name: &str, text: String| {
        let document = WrittenDocument::Bytes { content_type: PLAIN_TEXT, body: text.into() };
        documents.insert(format!("{folder}{name}"), document);
    };
    if architecture_of(folder).is_some() {
        let mut suites = headers(inputs.records).map(|(suite, _)| suite);
        let is_known = !lists.is_empty()
            || suites.any(|suite| split_at_dists(&suite).is_some() && folder.starts_with(&suite));
        if !is_known && !inputs.records.is_empty() {
            return None;
        }
    } else {
        let header = newest_header(folder, inputs);
        let is_known = header.is_some() || !lists.is_empty();
        if !is_known && !inputs.records.is_empty() {
            return None;
        }
        let text = release(folder, header.unwrap_or_default(), &lists, inputs.changed_ms);
        if let Some(key) = inputs.signing_key {
            add(SIGNED_RELEASE, clearsign(key, &text, inputs.changed_ms));
        }
        if is_known {
            add(RELEASE, text);
        }
    }
    add(LIST, lists.remove(folder).unwrap_or_default());
    Some(documents)
}

/// The list in `folder` and, if that is a suite's, those of its components. Lists without rows are left out.
fn lists_below(folder: &str, records: &[ArtifactRecord]) -> Lists {
    let is_suite = split_at_dists(folder).is_some() && architecture_of(folder).is_none();
    let is_member = |list_folder: &str| match list_folder.strip_prefix(folder) {
        Some("") => true,
        Some(rest) => is_suite && architecture_of(list_folder).is_some() && is_plain_folder(rest),
        None => false,
    };
    let mut rows = BTreeMap::new();
    for record in records {
        for file in record.chosen_files() {
            for row in &file.rows {
                let index = percent_decode(&row.index);
                let Some(list_folder) = index.strip_suffix(LIST).filter(|folder| is_member(folder))
                else {
                    continue;
                };
                let path = percent_decode(&record.path_of(file)).into_owned();
                if let Some(text) = listed_row(&row.text, list_folder, &path, file) {
                    rows.insert((list_folder.to_owned(), path), text);
                }
            }
        }
    }
    let mut lists = Lists::new();
    for ((list_folder, _), text) in rows {
        lists.entry(list_folder).or_default().push_str(&text);
    }
    lists
}

/// Whether `folder` can be a word in a line of a `Release`.
fn is_plain_folder(folder: &str) -> bool {
    folder.strip_suffix('/').is_some_and(is_safe_path) && !folder.contains(char::is_whitespace)
}

/// The folder and the text of each header in `records`.
fn headers(records: &[ArtifactRecord]) -> impl Iterator<Item = (String, &str)> {
    let headers = records.iter().flat_map(|record| &record.headers);
    headers.filter_map(|(path, text)| {
        Some((percent_decode(path.strip_suffix(RELEASE)?).into_owned(), &**text))
    })
}

fn newest_header(folder: &str, inputs: &IndexInputs<'_>) -> Option<Header> {
    let suite_headers = headers(inputs.records).filter(|(suite, _)| suite == folder);
    let texts: BTreeSet<_> = suite_headers.map(|(_, text)| text).collect();
    // A date in the future must not outlast all later deliveries.
    let latest_ms = i128::from(inputs.changed_ms) + MAX_CLOCK_ERROR_MS;
    let is_past = |date: Timestamp| i128::from(date.as_millisecond()) <= latest_ms;
    let headers = texts.into_iter().filter_map(Header::parse);
    headers.max_by_key(|header| (header.date().is_some_and(is_past), header.date()))
}

fn release(folder: &str, mut header: Header, lists: &Lists, changed_ms: u64) -> String {
    // apt ignores a `Release` that is older than its copy, so the date of the archive, which `rm` can take back, is of no use.
    let date = i64::try_from(changed_ms).ok().and_then(|ms| Timestamp::from_millisecond(ms).ok());
    header.set(DATE, &date.unwrap_or_default().strftime("%a, %d %b %Y %H:%M:%S UTC").to_string());
    if let Some((_, suite)) = split_at_dists(folder) {
        if header.get(SUITE).or(header.get("Codename")).is_none() {
            header.set(SUITE, suite.trim_end_matches('/'));
        }
        if header.get(ARCHITECTURES).is_none() {
            header.set(ARCHITECTURES, USUAL_ARCHITECTURES);
        }
    }
    let words = |name| header.get(name).unwrap_or_default().split_whitespace();
    let promised_folders = words(COMPONENTS).flat_map(|component| {
        // Debian's security archive says `updates/main` for `main`.
        let component = component.trim_start_matches("updates/");
        words(ARCHITECTURES).map(move |architecture| format!("{component}/binary-{architecture}/"))
    });
    let mut members: BTreeMap<_, _> = promised_folders
        .take(MAX_EMPTY_LISTS)
        .filter(|member| is_plain_folder(member) && split_at_dists(folder).is_some())
        .map(|member| (member, ""))
        .collect();
    // apt refuses a `Release` without hashes.
    if members.is_empty() {
        members.insert(String::new(), "");
    }
    members.extend(
        lists.iter().map(|(list_folder, text)| (list_folder[folder.len()..].to_owned(), &**text)),
    );
    let lines = members.into_iter().map(|(member, text)| {
        format!(" {} {} {member}{LIST}\n", HEXLOWER.encode(&Sha256::digest(text)), text.len())
    });
    format!("{header}SHA256:\n{}", lines.collect::<String>())
}
