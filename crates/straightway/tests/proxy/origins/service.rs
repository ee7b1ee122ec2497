//! A stand-in for a registry or hub: an origin that knows its users, and a second server for its files.
use std::collections::{HashMap, VecDeque};
use std::sync::mpsc::{Receiver, channel};
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use percent_encoding::percent_decode_str;

use super::documents::encoded;
use super::kinds::{Item, Kind, Release, sha256};
use super::quota::Quota;
use super::{Asked, Hold, Origin, Reply};

/// Values of `Authorization`.
pub const ANN: &str = "Basic YW5uOmE=";
pub const BOB: &str = "Basic Ym9iOmI=";
pub const EVE: &str = "Basic ZXZlOmU=";
/// Part of each signed URL.
pub const SIGNED: &str = "signature=";

pub struct Service {
    pub kind: Kind,
    pub origin: Origin,
    pub files: Origin,
    state: Arc<Mutex<State>>,
}

/// What the service has, how it behaves, and what it has seen.
#[derive(Default)]
pub struct State {
    /// The credentials that may read. `None`: all is public.
    pub readers: Option<Vec<&'static str>>,
    /// The status of all answers.
    pub outage: Option<u16>,
    pub login: Login,
    /// Whether it decodes escapes and drops `./` in paths, as most servers do.
    pub decodes_paths: bool,
    /// Whether it agrees to each `PUT` and `POST` of a reader. They change nothing.
    pub takes_uploads: bool,
    /// The valid tokens, with the credentials that they were given for.
    pub tokens: HashMap<String, Option<String>>,
    /// The number of further downloads that have a wrong byte.
    pub wrong_downloads: usize,
    /// The `Range` of each request that was answered with bytes of a file, or `whole`. A probe for the first byte does not count.
    pub downloads: Vec<String>,
    /// By their paths at the origin, or their URLs at the second server.
    pub items: HashMap<String, Item>,
    /// The names of the fields that the second server has got.
    pub fields_at_files: Vec<String>,
    /// Changes to the replies of the next downloads.
    changes: VecDeque<Box<dyn FnOnce(Reply) -> Reply + Send>>,
    releases: Vec<(Release, Bytes)>,
    /// Of tokens and signatures.
    issued: usize,
    origin_url: String,
    files_url: String,
}

/// What the origin wants in `Authorization`.
#[derive(Default, PartialEq)]
pub enum Login {
    #[default]
    Basic,
    Token,
}

impl Service {
    /// A public service whose first release has this file.
    pub fn start(kind: Kind, body: &[u8]) -> Self {
        let origin = Origin::start();
        let files = Origin::start();
        let state = Arc::new(Mutex::new(State {
            login: if kind == Kind::Docker { Login::Token } else { Login::Basic },
            origin_url: origin.url(),
            files_url: files.url(),
            ..State::default()
        }));
        let shared = state.clone();
        let quota = Quota::default();
        origin.otherwise(move |asked| {
            quota.charge(asked, || shared.lock().unwrap().at_origin(asked))
        });
        let shared = state.clone();
        files.otherwise(move |asked| shared.lock().unwrap().at_files(asked));
        let service = Self { kind, origin, files, state };
        service.publish(body);
        service
    }

    /// As [`Self::start`], for [`ANN`] and [`BOB`] alone.
    pub fn private(kind: Kind, body: &[u8]) -> Self {
        let service = Self::start(kind, body);
        service.state().readers = Some(vec![ANN, BOB]);
        service
    }

    pub fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    /// The table of the configuration file for its mirror.
    pub fn route(&self) -> String {
        let preset = self.kind.preset();
        let origin = self.origin.url();
        let files = self.files.address;
        format!(
            "[[route]]\nmirror = {preset:?}\norigin = {origin:?}\nallow_hosts = [\"{files}\"]\n"
        )
    }

    pub fn publish(&self, body: &[u8]) {
        self.state().publish(self.kind, body);
    }

    /// The path of a release's file at the node.
    pub fn path(&self, release: usize) -> String {
        self.state().releases[release].0.path.clone()
    }

