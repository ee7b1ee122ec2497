//! Takes the refused versions off an artifact's `maven-metadata.xml`, and makes its checksums fit.
use std::ops::Range;

use http::HeaderValue;
use quick_xml::Reader;
use quick_xml::events::Event;

use super::paths::{METADATA, coordinates, is_snapshot, split_checksum};
use super::version::VersionKey;
use crate::checksum::ChecksumAlgorithm;
use crate::path::{file_name, parent, percent_decode};
use crate::preset::{FilteredList, ReleaseRules, VersionList};
use crate::record::rules::ok_response;

/// Maven takes a checksum from these headers in place of its file.
const CHECKSUM_HEADERS: [(&str, ChecksumAlgorithm); 2] =
    [("x-checksum-md5", ChecksumAlgorithm::Md5), ("x-checksum-sha1", ChecksumAlgorithm::Sha1)];

pub(super) struct MetadataRules;

/// An element that names a version.
struct Mention<'a> {
    role: Role,
    version: &'a str,
    element: Range<usize>,
    content: Range<usize>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    Listed,
    /// The highest version, which may be a snapshot.
    Latest,
    Release,
}

impl ReleaseRules for MetadataRules {
    fn has_dates(&self) -> bool {
        false
    }

    fn version_list(&self, path: &str) -> Option<VersionList> {
        let list = split_checksum(path).map_or(path, |(main_file, _)| main_file);
        if file_name(list) != METADATA {
            return None;
        }
        let package = coordinates(percent_decode(parent(list)).strip_suffix('/')?)?;
        Some(VersionList { package, path: list.to_owned(), filter })
    }
}

fn filter(path: &str, xml: &str, is_refused: &mut dyn FnMut(&str) -> bool) -> FilteredList {
    let mentions = read_mentions(xml).unwrap_or_default().into_iter();
    let (refused, allowed): (Vec<_>, Vec<_>) = mentions.partition(|it| is_refused(it.version));
    if refused.is_empty() {
        return FilteredList::Unchanged;
    }
    let listed = || allowed.iter().filter(|it| it.role == Role::Listed).map(|it| it.version);
    let Some(latest) = listed().max_by_key(|version| VersionKey::of(version)) else {
        return FilteredList::Exhausted;
    };
    let release = listed().filter(|it| !is_snapshot(it)).max_by_key(|it| VersionKey::of(it));
    let mut text = String::new();
    let mut copied_bytes = 0;
    for Mention { role, element, content, .. } in refused {
        let (replaced, replacement) = match (role, release) {
            (Role::Latest, _) => (content, latest),
            (Role::Release, Some(release)) => (content, release),
            (Role::Listed | Role::Release, _) => (element, ""),
        };
        text.extend([&xml[copied_bytes..replaced.start], replacement]);
        copied_bytes = replaced.end;
    }
    text += &xml[copied_bytes..];
    if let Some((_, algorithm)) = split_checksum(path) {
        return FilteredList::Changed(ok_response("text/plain", algorithm.hex_of(text.as_bytes())));
    }
    let mut response = ok_response("text/xml", text);
    for (name, algorithm) in CHECKSUM_HEADERS {
        if let Ok(hex) = HeaderValue::try_from(algorithm.hex_of(response.body().as_bytes())) {
            response.headers_mut().insert(name, hex);
        }
    }
    FilteredList::Changed(response)
}

/// Returns the mentions in the order of the document, or `None` if it is malformed.
fn read_mentions(xml: &str) -> Option<Vec<Mention<'_>>> {
    let mut reader = Reader::from_str(xml);
    let offset = |position: u64| usize::try_from(position).ok();
    let mut is_in_list = false;
    let mut mentions = Vec::new();
    loop {
        let start = offset(reader.buffer_position())?;
        let element = match reader.read_event().ok()? {
            Event::Start(element) => element,
            Event::End(_) => {
                is_in_list = false;
                continue;
            }
            Event::Eof => return Some(mentions),
            _ => continue,
        };
        let role = match element.local_name().into_inner() {
            name @ ("metadata" | "versioning" | "versions") => {
                is_in_list = name == "versions";
                continue;
            }
            "version" if is_in_list => Some(Role::Listed),
            "version" | "latest" => Some(Role::Latest),
            "release" => Some(Role::Release),
            _ => None,
        };
        let span = reader.read_to_end(element.name()).ok()?;
        if let Some(role) = role {
            let content = offset(span.start)?..offset(span.end)?;
            let element = start..offset(reader.buffer_position())?;
            // The replacements rely on these being offsets in `xml`.
            xml.get(element.clone())?;
            mentions.push(Mention {
                role,
                version: xml.get(content.clone())?.trim(),
                element,
                content,
            });
        }
    }
}
