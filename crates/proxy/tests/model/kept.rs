//! Kept models at a hub that withdraws them, moves their branches and takes access away, under traffic that turns the cache over.
//!
//! Each seed is one model. All share one cache and take their steps in turn, so that a few floods test them all.
use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use data_encoding::HEXLOWER;
use futures_util::TryStreamExt as _;
use http::header::AUTHORIZATION;
use http::{Extensions, HeaderMap, Method};
use parking_lot::Mutex;
use serde_json::json;
use sha2::{Digest as _, Sha256};
use straightway_cache::{IoMode, Keep, KeepStem, Purge, RawDiskCache};
use straightway_proxy::keep::{KeepablePath, StemSummary};
use straightway_proxy::route::RouteSettings;
use straightway_proxy::{
    ClientInfo, OriginClient, Proxy, ProxyRequest, ResponseStore, Routes, tls_config,
};
use straightway_testing::origin::{Asked, Origin, Reply};
use straightway_testing::{PATIENCE, Random, rounds};

use crate::clients::HOST;
use crate::{threads, variable};

const MODELS: u64 = 24;
const STEPS: usize = 24;
/// The steps between two floods, and between two restarts.
const FLOOD_EVERY: usize = 12;
const RESTART_EVERY: usize = 5;
const CACHE_BYTES: u64 = 32 << 20;
/// The first one has no login, and the last one was never given access.
const USERS: [&str; 4] = ["", "Bearer a", "Bearer b", "Bearer stranger"];

#[derive(Debug, Clone, Copy, PartialEq)]
enum Step {
    Ask {
        user: usize,
        by_branch: bool,
        is_head: bool,
    },
    /// The hub answers as for an unknown repository, with 410, with 503, or as before.
    Become(HubState),
    Revoke(usize),
    Move,
    SoftPurge,
    Purge,
}

#[derive(Debug, Clone, Copy, PartialEq, Default)]
enum HubState {
    #[default]
    Present,
    Deleted,
    Gone,
    Failing,
}

/// A model at the hub, and what the oracle knows about it.
#[derive(Debug, Default)]
struct Model {
    seed: u64,
    /// `None`: it is public.
    readers: Option<HashSet<usize>>,
    /// Whether the hub answers other users as for an unknown repository.
    is_private: bool,
    state: HubState,
    /// Version 0 is the kept one.
    version: u64,
    downloads_of_kept: usize,
    is_purged: bool,
    /// The users and paths for which the hub's last word was a yes.
    granted: HashSet<(usize, bool)>,
    /// The logins that were told since the last restart that the model is unknown, and whether another one was served after that.
    denied: HashMap<usize, bool>,
    /// The same for any 404 or 410 at any time. The node may take those with `true` for revoked.
    ever_denied: HashMap<usize, bool>,
    steps: Vec<Step>,
}

struct Mirror {
    cache: RawDiskCache,
    store: ResponseStore,
    proxy: Proxy,
    hub: Origin,
    models: Arc<Mutex<Vec<Model>>>,
}

#[test]
fn kept_models_reach_exactly_their_readers_and_are_fetched_once() {
    let _alone = threads::ONE_TEST.lock();
    let folder = tempfile::tempdir().expect("a folder");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.expect("a runtime").block_on(async {
        let first = variable("MODEL_SEED", 0);
        let count = variable("MODEL_SCENARIOS", rounds(MODELS / 2, MODELS)).min(200);
        let mut randoms: Vec<_> = (first..first + count).map(Random::new).collect();
        let mut mirror = Mirror::start(&folder.path().join("cache")).await;
        for (seed, random) in (first..).zip(&mut randoms) {
            mirror.keep(seed, random.one_in(2)).await;
        }
        for turn in 1..=STEPS {
            for (number, random) in randoms.iter_mut().enumerate() {
                mirror.take(number, Step::generate(random)).await;
            }
            if turn % RESTART_EVERY == 0 {
                mirror.proxy = proxy(&mirror.hub, &mirror.store);
                mirror.models.lock().iter_mut().for_each(|model| model.denied.clear());
            }
            if turn % FLOOD_EVERY == 1 {
                mirror.flood(turn).await;
            }
        }
    });
}

