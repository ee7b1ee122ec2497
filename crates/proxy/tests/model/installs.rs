//! The same scenarios with clients of npm and Python that install a project, so that the mirror fetches ahead of them.
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use bytes::Bytes;
use data_encoding::{BASE64, HEXLOWER};
use futures_util::TryStreamExt as _;
use http::{Extensions, HeaderMap, HeaderValue, Method};
use http_body_util::{BodyExt as _, Full};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha512};
use straightway_proxy::route::RouteSettings;
use straightway_proxy::{ClientInfo, ProxyRequest};
use straightway_testing::{Random, rounds};

use crate::clients::{HOST, Node};
use crate::history::{History, State};
use crate::origin::{Request, Scripted};
use crate::run::{Bench, Stage};
use crate::scenario::{Client, Fault, Resource, Scenario, Step, Store, Then, User, below};
use crate::{SHORT_SERIES, cluster, variable};

/// The package 0 needs those up to [`DIRECT`], and each further one is needed by the one whose number is lower by that.
const PACKAGES: usize = 19;
const DIRECT: usize = 10;
/// The route denies this package.
const DENIED: usize = 13;
/// Only [`User::BearerA`] may read the packages from this one on.
const FIRST_PRIVATE: usize = 16;
/// As npm does, a client tries again after an error.
const ATTEMPTS: usize = 3;

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum Kind {
    #[default]
    Npm,
    PyPi,
}

#[derive(Default)]
struct Registry {
    kind: Kind,
    /// Whether every third guessed archive is wrong.
    flips: bool,
    guesses: AtomicUsize,
    /// A proof that a package is public is background work too, but has no login.
    has_guess_with_login: AtomicBool,
}

#[test]
fn fetching_ahead_changes_no_answer_and_fetches_nothing_twice() {
    let first = variable("MODEL_SEED", 0);
    let count = variable("MODEL_SCENARIOS", rounds(SHORT_SERIES / 3, SHORT_SERIES));
    let mut bench = Bench::new();
    let mut runs_with_guesses = [0; 2];
    for seed in first..first + count {
        let scenario = generate(seed);
        // Only a document that can be read promises a digest.
        let flips = seed % 4 == 1 && scenario.faults.is_empty();
        let kind = if seed % 8 < 4 { Kind::Npm } else { Kind::PyPi };
        let registry = Arc::new(Registry { kind, flips, ..Registry::default() });
        let history = bench.run_on(&scenario, &|run, [address, _]| {
            registry.stage(format!("http://{address}/run-{run}/"))
        });
        assert_eq!(
            judge(&scenario, &history, &registry),
            Ok(()),
            "seed {seed}: {scenario:?}\n{history}"
        );
        runs_with_guesses[kind as usize] +=
            u64::from(registry.has_guess_with_login.load(Ordering::Relaxed));
    }
    assert!(
        runs_with_guesses.iter().all(|runs| *runs >= count / 16),
        "{runs_with_guesses:?} of {count} runs have guessed"
    );
}

fn generate(seed: u64) -> Scenario {
    let random = &mut Random::new(!seed);
    let mut scenario =
        if seed.is_multiple_of(3) { cluster::generate(seed) } else { Scenario::generate(seed) };
    scenario.resource = Resource { framing: scenario.resource.framing, ..Resource::PLAIN };
    // The responses that take the memory have paths that a mirror does not store.
    if scenario.store == Store::NoMemory {
        scenario.store = Store::Full;
    }
    // An install makes dozens of requests, and the first ones are no guesses.
    let spread = |fault: &Fault| [vec![Fault::None; below(random, 40)], vec![*fault]].concat();
    scenario.faults = scenario.faults.iter().flat_map(spread).collect();
    let users: &[User] = if random.one_in(3) {
        &[User::Anonymous]
    } else {
        &[User::Anonymous, User::BearerA, User::BearerB]
    };
    for (step, then) in &mut scenario.steps {
        if let Step::Start(Client { member, .. }) = *step {
            let client = Client { user: random.one_of(users), member, ..Client::PLAIN };
            *step = Step::Install { client, has_lock: random.one_in(2) };
            *then = Then::Turns(random.below(400));
        }
    }
    if !scenario.is_cluster && random.one_in(4) {
        let end = random.one_of(&[Step::Restart, Step::Crash]);
        scenario.steps.insert(below(random, scenario.steps.len()), (end, Then::Settle));
    }
    scenario
}

