//! The service behind the mirror: its paths, its index, its redirects and whom it lets read.
use std::collections::{HashMap, HashSet};
use std::fmt::Write as _;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use data_encoding::HEXLOWER;
use parking_lot::Mutex;
use sha2::{Digest as _, Sha256};
use straightway_proxy::route::RouteSettings;

use super::scenario::{Kind, Mirror};
use crate::content::Content;
use crate::origin::{Request, Scripted};
use crate::run::Stage;
use crate::scenario::{Client, Resource, User, Validator};

/// Begins each signature.
pub(super) const SIGNED: &str = "signature=";
const INDEX: &str = "simple/demo/";

pub(super) struct Service {
    mirror: Mirror,
    resource: Resource,
    pub(super) log: Mutex<Log>,
}

/// What the service has seen.
#[derive(Default)]
pub(super) struct Log {
    /// The users that it has let read.
    pub(super) admitted: Vec<User>,
    pub(super) has_leaked_credentials: bool,
    pub(super) has_flipped: bool,
    /// The version for each target at the second server, and the requests for which it still holds.
    signatures: HashMap<String, (usize, usize)>,
    /// The targets that were asked for after they had expired.
    pub(super) expired: HashSet<String>,
    pub(super) redirects: usize,
    downloads: u32,
}

impl Service {
    pub(super) fn new(mirror: Mirror, resource: Resource) -> Self {
        Self { mirror, resource, log: Mutex::default() }
    }

    pub(super) fn stage(
        self: &Arc<Self>,
        run: u64,
        [service_address, files]: [SocketAddr; 2],
    ) -> Stage {
        let kind = self.mirror.kind;
        let preset = straightway_mirrors::find_preset(kind.preset()).expect("a preset");
        // Runs share their caches, and may get the same port.
        let base = format!("/run-{run}/");
        let root = format!("http://{service_address}{base}");
        let origins = vec![root.parse().expect("an origin")];
        let mut route = RouteSettings::for_mirror(preset, origins).expect("a mirror");
        route.allow_hosts.push(files.to_string().parse().expect("a host"));
        if self.mirror.always_asks {
            route.policy.default_lifetime = Some(Duration::ZERO);
        }
        let service = self.clone();
        let folder = route.path.clone();
        let script = move |request: &Request, version: usize| {
            let target = request.line.split(' ').nth(1).unwrap_or_default();
            if request.port == files.port() {
                return service.signed(request, target);
            }
            let path = target.strip_prefix(&base).unwrap_or_default();
            service.answer(request, path, version, (&root, files))
        };
        let paths = move |client: &Client, version: usize| {
            let path = kind.path((!client.is_abroad).then_some(version));
            format!("/{}/{path}", kind.preset()).parse().expect("a path")
        };
        Stage { route, folder, script: Some(Box::new(script)), paths: Some(Arc::new(paths)) }
    }

    fn answer(
        &self,
        request: &Request,
        path: &str,
        newest: usize,
        (root, files): (&str, SocketAddr),
    ) -> Scripted {
        let kind = self.mirror.kind;
        let user = request.user();
        if !self.mirror.lets_read(user, newest) {
            return bare(if user == User::Signed { 403 } else { 401 }, String::new());
        }
        self.log.lock().admitted.push(user);
        if path == INDEX {
            let mut fields = "content-type: text/html\r\n".to_owned();
            if !self.mirror.has_long_index || self.resource.validator != Validator::None {
                let _ = write!(fields, "etag: \"index-{newest}\"\r\n");
            }
            if request.field("if-none-match") == Some(&format!("\"index-{newest}\"")) {
                return bare(304, fields);
            }
            return Scripted::Other {
                status: 200,
                fields,
                body: index(self.mirror, &self.resource, root, newest),
            };
        }
        let named = (0..=newest).find(|version| path == kind.path(Some(*version)));
        let Some(version) = named.or((path == kind.path(None)).then_some(newest)) else {
            return bare(404, String::new());
        };
        let fields = match kind {
            Kind::HuggingFace => {
                format!("x-linked-etag: \"{}\"\r\n", digest(&self.resource, version))
            }
            Kind::Maven => format!("x-checksum-sha256: {}\r\n", digest(&self.resource, version)),
            Kind::PyPi | Kind::GitHub => String::new(),
        };
        if !self.mirror.redirects {
            return self.file(request, version, fields);
        }
        let mut log = self.log.lock();
        log.redirects += 1;
        let target = format!("/file?{SIGNED}{}%2B", log.redirects);
        log.signatures.insert(target.clone(), (version, self.mirror.signature_uses));
        bare(
            302,
            format!("{fields}cache-control: no-store\r\nlocation: http://{files}{target}\r\n"),
        )
    }

