//! Reads the [`Description`] of a Python release from its core metadata.
use std::io::Cursor;

use super::metadata::{fields, is_source_metadata, is_wheel_metadata};
use super::names::METADATA_SUFFIX;
use crate::description::{Description, Readme, field, list};
use crate::preset::uploads::archive::{extract_tar, extract_zip, is_zip};

/// `content` is a wheel, a source archive, or the `.metadata` of one.
pub(super) fn read(file_name: &str, content: &[u8]) -> Option<Description> {
    if file_name.ends_with(METADATA_SUFFIX) {
        return Some(from_metadata(&String::from_utf8_lossy(content)));
    }
    let archive = &mut Cursor::new(content);
    let files = if is_zip(file_name) {
        extract_zip(archive, &|path| is_wheel_metadata(path) || is_source_metadata(path))
    } else {
        extract_tar(archive, &mut |path| Ok(is_source_metadata(path)))
    };
    let (_, metadata) = files.ok()?.pop()?;
    Some(from_metadata(&String::from_utf8_lossy(&metadata)))
}

fn from_metadata(metadata: &str) -> Description {
    let metadata = metadata.replace("\r\n", "\n");
    // Old tools write `UNKNOWN` for a field that the project has not set.
    let is_set = |text: &str| text.trim() != "UNKNOWN";
    let value = |name| fields(&metadata, name).find(|text| is_set(text));
    let is_markdown = value("Description-Content-Type")
        .is_some_and(|media_type| media_type.to_ascii_lowercase().starts_with("text/markdown"));
    let body = metadata.split_once("\n\n").map(|(_, body)| body).filter(|body| is_set(body));
    Description {
        summary: value("Summary").and_then(field),
        keywords: list(value("Keywords").unwrap_or_default().split(',')),
        dependencies: list(fields(&metadata, "Requires-Dist")),
        readme: body.and_then(|body| Readme::new(body, is_markdown)),
    }
}
