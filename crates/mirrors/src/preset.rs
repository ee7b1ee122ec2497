//! [`Preset`]: all that the node knows about one kind of service.
mod family;
pub(crate) mod locks;
mod name;
mod name_doubt;
pub(crate) mod plain;
mod release_rules;
mod selection;
pub(crate) mod uploads;

use std::fmt;

use http::{HeaderMap, HeaderValue, Method, Response, StatusCode};
use percent_encoding::percent_decode_str;

pub use self::family::{Family, PackageKind};
pub use self::locks::package::SharedIndex;
pub use self::name::ArtifactName;
pub use self::name_doubt::NameDoubt;
pub(crate) use self::name_doubt::{has_extension, versions_in};
pub use self::plain::{
    AddRows, FetchPlan, FetchStep, IndexInputs, OpenStored, PlainFiles, PlannedFile, ReadDocuments,
    ReadSeek, SigningKey, WrittenDocument, WrittenDocuments, WrittenIndex,
};
pub use self::release_rules::{FilteredList, PathRole, ReleaseRules, VersionList};
pub use self::selection::{
    DocumentNeed, FurtherDocument, SelectError, SelectedFile, Selection, WantedVersion,
};
pub(crate) use self::selection::{order_by_key, semantic_rank};
use crate::client_setup::{ClientSetup, ClientToken};
use crate::digest::Digest;
use crate::document::RepodataFormat;
use crate::kind::RecordKind;

use crate::path::{file_name, with_trailing_slash};
use crate::read_only::ReadOnlyPost;
use crate::resource::Resource;
use crate::subject::RequestedArtifact;
use crate::ties::{IndexRelations, IndexedFile};

pub(crate) const PLAIN_TEXT: &str = "text/plain; charset=utf-8";

/// The static properties of a mirror preset.
#[derive(Debug)]
pub struct PresetInfo {
    /// The preset's name in `--mirror`.
    pub name: &'static str,
    /// The mirror's default route path, with a leading and a trailing slash.
    pub path: &'static str,
    /// True if clients work only with the default path.
    pub has_fixed_path: bool,
    /// The default upstream URL, or a hint on how the operator can find the URL.
    pub service: UpstreamService,
    /// Whether files of several GiB are usual.
    pub has_large_files: bool,
    /// Origin response headers to preserve for clients, even if they arrive on a redirect.
    pub kept_headers: &'static [&'static str],
}

/// How a preset's upstream URL is determined.
#[derive(Debug)]
pub enum UpstreamService {
    /// The preset defaults to a well-known public service.
    Public {
        /// The service's URL.
        origin: &'static str,
        /// Additional upstream hosts that clients may reach through the mirror. Ignored if the operator has configured an origin.
        hosts: &'static [&'static str],
    },
    /// There is no default, so the operator must configure the upstream URL.
    Configured {
        /// Where the operator finds the URL that clients use today, such as a command that prints it.
        found_by: &'static str,
    },
}

impl PresetInfo {
    /// Creates the properties of a package registry that has no default upstream URL. `path` is the mirror's default route, and `url_hint`
    /// tells the operator where to find the upstream URL.
    pub(crate) const fn registry(
        name: &'static str,
        path: &'static str,
        url_hint: &'static str,
    ) -> Self {
        Self {
            name,
            path,
            has_fixed_path: false,
            service: UpstreamService::Configured { found_by: url_hint },
            has_large_files: false,
            kept_headers: &[],
        }
    }
}

/// The origin of a mirror, as the operator wrote it.
#[derive(Debug, Clone, Copy)]
pub struct Origin<'a> {
    /// The origin's host, including the port unless it is the scheme's default.
    pub host: &'a str,
    /// The origin's path, which may be empty.
    pub path: &'a str,
}

/// The upstream location that a mirror request refers to: host, path and query.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UpstreamLocation {
    /// The lowercase upstream host that the request selects, or `None` for the mirror's origin.
    pub host: Option<String>,
    /// The path without a leading slash, relative to the upstream base path ([`Preset::base`] or [`Preset::base_of_others`]).
    pub path: String,
    /// The query string to send upstream.
    pub query: Option<String>,
}

