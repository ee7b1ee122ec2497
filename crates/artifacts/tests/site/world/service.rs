//! A hub, an image registry, a registry of npm, a Python index and a store of documents in one server, at two addresses.
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use percent_encoding::percent_decode_str;
use serde_json::{Value, json};
use straightway_testing::origin::{Asked, Hold, Origin, Reply};

use super::catalog::{File, MANIFEST_TYPE, Repository, Version, integrity, sha256};
use super::hub_formats;
use super::releases::{Build, Kind, TEAM};
use super::wall_clock::simulated;

/// The login with which the operator warms the gated model.
pub(crate) const OPERATOR_LOGIN: &str = "Bearer operator";
/// Another login with access to it, which may be revoked.
pub(crate) const GUEST_LOGIN: &str = "Bearer guest";
/// A login that the service refuses everywhere.
pub(crate) const EXPIRED_LOGIN: &str = "Bearer expired";
/// The login in a route's `credentials_file`. It has no access to the gated model.
pub(crate) const ROUTE_LOGIN: &str = "Bearer route";
/// The files of the hub's model that has the name of the own one.
pub(crate) const NAMESAKE_BYTES: &[u8] = b"a file of the hub's namesake";
/// The path of the npm registry. It has its own, because a node tells its mirrors' keys apart by their URLs.
pub(crate) const NPM_PATH: &str = "/registry";
/// The same for the Python index.
pub(crate) const PYTHON_PATH: &str = "/python";
/// What a route's further origin has before its path. Its documents outlast an outage.
pub(crate) const SPARE_PATH: &str = "/spare";
/// The media type of the [`Document`]s that have no `ETag`.
pub(crate) const SNAPSHOT_TYPE: &str = "application/x-snapshot";
const NAMESAKE_COMMIT: &str = "ffffffffffffffffffffffffffffffffffffffff";

pub(crate) struct Service {
    servers: [Origin; 2],
    state: Arc<Mutex<ServiceState>>,
}

/// A file or an index that the service sends as it is.
#[derive(Debug, Clone)]
pub(crate) struct Document {
    pub(crate) media_type: &'static str,
    pub(crate) bytes: Bytes,
}

impl Document {
    fn reply(&self, asked: &Asked) -> Reply {
        let digest = sha256(&self.bytes);
        let reply =
            Reply::ranged(asked.field("range"), self.bytes.len(), |part| self.bytes.slice(part))
                .with(format!("content-type: {}", self.media_type));
        if self.media_type == SNAPSHOT_TYPE {
            return reply;
        }
        let reply = reply.with(format!("etag: \"{digest}\""));
        if asked.target.starts_with("/v2/") {
            return reply.with(format!("docker-content-digest: sha256:{digest}"));
        }
        reply
    }
}

/// What the service makes of a download that it holds back.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LateAnswer {
    /// An error in place of the file.
    Status(u16),
    /// The file, which breaks off.
    BrokenFile,
    /// The file, whose head is on time.
    SlowFile,
}

impl LateAnswer {
    pub(crate) const ALL: [Self; 4] =
        [Self::Status(403), Self::Status(404), Self::BrokenFile, Self::SlowFile];

    fn of(self, file: Reply) -> (Reply, Hold) {
        let half = file.body_len() / 2;
        match self {
            Self::Status(status) => Reply::status(status).held(),
            Self::BrokenFile => file.cut_at(half).held(),
            Self::SlowFile => file.held_at(half),
        }
    }
}

/// From where on the service holds back a document.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum HeldPart {
    Head,
    Body,
}

impl HeldPart {
    pub(crate) const ALL: [Self; 2] = [Self::Head, Self::Body];
}

/// How a file differs that the service publishes again under its URL.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Rebuild {
    Bytes,
    MediaType,
    Both,
}

impl Rebuild {
    pub(crate) const ALL: [Self; 3] = [Self::Both, Self::Bytes, Self::MediaType];
}

/// What an outage looks like.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum OutageAnswer {
    #[default]
    Unavailable,
    /// A web page with status 200.
    MaintenancePage,
    /// The hub's 402. The other services are unavailable.
    NoAllowance,
}

