//! [`Site`]: a hub with one file, and the proxies of its mirror. Their clock moves only while the threads of the caches rest.
mod hub;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::future::{pending, ready};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use data_encoding::HEXLOWER;
use futures_util::future::BoxFuture;
use futures_util::stream::once;
use futures_util::{StreamExt as _, TryStreamExt as _};
use http::header::{CACHE_CONTROL, CONTENT_LENGTH, RANGE};
use http::request::Parts;
use http::{Extensions, Request, Response, StatusCode};
use http_body::Frame;
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt as _, Full, StreamBody};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use serde_json::Value;
use sha2::{Digest as _, Sha256};
use straightway_cache::{IoMode, RawDiskCache};
use straightway_proxy::route::RouteSettings;
use straightway_proxy::{
    ClientInfo, MEMBER_AUTH_HEADER, Membership, OriginClient, PeerMember, Proxy, ProxyCall,
    ProxyError, ProxyRequest, ProxyResponse, PurgeScope, RangeClient, ResponseStore, Routes,
    tls_config,
};
use straightway_testing::random_bytes;
use tokio::net::TcpListener;
use tokio::sync::watch;

use crate::clients::HOST;
use crate::run::on_paused_clock;
use crate::slices::StoredSlices;
use crate::threads;

pub(super) const LEN: usize = 2_200_000;
/// The offset of the byte that a faulty hub changes.
pub(super) const WRONG_AT: usize = 1_600_000;
pub(super) const LEAD_LEN: usize = 8 << 10;

pub(super) type Body = UnsyncBoxBody<Bytes, ProxyError>;

/// The file that the hub has.
#[derive(Debug, Clone, Copy)]
pub(super) struct HubFile {
    pub(super) len: usize,
    /// The offset of the byte that a faulty hub changes.
    pub(super) wrong_at: usize,
    /// Whether the route's limit lets the members store it.
    pub(super) is_storable: bool,
}

/// Whether a member can be reached. Each change breaks the connections to it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Presence {
    /// Counts the kills. The tasks of a killed proxy run on, but reach no member.
    pub(super) life: u64,
    pub(super) is_away: bool,
}

/// Which responses with that byte are wrong.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    Never,
    Once,
    Always,
    ShortRanges,
}

/// What the hub does when it is asked for a lead.
#[derive(Debug, Clone, Copy)]
pub(super) enum LeadTrouble {
    Refused,
    /// Promises the same digest, but with another `ETag`.
    OtherTag,
}

/// What a member does when it is asked for a slice.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum MemberTrouble {
    OlderRelease,
    NotFound,
    Silence,
    /// Freezes in the middle of the body.
    Stall,
    /// Breaks off in the middle of the body.
    Cut,
    /// Changes a byte of the body.
    Flip,
}

#[derive(Debug)]
pub(super) struct Site {
    pub(super) file: Vec<u8>,
    pub(super) fault: Mutex<Fault>,
    /// The hub stalls before the file's last byte, and breaks off once this is cleared.
    pub(super) withholds_end: watch::Sender<bool>,
    /// The hub stalls before the byte at this offset, and goes on once this is cleared.
    pub(super) pauses_at: watch::Sender<Option<usize>>,
    /// While this is set, the hub breaks off before the first byte of each body, and records the offset at which it should have ended.
    pub(super) broken_ends: Mutex<Option<Vec<usize>>>,
    /// The hub waits for this time before the head of a body that begins at one of these offsets, unless that is a lead.
    pub(super) late_heads: Mutex<(Range<usize>, Duration)>,
    pub(super) lead_trouble: Mutex<Option<LeadTrouble>>,
    /// The notices to members that a client may have wrong bytes.
    pub(super) damage_notices: Mutex<usize>,
    /// The calls about trackers between these members and the others get lost.
    pub(super) cut_off: Mutex<Vec<u64>>,
    /// Whether the members that are cut off know it.
    pub(super) is_cut_known: Mutex<bool>,
    pub(super) lost_calls: watch::Sender<usize>,
    /// This member takes calls about trackers, which then never end.
    pub(super) frozen: Mutex<Option<u64>>,
    /// The bytes of the hub's bodies, without leads.
    pub(super) sent: Mutex<usize>,
    /// The bytes of leads, which any range by S3 gets if it is late.
    pub(super) sent_as_leads: Mutex<usize>,
    /// The bytes of the ranges that each member has sent to the others.
    pub(super) passed_on: Mutex<BTreeMap<usize, u64>>,
    /// The owners of the first slices. The other slices go round the members.
    pub(super) owners: Mutex<Vec<usize>>,
    pub(super) delegate_trouble: Mutex<Option<MemberTrouble>>,
    pub(super) delegate_requests: Mutex<usize>,
    /// Affects only the next answer of a slice's owner.
    pub(super) owner_trouble: Mutex<Option<MemberTrouble>>,
    /// No member can store a copy of this slice.
    pub(super) uncopyable_slice: Mutex<Option<usize>>,
    /// The owner's next answer with this slice comes half a second late.
    pub(super) late_slice: Mutex<Option<usize>>,
    /// The internal reads of a slice that the asked member does not own.
    pub(super) copy_lookups: Mutex<usize>,
    pub(super) disks: Vec<(RawDiskCache, Arc<StoredSlices>)>,
    pub(super) presence: Vec<watch::Sender<Presence>>,
    /// Whether the members know which of them are away.
    pub(super) is_absence_known: Mutex<bool>,
    pub(super) digest: String,
    wrong_at: usize,
    folder: PathBuf,
    /// A change takes effect at a restart.
    pub(super) route: Mutex<RouteSettings>,
    members: Vec<PeerMember>,
    proxies: Mutex<Vec<Arc<Proxy>>>,
}

