//! Python package indexes (PEP 503 and 691).
use http::{Response, StatusCode};

use super::link::without_query;
use super::lock;
use super::names::{
    METADATA_SUFFIX, candidate_projects, is_archive, normalize_name, parse_archive_name,
};
use super::rules::FileRules;
use super::select::select;
use super::table::{page_reader, search_page};
use crate::client_setup::{ClientSetting, ClientSetup, ClientToken, plain_http_authority};
use crate::description::DescriptionReader;
use crate::digest::{Algorithm, Digest};
use crate::document::Rewrite;
use crate::installs::InstallRules;
use crate::path::{file_name, parent, percent_decode, with_trailing_slash};
use crate::preset::locks::package::BuildRules;
use crate::preset::locks::reader::LockReader;
use crate::preset::uploads::reader::UploadReader;
use crate::preset::{
    Family, Origin, PLAIN_TEXT, PackageKind, Preset, PresetInfo, ReleaseRules, SelectError,
    Selection, UpstreamLocation, WantedVersion, forbidden, order_by_key, plain_version,
};
use crate::read_only::ReadOnlyPost;
use crate::record::RecordKind;
use crate::releases::{IndexPath, IndexReader, ReleaseTable, Search};
use crate::resource::Resource;
use crate::subject::RequestedArtifact;
use crate::ties::IndexRelations;

const HTML: &str = "text/html";
const JSON_TYPES: [&str; 2] =
    ["application/vnd.pypi.simple.v1+json", "application/vnd.pypi.simple.latest+json"];
/// The `Accept` header for requesting a project page as JSON. It allows HTML as a fallback, because some indexes serve only HTML, and
/// clients that request JSON can read both.
const ACCEPT_JSON: &str = "application/vnd.pypi.simple.v1+json, text/html; q=0.01";
/// The [`IndexRelations`] group name for pip's `--find-links` pages. A group associates index pages with the files that they may list. Every file
/// is in this group, because these pages may link to any project.
const ANY_PROJECT: &str = "";

#[derive(Debug)]
pub(crate) struct PyPi;

impl PackageKind for PyPi {
    fn index_paths(&self, path: &str) -> Vec<IndexPath> {
        let projects = candidate_projects(&percent_decode(file_name(path)));
        // Try `PROJECT/` after `simple/PROJECT/`, because some indexes serve project pages at their root.
        let pages = ["simple/", ""]
            .into_iter()
            .flat_map(|folder| projects.iter().map(move |project| format!("{folder}{project}/")));
        pages.map(|path| IndexPath { path, resource: page_resource(ACCEPT_JSON) }).collect()
    }

    fn index_reader(&self, path: &str) -> Option<IndexReader> {
        let subject = self.subject(&UpstreamLocation::from_path(without_query(path), None));
        Some(page_reader(subject.map_or_default(|subject| subject.repository)))
    }

    fn search_in(&self, _index_path: &str, _path: &str, node_path: &str) -> Option<Search> {
        Some(search_page(node_path))
    }

    fn stored_kind(&self) -> Option<RecordKind> {
        Some(RecordKind::PyPi)
    }

    fn description_reader(&self, file: &str) -> Option<DescriptionReader> {
        (is_archive(file) || file.ends_with(METADATA_SUFFIX)).then_some(super::description::read)
    }

    fn installs(&self) -> Option<&'static dyn InstallRules> {
        Some(&Self)
    }

    fn locks(&self) -> &'static [LockReader] {
        lock::READERS
    }

    fn uploads(&self) -> Option<&'static dyn UploadReader> {
        Some(&Self)
    }

    fn builds(&self) -> Option<&'static dyn BuildRules> {
        Some(&lock::wheels::Wheels)
    }

    fn index_folder(&self) -> Option<&'static str> {
        Some("simple/")
    }

    fn has_indexes_in_buckets(&self) -> bool {
        true
    }

    fn page_of(&self, project: &str) -> Option<IndexPath> {
        Some(IndexPath { path: format!("{project}/"), resource: page_resource(ACCEPT_JSON) })
    }

    fn select(
        &self,
        wanted: &WantedVersion<'_>,
        table: &ReleaseTable,
    ) -> Result<Selection, SelectError> {
        select(wanted, table)
    }

    fn version_order(&self, versions: &[&str]) -> Vec<usize> {
        order_by_key(versions, |version| {
            let version = version.parse::<pep440_rs::Version>().ok()?;
            Some((!version.any_prerelease(), version))
        })
    }

    fn release_rules(&self) -> Option<&'static dyn ReleaseRules> {
        Some(&FileRules)
    }
}