/// The parts of a client's request that a preset needs to generate or adjust a response.
#[derive(Debug, Clone, Copy)]
pub struct Client<'a> {
    /// The request's HTTP method.
    pub method: &'a Method,
    /// The path relative to the mirror.
    pub path: &'a str,
    /// The path and the query, as the client sent them.
    pub target: &'a str,
    /// The request's `Authorization`, unless that is the node's own token.
    pub authorization: Option<&'a HeaderValue>,
    /// The request's `Authorization`, if that has one of the node's access tokens.
    pub node_login: Option<&'a HeaderValue>,
    /// The scheme and host by which the client reaches the node, such as `http://cache:8080`.
    pub node: &'a str,
}

/// Finds the repositories that the JSON of a write names.
pub(crate) type BodyNames = fn(&serde_json::Value) -> Vec<String>;

/// The rules for mirroring one kind of upstream service, such as PyPI. All paths are percent-encoded.
pub trait Preset: fmt::Debug + Sync {
    /// Returns the preset's static properties.
    fn about(&self) -> &'static PresetInfo;

    /// Returns whether the service is a hub, a registry of images, or which kind of package it has.
    fn family(&self) -> Family;

    /// The name under which the node stores records of this service's versions. `None` if it makes none.
    fn record_kind(&self) -> Option<RecordKind> {
        match self.family() {
            Family::Hub => Some(RecordKind::HuggingFace),
            Family::Image => Some(RecordKind::Docker),
            Family::Package(kind) => kind.stored_kind(),
        }
    }

    /// Returns the settings that make clients use the mirror at `url`, which has no trailing slash.
    fn client_setup(&self, url: &str, token: ClientToken<'_>) -> ClientSetup;

    /// Decides how to cache `path`, given the client's `Accept` header. Returns `None` if requests are forwarded without caching.
    fn classify(&self, path: &str, accept: &str) -> Option<Resource>;

    /// Given the `Accept` value for one format of a document (such as HTML), returns the value for its alternative format (such as JSON).
    fn other_form(&self, _accept: &str) -> Option<&'static str> {
        None
    }

    /// Whether a client with this `Accept` header can read this `Content-Type`. Used for a document's [alternative
    /// format](Self::other_form).
    fn is_readable(&self, _accept: &str, _content_type: &str) -> bool {
        true
    }

    /// Returns the paths that a client may try next after a 404 for this path, such as other formats of the same index. The result may
    /// include the path itself. If the node is offline, it may also include paths of other projects, such as the parent modules of a Go
    /// package.
    fn alternatives(&self, _path: &str, _is_offline: bool) -> Vec<String> {
        Vec::new()
    }

    /// If the path is the service's "whoami" endpoint, returns a response that identifies the given user.
    fn whoami(&self, _path: &str, _user: &str) -> Option<Response<String>> {
        None
    }

    /// The answer in place of a service that cannot be reached, for a path that has no [subject](Self::subject), such as a health check. `url` is the
    /// mirror's, with a trailing slash.
    fn stand_in(&self, _path: &str, _url: &str) -> Option<Response<String>> {
        None
    }

