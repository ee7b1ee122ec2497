//! [`Preset`]: all that the node knows about one kind of service.
use std::fmt;

use http::{HeaderMap, HeaderValue, Method, Response, StatusCode};
use percent_encoding::percent_decode_str;

use crate::digest::Digest;
use crate::kind::{ArtifactShape, RecordKind};
use crate::lookup::{Lookup, Search};
use crate::resource::Resource;
use crate::subject::Subject;
use crate::ties::{IndexMember, PathTies};

/// The facts about a preset.
#[derive(Debug)]
pub struct About {
    /// The preset's name in `--mirror`.
    pub name: &'static str,
    /// The path of its route unless the operator names one. It begins and ends with a slash.
    pub path: &'static str,
    /// Whether clients cannot use another path.
    pub has_fixed_path: bool,
    /// Where the service is.
    pub service: Service,
    /// Whether files of several GiB are usual.
    pub has_large_files: bool,
    /// Headers of the origin that clients need, also if they come with a redirect.
    pub kept_headers: &'static [&'static str],
}

/// Where a service is.
#[derive(Debug)]
pub enum Service {
    /// There is one public service.
    Public {
        /// The service's URL.
        origin: &'static str,
        /// Further hosts that clients may name, unless the operator has given an origin.
        hosts: &'static [&'static str],
    },
    /// The operator gives the URL.
    Given {
        /// Where the operator finds the URL that clients use today, such as a command that prints it.
        found_by: &'static str,
    },
}

impl About {
    /// The facts about a package registry, with the usual values.
    pub(crate) const fn registry(
        name: &'static str,
        path: &'static str,
        found_by: &'static str,
    ) -> Self {
        Self {
            name,
            path,
            has_fixed_path: false,
            service: Service::Given { found_by },
            has_large_files: false,
            kept_headers: &[],
        }
    }
}

/// The origin of a mirror, as the operator wrote it.
#[derive(Debug, Clone, Copy)]
pub struct Origin<'a> {
    /// The origin's host, with the port unless that is the scheme's.
    pub host: &'a str,
    /// The origin's path, which may be empty.
    pub path: &'a str,
}

/// What a request asks for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Place {
    /// The host that the client names in place of the origin, in lower case.
    pub host: Option<String>,
    /// The path below [`Preset::base`], or below [`Preset::base_of_others`] on another host. It does not begin with a slash.
    pub path: String,
    /// The query for the service.
    pub query: Option<String>,
}

/// A client's request, as far as the node may answer it itself.
#[derive(Debug, Clone, Copy)]
pub struct Client<'a> {
    /// The method.
    pub method: &'a Method,
    /// The path below the mirror's.
    pub path: &'a str,
    /// The path and the query, as the client sent them.
    pub target: &'a str,
    /// The request's `Authorization`, unless that is the node's own token.
    pub authorization: Option<&'a HeaderValue>,
    /// Whether the client has shown a token of the node.
    pub has_node_token: bool,
    /// The scheme and host by which the client reaches the node, such as `http://cache:8080`.
    pub node: &'a str,
}

impl ArtifactShape {
    /// The shape of a mirror's artifacts. `None`: they have no records.
    // Generic and inlined, so that it is a constant in the methods of a preset, which hits call.
    #[inline]
    pub fn of(preset: &(impl Preset + ?Sized)) -> Option<Self> {
        RecordKind::of(preset.about().name).map(RecordKind::shape)
    }
}

/// One kind of service. All paths are percent-encoded.
pub trait Preset: fmt::Debug + Sync {
    /// The facts about the preset.
    fn about(&self) -> &'static About;

    /// The line that makes a client use the mirror at `url`, which does not end with a slash.
    fn client_setting(&self, url: &str) -> String;

    /// The line that makes that client send the node's token, for which it has a placeholder.
    fn client_login(&self, url: &str) -> String {
        self.client_setting(&url.replacen("://", "://team:$TOKEN@", 1))
    }

    /// What a path stands for, given the client's `Accept`. `None`: requests for it are passed on, and nothing is stored.
    fn classify(&self, path: &str, accept: &str) -> Option<Resource>;

