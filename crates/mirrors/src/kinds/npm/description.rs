//! Reads the [`Description`] of an npm version from its tarball.
use std::io::Cursor;

use serde_json::Value;

use crate::description::{Description, Readme, field, list, strings_in};
use crate::document::parse_bounded;
use crate::preset::uploads::archive::extract_tar;

/// The fields of `package.json` that an install follows, each with its mark in the list.
const DEPENDENCY_FIELDS: [(&str, &str); 3] = [
    ("dependencies", ""),
    ("peerDependencies", " (peer)"),
    ("optionalDependencies", " (optional)"),
];

pub(super) fn read(_file_name: &str, tarball: &[u8]) -> Option<Description> {
    let is_manifest =
        |path: &str| path.split_once('/').is_some_and(|(_, name)| name == "package.json");
    let mut is_wanted = |path: &str| Ok(is_manifest(path) || Readme::is_at(path));
    let files = extract_tar(&mut Cursor::new(tarball), &mut is_wanted).ok()?;
    let (_, json) = files.iter().rfind(|(path, _)| is_manifest(path))?;
    let manifest: Value = parse_bounded(json).unwrap_or_default();
    let dependencies = DEPENDENCY_FIELDS.into_iter().flat_map(|(field_name, mark)| {
        let ranges = manifest[field_name].as_object().into_iter().flatten();
        ranges.map(move |(name, range)| format!("{name} {}{mark}", range.as_str().unwrap_or("*")))
    });
    Some(Description {
        summary: manifest["description"].as_str().and_then(field),
        keywords: strings_in(&manifest["keywords"]),
        dependencies: list(dependencies),
        readme: Readme::among(&files),
    })
}