impl OutageAnswer {
    fn reply(self, is_hub: bool) -> Reply {
        match self {
            // Without a time, the node would hold back the commands of later steps for an hour.
            Self::NoAllowance if is_hub => Reply::status(402).with("retry-after: 1"),
            Self::Unavailable | Self::NoAllowance => Reply::status(503),
            Self::MaintenancePage => {
                Reply::ok("<html>Back soon</html>").with("content-type: text/html; charset=utf-8")
            }
        }
    }
}

/// What the hub makes of a request for the list of a commit.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum ListAnswer {
    #[default]
    Sent,
    Failed,
    HeldBack,
}

/// What is left of the service's quota.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Quota {
    pub(crate) requests: u64,
    /// Whether each response states it. Otherwise it ends without warning, as if another site had used it up.
    pub(crate) is_stated: bool,
}

#[derive(Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "a scenario switches each fault by itself")]
pub(crate) struct ServiceState {
    /// With the simulated time at which it is lifted.
    pub(crate) quota: Option<(Quota, Duration)>,
    /// How it answers the downloads of files for now.
    pub(crate) late_answer: Option<LateAnswer>,
    /// What it holds back of the `documents` that it is asked for now, and of the 404s for missing ones.
    pub(crate) held_part: Option<HeldPart>,
    holds: Vec<Hold>,
    pub(crate) list_answer: ListAnswer,
    /// Whether the weights that have only a Xet hash are tagged with the SHA-256 of another model's weights.
    pub(crate) borrows_tag: bool,
    /// Whether it sends its `outage_answer`, except for the versions that it has withdrawn.
    pub(crate) is_down: bool,
    pub(crate) outage_answer: OutageAnswer,
    /// The path of a file that it has published again.
    pub(crate) republished: Option<(&'static str, Rebuild)>,
    /// Whether the nodes know it by its second address.
    pub(crate) has_moved: bool,
    /// The number of the version that each default tag names, unless that is 0.
    pub(crate) tags: BTreeMap<Repository, u8>,
    pub(crate) withdrawn: BTreeSet<Version>,
    /// The documents that a test has published, by their decoded paths.
    pub(crate) documents: BTreeMap<String, Document>,
    /// Whether it confirms uploads. It stores none.
    pub(crate) takes_uploads: bool,
    /// The paths that lead to other ones.
    pub(crate) redirects: BTreeMap<String, String>,
    /// The query of the links to tarballs. The weak `ETag` of their page does not cover it.
    pub(crate) link_query: &'static str,
    /// Whether the package needs a login.
    pub(crate) is_package_private: bool,
    /// The status with which the guest is refused the package.
    pub(crate) package_refusal: Option<u16>,
    /// The login that downloads of tarballs need.
    pub(crate) tarball_login: Option<&'static str>,
    pub(crate) is_guest_revoked: bool,
    /// How often it has refused the guest.
    pub(crate) guest_refusals: usize,
    /// How often it was asked for the name of the own model.
    pub(crate) own_name_requests: usize,
    /// The paths with a name of the team for which it was asked, and those of all uploads.
    pub(crate) stranger_requests: Vec<String>,
}

impl Service {
    pub(crate) fn start() -> Self {
        let state = Arc::<Mutex<ServiceState>>::default();
        let servers = [state.clone(), state.clone()]
            .map(|state| Origin::unrecorded(move |asked| state.lock().answer_within_quota(asked)));
        Self { servers, state }
    }

    pub(crate) fn url(&self) -> String {
        self.servers[usize::from(self.state().has_moved)].url()
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, ServiceState> {
        self.state.lock()
    }
}

impl ServiceState {
    /// Lets the late answers go on, and holds no further ones back.
    pub(crate) fn end_delay(&mut self) {
        self.late_answer = None;
        self.held_part = None;
        self.list_answer = ListAnswer::Sent;
        self.holds.clear();
    }

    pub(crate) fn is_holding(&self) -> bool {
        !self.holds.is_empty()
    }