fn judge(scenario: &Scenario, history: &History, registry: &Registry) -> Result<(), String> {
    let History { exchanges, visits, .. } = history;
    if let Some(what) = history.stuck {
        return Err(format!("the run waits for {what}"));
    }
    if exchanges.iter().any(|exchange| exchange.request.contains(&name(DENIED))) {
        return Err("the registry is asked for a denied package".to_owned());
    }
    if let Some(visit) = visits.iter().find(|visit| matches!(visit.state, State::Failed(_))) {
        return Err(format!("{:?}", visit.state));
    }
    let is_undisturbed = !registry.flips
        && scenario.store == Store::Roomy
        && scenario.faults.is_empty()
        && history.purges.is_empty()
        && history.restarts.is_empty()
        && visits
            .iter()
            .all(|visit| visit.client.user == User::Anonymous && visit.state == State::Complete);
    let is_repeated = |path: &String| {
        exchanges.iter().filter(|exchange| exchange.request.contains(path)).count() > 1
    };
    let archives = (0..FIRST_PRIVATE).map(|package| registry.kind.archive(package) + " ");
    match archives.chain((0..FIRST_PRIVATE).map(metadata)).find(is_repeated) {
        Some(path) if is_undisturbed => Err(format!("{path} is fetched twice")),
        _ => Ok(()),
    }
}

/// Installs all packages for the visit with this number. Returns the first promise that is broken.
pub(crate) async fn install(
    node: &Node,
    number: usize,
    client: Client,
    has_lock: bool,
) -> Result<(), String> {
    let kind = if node.route.settings.path == "/npm/" { Kind::Npm } else { Kind::PyPi };
    if has_lock && kind == Kind::Npm {
        audit(node, client.user).await;
    }
    for (package, path) in kind.requests(has_lock) {
        let expected = match package {
            DENIED => 403,
            _ if lets_read(client.user, package) => 200,
            _ => 404,
        };
        let mut answer = None;
        for _ in 0..ATTEMPTS {
            answer =
                download(node, number, client, &path).await.filter(|(status, _)| *status < 500);
            node.recorder.tick();
            if answer.is_some() {
                break;
            }
        }
        let archive = kind.archive(package);
        let is_right = match &answer {
            Some((200, _)) if expected != 200 => false,
            Some((200, body)) if path == archive => *body == path,
            Some((200, body)) if path == metadata(package) => *body == metadata_text(package),
            Some((200, body)) => body.contains(&format!("{}{archive}", node.route.settings.path)),
            Some((status, _)) if *status == expected => true,
            _ => node
                .recorder
                .history
                .lock()
                .exchanges
                .iter()
                .any(|exchange| exchange.fault.is_failure()),
        };
        if !is_right {
            return Err(format!("{:?} gets {answer:?} for {path}", client.user));
        }
    }
    Ok(())
}

async fn download(node: &Node, number: usize, client: Client, path: &str) -> Option<(u16, String)> {
    let uri = format!("{}{path}", node.route.settings.path).parse().expect("a path");
    let response = node.get(uri, number, client).await.ok()?;
    let chunks: Vec<Bytes> = match response.body.into_delivery() {
        Some(delivery) => delivery.try_collect().await.ok()?,
        None => Vec::new(),
    };
    Some((response.head.status().as_u16(), String::from_utf8_lossy(&chunks.concat()).into_owned()))
}

/// A client goes on whatever the answer is.
async fn audit(node: &Node, user: User) {
    let versions: Value = (0..PACKAGES).map(|package| (name(package), json!(["1.0.0"]))).collect();
    let text = versions.to_string();
    let mut headers = HeaderMap::new();
    headers.insert("host", HeaderValue::from_static(HOST));
    headers.insert("content-length", text.len().into());
    if let Some((name, value)) = user.field() {
        headers.insert(name, HeaderValue::from_static(value));
    }
    let uri = "/npm/-/npm/v1/security/advisories/bulk".parse().expect("a path");
    let info = ClientInfo { address: Some(IpAddr::from([192, 0, 2, 2])), ..ClientInfo::default() };
    let request =
        Arc::new(ProxyRequest::new(node.route.clone(), HOST, Method::POST, uri, headers, info));
    let body = Full::new(Bytes::from(text)).map_err(|never| match never {}).boxed_unsync();
    drop(node.proxy.forward(&request, body, Extensions::new()).await);
}

