//! All addresses at which GitHub serves the files of a tag, so that a denial of the tag holds at each.
use super::paths::repository_named;
use crate::path::{MAX_FOLDERS, percent_decode};
use crate::preset::{UpstreamLocation, versions_in};
use crate::subject::RequestedArtifact;

/// The folders of a repository that are followed by a tag.
const TAG_FOLDERS: [&str; 9] = [
    "archive",
    "blob",
    "legacy.tar.gz",
    "legacy.zip",
    "raw",
    "tar.gz",
    "tarball",
    "zip",
    "zipball",
];
/// Maximum number of segments in a tag.
const MAX_TAG_SEGMENTS: usize = 8;

/// Returns each repository and tag whose files `location` may bring. A path shows neither how many folders of the origin lie above its
/// repository, nor where a tag with slashes ends.
pub(super) fn tagged_sources(location: &UpstreamLocation) -> Vec<RequestedArtifact> {
    let path = percent_decode(&location.path);
    let segments: Vec<_> = path.split('/').collect();
    let mut subjects = Vec::new();
    let mut has_tag_folder = false;
    for depth in 0..=MAX_FOLDERS {
        let Some([owner, name, rest @ ..]) = segments.get(depth..) else { break };
        let after_folder = match rest {
            ["releases", "download", after @ ..] => after,
            ["releases", "latest", "download", _] => &rest[1..2],
            [folder, after @ ..] if TAG_FOLDERS.contains(folder) => after,
            _ => &[],
        };
        has_tag_folder |= !after_folder.is_empty();
        // The host of raw files has the tag right after the name.
        let may_be_raw =
            depth == 0 || location.host.is_none() && !has_tag_folder && is_file_of_tag(rest);
        let after_name = if may_be_raw { rest } else { &[] };
        let name = format!("{owner}/{}", name.strip_suffix(".git").unwrap_or(name));
        let Some(repository) = repository_named(&name.to_ascii_lowercase()) else { continue };
        let tags = tags_at_start(after_folder).chain(tags_at_start(after_name));
        subjects.extend(
            tags.map(|tag| RequestedArtifact::for_repository(&repository).with_version(tag)),
        );
    }
    subjects
}

/// Whether `segments` clearly are a tag and a file. If any counted, each folder would pass for a repository, and the denial of an owner
/// would refuse all that have its name.
fn is_file_of_tag(segments: &[&str]) -> bool {
    match segments {
        ["refs", "tags", _, _, ..] => true,
        [tag, _, ..] => versions_in(&format!("-{tag}"), &['-']).next().is_some(),
        _ => false,
    }
}

fn tags_at_start(segments: &[&str]) -> impl Iterator<Item = String> {
    let (["refs", "tags", segments @ ..] | ["tags", segments @ ..] | segments) = segments;
    (1..=segments.len().min(MAX_TAG_SEGMENTS)).map(|count| {
        segments[..count].join("/").trim_end_matches(".zip").trim_end_matches(".tar.gz").to_owned()
    })
}