    pub(crate) fn tagged(&self, repository: Repository) -> Version {
        repository.version(self.tags.get(&repository).copied().unwrap_or_default())
    }

    /// Whether the default tag leads to this version, or may have done so before it was moved.
    pub(crate) fn may_have_tagged(&self, version: Version) -> bool {
        version.number == 0 || self.tags.contains_key(&version.repository)
    }

    fn answer_within_quota(&mut self, asked: &Asked) -> Reply {
        let Some((quota, end)) = self.quota.as_mut().filter(|(_, end)| simulated() < *end) else {
            return self.answer(asked);
        };
        let is_refused = quota.requests == 0;
        quota.requests = quota.requests.saturating_sub(1);
        let seconds = end.saturating_sub(simulated()).as_secs() + 1;
        let field = format!("ratelimit: \"all\";r={};t={seconds}", quota.requests);
        if is_refused {
            Reply::status(429).with(field)
        } else if quota.is_stated {
            self.answer(asked).with(field)
        } else {
            self.answer(asked)
        }
    }

    fn answer(&mut self, asked: &Asked) -> Reply {
        let path = asked.target.split('?').next().unwrap_or_default().to_ascii_lowercase();
        if self.takes_uploads && asked.method == "POST" {
            return Reply::status(201);
        }
        if path.contains(&format!("/{TEAM}")) || matches!(&*asked.method, "PUT" | "POST") {
            self.stranger_requests.push(path.clone());
            return stranger(asked, &path).unwrap_or_else(|| Reply::status(404));
        }
        if let Some(target) = self.redirects.get(&asked.target)
            && !self.is_down
        {
            return Reply::status(302).with(format!("location: {target}"));
        }
        if asked.field("authorization") == Some(EXPIRED_LOGIN) {
            return self.hold_part_of(Reply::status(401));
        }
        if let Some(document) =
            self.documents.get(&*percent_decode_str(&asked.target).decode_utf8_lossy())
            && (!self.is_down || path.starts_with(SPARE_PATH))
        {
            return self.hold_part_of(document.reply(asked));
        }
        let found = Repository::ALL.into_iter().find_map(|repository| {
            Some((repository, path.split_once(&format!("/{}", repository.path()))?.1))
        });
        self.own_name_requests += usize::from(matches!(found, Some((Repository::Own, _))));
        let is_withdrawn = self.withdrawn.iter().any(|version| path.contains(version.revision()));
        let is_hub = found.is_some_and(|(repository, _)| repository.kind() == "huggingface");
        let reply = match found {
            _ if self.is_down && !is_withdrawn => Some(self.outage_answer.reply(is_hub)),
            None => Some(self.hold_part_of(Reply::status(404))),
            Some((Repository::Own, rest)) => Some(namesake(rest)),
            Some((Repository::Image, rest)) => self.registry(asked, rest),
            Some((Repository::Package, rest)) => self.npm(asked, rest),
            Some((model, rest)) => self.hub(asked, model, rest),
        };
        let reply = reply.unwrap_or_else(|| Reply::status(404));
        let is_file = |(repository, rest)| self.file(repository, rest).is_some();
        match self.late_answer.filter(|_| asked.method == "GET" && reply.body_len() > 0) {
            Some(late) if found.filter(|(_, rest)| !rest.is_empty()).is_some_and(is_file) => {
                // A member drops a failed answer for the first byte, so the plain request after it has to be the late one.
                if late != LateAnswer::SlowFile && asked.field("range") == Some("bytes=0-0") {
                    return Reply::status(416);
                }
                let (reply, hold) = late.of(reply);
                self.holds.push(hold);
                reply
            }
            _ => reply,
        }
    }

    fn hold_part_of(&mut self, reply: Reply) -> Reply {
        let half = reply.body_len() / 2;
        let (reply, hold) = match self.held_part {
            None => return reply,
            Some(HeldPart::Body) if half > 0 => reply.held_at(half),
            Some(_) => reply.held(),
        };
        self.holds.push(hold);
        reply
    }