impl Registry {
    fn stage(self: &Arc<Self>, root: String) -> Stage {
        let name_of_kind = if self.kind == Kind::Npm { "npm" } else { "pypi" };
        let preset = straightway_mirrors::find_preset(name_of_kind).expect("a preset");
        let origins = vec![root.parse().expect("an origin")];
        let mut route = RouteSettings::for_mirror(preset, origins).expect("a mirror");
        let denied = route.name_pattern(&name(DENIED)).expect("a pattern");
        route.mirror.as_mut().expect("a mirror").rules.get_or_insert_default().deny.push(denied);
        let registry = self.clone();
        let script = move |request: &Request, _: usize| {
            let (status, body) = registry.answer(request, &root);
            Scripted::Other {
                status,
                fields: "content-type: application/json\r\netag: \"1\"\r\n".to_owned(),
                body,
            }
        };
        Stage { folder: route.path.clone(), route, script: Some(Box::new(script)), paths: None }
    }

    /// An archive's bytes are its path.
    fn answer(&self, request: &Request, root: &str) -> (u16, String) {
        let Some(package) = (0..PACKAGES).find(|package| request.line.contains(&name(*package)))
        else {
            return (200, "{}".to_owned());
        };
        let is_guess = request.field("straightway-background").is_some();
        self.has_guess_with_login
            .fetch_or(is_guess && request.user() != User::Anonymous, Ordering::Relaxed);
        let path = self.kind.archive(package);
        if !lets_read(request.user(), package) {
            return (404, "{}".to_owned());
        }
        if request.line.contains(&metadata(package)) {
            return (200, metadata_text(package));
        }
        if request.line.contains(&path) {
            let is_flipped = self.flips
                && is_guess
                && self.guesses.fetch_add(1, Ordering::Relaxed).is_multiple_of(3);
            return (200, if is_flipped { path.to_uppercase() } else { path });
        }
        if self.kind == Kind::PyPi {
            let hashes = |text: &str| json!({ "sha512": HEXLOWER.encode(&Sha512::digest(text)) });
            let file = json!({ "url": format!("{root}{path}"), "size": path.len(), "hashes": hashes(&path), "core-metadata": hashes(&metadata_text(package)) });
            return (200, json!({ "name": name(package), "files": [file] }).to_string());
        }
        let version = json!({
            "name": name(package),
            "version": "1.0.0",
            "dependencies": needed_by(package).map(|other| (other, json!("^1"))).collect::<Value>(),
            "dist": { "tarball": format!("{root}{path}"), "integrity": format!("sha512-{}", BASE64.encode(&Sha512::digest(&path))) },
        });
        if request.line.contains("/1.0.0 ") {
            return (200, version.to_string());
        }
        (200, json!({ "name": name(package), "dist-tags": { "latest": "1.0.0" }, "versions": { "1.0.0": version } }).to_string())
    }
}

fn lets_read(user: User, package: usize) -> bool {
    package < FIRST_PRIVATE || user == User::BearerA
}

fn name(package: usize) -> String {
    format!("p{package:02}")
}

fn needed_by(package: usize) -> impl Iterator<Item = String> {
    (1..PACKAGES).filter(move |other| other.saturating_sub(DIRECT) == package).map(name)
}

fn metadata(package: usize) -> String {
    Kind::PyPi.archive(package) + ".metadata"
}

fn metadata_text(package: usize) -> String {
    let lines = needed_by(package).map(|other| ["Requires-Dist: ", &other, "\n"].concat());
    lines.chain(["Version: 1.0.0\n".to_owned()]).collect()
}

impl Kind {
    fn archive(self, package: usize) -> String {
        match self {
            Self::Npm => format!("{0}/-/{0}-1.0.0.tgz", name(package)),
            Self::PyPi => format!("files/{}-1.0.0-py3-none-any.whl", name(package)),
        }
    }

    /// The paths that a client asks for, in order, each with its package.
    fn requests(self, has_lock: bool) -> Vec<(usize, String)> {
        let archives = (0..PACKAGES).map(|package| (package, self.archive(package)));
        let with = |package, paths: [String; 2]| paths.map(|path| (package, path));
        match self {
            Self::Npm if has_lock => archives.collect(),
            Self::Npm => {
                archives.flat_map(|(package, path)| with(package, [name(package), path])).collect()
            }
            Self::PyPi => (0..PACKAGES)
                .flat_map(|package| {
                    with(package, [format!("simple/{}/", name(package)), metadata(package)])
                })
                .chain(archives)
                .collect(),
        }
    }
}