    /// Classifies a `POST` that clients send in order to read. `path` is not normalized, and must match only in the spelling of those
    /// clients, because the service may resolve another one to an endpoint that writes.
    fn read_only_post<'a>(&self, _path: &'a str) -> Option<ReadOnlyPost<'a>> {
        None
    }

    /// Returns the path prefix that identifies the model or image, including the trailing slash.
    fn repository<'a>(&self, _path: &'a str) -> Option<&'a str> {
        None
    }

    /// Returns the path prefix of all files of the package at `location`, which is empty if they may lie anywhere. `None` if the service
    /// grants no access by package.
    fn package_folder(&self, _location: &UpstreamLocation) -> Option<String> {
        None
    }

    /// Returns the model, image or package that a request refers to, if any. This also covers requests that are not cached.
    fn subject(&self, _location: &UpstreamLocation) -> Option<RequestedArtifact> {
        None
    }

    /// Returns the other repositories that an ambiguous request could refer to. For example, a registry may resolve `alpine` to
    /// `library/alpine`. If an access rule denies any of these repositories, the request is rejected.
    fn other_repositories(&self, _location: &UpstreamLocation) -> Vec<String> {
        Vec::new()
    }

    /// If a write to the percent-decoded `path` names repositories in its JSON, returns what finds them there.
    fn names_in_body(&self, _path: &str) -> Option<BodyNames> {
        None
    }

    /// Returns what a request may bring besides its [subject](Self::subject), such as a file of a repository that lies below a folder of the
    /// origin. Only denials count these.
    fn other_subjects(&self, _location: &UpstreamLocation) -> Vec<RequestedArtifact> {
        Vec::new()
    }

    /// Returns the further names by which a denial may know `repository`: without each folder of the origin that it may begin with, and in
    /// the spellings that the service takes for the same.
    fn other_names(&self, _repository: &str) -> Vec<String> {
        Vec::new()
    }

    /// Whether `path` brings whichever version the service has last chosen for it, which only the response can tell. Its
    /// [versioned](Self::versioned_path) or [lasting](Self::lasting_path) path names that version.
    fn is_floating(&self, _path: &str) -> bool {
        false
    }

    /// Whether the path is a service-wide endpoint that serves no repository files, such as login, search or an index. Only meaningful if
    /// [subject](Self::subject) finds no model, image or package in the path.
    fn is_of_service(&self, _path: &str) -> bool {
        false
    }

    /// Builds a 403 response with `message`, in a format that the service's clients display to users.
    fn refusal(&self, _path: &str, message: &str) -> Response<String> {
        forbidden(PLAIN_TEXT, format!("{message}\n"))
    }

    /// Builds a 404 response with `message`, in a format that the service's clients display to users.
    fn absence(&self, path: &str, message: &str) -> Response<String> {
        let mut response = self.refusal(path, message);
        *response.status_mut() = StatusCode::NOT_FOUND;
        response
    }

    /// Strips the leading host from an artifact name, if that host refers to the mirror's origin.
    fn name_at_origin<'a>(&self, _input: &'a str, _origin: Origin<'_>) -> Option<&'a str> {
        None
    }

    /// Splits the part of an artifact name after `KIND:` into the repository and an optional version.
    fn split_name<'a>(&self, input: &'a str) -> (&'a str, Option<&'a str>) {
        // A leading `@` starts a scope, as in `@scope/name`, and does not introduce a version.
        let split = input.rsplit_once('@').filter(|(repository, _)| !repository.is_empty());
        split.map_or((input, None), |(repository, version)| (repository, Some(version)))
    }

    /// Normalizes a repository name. Returns `None` if the name is invalid for this service.
    fn repository_named(&self, input: &str) -> Option<String> {
        input
            .split('/')
            .all(|segment| !matches!(segment, "" | "." | ".."))
            .then(|| input.to_owned())
    }

    /// Returns the repository's abbreviated name, if any, such as `alpine` for `library/alpine`.
    fn short_name<'a>(&self, _repository: &'a str) -> Option<&'a str> {
        None
    }

    /// Expands a [short name](Self::short_name) to the full repository name, if that is unambiguous.
    fn long_name(&self, _short_name: &str) -> Option<String> {
        None
    }

    /// Whether the string is a valid version in an artifact name.
    fn is_version(&self, input: &str) -> bool {
        !input.contains('=') && input.split('/').all(|segment| !matches!(segment, "" | "." | ".."))
    }

    /// Returns the normalized forms by which a rule may name this version of a package, beginning with the one that names no other.
    /// Empty for a range or a tag.
    fn version_keys(&self, version: &str) -> Vec<String> {
        plain_version(version).into_iter().collect()
    }

    /// The branch or tag that clients get by default, such as `main` or `latest`.
    fn default_version(&self) -> Option<&'static str> {
        None
    }

    /// The separator that precedes this version in an artifact name, such as `@`.
    fn version_mark(&self, _version: &str) -> char {
        '@'
    }

    /// Describes the syntax of artifact names, for error messages.
    fn name_form(&self) -> String {
        format!("{0}:NAME or {0}:NAME@VERSION", self.about().name)
    }

    /// Returns the upstream path prefix that replaces the mirror's path in requests. It ends with a slash.
    fn base(&self, origin_path: &str) -> String {
        with_trailing_slash(origin_path)
    }

    /// Returns the upstream path prefix for requests to hosts other than the mirror's origin, such as `/v2/` for OCI registries.
    fn base_of_others(&self) -> &'static str {
        "/"
    }

    /// Maps a path relative to the mirror to an upstream location. `-/HOST/PATH` selects a host other than the origin.
    fn locate(&self, path: &str, query: Option<&str>, _origin: Origin<'_>) -> UpstreamLocation {
        UpstreamLocation::from_path(path, query)
    }

    /// Interprets the whole path as a location on the origin. This is the fallback when [`Self::locate`] finds a host that the mirror does
    /// not serve. For example, the first segment of an image name may look like a host but be an owner name with a dot.
    fn locate_at_origin(
        &self,
        _path: &str,
        _query: Option<&str>,
        _origin: Origin<'_>,
    ) -> Option<UpstreamLocation> {
        None
    }

    /// If the origin may relay the document at `path` from a second service, returns its location there. The node asks that service if the
    /// origin lacks the document or fails, and only if the route allows the host.
    fn relayed_from(&self, _path: &str) -> Option<UpstreamLocation> {
        None
    }

    /// Returns the canonical path, if the service has several paths for the same resource. The input has no unnecessary percent-encoding,
    /// and may be a path prefix.
    fn identity(&self, _path: &str) -> Option<String> {
        None
    }

    /// Converts a minimally percent-encoded path to the spelling that the service's official clients send. Returns `None` if there is no
    /// difference.
    fn usual_spelling(&self, _path: &str) -> Option<String> {
        None
    }

    /// Whether the service's repository names are case-insensitive.
    fn ignores_case(&self) -> bool {
        false
    }

    /// Whether a 404 for the path as the client spelled it (`raw_path`) also applies to all equivalent spellings. By default, this is false
    /// if the file name contains `+`. Object stores read `+` as a space, so they may still find the file under `%2B`.
    fn is_unambiguous(&self, raw_path: &str) -> bool {
        !file_name(raw_path).contains('+')
    }

    /// Returns the mirror-relative path that reaches `path` on another `host`. This is the inverse of [`Self::locate`].
    fn path_on(&self, host: &str, path: &str) -> String {
        format!("-/{host}/{path}")
    }

    /// Returns the mirror-relative path and query for fetching `target` from the upstream `host`. [`Self::path_on`] puts the host in the
    /// path, where it may look like part of a repository name. This form is unambiguous: OCI registries, for example, use `?ns=HOST`.
    fn target_on(&self, host: &str, target: &str) -> String {
        self.path_on(host, target)
    }

    /// Maps the path of a repository's metadata to the path of its files, such as `api/models/OWNER/NAME` to `OWNER/NAME/`. The access
    /// rules for the files then also protect the metadata. Returns `None` if no mapping is needed.
    fn described_path(&self, _path: &str) -> Option<String> {
        None
    }

    /// Returns the file groups that the path lists (if it is an index) or belongs to. The node uses these groups to keep cached files
    /// consistent with their index.
    fn ties(&self, _path: &str) -> Option<IndexRelations> {
        None
    }

    /// Returns the format of the path if it is an index that may state a base URL for its files.
    fn repodata_format(&self, _path: &str) -> Option<RepodataFormat> {
        None
    }

    /// Splits a name such as `CHANNEL/PACKAGE` after the folders of the origin, which a path on another host need not have.
    fn split_channel<'a>(&self, _name: &'a str) -> Option<(&'a str, &'a str)> {
        None
    }

    /// Parses `index`, the document at `path`, and returns the files that it lists. The node
    /// [refreshes](crate::PathAction::RefreshIndexedFiles) its copies of them when the index changes.
    fn members(&self, _path: &str, _index: &[u8]) -> Vec<IndexedFile> {
        Vec::new()
    }

    /// Computes the body of a checksum file from its index, for [`PathAction::ComputeChecksum`](crate::PathAction::ComputeChecksum).
    fn checksum(&self, _path: &str, _index: &[u8]) -> Option<String> {
        None
    }

    /// Rewrites a document to tell clients whether they must authenticate, as with Cargo's `auth-required`. Called for paths marked with
    /// [`PathAction::AdvertiseAuth`](crate::PathAction::AdvertiseAuth).
    fn with_login(&self, _document: &[u8], _is_required: bool) -> Option<String> {
        None
    }

    /// Returns the path prefixes under which a successful `POST`, `PUT` or `DELETE` to this path may have changed branches, tags or
    /// indexes. Empty for a read-only request.
    fn changed_by(&self, _path: &str) -> Vec<String> {
        vec![String::new()]
    }

    /// Extracts the expected body digest from the headers of a response or redirect sent by the origin itself.
    fn promised_digest(&self, _headers: &HeaderMap) -> Option<Digest> {
        None
    }

    /// Returns a path that addresses the content by digest, and so stays valid after the tag in `path` has moved.
    fn lasting_path(&self, _path: &str, _digest: &Digest) -> Option<String> {
        None
    }

    /// Converts a file's path on a branch to its path in the exact version that the origin's response headers report.
    fn versioned_path(&self, _path: &str, _headers: &HeaderMap) -> Option<String> {
        None
    }

    /// Converts a file's path on a branch to its path in the commit given by the request's `?commit=` query. Clients get that query from a
    /// preceding `HEAD` response.
    fn bound_path(&self, _client: &Client<'_>) -> Option<String> {
        None
    }

    /// Returns a locally generated response, if this request should not be sent to the origin.
    fn answer(&self, _client: &Client<'_>) -> Option<Response<String>> {
        None
    }

    /// Builds the error response for a request to a host that the mirror does not serve. Returns `None` to use the node's default error.
    fn unknown_host(&self, _host: &str) -> Option<Response<String>> {
        None
    }

    /// Returns the `Authorization` header to send to the origin on the client's behalf.
    fn credentials(&self, client: &Client<'_>) -> Option<HeaderValue> {
        client.authorization.cloned()
    }

    /// Adjusts a response's status and headers before they are sent to the client. May return a replacement body for an error response.
    fn finish(&self, _client: &Client<'_>, _head: &mut Response<()>) -> Option<String> {
        None
    }
}