/// The cluster, for one life of one member.
#[derive(Debug)]
struct View {
    site: Arc<Site>,
    id: u64,
    life: u64,
}

impl Site {
    pub(super) fn run(count: u64, slice_len: u64, test: impl AsyncFnOnce(&Arc<Self>)) {
        let file = HubFile { len: LEN, wrong_at: WRONG_AT, is_storable: true };
        Self::run_with(file, count, slice_len, test);
    }

    pub(super) fn run_with(
        file: HubFile,
        count: u64,
        slice_len: u64,
        test: impl AsyncFnOnce(&Arc<Self>),
    ) {
        let _alone = threads::ONE_TEST.lock();
        let folder = tempfile::tempdir().expect("a folder");
        on_paused_clock(Box::pin(async {
            let site = Self::start(folder.path(), file, count, slice_len).await;
            tokio::spawn(async {
                loop {
                    for _ in 0..16 {
                        tokio::task::yield_now().await;
                    }
                    if !threads::wait_for_rest() {
                        tokio::time::advance(Duration::from_millis(5)).await;
                    }
                }
            });
            tokio::time::timeout(Duration::from_mins(10), test(&site)).await.expect("an end");
            site.proxies.lock().clear();
        }));
    }

    async fn start(folder: &Path, hub_file: HubFile, count: u64, slice_len: u64) -> Arc<Self> {
        let mut listeners = Vec::new();
        let mut members = Vec::new();
        let mut disks = Vec::new();
        for id in 0..count {
            let (listener, http) = listen().await;
            listeners.push(listener);
            let cluster_ip = Some([127, 0, 0, 1].into());
            members.push(PeerMember { id, name: id.to_string(), http, cluster_ip, joined: 0 });
            let slices = Arc::new(StoredSlices::default());
            let cache = RawDiskCache::builder(folder.join(id.to_string())).size(64 << 20);
            let cache = cache.max_object(slice_len).io(IoMode::Standard).observer(slices.clone());
            disks.push((cache.open().await.expect("a cache"), slices));
        }
        let (hub, url) = listen().await;
        let preset = straightway_mirrors::find_preset("huggingface").expect("a preset");
        let mut route = RouteSettings::for_mirror(preset, vec![url.parse().expect("an origin")])
            .expect("a mirror");
        if !hub_file.is_storable {
            route.max_object = Some(1000);
        }
        let file = random_bytes(1, hub_file.len);
        let site = Arc::new(Self {
            digest: HEXLOWER.encode(&Sha256::digest(&file)),
            file,
            fault: Mutex::new(Fault::Never),
            withholds_end: watch::Sender::new(false),
            pauses_at: watch::Sender::new(None),
            broken_ends: Mutex::default(),
            late_heads: Mutex::default(),
            lead_trouble: Mutex::default(),
            damage_notices: Mutex::default(),
            cut_off: Mutex::default(),
            is_cut_known: Mutex::default(),
            lost_calls: watch::Sender::new(0),
            frozen: Mutex::default(),
            sent: Mutex::default(),
            sent_as_leads: Mutex::default(),
            passed_on: Mutex::default(),
            owners: Mutex::default(),
            delegate_trouble: Mutex::default(),
            delegate_requests: Mutex::default(),
            owner_trouble: Mutex::default(),
            uncopyable_slice: Mutex::default(),
            late_slice: Mutex::default(),
            copy_lookups: Mutex::default(),
            disks,
            presence: members.iter().map(|_| watch::Sender::default()).collect(),
            is_absence_known: Mutex::default(),
            wrong_at: hub_file.wrong_at,
            folder: folder.to_owned(),
            route: Mutex::new(route),
            members,
            proxies: Mutex::default(),
        });
        tokio::spawn(site.clone().serve(hub, None));
        for (at, listener) in listeners.into_iter().enumerate() {
            site.proxies.lock().push(site.new_proxy(at, site.new_store(at)));
            tokio::spawn(site.clone().serve(listener, Some(at)));
        }
        site
    }

