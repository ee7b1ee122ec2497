//! Release assets and source archives of GitHub. An asset can be replaced, so none is immutable.
use crate::client_setup::{ClientSetup, ClientToken};
use crate::path::{is_valid_name, percent_decode};
use crate::preset::{Family, PackageKind, Preset, PresetInfo, UpstreamLocation, UpstreamService};
use crate::read_only::ReadOnlyPost;
use crate::resource::Resource;
use crate::subject::RequestedArtifact;

/// Top-level GitHub paths that must not be parsed as an owner name, because files of any repository can be reached through them.
const NON_OWNER_SEGMENTS: [&str; 7] =
    ["_codeload", "api", "codeload", "media", "raw", "repos", "repositories"];

#[derive(Debug)]
pub(crate) struct GitHub;

impl PackageKind for GitHub {}

impl Preset for GitHub {
    fn about(&self) -> &'static PresetInfo {
        &PresetInfo {
            name: "github",
            path: "/github/",
            has_fixed_path: false,
            service: UpstreamService::Public { origin: "https://github.com", hosts: &[] },
            has_large_files: false,
            kept_headers: &[],
        }
    }

    fn family(&self) -> Family {
        Family::Package(&Self)
    }

    fn client_setup(&self, url: &str, _token: ClientToken<'_>) -> ClientSetup {
        let instruction =
            |url: &str| format!("{url}/ in place of https://github.com/ in the URLs of releases");
        ClientSetup::manual(instruction(url), instruction(&ClientToken::Placeholder.in_url(url)))
    }

    fn ignores_case(&self) -> bool {
        true
    }

    fn changed_by(&self, path: &str) -> Vec<String> {
        let pushed_repository = path.strip_suffix("/git-receive-pack");
        pushed_repository
            .map(|name| format!("{}/", name.trim_end_matches(".git")))
            .into_iter()
            .collect()
    }

    fn subject(&self, location: &UpstreamLocation) -> Option<RequestedArtifact> {
        let path = percent_decode(&location.path);
        let [owner, name, ref rest @ ..] = path.split('/').collect::<Vec<_>>()[..] else {
            return None;
        };
        let name = format!("{owner}/{}", name.strip_suffix(".git").unwrap_or(name));
        let subject =
            RequestedArtifact::for_repository(self.repository_named(&name)?.to_ascii_lowercase());
        Some(match rest {
            ["releases", "download", tag @ .., file] if !tag.is_empty() => {
                subject.with_version(tag.join("/")).with_file(*file)
            }
            ["releases", "latest", "download", file] => {
                subject.with_version("latest").with_file(*file)
            }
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

    fn repository_named(&self, input: &str) -> Option<String> {
        let segments: Vec<_> = input.split('/').collect();
        let is_name = segments.len() <= 2
            && segments
                .iter()
                .all(|segment| is_valid_name(segment) && !matches!(*segment, "." | ".."))
            && !NON_OWNER_SEGMENTS
                .iter()
                .any(|reserved| segments[0].eq_ignore_ascii_case(reserved));
        is_name.then(|| input.to_owned())
    }

    fn name_form(&self) -> String {
        "github:OWNER/REPOSITORY or github:OWNER/REPOSITORY@TAG".into()
    }

    fn read_only_post<'a>(&self, path: &'a str) -> Option<ReadOnlyPost<'a>> {
        ReadOnlyPost::of_git(path, |name| {
            name.contains('/') && self.repository_named(name).is_some()
        })
    }

    fn classify(&self, path: &str, _accept: &str) -> Option<Resource> {
        match path.split('/').collect::<Vec<_>>()[..] {
            [_, _, "releases", "download", _, _, ..]
            | [_, _, "releases", "latest", "download", _]
            | [_, _, "archive", _, ..] => Some(Resource::mutable_file()),
            _ => None,
        }
    }
}