#[test]
fn a_revoked_login_loses_a_kept_model_once_the_hub_serves_another_one() {
    let _alone = threads::ONE_TEST.lock();
    let folder = tempfile::tempdir().expect("a folder");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.expect("a runtime").block_on(async {
        let mut mirror = Mirror::start(&folder.path().join("cache")).await;
        let ask = |user, by_branch| Step::Ask { user, by_branch, is_head: false };
        // The other login reads another path, or the node restarts before the revoked one asks again.
        let endings = [vec![ask(2, true), ask(1, true), ask(2, false)], vec![ask(1, false)]];
        for (number, ending) in endings.into_iter().enumerate() {
            mirror.keep(2 * number as u64, true).await;
            for step in [ask(2, false), Step::Revoke(2), ask(2, false)].into_iter().chain(ending) {
                mirror.take(number, step).await;
            }
            if number == 0 {
                assert_eq!(mirror.ask(&path(number, true), 2, false).await.0, 404);
            }
            mirror.proxy = proxy(&mirror.hub, &mirror.store);
            for state in [HubState::Failing, HubState::Deleted] {
                mirror.take(number, Step::Become(state)).await;
                assert_ne!(mirror.ask(&path(number, false), 2, false).await.0, 200);
                assert_eq!(mirror.ask(&path(number, false), 1, false).await.0, 200);
            }
        }
    });
}

impl Step {
    fn generate(random: &mut Random) -> Self {
        use HubState::{Deleted, Failing, Gone, Present};
        match random.below(100) {
            0..66 => Self::Ask {
                user: random.one_of(&[0, 1, 1, 2, 3]),
                by_branch: random.one_in(2),
                is_head: random.one_in(4),
            },
            66..86 => {
                Self::Become(random.one_of(&[Present, Present, Deleted, Deleted, Gone, Failing]))
            }
            86..92 => Self::Revoke(random.one_of(&[1, 2])),
            92..95 => Self::Move,
            95..99 => Self::SoftPurge,
            _ => Self::Purge,
        }
    }
}

impl Mirror {
    async fn start(path: &std::path::Path) -> Self {
        let models = Arc::<Mutex<Vec<Model>>>::default();
        let shared = models.clone();
        let hub = Origin::unrecorded(move |asked| {
            let name = asked.target.split("org/m").nth(1).unwrap_or_default();
            let number = name.split('/').next().and_then(|number| number.parse::<usize>().ok());
            shared.lock()[number.expect("a model")].answer(asked)
        });
        let cache = RawDiskCache::builder(path).size(CACHE_BYTES).io(IoMode::Standard).open().await;
        let cache = cache.expect("a cache");
        let store = ResponseStore::new(cache.clone());
        Self { proxy: proxy(&hub, &store), cache, store, hub, models }
    }

    /// Keeps the first version of a new model, and fetches it as `warm` does.
    async fn keep(&self, seed: u64, is_gated: bool) {
        let number = self.models.lock().len();
        self.models.lock().push(Model {
            seed,
            readers: is_gated.then(|| [1, 2].into()),
            is_private: is_gated && seed.is_multiple_of(2),
            ..Model::default()
        });
        let place = |path: &str| {
            KeepablePath::new(&self.proxy.routes.load(), HOST, path).expect("a stored path")
        };
        let files = [false, true].map(|by_branch| place(&path(number, by_branch)));
        let companions = files.iter().flat_map(|file| file.companions(&StemSummary::default()));
        let stems = (companions.map(|path| place(&path).stem()))
            .chain(files.iter().map(KeepablePath::stem))
            .chain(files[0].blob_key(Some(&format!("sha256:{}", digest(seed, 0)))));
        let stems = stems.map(|stem| KeepStem { stem, bytes: 1000 }).collect();
        let keep =
            Keep { name: number.to_string(), until_ms: Keep::FOREVER, stems, note: "".into() };
        self.cache.keep(keep).await.expect("a keep");
        for by_branch in [false, true] {
            self.take(number, Step::Ask { user: is_gated.into(), by_branch, is_head: false }).await;
        }
    }