    /// The URL of that file at the service.
    pub fn url(&self, release: usize) -> String {
        let state = self.state();
        let mut items = state.releases[release].0.items.iter();
        let (place, _) = items.find(|(_, item)| !matches!(item, Item::Document(..))).unwrap();
        if place.starts_with('/') { self.origin.url() + place } else { place.clone() }
    }

    /// What the index at the node says about a release.
    pub fn mention(&self, release: usize) -> String {
        self.state().releases[release].0.mention.clone()
    }

    /// The path of the index at the node.
    pub fn index(&self) -> String {
        self.kind.at_node(self.kind.index())
    }

    pub fn downloads(&self) -> Vec<String> {
        self.state().downloads.clone()
    }

    /// Changes the reply of the next download that has no change yet.
    pub fn change_download(&self, change: impl FnOnce(Reply) -> Reply + Send + 'static) {
        self.state().changes.push_back(Box::new(change));
    }

    /// Has the next download wait after this many bytes. The hold arrives when it begins.
    pub fn hold_download(&self, offset: usize) -> Receiver<Hold> {
        let (sender, receiver) = channel();
        self.change_download(move |reply| {
            let (reply, hold) = reply.held_at(offset);
            drop(sender.send(hold));
            reply
        });
        receiver
    }

    /// Has the origin's replies for this path wait before their heads. A hold arrives with each request, while the receiver exists.
    pub fn hold_replies(&self, path: &str) -> Receiver<Hold> {
        let (sender, receiver) = channel();
        let state = self.state.clone();
        self.origin.decides(path, move |asked| {
            let (reply, hold) = state.lock().unwrap().at_origin(asked).held();
            drop(sender.send(hold));
            reply
        });
        receiver
    }

    /// Publishes a release as soon as the origin has answered the next request for this path.
    pub fn publish_after(&self, path: &str, body: &[u8]) {
        let kind = self.kind;
        let state = self.state.clone();
        let body = Mutex::new(Some(body.to_vec()));
        self.origin.decides(path, move |asked| {
            let mut state = state.lock().unwrap();
            let reply = state.at_origin(asked);
            if let Some(body) = body.lock().unwrap().take() {
                state.publish(kind, &body);
            }
            reply
        });
    }
}

impl State {
    /// Whether a client with these credentials may not read.
    pub fn refuses(&self, user: Option<&str>) -> bool {
        self.readers.as_ref().is_some_and(|readers| !readers.contains(&user.unwrap_or_default()))
    }

    fn item(&self, place: &str) -> Option<Item> {
        let decoded = percent_decode_str(place).decode_utf8_lossy().replace("/./", "/");
        self.items.get(if self.decodes_paths { decoded.as_str() } else { place }).cloned()
    }

    fn publish(&mut self, kind: Kind, body: &[u8]) {
        let urls = [self.origin_url.as_str(), self.files_url.as_str()];
        let release = kind.release(self.releases.len(), body, urls);
        self.items.extend(release.items.clone());
        self.releases.push((release, Bytes::copy_from_slice(body)));
        let entries: Vec<_> =
            self.releases.iter().map(|(release, _)| release.entry.as_str()).collect();
        self.items.extend(kind.listing(&entries, urls));
    }

    fn at_origin(&mut self, asked: &Asked) -> Reply {
        if let Some(status) = self.outage {
            return Reply::status(status);
        }
        let sent = asked.field("authorization").map(str::to_owned);
        if asked.target.starts_with("/token?") {
            self.issued += 1;
            self.tokens.insert(format!("Bearer token-{}", self.issued), sent);
            return Reply::ok(format!(
                "{{\"token\":\"token-{}\",\"expires_in\":300}}",
                self.issued
            ));
        }
        let (user, challenge) = match self.login {
            Login::Basic => (Some(sent), "Basic realm=\"demo\"".to_owned()),
            Login::Token => (
                sent.and_then(|token| self.tokens.get(&token).cloned()),
                format!("Bearer realm=\"{}/token\",service=\"demo\"", self.origin_url),
            ),
        };
        if user.is_none_or(|user| self.refuses(user.as_deref())) {
            return Reply::status(401).with(format!("www-authenticate: {challenge}"));
        }
        if self.takes_uploads && matches!(asked.method.as_str(), "PUT" | "POST") {
            return Reply::ok("{}");
        }
        self.reply(self.item(&asked.target), asked).with("set-cookie: session=1")
    }