    fn signed(&self, request: &Request, target: &str) -> Scripted {
        let version = {
            let mut log = self.log.lock();
            log.has_leaked_credentials |= request.user() != User::Anonymous;
            let valid = log.signatures.get_mut(target).and_then(|(version, uses)| {
                *uses = uses.checked_sub(1)?;
                Some(*version)
            });
            if valid.is_none() {
                log.expired.insert(target.to_owned());
            }
            valid.filter(|_| request.line.starts_with("GET"))
        };
        version
            .map_or(bare(403, String::new()), |version| self.file(request, version, String::new()))
    }

    fn file(&self, request: &Request, version: usize, fields: String) -> Scripted {
        let mut log = self.log.lock();
        let is_download =
            request.line.starts_with("GET") && request.field("range") != Some("bytes=0-0");
        let is_flipped = is_download && (self.mirror.flips >> log.downloads.min(63)) & 1 == 1;
        log.downloads += u32::from(is_download);
        log.has_flipped |= is_flipped;
        Scripted::File { version, fields, is_flipped }
    }
}

impl Kind {
    fn preset(self) -> &'static str {
        match self {
            Self::HuggingFace => "huggingface",
            Self::PyPi => "pypi",
            Self::Maven => "maven",
            Self::GitHub => "github",
        }
    }

    /// The path of a version below the service's root. `None`: the one that moves.
    pub(super) fn path(self, version: Option<usize>) -> String {
        match (self, version) {
            (Self::HuggingFace, Some(version)) => format!("org/demo/resolve/{version:040}/weights"),
            (Self::HuggingFace, None) => "org/demo/resolve/main/weights".to_owned(),
            (Self::PyPi, Some(version)) => format!("files/demo-1.{version}-py3-none-any.whl"),
            (Self::PyPi, None) => INDEX.to_owned(),
            (Self::Maven, Some(version)) => format!("org/demo/1.{version}/demo-1.{version}.jar"),
            (Self::Maven, None) => "org/demo/2-SNAPSHOT/demo-2-SNAPSHOT.jar".to_owned(),
            (Self::GitHub, Some(version)) => format!("org/demo/releases/download/v{version}/demo"),
            (Self::GitHub, None) => "org/demo/releases/latest/download/demo".to_owned(),
        }
    }
}

/// The bytes of a version.
pub(super) fn bytes(resource: &Resource, version: usize) -> &'static [u8] {
    Content::of(resource, version, &Client::PLAIN).bytes(resource)
}

/// The page with all versions up to `newest`, whose links begin with `root`.
pub(super) fn index(mirror: Mirror, resource: &Resource, root: &str, newest: usize) -> String {
    // Every other version is long enough to be compressed.
    let mut page = " ".repeat(if newest.is_multiple_of(2) { 2000 } else { 0 });
    if mirror.has_long_index {
        let _ = writeln!(page, "<!-- {} -->", HEXLOWER.encode(bytes(resource, newest)));
    }
    for version in 0..=newest {
        let path = Kind::PyPi.path(Some(version));
        let digest = digest(resource, version);
        let _ = writeln!(page, "<a href=\"{root}{path}#sha256={digest}\">demo</a>");
    }
    page
}

fn digest(resource: &Resource, version: usize) -> String {
    HEXLOWER.encode(&Sha256::digest(bytes(resource, version)))
}

fn bare(status: u16, fields: String) -> Scripted {
    Scripted::Other { status, fields, body: String::new() }
}