    async fn take(&self, number: usize, step: Step) {
        let folders = ["", "api/models/"]
            .map(|api| Purge::Prefix(format!("{}/{api}org/m{number}/", self.hub.url())));
        let change = |change: &dyn Fn(&mut Model)| change(&mut self.models.lock()[number]);
        change(&|model| model.steps.push(step));
        match step {
            Step::Ask { user, by_branch, is_head } => {
                let (status, body) = self.ask(&path(number, by_branch), user, is_head).await;
                let model = &mut self.models.lock()[number];
                let verdict = model.judge((user, by_branch), status, (!is_head).then_some(&body));
                assert_eq!(verdict, Ok(()), "status {status}: {model:?}");
            }
            Step::Become(state) => change(&|model| model.state = state),
            Step::Revoke(user) => {
                change(&|model| _ = model.readers.as_mut().map(|all| all.remove(&user)));
            }
            Step::Move => change(&|model| model.version += 1),
            Step::SoftPurge => {
                for what in &folders {
                    self.store.purge_softly(what).await.expect("a soft purge");
                }
            }
            Step::Purge => {
                self.cache.release(&number.to_string()).await.expect("a release");
                for what in &folders {
                    self.store.purge(what).await;
                }
                change(&|model| (model.is_purged, model.granted) = (true, HashSet::new()));
            }
        }
    }

    /// Returns once the proxy is idle too.
    async fn ask(&self, path: &str, user: usize, is_head: bool) -> (u16, Vec<u8>) {
        let route =
            self.proxy.routes.load().choose(HOST, path).ok().flatten().expect("a route").clone();
        let login = (user > 0).then(|| (AUTHORIZATION, USERS[user].try_into().expect("a login")));
        let method = if is_head { Method::HEAD } else { Method::GET };
        let fields = HeaderMap::from_iter(login);
        let uri = path.parse().expect("a path");
        let request =
            Arc::new(ProxyRequest::new(route, HOST, method, uri, fields, ClientInfo::default()));
        let response = self.proxy.get(&request, Extensions::new).await.expect("a response");
        let pieces = match response.body.into_delivery() {
            Some(body) => body.try_collect::<Vec<_>>().await.expect("a whole body"),
            None => Vec::new(),
        };
        let idle = async {
            while self.proxy.background_tasks() > 0 {
                tokio::task::yield_now().await;
                std::thread::yield_now();
            }
            self.proxy.wait_for_pending_writes().await;
        };
        tokio::time::timeout(PATIENCE, idle).await.expect("an idle proxy");
        (response.head.status().as_u16(), pieces.concat())
    }

    async fn flood(&self, turn: usize) {
        let before = self.cache.stats().evictions;
        let body = bytes::Bytes::from(vec![0; 1 << 20]);
        for number in 0..(2 * CACHE_BYTES) >> 20 {
            drop(self.cache.store(&format!("{turn}-{number}"), body.clone()).await);
        }
        assert!(self.cache.stats().evictions > before);
    }
}

impl Model {
    fn lets_read(&self, user: usize) -> bool {
        self.readers.as_ref().is_none_or(|readers| readers.contains(&user))
    }

    fn state_for(&self, user: usize) -> HubState {
        let is_hidden = self.state == HubState::Present && self.is_private && !self.lets_read(user);
        if is_hidden { HubState::Deleted } else { self.state }
    }

    /// Notes what the hub has told a login.
    fn note_answer(&mut self, user: usize) {
        match self.state_for(user) {
            HubState::Deleted => {
                self.denied.entry(user).or_default();
                self.ever_denied.entry(user).or_default();
            }
            HubState::Gone => _ = self.ever_denied.entry(user).or_default(),
            HubState::Present if self.lets_read(user) => {
                self.denied.remove(&user);
                let all = self.denied.iter_mut().chain(&mut self.ever_denied);
                all.for_each(|(grantee, is_revoked)| *is_revoked |= *grantee != user);
            }
            _ => {}
        }
    }