    pub(super) fn new_store(&self, at: usize) -> ResponseStore {
        ResponseStore::new(self.disks[at].0.clone()).with_default_limit(true)
    }

    fn new_proxy(self: &Arc<Self>, at: usize, store: ResponseStore) -> Arc<Proxy> {
        let life = self.presence[at].borrow().life;
        let clients = vec![OriginClient::new(tls_config(&[], false).expect("TLS settings"))];
        let view: Arc<dyn Membership> = Arc::new(View { site: self.clone(), id: at as u64, life });
        let cluster = (self.members.len() > 1).then_some(view);
        let proxy =
            Proxy::new(Routes::new(vec![self.route.lock().clone()]), store, clients, cluster);
        proxy.open_journals(&self.data_dir(at));
        Arc::new(proxy)
    }

    pub(super) fn data_dir(&self, at: usize) -> PathBuf {
        self.folder.join(format!("data{at}"))
    }

    /// The member keeps only its cache.
    pub(super) fn restart_without_data(self: &Arc<Self>, at: usize) {
        drop(std::fs::remove_dir_all(self.data_dir(at)));
        self.restart(at);
    }

    /// The member keeps only its files.
    pub(super) fn restart(self: &Arc<Self>, at: usize) {
        self.restart_with(at, self.new_store(at));
    }

    pub(super) fn restart_with(self: &Arc<Self>, at: usize, store: ResponseStore) {
        self.proxies.lock()[at] = self.new_proxy(at, store);
    }

    pub(super) fn hashed_files(&self) -> u64 {
        self.proxies.lock().iter().map(|proxy| proxy.hashed_bytes()).sum::<u64>()
            / self.file.len() as u64
    }

    pub(super) fn has_background_tasks(&self) -> bool {
        self.proxies.lock().iter().any(|proxy| proxy.background_tasks() > 0)
    }

    pub(super) fn proxy(&self, at: usize) -> Arc<Proxy> {
        self.proxies.lock()[at % self.members.len()].clone()
    }

    /// A client's response.
    pub(super) async fn get(
        &self,
        at: usize,
        bytes: Option<&Range<usize>>,
        checks_no_digest: bool,
    ) -> Response<Body> {
        let mut request = Request::get(format!("/huggingface/org/demo/resolve/{:040}/weights", 1));
        if let Some(bytes) = bytes {
            request = request.header(RANGE, format!("bytes={}-{}", bytes.start, bytes.end - 1));
        }
        self.answer(at, request.body(()).expect("a request").into_parts().0, checks_no_digest).await
    }