/// Compares presets by name.
impl PartialEq for dyn Preset {
    fn eq(&self, other: &Self) -> bool {
        self.about().name == other.about().name
    }
}

impl Eq for dyn Preset {}

impl UpstreamLocation {
    /// The place of `path` below a mirror: at the origin, or after `-/HOST/` at that host.
    pub fn from_path(path: &str, query: Option<&str>) -> Self {
        let host_and_path = path.strip_prefix("-/").and_then(|rest| rest.split_once('/'));
        let host_and_path = host_and_path.and_then(|(host, path)| Some((parse_host(host)?, path)));
        let (host, path) = host_and_path.map_or((None, path), |(host, path)| (Some(host), path));
        Self { host, path: path.to_owned(), query: query.map(str::to_owned) }
    }
}

/// Returns `version` in lower case and without a leading `v`, unless it is written like a range.
pub(crate) fn plain_version(version: &str) -> Option<String> {
    let is_plain = version.starts_with(|first: char| first.is_ascii_alphanumeric())
        && version.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_+~!/".contains(&byte));
    let number = version.strip_prefix(['v', 'V']);
    let number = number.filter(|rest| rest.starts_with(|first: char| first.is_ascii_digit()));
    let key = number.unwrap_or(version).to_ascii_lowercase();
    let is_open = matches!(key.rsplit('.').next(), Some("x" | "+" | "latest"));
    (is_plain && !is_open).then_some(key)
}