    /// The other [`Resource::accept`] of a document that has two forms.
    fn other_form(&self, _form: &str) -> Option<&'static str> {
        None
    }

    /// Whether a client with this `Accept` can read a document in its [other form](Self::other_form), which has this `Content-Type`.
    fn is_readable(&self, _accept: &str, _content_type: &str) -> bool {
        true
    }

    /// The paths that a client may turn to after a 404 for this one, such as other forms of an index. They may include the path itself.
    /// Those of another project count only if the node is offline.
    fn alternatives(&self, _path: &str, _is_offline: bool) -> Vec<String> {
        Vec::new()
    }

    /// The answer that names this user, if the path asks whose token a client has.
    fn whoami(&self, _path: &str, _user: &str) -> Option<Response<String>> {
        None
    }

    /// The answer of a working service, if the path only asks whether it works.
    fn ping(&self, _path: &str) -> Option<Response<String>> {
        None
    }

    /// Whether a `POST` to this path only reads what a `GET` of another one could.
    fn is_query(&self, _path: &str) -> bool {
        false
    }

    /// The beginning of a path that names its model or image, with the slash behind it.
    fn repository<'a>(&self, _path: &'a str) -> Option<&'a str> {
        None
    }

    /// The model, image or package that a request is about, whether it is cached or passed on. `None`: it names none.
    fn subject(&self, _place: &Place) -> Option<Subject> {
        None
    }

    /// Further repositories that the service may take a request to be about. A rule that denies one of them refuses it.
    fn other_repositories(&self, _place: &Place) -> Vec<String> {
        Vec::new()
    }

    /// Whether a path without a [subject](Self::subject) is known to lead to no file of a repository, as logins, searches and indexes are.
    fn is_of_service(&self, _path: &str) -> bool {
        false
    }

    /// The 403 for a path, in the form that the service's clients show to their users.
    fn refusal(&self, _path: &str, why: &str) -> Response<String> {
        forbidden("text/plain; charset=utf-8", format!("{why}\n"))
    }

    /// The 404 for a path, in the same form as [`Self::refusal`].
    fn absence(&self, path: &str, why: &str) -> Response<String> {
        let mut response = self.refusal(path, why);
        *response.status_mut() = StatusCode::NOT_FOUND;
        response
    }

    /// The rest of a name that begins with a host which stands for the origin.
    fn name_at_origin<'a>(&self, _typed: &'a str, _origin: Origin<'_>) -> Option<&'a str> {
        None
    }

    /// The repository and the version in what follows `KIND:` in a name.
    fn split_name<'a>(&self, typed: &'a str) -> (&'a str, Option<&'a str>) {
        // The name of a scope begins with the same sign.
        let split = typed.rsplit_once('@').filter(|(repository, _)| !repository.is_empty());
        split.map_or((typed, None), |(repository, version)| (repository, Some(version)))
    }

    /// The usual form of a repository's name. `None`: the service has no such names.
    fn repository_named(&self, typed: &str) -> Option<String> {
        typed.split('/').all(|word| !matches!(word, "" | "." | "..")).then(|| typed.to_owned())
    }

    /// The name by which users know a repository too, if it is shorter.
    fn short_name<'a>(&self, _repository: &'a str) -> Option<&'a str> {
        None
    }

    /// The repository of which this is the [short name](Self::short_name), if there is only one such.
    fn long_name(&self, _short_name: &str) -> Option<String> {
        None
    }

    /// Whether a name may have this version.
    fn is_version(&self, typed: &str) -> bool {
        !typed.contains('=') && typed.split('/').all(|word| !matches!(word, "" | "." | ".."))
    }

    /// The version that clients get if they name none, if that is a branch or a tag.
    fn default_version(&self) -> Option<&'static str> {
        None
    }

    /// What stands before this version in a name.
    fn version_mark(&self, _version: &str) -> char {
        '@'
    }

    /// How names are written, for a message.
    fn name_form(&self) -> String {
        format!("{0}:NAME or {0}:NAME@VERSION", self.about().name)
    }

    /// The origin's path that takes the place of the mirror's. It ends with a slash.
    fn base(&self, origin_path: &str) -> String {
        folder(origin_path)
    }

    /// As [`Self::base`], on another host.
    fn base_of_others(&self) -> &'static str {
        "/"
    }

    /// Reads a path below the mirror's. `-/HOST/PATH` names another host.
    fn locate(&self, path: &str, query: Option<&str>, _origin: Origin<'_>) -> Place {
        Place::of(path, query)
    }

    /// Reads a path once more, if the mirror does not serve the host that [`Self::locate`] has found in it.
    fn locate_at_origin(
        &self,
        _path: &str,
        _query: Option<&str>,
        _origin: Origin<'_>,
    ) -> Option<Place> {
        None
    }

    /// The usual name of a path, if the service has several for it. `path` has no needless escapes, and may be the beginning of one.
    fn identity(&self, _path: &str) -> Option<String> {
        None
    }

    /// How the service's own clients spell a path that has no needless escapes, if they spell it otherwise.
    fn usual_spelling(&self, _path: &str) -> Option<String> {
        None
    }

    /// Whether the service ignores the case of the names of its repositories.
    fn ignores_case(&self) -> bool {
        false
    }

    /// Whether a 404 for this spelling of a path holds for all others. A bucket reads a plus sign as a space.
    fn is_unambiguous(&self, typed: &str) -> bool {
        !file_name(typed).contains('+')
    }

    /// The path below the mirror's for a path on another host; the reverse of [`Self::locate`].
    fn path_on(&self, host: &str, path: &str) -> String {
        format!("-/{host}/{path}")
    }

    /// As [`Self::path_on`] for a path with its query, in a form that a mirror cannot take for a name at its origin.
    fn target_on(&self, host: &str, target: &str) -> String {
        self.path_on(host, target)
    }

    /// The documents that describe a file, in the order in which they are read until one has the link. `wanted` is the whole path of
    /// the file at the node, as rewritten links have it.
    fn lookups(&self, _path: &str, _wanted: &str) -> Vec<Lookup> {
        Vec::new()
    }

    /// Whether the service is a model hub, with lists of files, Xet and Git LFS.
    fn is_hub(&self) -> bool {
        ArtifactShape::of(self) == Some(ArtifactShape::Model)
    }

    /// Whether its repositories share their large files, which the node stores as [blobs](crate::Form::Blob).
    fn has_blobs(&self) -> bool {
        match ArtifactShape::of(self) {
            Some(ArtifactShape::Model | ArtifactShape::Image) => true,
            Some(ArtifactShape::Package) | None => false,
        }
    }

    /// Whether clients find the files of a package through a page whose [subject](Self::subject) is that package.
    fn has_index_pages(&self) -> bool {
        ArtifactShape::of(self) == Some(ArtifactShape::Package)
    }

    /// The path of the files that `path` describes, if the service keeps descriptions elsewhere. They are as private as the files.
    fn described_path(&self, _path: &str) -> Option<String> {
        None
    }

    /// How a path depends on others.
    fn ties(&self, _path: &str) -> Option<PathTies> {
        None
    }

    /// Finds a file in an index of its family; the other arguments are those of [`Self::lookups`]. `None`: the index cannot be searched,
    /// so each new version of it may name other bytes.
    fn search_in(&self, _index: &str, _path: &str, _wanted: &str) -> Option<Box<dyn Search>> {
        None
    }

    /// The files that the index at `path` lists, for [`NodeDuty::RenewMembers`](crate::NodeDuty::RenewMembers).
    fn members(&self, _path: &str, _index: &[u8]) -> Vec<IndexMember> {
        Vec::new()
    }

    /// The body of `path`, for [`NodeDuty::ComputeChecksum`](crate::NodeDuty::ComputeChecksum).
    fn checksum(&self, _path: &str, _index: &[u8]) -> Option<String> {
        None
    }

    /// The changed document, for [`NodeDuty::StateLogin`](crate::NodeDuty::StateLogin).
    fn with_login(&self, _document: &[u8], _is_required: bool) -> Option<String> {
        None
    }

    /// How the paths begin whose pointers a successful `POST`, `PUT` or `DELETE` of this path may have moved. None for a query.
    fn changed_by(&self, _path: &str) -> Vec<String> {
        vec![String::new()]
    }

    /// The digest in the headers of a response or redirect of the origin itself.
    fn promised_digest(&self, _headers: &HeaderMap) -> Option<Digest> {
        None
    }

    /// A path that leads to the blob with this digest even after `path` has changed.
    fn lasting_path(&self, _path: &str, _digest: &Digest) -> Option<String> {
        None
    }

    /// The path that a file of a branch has in the version which these headers of the origin name.
    fn versioned_path(&self, _path: &str, _headers: &HeaderMap) -> Option<String> {
        None
    }

    /// As [`Self::versioned_path`], for the version that the client has learned from a `HEAD` and names in its query.
    fn bound_path(&self, _client: &Client<'_>) -> Option<String> {
        None
    }

    /// The answer to a request that the origin is not asked for.
    fn answer(&self, _client: &Client<'_>) -> Option<Response<String>> {
        None
    }

    /// The answer to a request that names a host which the mirror does not serve. `None`: the node's usual error.
    fn unknown_host(&self, _host: &str) -> Option<Response<String>> {
        None
    }

    /// The client's `Authorization` for the origin.
    fn credentials(&self, client: &Client<'_>) -> Option<HeaderValue> {
        client.authorization.cloned()
    }

    /// Changes the head of a response for a client. Returns a body that takes the place of that of an error.
    fn finish(&self, _client: &Client<'_>, _head: &mut Response<()>) -> Option<String> {
        None
    }
}

