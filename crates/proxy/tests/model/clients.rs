//! Clients, which call the proxy directly, and purges.
use std::net::IpAddr;
use std::sync::Arc;

use futures_util::StreamExt as _;
use http::header::{ETAG, IF_NONE_MATCH};
use http::{Extensions, HeaderMap, HeaderValue, Method, Request, Response, Uri};
use straightway_cache::{Purge, RawDiskCache};
use straightway_caching::CacheStatus;
use straightway_proxy::{
    CacheResult, ClientInfo, HotBody, HotHit, Proxy, ProxyBody, ProxyCacheOutcome, ProxyError,
    ProxyRequest, ProxyResponse, PublicUrl, ResponseStore, Route, use_public_links,
};
use tokio::sync::watch;

use crate::cluster::log::Log;
use crate::content::Content;
use crate::history::{History, NEVER, Recorder, State, Visit};
use crate::scenario::{Client, Condition, Pace, Resource, Vary, Wants};

pub(crate) const HOST: &str = "model.example";

/// The path that a client asks for, given the version at its start.
pub(crate) type Paths = Arc<dyn Fn(&Client, usize) -> Uri + Send + Sync>;

/// The proxy of one scenario, as its clients reach it.
pub(crate) struct Node {
    pub(crate) proxy: Arc<Proxy>,
    pub(crate) route: Arc<Route>,
    pub(crate) cache: RawDiskCache,
    pub(crate) store: ResponseStore,
    /// The log of its cluster.
    pub(crate) log: Option<Arc<Log>>,
    /// The path of the resource. A purge by prefix takes all in its folder.
    pub(crate) uri: Uri,
    /// Without it, all clients ask for `uri`.
    pub(crate) paths: Option<Paths>,
    pub(crate) resource: Resource,
    pub(crate) recorder: Arc<Recorder>,
    /// Each change resumes the paused clients. While it is true, none pauses.
    pub(crate) gate: watch::Sender<bool>,
}

impl Node {
    pub(crate) fn uri_for(&self, client: &Client, version: usize) -> Uri {
        self.paths.as_ref().map_or_else(|| self.uri.clone(), |paths| paths(client, version))
    }

    /// Records a new client and returns its number.
    pub(crate) fn admit(&self, client: Client) -> usize {
        let History { visits, version, .. } = &mut *self.recorder.history.lock();
        visits.push(Visit {
            client,
            version: *version,
            status: 0,
            headers: HeaderMap::new(),
            body: Vec::new(),
            buffer: None,
            served: String::new(),
            reason: None,
            state: State::Running,
            began: self.recorder.tick(),
            answered: NEVER,
            ended: NEVER,
        });
        visits.len() - 1
    }

    pub(crate) async fn visit(self: Arc<Self>, number: usize, client: Client) {
        let state = self.download(number, client).await;
        self.end(number, state.unwrap_or_else(|error| State::Failed(format!("{error:?}"))));
    }

    /// Records the end of a client, unless it has ended before.
    pub(crate) fn end(&self, number: usize, state: State) {
        self.note(number, |visit| {
            if visit.ended == NEVER {
                visit.state = state;
                visit.ended = self.recorder.now();
            }
        });
    }

    /// Asks as the program does: the hot table first.
    pub(crate) async fn get(
        &self,
        uri: Uri,
        number: usize,
        client: Client,
    ) -> Result<ProxyResponse, ProxyError> {
        let method = if client.wants == Wants::Head { Method::HEAD } else { Method::GET };
        let address = Some(IpAddr::from([192, 0, 2, if client.is_abroad { 1 } else { 2 }]));
        // The proxy may keep the schemes apart, so they differ only where the scenario is about them.
        let is_https = client.is_abroad && self.resource.vary == Vary::Scheme;
        let public_url =
            client.public_url.map(|url| Arc::new(url.parse::<PublicUrl>().expect("an address")));
        let info = ClientInfo { address, is_https, public_url, ..ClientInfo::default() };
        let (mut parts, ()) = Request::new(()).into_parts();
        parts.method = method;
        parts.uri = uri;
        parts.headers = headers(&self.resource, number, &client);
        parts.headers.extend(self.tag_of_copy(number).map(|tag| (IF_NONE_MATCH, tag)));
        if self.paths.is_some() && refuses_gzip(number) {
            parts.headers.insert("accept-encoding", HeaderValue::from_static("gzip;q=0, *"));
        }
        if let Some(url) = &info.public_url {
            parts.extensions.insert(url.clone());
        }
        let hit = self.proxy.find_hot(&parts, is_https);
        let route = self.route.clone();
        let proxy = self.proxy.clone();
        let request =
            Arc::new(ProxyRequest::new(route, HOST, parts.method, parts.uri, parts.headers, info));
        let Some((HotHit { status, fields, body, .. }, of_mirror)) = hit else {
            let mut response = proxy.get(&request, Extensions::new).await?;
            use_public_links(&mut response, &request);
            return Ok(response);
        };
        let mut head = Response::new(());
        *head.status_mut() = status;
        *head.headers_mut() = fields;
        let body = match body {
            HotBody::Stored(object, range) => proxy
                .stored_body(request, of_mirror.as_deref(), object, range)
                .map_or(ProxyBody::Empty, ProxyBody::Stored),
            HotBody::Generated(bytes) => ProxyBody::Bytes(bytes),
        };
        let result = CacheResult {
            status: CacheStatus::hit(0),
            served: ProxyCacheOutcome::Hit,
            reason: None,
        };
        Ok(ProxyResponse { head, body, result })
    }

