//! Release assets and source archives of GitHub. An asset can be replaced, so none is immutable.
use http::HeaderMap;

use super::addresses::tagged_sources;
use super::latest::{ASSET_FOLDER, LATEST, LATEST_FOLDER, Releases};
use super::lock;
use super::paths::{classify, repository_named, subject_at};
use crate::client_setup::{ClientSetup, ClientToken};
use crate::path::percent_decode;
use crate::preset::locks::reader::LockReader;
use crate::preset::{
    Family, NameDoubt, PackageKind, PlainFiles, Preset, PresetInfo, UpstreamLocation,
    UpstreamService, header, order_by_key, plain_version, semantic_rank,
};
use crate::read_only::ReadOnlyPost;
use crate::record::{RecordKind, is_safe_path};
use crate::resource::Resource;
use crate::subject::RequestedArtifact;

#[derive(Debug)]
pub(crate) struct GitHub;

impl PackageKind for GitHub {
    fn stored_kind(&self) -> Option<RecordKind> {
        Some(RecordKind::GitHub)
    }

    fn plain_files(&self) -> Option<&'static dyn PlainFiles> {
        Some(&Releases)
    }

    fn locks(&self) -> &'static [LockReader] {
        &[lock::READER]
    }

    fn doubt_about(&self, name: &str) -> Option<NameDoubt> {
        let is_possible = name.contains(['/', '*'])
            && name.strip_suffix(".git").is_none()
            && !name.to_ascii_lowercase().contains("github.com/");
        if is_possible { NameDoubt::about(name) } else { Some(NameDoubt::Impossible) }
    }

    fn version_order(&self, versions: &[&str]) -> Vec<usize> {
        // Tags follow no rule, but most end in a version.
        order_by_key(versions, |tag| {
            let numbers = tag.split(|char: char| !char.is_ascii_digit());
            let numbers: Vec<u64> = numbers.filter_map(|number| number.parse().ok()).collect();
            let version = tag.trim_start_matches(|char: char| !char.is_ascii_digit());
            (semantic_rank(version).is_none_or(|(is_release, _)| is_release), numbers)
        })
    }

    fn default_tag(&self) -> Option<&'static str> {
        Some(LATEST)
    }
}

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
        subject_at(&location.path)
    }

    fn other_subjects(&self, location: &UpstreamLocation) -> Vec<RequestedArtifact> {
        tagged_sources(location)
    }

    fn is_floating(&self, path: &str) -> bool {
        path.contains(LATEST_FOLDER)
    }

    fn version_keys(&self, version: &str) -> Vec<String> {
        let version = version.strip_prefix("refs/tags/").unwrap_or(version);
        // A repository with several packages has tags such as `@scope/name@1.0`. No tag has a tilde.
        Vec::from_iter(plain_version(&version.trim_start_matches('@').replace('@', "~")))
    }

    fn repository_named(&self, input: &str) -> Option<String> {
        repository_named(input)
    }

    fn split_name<'a>(&self, input: &'a str) -> (&'a str, Option<&'a str>) {
        // A repository with several packages has tags such as `@scope/name@1.0`.
        input.split_once('@').map_or((input, None), |(repository, tag)| (repository, Some(tag)))
    }

    fn versioned_path(&self, path: &str, headers: &HeaderMap) -> Option<String> {
        let (repository, name) = path.split_once(LATEST_FOLDER)?;
        // Another node has followed the redirect already.
        let link = header(headers, "location").or_else(|| header(headers, "content-location"))?;
        let (_, asset) = link.split('?').next()?.split_once(ASSET_FOLDER)?;
        let (tag, _) = asset.rsplit_once('/')?;
        is_safe_path(&percent_decode(tag))
            .then(|| format!("{repository}{ASSET_FOLDER}{tag}/{name}"))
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
        classify(path)
    }
}