    fn published(&self, repository: Repository) -> impl Iterator<Item = Version> {
        repository.versions().filter(|version| !self.withdrawn.contains(version))
    }

    /// The version that a tag, a commit or a digest names.
    fn resolve(&self, repository: Repository, reference: &str) -> Option<Version> {
        let is_tag = matches!(reference, "main" | "latest" | "stable");
        self.published(repository).find(|version| {
            version.revision() == reference || is_tag && *version == self.tagged(repository)
        })
    }

    fn hub(&mut self, asked: &Asked, model: Repository, rest: &str) -> Option<Reply> {
        let mut segments = rest.split('/').skip(1);
        let action = segments.next().unwrap_or("revision");
        let Some(version) = self.resolve(model, segments.next().unwrap_or("main")) else {
            return Some(Reply::status(404).with("x-error-code: RevisionNotFound"));
        };
        if model == Repository::Gated && matches!(action, "resolve" | "auth-check") {
            let refusal = |status| Some(Reply::status(status).with("x-error-code: GatedRepo"));
            match asked.field("authorization") {
                None => return refusal(401),
                Some(ROUTE_LOGIN) => return refusal(403),
                Some(GUEST_LOGIN) if self.is_guest_revoked => {
                    self.guest_refusals += 1;
                    return refusal(403);
                }
                Some(_) => {}
            }
        }
        let commit = version.revision();
        match action {
            "revision" => Some(document(&json!({ "id": model.path(), "sha": commit }))),
            "auth-check" => Some(Reply::ok("OK")),
            "tree" => match self.list_answer {
                ListAnswer::Sent => list_page(asked, version),
                ListAnswer::Failed => Some(Reply::status(500)),
                ListAnswer::HeldBack => {
                    let (page, hold) = list_page(asked, version)?.held();
                    self.holds.push(hold);
                    Some(page)
                }
            },
            "resolve" => {
                let name = segments.next()?;
                let file = version.files().iter().find(|file| file.name == name)?;
                let headers = if self.borrows_tag && model == Repository::Xet && name == "weights" {
                    let other = Repository::Sibling.version(version.number);
                    hub_formats::headers(other, &other.files()[1])
                } else {
                    hub_formats::headers(version, &self.present_build(file))
                };
                let reply = headers.into_iter().fold(self.untagged(asked, file), Reply::with);
                Some(reply.with(format!("x-repo-commit: {commit}")))
            }
            _ => None,
        }
    }

    fn registry(&self, asked: &Asked, rest: &str) -> Option<Reply> {
        if let Some(reference) = rest.strip_prefix("/manifests/") {
            let version = self.resolve(Repository::Image, reference)?;
            let reply = Reply::ok(version.files()[0].bytes.clone())
                .with(format!("content-type: {MANIFEST_TYPE}"))
                .with(format!("docker-content-digest: {}", version.revision()));
            return Some(reply);
        }
        self.file(Repository::Image, rest).map(|file| self.download(asked, file))
    }

    fn npm(&self, asked: &Asked, rest: &str) -> Option<Reply> {
        let package = Repository::Package;
        match (asked.field("authorization"), self.package_refusal) {
            (None, _) if self.is_package_private => return Some(Reply::status(401)),
            (Some(GUEST_LOGIN), Some(status)) => return Some(Reply::status(status)),
            _ => {}
        }
        if !rest.is_empty() {
            if self.tarball_login.is_some_and(|login| asked.field("authorization") != Some(login)) {
                return Some(Reply::status(401));
            }
            return self.file(package, rest).map(|file| self.download(asked, file));
        }
        let versions = self.published(package).map(|version| {
            let tarball = self.present_build(&version.files()[0]);
            let dist = json!({
                "tarball": format!("http://{}{NPM_PATH}{}{}", asked.field("host").unwrap_or_default(), tarball.path, self.link_query),
                "integrity": integrity(&tarball),
            });
            let number = version.revision();
            (number, json!({ "name": package.path(), "version": number, "dist": dist }))
        });
        let page = document(&json!({
            "name": package.path(),
            "dist-tags": { "latest": self.tagged(package).revision() },
            "versions": versions.collect::<Value>(),
        }));
        Some(if self.link_query.is_empty() { page } else { page.with("etag: W/\"signed\"") })
    }