impl Preset for PyPi {
    fn about(&self) -> &'static PresetInfo {
        const {
            &PresetInfo {
                kept_headers: &["x-pypi-last-serial"],
                ..PresetInfo::registry(
                    "pypi",
                    "/pypi/",
                    "`pip download --help` prints it at --index-url",
                )
            }
        }
    }

    fn family(&self) -> Family {
        Family::Package(&Self)
    }

    fn client_setup(&self, url: &str, token: ClientToken<'_>) -> ClientSetup {
        // pip ignores a remote index over plain HTTP unless its host is in `PIP_TRUSTED_HOST`.
        let remote_host = plain_http_authority(url)
            .filter(|host| !host.starts_with("127.") && !host.starts_with("[::1]"));
        let indexes = |url: &str| {
            let indexes =
                ["PIP_INDEX_URL", "UV_DEFAULT_INDEX"].map(|name| (name, format!("{url}/simple/")));
            let trust = remote_host.map(|host| ("PIP_TRUSTED_HOST", host.to_owned()));
            ClientSetting::Variables(indexes.into_iter().chain(trust).collect())
        };
        ClientSetup {
            address: vec![indexes(url)],
            login: vec![indexes(&token.in_url(url))],
            // For pip, Poetry and uv.
            ca_variables: &["PIP_CERT", "REQUESTS_CA_BUNDLE", "SSL_CERT_FILE"],
        }
    }

    fn base(&self, origin_path: &str) -> String {
        with_trailing_slash(split_index_path(origin_path).map_or(origin_path, |(parent, _)| parent))
    }

    fn locate(&self, path: &str, query: Option<&str>, origin: Origin<'_>) -> UpstreamLocation {
        match path.strip_prefix("simple/").zip(split_index_path(origin.path)) {
            Some((rest, (_, folder))) => {
                UpstreamLocation::from_path(&format!("{folder}/{rest}"), query)
            }
            None => UpstreamLocation::from_path(path, query),
        }
    }

    fn other_repositories(&self, location: &UpstreamLocation) -> Vec<String> {
        let path = percent_decode(&location.path);
        let mut names = candidate_projects(file_name(&path));
        let segments: Vec<_> = path.split('/').collect();
        if let [.., "simple" | "+simple", folder, _] = segments[..] {
            names.extend(normalize_name(folder));
        }
        names.extend(project_of_release_page(&segments).and_then(normalize_name));
        names
    }

    fn is_of_service(&self, path: &str) -> bool {
        let name = file_name(path.trim_end_matches('/'));
        matches!(name, "" | "simple" | "+simple") || path == "pypi" || is_link_page(name)
    }

    fn read_only_post<'a>(&self, path: &'a str) -> Option<ReadOnlyPost<'a>> {
        matches!(path, "" | "pypi" | "pypi/" | "RPC2").then_some(ReadOnlyPost::XmlRpc)
    }

    fn classify(&self, path: &str, accept: &str) -> Option<Resource> {
        match path.split('/').collect::<Vec<_>>()[..] {
            [.., "packages", first, second, rest, name] if is_archive(name) => {
                let digest =
                    Digest::from_hex(Algorithm::Blake2b256, &[first, second, rest].concat());
                Some(Resource { digest, ..Resource::package() })
            }
            [.., name] if is_archive(name.trim_end_matches(METADATA_SUFFIX)) => {
                Some(Resource::package())
            }
            [""] | [_, ""] | [.., "simple" | "+simple", _] | [.., "simple" | "+simple", _, ""] => {
                Some(page_resource(upstream_accept(accept)))
            }
            // Rewrite links to absolute URLs, because clients of the JSON API do not resolve relative links.
            ["pypi", _, "json"] | ["pypi", _, _, "json"] => Some(Resource {
                accept: "application/json",
                ..Resource::index(Some(Rewrite::Urls("url")))
            }),
            // Assume that any other folder or HTML file is an index page or a page for pip's `--find-links`.
            [.., name] if name.is_empty() || is_link_page(name) => {
                Some(Resource { is_guessed: true, ..page_resource(upstream_accept(accept)) })
            }
            _ => None,
        }
    }

    fn package_folder(&self, location: &UpstreamLocation) -> Option<String> {
        self.subject(location).map(|_| String::new())
    }

    fn subject(&self, location: &UpstreamLocation) -> Option<RequestedArtifact> {
        let path = percent_decode(&location.path);
        let name = file_name(&path);
        if let Some((project, version)) = parse_archive_name(name.trim_end_matches(METADATA_SUFFIX))
        {
            let file = (!name.ends_with(METADATA_SUFFIX)).then(|| name.to_owned());
            return Some(RequestedArtifact {
                file,
                ..RequestedArtifact::for_repository(project).with_version(version)
            });
        }
        let project = |name| normalize_name(name).map(RequestedArtifact::for_repository);
        let mut segments: Vec<_> = path.split('/').collect();
        // Treat `FOLDER/index.html` as `FOLDER/`, because a static file server returns the same page for both.
        if let Some(last @ &mut ("index.html" | "index.htm")) = segments.last_mut() {
            *last = "";
        }
        let mut index_segments =
            segments.iter().skip_while(|segment| !matches!(**segment, "simple" | "+simple"));
        if let (Some(folder), Some(_), true) =
            (index_segments.nth(1), index_segments.next(), is_link_page(name))
        {
            return project(folder);
        }
        match segments[..] {
            ["pypi", name, version, "json"] => Some(project(name)?.with_version(version)),
            [.., "simple" | "+simple", ""] => None,
            ["pypi", name, "json"] | [.., "simple" | "+simple", name] | [.., name, ""] => {
                project(name)
            }
            _ => None,
        }
    }

    fn version_keys(&self, version: &str) -> Vec<String> {
        let Ok(parsed) = version.parse::<pep440_rs::Version>() else {
            return Vec::from_iter(
                plain_version(version).filter(|key| key.starts_with(char::is_numeric)),
            );
        };
        // As for `==`, 1.0 is 1.0.0, and also names 1.0+cpu.
        let mut release = parsed.release().to_vec();
        while release.len() > 1 && release.last() == Some(&0) {
            release.pop();
        }
        let exact = parsed.with_release(release);
        let mut keys = vec![exact.to_string(), exact.without_local().to_string()];
        keys.dedup();
        keys
    }

    fn refusal(&self, path: &str, message: &str) -> Response<String> {
        if !is_archive(path.trim_end_matches(METADATA_SUFFIX)) {
            return forbidden(PLAIN_TEXT, format!("{message}\n"));
        }
        // uv prints this form, and HTTP/2 has no reason phrase.
        let problem = serde_json::json!({ "title": "Forbidden", "status": 403, "detail": message });
        forbidden("application/problem+json", problem.to_string())
    }

    fn absence(&self, _path: &str, message: &str) -> Response<String> {
        let mut response = self.refusal("", message);
        *response.status_mut() = StatusCode::NOT_FOUND;
        response
    }

    fn split_name<'a>(&self, input: &'a str) -> (&'a str, Option<&'a str>) {
        let split = input.split_once("==").or_else(|| input.split_once('@'));
        split.map_or((input, None), |(project, version)| (project, Some(version)))
    }

    fn repository_named(&self, input: &str) -> Option<String> {
        normalize_name(input)
    }

    fn other_form(&self, accept: &str) -> Option<&'static str> {
        match accept {
            HTML => Some(ACCEPT_JSON),
            ACCEPT_JSON => Some(HTML),
            _ => None,
        }
    }

    fn is_readable(&self, accept: &str, content_type: &str) -> bool {
        let syntax = if content_type.contains("json") { "+json" } else { "html" };
        accept.is_empty() || accept.contains("*/*") || accept.contains(syntax)
    }

    fn identity(&self, path: &str) -> Option<String> {
        let (folder, name) = path.strip_suffix('/').unwrap_or(path).rsplit_once('/')?;
        let is_page = matches!(file_name(folder), "simple" | "+simple")
            && name.ends_with(|last: char| last.is_ascii_alphanumeric())
            && !is_archive(name.trim_end_matches(METADATA_SUFFIX))
            && !is_link_page(name);
        let normalized_path = format!("{folder}/{}/", normalize_name(name).filter(|_| is_page)?);
        (normalized_path != path).then_some(normalized_path)
    }

    fn is_unambiguous(&self, raw_path: &str) -> bool {
        // A static index serves a project only under its normalized name, so a 404 for another spelling does not prove that the project is
        // missing.
        !file_name(raw_path).contains('+') && self.identity(raw_path).is_none()
    }

    fn ties(&self, path: &str) -> Option<IndexRelations> {
        let name = file_name(path);
        if is_link_page(name) {
            return Some(IndexRelations::index(ANY_PROJECT));
        }
        let family = |folder: &str| {
            normalize_name(file_name(folder.trim_end_matches('/'))).unwrap_or_default()
        };
        if !is_archive(name.trim_end_matches(METADATA_SUFFIX)) {
            return (name != "json").then(|| IndexRelations::index(family(path)));
        }
        let mut belongs_to = candidate_projects(&percent_decode(name));
        // Also associate the file with its folder, because a directory listing can serve as a page for pip's `--find-links`.
        belongs_to.extend([family(parent(path)), ANY_PROJECT.to_owned()]);
        Some(IndexRelations { belongs_to, ..IndexRelations::default() })
    }
}