    fn answer(&mut self, asked: &Asked) -> Reply {
        let login = asked.field("authorization").unwrap_or_default();
        let user = USERS.iter().position(|known| *known == login).expect("a user");
        let error = |status, code| Reply::status(status).with(format!("x-error-code: {code}"));
        let target = &asked.target;
        let version = if target.contains(&format!("{:040}", 0)) { 0 } else { self.version };
        let commit = format!("{version:040}");
        let bytes = bytes(self.seed, version);
        match self.state_for(user) {
            HubState::Deleted => error(if user == 0 { 401 } else { 404 }, "RepoNotFound"),
            HubState::Gone => Reply::status(410),
            HubState::Failing => Reply::status(503),
            HubState::Present if target.contains("/tree/") => {
                let lfs = json!({ "oid": digest(self.seed, version), "size": bytes.len() });
                Reply::ok(json!([{ "type": "file", "oid": commit, "size": bytes.len(), "path": "weights", "lfs": lfs }]).to_string())
            }
            HubState::Present if target.starts_with("/api/") => {
                Reply::ok(json!({ "sha": commit }).to_string())
            }
            HubState::Present if !self.lets_read(user) => {
                error(if user == 0 { 401 } else { 403 }, "GatedRepo")
            }
            HubState::Present => {
                let is_download =
                    asked.method == "GET" && asked.field("range") != Some("bytes=0-0");
                self.downloads_of_kept += usize::from(is_download && version == 0);
                Reply::ranged(asked.field("range"), bytes.len(), |part| bytes[part].to_vec())
                    .with(format!("x-repo-commit: {commit}"))
                    .with(format!("etag: \"{}\"", digest(self.seed, version)))
            }
        }
    }

    fn judge(
        &mut self,
        (user, by_branch): (usize, bool),
        status: u16,
        body: Option<&[u8]>,
    ) -> Result<(), &'static str> {
        let is_served = status == 200;
        let is_public = self.readers.is_none();
        let newest = if by_branch { self.version } else { 0 };
        if is_served
            && body
                .is_some_and(|body| (0..=newest).all(|version| body != bytes(self.seed, version)))
        {
            return Err("a client gets the bytes that it has asked for");
        }
        if self.downloads_of_kept > 1 && !self.is_purged {
            return Err("a kept file is fetched once");
        }
        if user > 0 && !is_public {
            self.note_answer(user);
        }
        let state = self.state_for(user);
        if is_served && state == HubState::Deleted && self.denied.get(&user) == Some(&true) {
            return Err("a 404 ends the access of a login while the hub serves another one");
        }
        if state == HubState::Present {
            if is_served {
                self.granted.insert((user, by_branch));
            } else if !self.is_purged {
                self.granted.retain(|(grantee, _)| *grantee != user);
            }
            return if is_served == self.lets_read(user) {
                Ok(())
            } else {
                Err("the hub decides while it has the model")
            };
        }
        let was_granted = self.granted.iter().any(|(grantee, _)| is_public || *grantee == user);
        let is_owed = (is_public || self.granted.contains(&(user, by_branch)))
            && self.ever_denied.get(&user) != Some(&true)
            && newest == 0
            && !self.is_purged;
        match () {
            () if is_served && !was_granted => Err("no client gains access, and a purge is final"),
            () if !is_served && is_owed => Err("a kept model reaches those who could read it"),
            () => Ok(()),
        }
    }
}

/// A proxy that asks the hub about every request.
fn proxy(hub: &Origin, store: &ResponseStore) -> Proxy {
    let preset = straightway_mirrors::find_preset("huggingface").expect("a preset");
    let origins = vec![hub.url().parse().expect("an origin")];
    let mut route = RouteSettings::for_mirror(preset, origins).expect("a mirror");
    route.policy.default_lifetime = Some(Duration::ZERO);
    route.policy.not_found_lifetime = None;
    let clients = vec![OriginClient::new(tls_config(&[], false).expect("TLS settings"))];
    Proxy::new(Routes::new(vec![route]), store.clone(), clients, None)
}

fn path(number: usize, by_branch: bool) -> String {
    let revision = if by_branch { "main".to_owned() } else { format!("{:040}", 0) };
    format!("/huggingface/org/m{number}/resolve/{revision}/weights")
}

fn bytes(seed: u64, version: u64) -> Vec<u8> {
    format!("model {seed} in version {version}\n").repeat(40).into_bytes()
}

fn digest(seed: u64, version: u64) -> String {
    HEXLOWER.encode(&Sha256::digest(bytes(seed, version)))
}