    pub(super) async fn answer(
        &self,
        at: usize,
        mut parts: Parts,
        checks_no_digest: bool,
    ) -> Response<Body> {
        let proxy = self.proxy(at);
        let route = proxy
            .routes
            .load()
            .choose(HOST, parts.uri.path())
            .ok()
            .flatten()
            .expect("a route")
            .clone();
        let is_member = parts.headers.remove(MEMBER_AUTH_HEADER).is_some();
        let range_client = RangeClient::from_headers(&parts.headers);
        let client =
            ClientInfo { is_member, checks_no_digest, range_client, ..ClientInfo::default() };
        let request =
            ProxyRequest::new(route, HOST, parts.method, parts.uri, parts.headers, client);
        let answer = Box::pin(proxy.get(&Arc::new(request), Extensions::new)).await;
        let Ok(ProxyResponse { mut head, body, .. }) = answer else {
            return Response::builder().status(504).body(Body::default()).expect("a response");
        };
        head.headers_mut().extend(proxy.applied_index_header());
        let Some(body) = body.into_delivery() else { return head.map(|()| Body::default()) };
        head.headers_mut().extend(body.content_length().map(|len| (CONTENT_LENGTH, len.into())));
        head.map(|()| StreamBody::new(body.map_ok(Frame::data)).boxed_unsync())
    }

    async fn answer_as_member(&self, at: usize, mut parts: Parts) -> Response<Body> {
        let directives = parts.headers.get(CACHE_CONTROL).and_then(|value| value.to_str().ok());
        let directives = directives.unwrap_or_default().to_owned();
        let is_for_delegate = directives.contains("straightway-delegate");
        *self.delegate_requests.lock() += usize::from(is_for_delegate);
        let trouble = self.delegate_trouble.lock().filter(|_| is_for_delegate);
        if trouble == Some(MemberTrouble::OlderRelease) {
            let unknown = directives.replace("delegate", "unknown");
            parts.headers.insert(CACHE_CONTROL, unknown.try_into().expect("a field value"));
        }
        let role = parts.headers.get("x-forwarded-stripe").and_then(|value| value.to_str().ok());
        let role = role.unwrap_or_default().to_owned();
        *self.damage_notices.lock() += usize::from(role == "damaged");
        let slice = role.split_once('=').and_then(|(_, index)| index.parse::<usize>().ok());
        let is_owner = slice.is_some_and(|index| self.owners.lock().get(index) == Some(&at));
        *self.copy_lookups.lock() += usize::from(role.starts_with("fill=") && !is_owner);
        let (mut head, mut body) = self.answer(at, parts, false).await.into_parts();
        if head.status != StatusCode::PARTIAL_CONTENT {
            return Response::from_parts(head, body);
        }
        let len: u64 =
            head.headers[CONTENT_LENGTH].to_str().expect("text").parse().expect("a length");
        *self.passed_on.lock().entry(at).or_default() += len;
        if is_owner && slice == *self.uncopyable_slice.lock() {
            head.headers.insert(CACHE_CONTROL, "no-store".try_into().expect("a field value"));
        }
        let is_late =
            is_owner && self.late_slice.lock().take_if(|late| Some(*late) == slice).is_some();
        if is_late {
            // Pause: it models a slow link on the clock of the test.
            tokio::time::sleep(Duration::from_millis(500)).await;
        }
        let trouble = trouble.or_else(|| self.owner_trouble.lock().take_if(|_| is_owner));
        match trouble {
            None | Some(MemberTrouble::OlderRelease) => {}
            Some(MemberTrouble::NotFound) => head.status = StatusCode::NOT_FOUND,
            Some(MemberTrouble::Silence) => pending::<()>().await,
            Some(MemberTrouble::Flip) => {
                let mut bytes = body.collect().await.expect("a slice").to_bytes().to_vec();
                bytes[0] ^= 1;
                body = Full::new(Bytes::from(bytes)).map_err(|never| match never {}).boxed_unsync();
            }
            Some(MemberTrouble::Stall | MemberTrouble::Cut) => {
                let bytes = body.collect().await.unwrap_or_default().to_bytes();
                body = unfinished_body(
                    bytes.slice(..bytes.len() / 2),
                    trouble == Some(MemberTrouble::Stall),
                );
            }
        }
        Response::from_parts(head, body)
    }

    /// Answers as a member, or as the hub.
    async fn serve(self: Arc<Self>, listener: TcpListener, member: Option<usize>) {
        while let Ok((stream, _)) = listener.accept().await {
            stream.set_nodelay(true).expect("a socket");
            let site = self.clone();
            tokio::spawn(async move {
                let service = service_fn(|request| site.dispatch(member, request));
                let connection =
                    http1::Builder::new().serve_connection(TokioIo::new(stream), service);
                match member {
                    Some(at) => drop(site.while_present(at, connection).await),
                    None => drop(connection.await),
                }
            });
        }
    }

