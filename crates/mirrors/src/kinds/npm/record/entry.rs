//! Finds the versions in a streamed npm document.
use serde::Deserialize;

use crate::document::split::JsonPiece;
use crate::record::PageEntry;

#[derive(Deserialize)]
struct NpmVersion {
    dist: NpmDist,
}

#[derive(Deserialize)]
struct NpmDist {
    tarball: String,
}

pub(super) fn version_entry(piece: JsonPiece<'_>) -> Option<PageEntry<'_>> {
    let JsonPiece::Item { parent: "versions", name: Some(name), value: text } = piece else {
        return None;
    };
    let NpmVersion { dist } = serde_json::from_slice(text).ok()?;
    Some(PageEntry { name: name.to_owned(), link: dist.tarball, text })
}