    /// Purges as the program does, with the forms that a mirror keeps of a key. Returns whether that has succeeded.
    pub(crate) async fn purge(&self, what: Purge, is_soft: bool) -> bool {
        let forms = match &what {
            Purge::Key(key) if self.proxy.routes.load().may_have_forms(key) => {
                Some(Purge::Prefix(format!("{key}#")))
            }
            _ => None,
        };
        let mut has_succeeded = true;
        for what in std::iter::once(what).chain(forms) {
            if let Some(log) = &self.log {
                log.purge(what, is_soft).await;
            } else if is_soft {
                has_succeeded &= self.store.purge_softly(&what).await.is_ok();
                self.proxy.after_soft_purge(&what);
            } else {
                let varied = self.proxy.before_purge(&what).await;
                has_succeeded &= self.cache.purge(what.clone()).await.is_ok();
                self.proxy.after_purge(&what, varied && has_succeeded).await;
            }
        }
        has_succeeded
    }

    fn tag_of_copy(&self, number: usize) -> Option<HeaderValue> {
        let history = self.recorder.history.lock();
        history.copy_of(history.visits.get(number)?)?.headers.get(ETAG).cloned()
    }

    async fn download(&self, number: usize, client: Client) -> Result<State, ProxyError> {
        let version = self.recorder.history.lock().visits[number].version;
        let ProxyResponse { head, body, result, .. } =
            self.get(self.uri_for(&client, version), number, client).await?;
        self.note(number, |visit| {
            visit.status = head.status().as_u16();
            visit.headers = head.headers().clone();
            visit.reason = result.reason;
            visit.served = result.served.name().into();
            visit.answered = self.recorder.now();
            if let ProxyBody::Bytes(bytes) = &body {
                visit.buffer = Some(bytes.clone());
            }
        });
        let delivery = body.into_delivery().filter(|_| client.wants != Wants::Head);
        let Some(delivery) = delivery else { return Ok(State::Complete) };
        let mut delivery = std::pin::pin!(delivery);
        let mut pace = client.pace;
        let mut len = 0;
        loop {
            match pace {
                Pace::LeavesAt(at) if len >= at => return Ok(State::Left),
                Pace::PausesAt(at) if len >= at => {
                    self.pause(number).await;
                    pace = Pace::Fast;
                }
                _ => {}
            }
            let Some(chunk) = delivery.next().await.transpose()? else {
                return Ok(State::Complete);
            };
            len += chunk.len();
            self.note(number, |visit| visit.body.extend_from_slice(&chunk));
        }
    }

    async fn pause(&self, number: usize) {
        let mut gate = self.gate.subscribe();
        if !*gate.borrow() {
            self.note(number, |visit| visit.state = State::Paused);
            drop(gate.changed().await);
            self.note(number, |visit| visit.state = State::Running);
        }
    }

    fn note(&self, number: usize, change: impl FnOnce(&mut Visit)) {
        self.recorder.tick();
        change(&mut self.recorder.history.lock().visits[number]);
    }
}

/// Whether the client of a mirror with this number needs text.
pub(crate) fn refuses_gzip(number: usize) -> bool {
    number % 3 == 1
}

/// The client's `Range`.
pub(crate) fn range(resource: &Resource, client: &Client) -> Option<String> {
    match client.wants {
        Wants::Whole | Wants::Head => None,
        Wants::Range(first, last) => Some(format!("bytes={first}-{last}")),
        Wants::From(first) => Some(format!("bytes={first}-")),
        Wants::Suffix(len) => Some(format!("bytes=-{len}")),
        Wants::TwoRanges => Some(format!("bytes=0-0,{}-", resource.len * 3 / 4 + 2)),
    }
}

/// The field with the client's condition, if the resource has a validator for it.
pub(crate) fn condition(resource: &Resource, client: &Client) -> Option<(&'static str, String)> {
    match client.condition {
        Condition::None | Condition::HasLastCopy => None,
        Condition::NoCache => Some(("cache-control", "no-cache".to_owned())),
        Condition::NoStore => Some(("cache-control", "no-store".to_owned())),
        Condition::IfNoneMatch(version) => {
            Some(("if-none-match", Content::of(resource, version, client).tag(resource, 0)?))
        }
        Condition::IfRange(version) => {
            let content = Content::of(resource, version, client);
            let tag = content.tag(resource, 0).filter(|tag| tag.starts_with('"'));
            range(resource, client).and(Some(("if-range", tag.or(content.date(resource))?)))
        }
    }
}

fn headers(resource: &Resource, number: usize, client: &Client) -> HeaderMap {
    // Different lists, of which the origin makes the same.
    let lists = if client.is_abroad { ["gzip", "gzip, br"] } else { ["identity", "br"] };
    let codings = lists[number % 2];
    let fields = [
        Some(("host", HOST.to_owned())),
        Some(("x-client", number.to_string())),
        Some(("accept-language", if client.is_abroad { "fr" } else { "en" }.to_owned())),
        client.user.field().map(|(name, value)| (name, value.to_owned())),
        Some(("accept-encoding", codings.to_owned())),
        client.accept.map(|form| ("accept", form.to_owned())),
        range(resource, client).map(|range| ("range", range)),
        condition(resource, client),
    ];
    let mut headers = HeaderMap::new();
    for (name, value) in fields.into_iter().flatten() {
        headers.insert(name, HeaderValue::try_from(value).expect("a field value"));
    }
    headers
}