/// [`Preset::version_keys`] for versions with three numbers, of which the part after `+` tells no release from another.
pub(crate) fn semantic_version_keys(version: &str) -> Vec<String> {
    let is_numbered = |part: &str| part.starts_with(|first: char| first.is_ascii_digit());
    let key = version.split('+').next().map(|it| it.strip_prefix(['v', 'V']).unwrap_or(it));
    let is_plain =
        |key: &&str| key.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte));
    let key = key.filter(is_plain).map(str::to_ascii_lowercase);
    Vec::from_iter(
        key.filter(|key| key.split('.').take_while(|part| is_numbered(part)).count() >= 3),
    )
}

/// Builds a 403 response with `Cache-Control: no-store`.
pub(crate) fn forbidden(content_type: &'static str, body: String) -> Response<String> {
    let mut response = no_store_response(content_type, body);
    *response.status_mut() = StatusCode::FORBIDDEN;
    response
}

/// Builds a 200 response with `Cache-Control: no-store`.
pub(crate) fn no_store_response(content_type: &'static str, body: String) -> Response<String> {
    let mut response = Response::new(body);
    for (name, value) in [("content-type", content_type), ("cache-control", "no-store")] {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}

/// Parses a path segment as a host name. Except for `localhost`, a host must contain a dot or a port, which distinguishes it from a folder
/// such as npm's `/-/npm/`.
pub(crate) fn parse_host(segment: &str) -> Option<String> {
    // Percent-decode the segment, because pip sends the colon in `HOST:PORT` as `%3A`.
    let host = percent_decode_str(segment).decode_utf8().ok()?.to_ascii_lowercase();
    (host.contains(['.', ':']) || host == "localhost").then_some(host)
}

/// The value of a header as text.
pub(crate) fn header<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name)?.to_str().ok()
}
