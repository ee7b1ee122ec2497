//! Tells the repository, the tag and the file from a path.
use super::latest::LATEST;
use crate::path::{is_valid_name, percent_decode};
use crate::resource::Resource;
use crate::subject::RequestedArtifact;

/// Top-level GitHub paths that must not be parsed as an owner name, because files of any repository can be reached through them.
const NON_OWNER_SEGMENTS: [&str; 7] =
    ["_codeload", "api", "codeload", "media", "raw", "repos", "repositories"];

pub(super) fn subject_at(path: &str) -> Option<RequestedArtifact> {
    let path = percent_decode(path);
    let [owner, name, ref rest @ ..] = path.split('/').collect::<Vec<_>>()[..] else {
        return None;
    };
    let name = format!("{owner}/{}", name.strip_suffix(".git").unwrap_or(name));
    let subject = RequestedArtifact::for_repository(repository_named(&name)?.to_ascii_lowercase());
    Some(match rest {
        ["releases", "download", tag @ .., file] if !tag.is_empty() => {
            subject.with_version(tag.join("/")).with_file(*file)
        }
        ["releases", "latest", "download", file] => subject.with_version(LATEST).with_file(*file),
        ["archive", reference @ .., file] => {
            let stem = file.trim_end_matches(".zip").trim_end_matches(".tar.gz");
            let folders = reference
                .strip_prefix(&["refs", "tags"])
                .or(reference.strip_prefix(&["refs", "heads"]));
            subject
                .with_version([folders.unwrap_or(reference), &[stem]].concat().join("/"))
                .with_file(rest.join("/"))
        }
        _ => subject,
    })
}

pub(super) fn repository_named(input: &str) -> Option<String> {
    let segments: Vec<_> = input.split('/').collect();
    let is_name = segments.len() <= 2
        && segments.iter().all(|segment| is_valid_name(segment) && !matches!(*segment, "." | ".."))
        && !NON_OWNER_SEGMENTS.iter().any(|reserved| segments[0].eq_ignore_ascii_case(reserved));
    is_name.then(|| input.to_owned())
}

pub(super) fn classify(path: &str) -> Option<Resource> {
    match path.split('/').collect::<Vec<_>>()[..] {
        [_, _, "releases", "download", _, _, ..]
        | [_, _, "releases", "latest", "download", _]
        | [_, _, "archive", _, ..] => Some(Resource::mutable_file()),
        _ => None,
    }
}