    fn rebuild_of(&self, file: &File) -> Option<Rebuild> {
        self.republished.filter(|(path, _)| *path == file.path).map(|(_, rebuild)| rebuild)
    }

    fn present_build(&self, file: &File) -> File {
        let mut build = file.clone();
        if matches!(self.rebuild_of(file), Some(Rebuild::Bytes | Rebuild::Both)) {
            build.bytes = file.bytes.iter().map(|byte| !byte).collect();
            build.digest = sha256(&build.bytes);
        }
        build
    }

    fn download(&self, asked: &Asked, file: &File) -> Reply {
        self.untagged(asked, file).with(format!("etag: \"{}\"", self.present_build(file).digest))
    }

    fn untagged(&self, asked: &Asked, file: &File) -> Reply {
        let reply = ranged(asked, &self.present_build(file));
        match self.rebuild_of(file) {
            Some(Rebuild::MediaType | Rebuild::Both) => {
                reply.with("content-type: application/gzip")
            }
            Some(Rebuild::Bytes) | None => reply,
        }
    }

    fn file(&self, repository: Repository, rest: &str) -> Option<&'static File> {
        self.published(repository).flat_map(Version::files).find(|file| file.path.ends_with(rest))
    }
}

fn stranger(asked: &Asked, path: &str) -> Option<Reply> {
    Kind::ALL.into_iter().flat_map(Kind::releases).find_map(|release| {
        let (root, media_type) = match release.kind {
            Kind::Npm => (NPM_PATH, "application/json"),
            Kind::Wheel => (PYTHON_PATH, "text/html"),
            Kind::Image => ("", MANIFEST_TYPE),
        };
        let path = path.strip_prefix(root)?;
        let page = release.strangers_page(&format!("http://{}{root}", asked.field("host")?));
        let digest = format!("sha256:{}", sha256(&page));
        if path == release.page_path() || path.ends_with(&digest) {
            let reply = Reply::ok(page).with(format!("content-type: {media_type}"));
            return Some(match release.kind {
                Kind::Image => reply.with(format!("docker-content-digest: {digest}")),
                _ => reply,
            });
        }
        let file = release.file(Build::Stranger);
        (path == file.path).then(|| download(asked, &file))
    })
}

fn namesake(rest: &str) -> Reply {
    if rest.starts_with("/resolve/") {
        return Reply::ok(NAMESAKE_BYTES).with(format!("x-repo-commit: {NAMESAKE_COMMIT}"));
    }
    document(&json!({ "sha": NAMESAKE_COMMIT }))
}

/// Each file has a page of its own. A gate masks the digests.
fn list_page(asked: &Asked, version: Version) -> Option<Reply> {
    let (first_page, cursor) = asked.target.split_once("&cursor=").unwrap_or((&asked.target, "0"));
    let index: usize = cursor.parse().ok()?;
    let file = version.files().get(index)?;
    let is_masked =
        version.repository == Repository::Gated && asked.field("authorization").is_none();
    let digest = if is_masked { "*".repeat(64) } else { file.digest.clone() };
    let page = document(&json!([hub_formats::entry(version, file, &digest)]));
    let next = index + 1;
    let link =
        format!("link: <http://{}{first_page}&cursor={next}>; rel=\"next\"", asked.field("host")?);
    Some(if next < version.files().len() { page.with(link) } else { page })
}

fn document(value: &Value) -> Reply {
    Reply::ok(value.to_string()).with("content-type: application/json")
}

pub(crate) fn download(asked: &Asked, file: &File) -> Reply {
    ranged(asked, file).with(format!("etag: \"{}\"", file.digest))
}

fn ranged(asked: &Asked, file: &File) -> Reply {
    Reply::ranged(asked.field("range"), file.bytes.len(), |part| file.bytes.slice(part))
        .with("accept-ranges: bytes")
}