/// Presets are equal if they are the same one.
impl PartialEq for dyn Preset {
    fn eq(&self, other: &Self) -> bool {
        self.about().name == other.about().name
    }
}

impl Eq for dyn Preset {}

impl Place {
    pub(crate) fn of(path: &str, query: Option<&str>) -> Self {
        let named = path.strip_prefix("-/").and_then(|rest| rest.split_once('/'));
        let named = named.and_then(|(host, path)| Some((host_in(host)?, path)));
        let (host, path) = named.map_or((None, path), |(host, path)| (Some(host), path));
        Self { host, path: path.to_owned(), query: query.map(str::to_owned) }
    }
}

/// A 403 that no cache keeps.
pub(crate) fn forbidden(content_type: &'static str, body: String) -> Response<String> {
    let mut response = uncached(content_type, body);
    *response.status_mut() = StatusCode::FORBIDDEN;
    response
}

/// A 200 that no cache keeps.
pub(crate) fn uncached(content_type: &'static str, body: String) -> Response<String> {
    let mut response = Response::new(body);
    for (name, value) in [("content-type", content_type), ("cache-control", "no-store")] {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}

/// The host that a segment of a path names. A dot or a port tells it from a folder, such as npm's `/-/npm/`.
pub(crate) fn host_in(segment: &str) -> Option<String> {
    // pip sends the colon as `%3A`.
    let host = percent_decode_str(segment).decode_utf8().ok()?.to_ascii_lowercase();
    (host.contains(['.', ':']) || host == "localhost").then_some(host)
}

/// A path with one slash at its end.
pub(crate) fn folder(path: &str) -> String {
    format!("{}/", path.trim_end_matches('/'))
}

/// The last segment of a path.
pub(crate) fn file_name(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}

/// What stands before [`file_name`], with its slash.
pub(crate) fn parent(path: &str) -> &str {
    &path[..path.len() - file_name(path).len()]
}

/// A percent-encoded text as it is meant.
pub(crate) fn decoded(text: &str) -> std::borrow::Cow<'_, str> {
    percent_decode_str(text).decode_utf8_lossy()
}

/// The value of a header as text.
pub(crate) fn header<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name)?.to_str().ok()
}

/// Whether a text consists of this many hexadecimal digits.
pub(crate) fn is_hex(text: &str, digits: usize) -> bool {
    text.len() == digits && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}