/// The project that the web page of a release is about, or the provenance of one of its files.
fn project_of_release_page<'a>(segments: &[&'a str]) -> Option<&'a str> {
    let is_version = |text: &str| text.parse::<pep440_rs::Version>().is_ok();
    let project = match *segments {
        ["project" | "integrity", project, version, ..] | [.., project, version, ""]
            if is_version(version) =>
        {
            project
        }
        ["rss", "project", project, ..] => project,
        _ => return None,
    };
    (!matches!(project, "simple" | "+simple")).then_some(project)
}

fn upstream_accept(accept: &str) -> &'static str {
    if JSON_TYPES.iter().any(|json| accept.contains(json)) { ACCEPT_JSON } else { HTML }
}

fn is_link_page(name: &str) -> bool {
    [".html", ".htm"].iter().any(|extension| name.ends_with(extension))
}

fn page_resource(accept: &'static str) -> Resource {
    Resource { accept, ..Resource::index(Some(Rewrite::Paths("url"))) }
}

/// Splits an index path into its parent and its last segment, which must be `simple` or devpi's `+simple`.
fn split_index_path(origin_path: &str) -> Option<(&str, &str)> {
    let split = origin_path.trim_end_matches('/').rsplit_once('/');
    split.filter(|(_, last)| matches!(*last, "simple" | "+simple"))
}