    fn at_files(&mut self, asked: &Asked) -> Reply {
        self.fields_at_files.extend(asked.fields.iter().map(|(name, _)| name.clone()));
        if let Some(status) = self.outage {
            return Reply::status(status);
        }
        let url = format!("{}{}", self.files_url, asked.target);
        if !url.contains(SIGNED) {
            return self.reply(self.item(&url), asked);
        }
        // A signature holds once, and only for `GET`.
        match self.items.remove(&url).filter(|_| asked.method == "GET") {
            None => Reply::status(403),
            item => self.reply(item, asked),
        }
    }

    fn reply(&mut self, item: Option<Item>, asked: &Asked) -> Reply {
        match item {
            None => Reply::status(404),
            Some(Item::Moved(location)) => Reply::status(302).with(format!("location: {location}")),
            Some(Item::Signed(release, fields)) => {
                self.issued += 1;
                let url = format!("{}/signed?{SIGNED}{}%2B%2f", self.files_url, self.issued);
                self.items.insert(url.clone(), Item::File(release, Vec::new()));
                let reply = Reply::status(302).with(format!("location: {url}"));
                fields.into_iter().fold(reply.with("cache-control: no-store"), Reply::with)
            }
            Some(Item::Document(body, mut fields)) => {
                let tag = format!("\"{}\"", &sha256(&body)[..16]);
                fields.push(format!("etag: {tag}"));
                let is_known = asked.field("if-none-match") == Some(&tag);
                let reply = if is_known { Reply::status(304) } else { encoded(asked, &body) };
                fields.into_iter().fold(reply, Reply::with)
            }
            Some(Item::File(release, mut fields)) => {
                let etag = fields.iter().find_map(|field| field.strip_prefix("etag: "));
                // It looks like a SHA-256, and is none.
                let tag = etag.map_or(format!("\"{release:064}\""), str::to_owned);
                if etag.is_none() {
                    fields.push(format!("etag: {tag}"));
                }
                let reply = self.file(release, &tag, asked).with("accept-ranges: bytes");
                fields.into_iter().fold(reply, Reply::with)
            }
        }
    }

    fn file(&mut self, release: usize, tag: &str, asked: &Asked) -> Reply {
        if asked.field("if-none-match") == Some(tag) {
            return Reply::status(304);
        }
        let whole = self.releases[release].1.clone();
        let is_current = asked.field("if-range").is_none_or(|known| known == tag);
        // As most stores do, it ignores several ranges.
        let range = asked.field("range").filter(|range| is_current && !range.contains(','));
        let len = whole.len();
        let mut part = 0..len;
        let mut content_range = None;
        if let Some((first, last)) = range.and_then(|range| range["bytes=".len()..].split_once('-'))
        {
            let first: usize = first.parse().unwrap();
            let end = last.parse().map_or(len, |last: usize| len.min(last + 1));
            if first >= len {
                return Reply::status(416).with(format!("content-range: bytes */{len}"));
            }
            part = first..end;
            content_range = Some(format!("content-range: bytes {first}-{}/{len}", end - 1));
        }
        let mut body = whole[part].to_vec();
        let is_download = asked.method == "GET" && range != Some("bytes=0-0");
        if is_download && self.wrong_downloads > 0 {
            self.wrong_downloads -= 1;
            body[0] ^= 1;
        }
        let reply = match content_range {
            Some(field) => Reply::part(body).with(field),
            None => Reply::ok(body),
        };
        if !is_download {
            return reply;
        }
        self.downloads.push(range.unwrap_or("whole").to_owned());
        match self.changes.pop_front() {
            Some(change) => change(reply),
            None => reply,
        }
    }
}