    /// Runs an exchange with a member. Returns `None` if the member is away, or goes away meanwhile.
    pub(super) async fn while_present<T>(
        &self,
        at: usize,
        exchange: impl Future<Output = T>,
    ) -> Option<T> {
        let mut presence = self.presence[at].subscribe();
        if presence.borrow().is_away {
            return None;
        }
        tokio::select! {
            biased;
            _ = presence.changed() => None,
            output = exchange => Some(output),
        }
    }

    async fn dispatch(
        &self,
        member: Option<usize>,
        request: Request<Incoming>,
    ) -> Result<Response<Body>, Infallible> {
        let parts = request.into_parts().0;
        Ok(match member {
            Some(at) => self.answer_as_member(at, parts).await,
            None => self.answer_as_hub(&parts).await,
        })
    }
}

/// A body that stalls or breaks off after `start`.
fn unfinished_body(start: Bytes, stalls: bool) -> Body {
    let rest = async move {
        // The server sends the start only once the body has no more bytes ready.
        tokio::task::yield_now().await;
        if stalls {
            pending::<()>().await;
        }
        Err(ProxyError::NotStored)
    };
    StreamBody::new(once(ready(Ok(Frame::data(start)))).chain(once(rest))).boxed_unsync()
}

async fn listen() -> (TcpListener, String) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a listener");
    let url = format!("http://{}", listener.local_addr().expect("an address"));
    (listener, url)
}

impl View {
    fn reaches(&self, member: u64) -> bool {
        let presence = |id| *self.site.presence[usize::try_from(id).expect("an index")].borrow();
        presence(self.id) == Presence { life: self.life, is_away: false }
            && !presence(member).is_away
    }

    fn counts_on(&self, member: u64) -> bool {
        member == self.id || self.reaches(member) || !*self.site.is_absence_known.lock()
    }
}

impl Membership for View {
    fn applied(&self) -> u64 {
        0
    }

    fn may_serve(&self) -> bool {
        true
    }

    fn ready(&self, _timeout: Duration) -> BoxFuture<'_, bool> {
        let knows_cut =
            *self.site.is_cut_known.lock() && self.site.cut_off.lock().contains(&self.id);
        Box::pin(ready(!knows_cut))
    }

    fn keeper(&self, key: &str) -> Option<PeerMember> {
        let index = usize::from_str_radix(key.rsplit('#').next()?, 16).unwrap_or(0);
        let index = self.site.owners.lock().get(index).copied().unwrap_or(index);
        let mut ranking = self.site.members.iter().cycle().skip(index % self.site.members.len());
        ranking
            .find(|member| self.counts_on(member.id))
            .filter(|member| member.id != self.id)
            .cloned()
    }

    fn others(&self) -> Vec<PeerMember> {
        let others = self.site.members.iter().filter(|member| member.id != self.id);
        others.filter(|member| self.counts_on(member.id)).cloned().collect()
    }

    fn lacks_member(&self) -> bool {
        self.site.members.iter().any(|member| !self.counts_on(member.id))
    }

    fn ask(
        &self,
        member: u64,
        call: ProxyCall,
        _timeout: Duration,
    ) -> BoxFuture<'_, Option<Value>> {
        Box::pin(async move {
            tokio::task::yield_now().await;
            if !self.reaches(member) {
                return None;
            }
            if matches!(call, ProxyCall::RangeSums(_)) {
                let cut_off = self.site.cut_off.lock().clone();
                if cut_off.contains(&member) != cut_off.contains(&self.id) {
                    self.site.lost_calls.send_modify(|count| *count += 1);
                    return None;
                }
                let is_frozen = *self.site.frozen.lock() == Some(member);
                if is_frozen {
                    pending::<()>().await;
                }
            }
            self.site.proxy(member.try_into().ok()?).handle_member_call(call).await
        })
    }

    fn proof_for(&self, member: u64) -> Option<String> {
        self.reaches(member).then(|| "proof".to_owned())
    }

    fn others_may_keep<'a>(&'a self, _key: &'a str) -> BoxFuture<'a, bool> {
        Box::pin(ready(false))
    }

    fn purge<'a>(&'a self, _scope: PurgeScope, _key: &'a str) -> BoxFuture<'a, bool> {
        Box::pin(ready(true))
    }
}
