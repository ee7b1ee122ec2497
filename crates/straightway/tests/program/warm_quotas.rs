//! `warm` waits out a quota, leaves a share of it to clients, repeats no work, and names the cause of a failure.
use std::fs::{self, File};
use std::process::Command;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use serde_json::{Value, json};
use straightway_testing::{Node, Process, flip_on_disk, offset_of, random_bytes, wait_until};

use crate::artifacts::code_and_output;
use crate::mirrors::Setup;
use crate::origin_accounts::{metric, problems};
use crate::origins::kinds::sha256;
use crate::origins::{Origin, Reply};
use crate::warm_results::{COMMIT, MIB, Ran, Site, assert_ran};

const MODEL: &str = "huggingface:a/m";
const LIMIT: u64 = 10;

/// The hub's quota for files. A window ends when the test says so.
struct Window {
    remaining: u64,
    reset_secs: u64,
    refused: usize,
}

/// A hub with 12 files, which states its quotas for files and for the API in each response.
fn hub(remaining: u64, reset_secs: u64) -> (Origin, Setup, Arc<Mutex<Window>>) {
    let window = Arc::new(Mutex::new(Window { remaining, reset_secs, refused: 0 }));
    let shared = window.clone();
    let hub = Origin::answering(move |asked| {
        let oid = |name: &str| sha256(name.as_bytes());
        if asked.target.contains("/tree/") {
            let names = (10..22).map(|number| number.to_string());
            return api(&names.map(|name| json!({ "type": "file", "path": name, "size": 2, "lfs": { "oid": oid(&name) } })).collect());
        } else if !asked.target.contains("/resolve/") {
            return api(&json!({ "sha": COMMIT }));
        }
        let mut reply = file(asked.target.rsplit('/').next().unwrap());
        if asked.field("authorization").is_some() {
            return reply.with("ratelimit: \"resolvers\";r=4999;t=300");
        }
        let mut window = shared.lock().unwrap();
        if window.remaining == 0 {
            window.refused += 1;
            reply = Reply::status(429);
        }
        window.remaining = window.remaining.saturating_sub(1);
        reply
            .with(format!(
                "ratelimit: \"resolvers\";r={};t={}",
                window.remaining, window.reset_secs
            ))
            .with(format!("ratelimit-policy: \"fixed window\";\"resolvers\";q={LIMIT};w=300"))
    });
    let setup =
        Setup::start(&format!("[[route]]\nmirror = 'huggingface'\norigin = '{}'", hub.url()), &[]);
    (hub, setup, window)
}

/// A hub behind a mirror that must ask it for each request by a branch.
fn hub_without_lifetimes() -> (Origin, Setup) {
    let (hub, setup, _) = hub(100, 300);
    setup.reload(&format!(
        "[[route]]\nmirror = 'huggingface'\nttl = '0s'\norigin = '{}'",
        hub.url()
    ));
    (hub, setup)
}

fn file(name: &str) -> Reply {
    Reply::ok(name.to_owned())
        .with(format!("x-linked-etag: \"{}\"", sha256(name.as_bytes())))
        .with(format!("x-repo-commit: {COMMIT}"))
}

fn api(value: &Value) -> Reply {
    Reply::ok(value.to_string())
        .with("content-type: application/json")
        .with("ratelimit: \"api\";r=499;t=300")
}

fn start(setup: &Setup, args: &[&str], login: &str) -> Process {
    let output = File::create(setup.dir.path().join("output")).unwrap();
    let mut command = Command::new(env!("CARGO_BIN_EXE_straightway"));
    command.args(["warm", "--url", &setup.node.data.to_string()]).args(args);
    command.args(["--admin-url", &setup.node.admin.to_string()]).env("HF_TOKEN", login);
    Process::spawn(command.stdout(output.try_clone().unwrap()).stderr(output)).unwrap()
}

fn output(setup: &Setup) -> String {
    fs::read_to_string(setup.dir.path().join("output")).unwrap()
}

fn finish(setup: &Setup, mut warm: Process) -> Ran {
    wait_until("warm to end", || warm.exit().is_some());
    (warm.exit().unwrap().code().unwrap(), output(setup))
}

fn warm(setup: &Setup, args: &[&str], login: &str) -> Ran {
    finish(setup, start(setup, args, login))
}

#[test]
fn warm_waits_for_the_next_window_and_keeps_all() {
    let (_hub, setup, window) = hub(0, 1);
    let warm = start(&setup, &[MODEL, "--keep", "forever"], "");
    wait_until("a wait", || {
        output(&setup).contains("waiting for 1 s, because the service's quota")
    });
    window.lock().unwrap().remaining = 100;
    assert_ran(finish(&setup, warm), 0, "12 files (24 B) fetched");
}

#[test]
fn a_signal_ends_the_wait_and_the_operator_sees_the_quota() {
    let (_hub, setup, window) = hub(0, 300);
    let file = format!("/huggingface/a/m/resolve/{COMMIT}/10");
    assert_eq!(setup.node.client().get(&file).unwrap().header("retry-after"), Some("300"));
    let waiting = start(&setup, &[MODEL, "--keep", "forever"], "");
    wait_until("a wait", || output(&setup).contains("waiting for 300 s"));
    waiting.signal("INT").unwrap();
    assert_ran(finish(&setup, waiting), 1, "stopped");
    assert_ran(warm(&setup, &[MODEL, "--max-wait", "4m"], ""), 1, "in 300 s to fetch the rest");
    assert_eq!(problems(&setup), ["quota"]);
    assert_ne!(metric(&setup, "quota_wait_seconds"), 0);
    wait_until("a warning", || setup.log().contains("the quota of an origin"));
    window.lock().unwrap().remaining = 100;
    assert_ran(warm(&setup, &[MODEL, "--max-wait", "0"], ""), 0, "12 files (24 B) fetched");
    assert!(problems(&setup).is_empty());
}

#[test]
fn a_hubs_402_is_a_used_up_quota_of_one_login() {
    let (hub, setup) = hub_without_lifetimes();
    assert_ran(warm(&setup, &[MODEL, "--keep", "forever"], ""), 0, "12 files");
    hub.otherwise(|asked| match asked.field("authorization") {
        Some(_) => file(asked.target.rsplit('/').next().unwrap()),
        None => Reply::status(402)
            .with("x-error-code: EgressLimitReached")
            .with("x-error-message: over the allowance")
            .with("ratelimit: \"resolvers\";r=4999;t=300"),
    });
    let get = |name: &str, fields: &[(&str, &str)]| {
        let path = format!("/huggingface/a/m/resolve/main/{name}");
        setup.node.client().request("GET", &path, fields, None).unwrap()
    };
    assert_eq!(get("10", &[]).text(), "10");
    assert_eq!(problems(&setup), ["quota"]);
    let statuses = [
        ("GET", "a/m/raw/main/10", None),
        ("GET", "api/models/a/m/auth-check", None),
        ("POST", "api/models/a/m/paths-info/main", Some(&b"paths=10"[..])),
    ]
    .map(|(method, path, body)| {
        let path = format!("/huggingface/{path}");
        setup.node.client().request(method, &path, &[], body).unwrap().status
    });
    assert_eq!(statuses, [200; 3]);
    let refusal = setup.node.client().get("/huggingface/a/other/resolve/main/10").unwrap();
    assert_eq!((refusal.status, refusal.header("x-error-code")), (402, Some("EgressLimitReached")));
    assert_eq!(refusal.header("straightway-ratelimit-allowance"), None);
    assert_eq!(get("new", &[("authorization", "Bearer hf_other")]).text(), "new");
    assert_ran(
        warm(&setup, &["huggingface:a/other"], ""),
        1,
        "over the allowance; the service's quota",
    );

    setup.reload(&format!("[[route]]\nmirror = 'npm'\norigin = '{}'", hub.url()));
    let package = || setup.node.client().get("/npm/a").unwrap();
    assert_eq!((package().status, package().header("retry-after")), (402, None));
}

#[test]
fn warm_names_a_hubs_402() {
    let (hub, setup) = hub_without_lifetimes();
    assert_ran(warm(&setup, &[MODEL, "--keep", "forever"], ""), 0, "12 files");
    hub.otherwise(|_| Reply::status(402));
    // The node has a stored answer only for the first model.
    for (model, code) in [(MODEL, 0), ("huggingface:a/other", 1)] {
        let ran = warm(&setup, &[model], "");
        assert!(ran.1.contains("quota is used up") && !ran.1.contains("Too Many"), "{}", ran.1);
        assert_ran(ran, code, "402 Payment Required");
    }
}

#[test]
fn a_402_of_the_hubs_storage_stays_in_health_until_the_storage_answers() {
    let (hub, setup, _) = hub(100, 300);
    let storage = Origin::answering(|_| Reply::status(402));
    setup.reload(&format!(
        "[[route]]\nmirror = 'huggingface'\norigin = '{}'\nallow_hosts = ['{}']",
        hub.url(),
        storage.url()
    ));
    let link = format!("location: {}/large", storage.url());
    let path = |name: &str| format!("/a/m/resolve/{COMMIT}/{name}");
    hub.decides(&path("large"), move |_| {
        Reply::status(302)
            .with(link.clone())
            .with(format!("x-linked-etag: \"{}\"", sha256(b"large")))
            .with(format!("x-repo-commit: {COMMIT}"))
    });
    let get = |name| setup.get(&format!("/huggingface{}", path(name)));
    assert_eq!(get("large").0, 402);
    assert_eq!(get("10"), (200, "10".into()));
    assert_eq!(problems(&setup), ["quota"]);
    storage.otherwise(|_| Reply::ok("large"));
    assert_eq!(get("large"), (200, "large".into()));
    assert!(problems(&setup).is_empty());
}

#[test]
fn a_quota_that_never_returns_ends_the_run() {
    let (_hub, setup, window) = hub(0, 1);
    assert_ran(warm(&setup, &[MODEL, "--max-wait", "1s", "--jobs=1"], ""), 1, "--max-wait");
    assert_eq!(window.lock().unwrap().refused, 4);
}

#[test]
fn warm_leaves_a_share_to_clients_and_other_quotas_go_on() {
    let (_hub, setup, window) = hub(LIMIT, 300);
    for _ in 0..2 {
        assert_ran(
            warm(&setup, &[MODEL, "--max-wait", "0", "--jobs=1"], ""),
            1,
            "quota is used up",
        );
        assert_eq!(window.lock().unwrap().remaining, LIMIT / 5);
    }
    assert_ran(
        warm(&setup, &["/huggingface/api/models/a/other", "--max-wait", "0"], ""),
        0,
        "1 file",
    );
    assert_eq!(setup.get(&format!("/huggingface/a/m/resolve/{COMMIT}/21")), (200, "21".into()));
    assert_eq!(window.lock().unwrap().refused, 0);
    assert_ran(warm(&setup, &[MODEL, "--max-wait", "0"], "hf_secret"), 0, "fetched");
    assert_eq!(window.lock().unwrap().refused, 0);
    assert!(!setup.log().contains("hf_secret"));
}

#[test]
fn only_the_download_of_a_manifest_counts_at_a_registry() {
    let registry = Origin::answering(|asked| {
        let is_manifest = asked.target.contains("/manifests/");
        let body = if is_manifest { "{}" } else { "layer" };
        let reply = Reply::ok(body)
            .with(format!("docker-content-digest: sha256:{}", sha256(body.as_bytes())));
        if is_manifest {
            reply.with("ratelimit-limit: 100;w=21600").with("ratelimit-remaining: 5;w=21600")
        } else {
            reply
        }
    });
    let setup = Setup::start("", &["--mirror", &format!("docker={}", registry.url())]);
    assert_ran(warm(&setup, &["docker:a/app:1", "--max-wait", "0"], ""), 1, "quota is used up");
    assert_eq!(registry.count(|asked| asked.method == "GET"), 0);
    let layer = format!("/v2/a/app/blobs/sha256:{}", sha256(b"layer"));
    assert_ran(warm(&setup, &[&layer, "--max-wait", "0"], ""), 0, "1 file");
    assert_eq!(setup.get("/v2/a/app/manifests/1").0, 200);
}

#[test]
fn an_error_behind_a_substitute_fails_no_keep_or_is_named() {
    for (status, is_lasting) in [(429, false), (503, false), (429, true)] {
        let (hub, setup) = hub_without_lifetimes();
        let error = || {
            Reply::status(status).with(if is_lasting {
                "retry-after: 3600"
            } else {
                "retry-after: 0"
            })
        };
        hub.answers(
            "/a/m/resolve/main/21",
            [error(), if is_lasting { error() } else { file("21") }],
        );
        let ran = warm(&setup, &[MODEL, "--keep", "forever"], "");
        assert!(!ran.1.contains("disks"), "{}", ran.1);
        assert_ran(ran, is_lasting.into(), if is_lasting { "quota is used up" } else { "is kept" });
    }
}

#[test]
fn an_error_behind_a_stale_answer_keeps_no_outdated_commit() {
    let (hub, setup) = hub_without_lifetimes();
    let path = "/api/models/a/m/revision/main";
    let refusal = Reply::status(429).with("ratelimit: \"api\";r=0;t=1");
    hub.answers(
        path,
        [api(&json!({ "sha": "f".repeat(40) })), refusal, api(&json!({ "sha": COMMIT }))],
    );
    assert_ran(warm(&setup, &[&format!("/huggingface{path}")], ""), 0, "1 file");
    let ran = warm(&setup, &[MODEL, "--keep", "forever"], "");
    assert!(ran.1.contains("waiting for 1 s"), "{}", ran.1);
    assert_ran(ran, 0, &format!("{COMMIT} is kept"));
}

#[test]
fn a_repeated_run_reads_no_verified_body() {
    let site = Site::start("", &[]);
    site.publish("a/m", &[("w", 1, 2 * MIB)]);
    assert_ran(site.warm(&[MODEL]), 0, "1 file (2.00 MiB) fetched");
    let sent = || site.node.stats()["http"]["sent_bytes"].as_u64().unwrap();
    let requests = site.requests_for_files();
    assert_ran(site.warm(&[MODEL]), 0, "1 file (2.00 MiB) already there");
    assert!(sent() < 3 << 20, "{}", sent());
    assert_eq!(site.requests_for_files(), requests);
}

#[test]
fn a_wrong_digest_is_named_also_if_ranges_have_stored_the_file() {
    let site = Site::start("", &[]);
    site.publish("a/m", &[("w", 1, 9 * MIB)]);
    let oid = sha256(&vec![1; 9 * MIB]);
    let wrong = Bytes::from(vec![2; 9 * MIB]);
    let path = format!("/a/m/resolve/{COMMIT}/w");
    site.hub.decides(&path, move |asked| {
        Reply::ranged(asked.field("range"), wrong.len(), |range| wrong.slice(range))
            .with(format!("x-linked-etag: \"{oid}\""))
            .with("accept-ranges: bytes")
    });
    for start in (0..9).rev().map(|index| index * MIB + 1) {
        let range = format!("bytes={start}-{}", start + 9);
        drop(site.node.client().request("GET", &format!("/hf{path}"), &[("range", &range)], None));
    }
    assert_ran(site.warm(&[MODEL]), 1, "digest");
}

#[test]
fn a_refusal_does_not_ask_for_the_login_that_was_given() {
    let (hub, setup, _) = hub(100, 300);
    hub.otherwise(|_| Reply::status(401));
    assert_ran(warm(&setup, &[MODEL], ""), 1, "HF_TOKEN");
    assert_ran(warm(&setup, &[MODEL], "hf_me"), 1, "your login is valid");
}

#[test]
fn a_free_request_does_not_prolong_the_wait_for_a_manifest() {
    let registry = Origin::answering(|_| {
        Reply::ok("{}")
            .with(format!("docker-content-digest: sha256:{}", sha256(b"{}")))
            .with("ratelimit-limit: 100;w=100")
            .with("ratelimit-remaining: 20;w=100")
    });
    let route = format!("[[route]]\nmirror = 'docker'\nttl = '0s'\norigin = '{}'", registry.url());
    let setup = Setup::start(&route, &[]);
    assert_ran(warm(&setup, &["/v2/a/app/manifests/1", "--max-wait", "2s"], ""), 0, "1 file");
}

#[test]
fn a_withdrawal_of_a_kept_model_is_no_outage() {
    for status in [401, 404] {
        let (hub, setup) = hub_without_lifetimes();
        assert_ran(warm(&setup, &[MODEL, "--keep", "forever"], ""), 0, "is kept");
        hub.otherwise(move |_| Reply::status(status).with("x-error-code: RepoNotFound"));
        let ran = warm(&setup, &[MODEL], "");
        assert!(!ran.1.contains("unavailable"), "{status}: {}", ran.1);
        assert_ran(ran, 0, "already there");
    }
}

#[test]
fn warm_heeds_a_hidden_quota_after_a_hidden_outage() {
    let (hub, setup) = hub_without_lifetimes();
    let args = ["/huggingface/api/models/a/down", "/huggingface/api/models/a/busy", "--jobs=1"];
    assert_ran(warm(&setup, &args, ""), 0, "2 files");
    hub.decides("/api/models/a/down", |_| Reply::status(503));
    hub.decides("/api/models/a/busy", |_| Reply::status(429).with("retry-after: 3600"));
    let ran = warm(&setup, &args, "");
    assert!(ran.1.contains("unavailable"), "{}", ran.1);
    assert_ran(ran, 0, "quota is used up");
}

/// Warms a model with the one file `w`, and damages it on the disk at `offset`. The hub says that `remaining` requests are left.
fn damaged_model(args: &[&str], offset: usize, remaining: u64) -> (Origin, Setup) {
    let (hub, setup, window) = hub(100, 300);
    let body = Bytes::from(random_bytes(1, 2 * offset + 300_000));
    let oid = sha256(&body);
    let list = json!([{ "type": "file", "path": "w", "size": body.len(), "lfs": { "oid": oid } }]);
    let list_path = format!("/api/models/a/m/tree/{COMMIT}?recursive=true&expand=false");
    hub.decides(&list_path, move |_| api(&list));
    for revision in [COMMIT, "main"] {
        let body = body.clone();
        hub.decides(&format!("/a/m/resolve/{revision}/w"), move |asked| {
            Reply::ranged(asked.field("range"), body.len(), |range| body.slice(range))
                .with(format!("x-linked-etag: \"{}\"", sha256(&body)))
                .with(format!("x-repo-commit: {COMMIT}"))
        });
    }
    assert_ran(warm(&setup, args, ""), 0, "1 file");
    // A restart empties the memory, which has a sound copy. Any lookup would find damage within `--verify-ahead`.
    setup.node.kill();
    let [cache, settings, log] =
        ["cache", "node.toml", "log"].map(|name| setup.dir.path().join(name));
    drop(flip_on_disk(&cache, offset_of(&cache, &body[offset..][..32])));
    let flags = ["--size", "64MiB", "--verify-ahead=1MiB", "--config", settings.to_str().unwrap()];
    let setup = Setup { node: Node::start_logged(&cache, &flags, &log), dir: setup.dir };
    window.lock().unwrap().remaining = remaining + 1;
    assert_eq!(setup.get(&format!("/huggingface/a/other/resolve/{COMMIT}/10")).0, 200);
    (hub, setup)
}

#[test]
fn a_new_keep_replaces_a_file_that_the_disk_has_damaged() {
    let (mut hub, setup) = damaged_model(&[MODEL], 2 * MIB - 1000, LIMIT);
    assert_ran(warm(&setup, &[MODEL, "--keep", "forever"], ""), 0, "is kept");
    hub.stop();
    assert_ran(code_and_output(&setup, &format!("verify {MODEL}")), 0, "sound");
}

#[test]
fn verify_repairs_with_the_share_of_clients() {
    for args in [&[MODEL][..], &[MODEL, "--keep", "forever"]] {
        let (_hub, setup) = damaged_model(args, 0, LIMIT / 5);
        assert_ran(code_and_output(&setup, &format!("verify {MODEL}")), 0, "mended");
    }
}

#[test]
fn a_background_repair_waits_for_the_quota_and_has_not_failed() {
    let (hub, setup) = damaged_model(&[MODEL, "--keep", "forever"], 0, LIMIT / 5);
    let requests = || hub.count(|asked| asked.target.ends_with("/w"));
    let before = requests();
    // This read finds the damage, and is held back itself.
    let file = format!("/huggingface/a/m/resolve/{COMMIT}/w");
    assert_ran(warm(&setup, &[&file, "--max-wait=0"], ""), 1, "quota");
    wait_until("an attempt to repair", || {
        let log = setup.log();
        assert!(!log.contains("could not fetch them again"), "{log}");
        log.contains("lost files of a keep wait for the quota")
    });
    assert_eq!(requests(), before);
}

#[test]
fn a_prefetch_leaves_the_share_of_clients() {
    let (hub, setup, _) = hub(100, 300);
    let low = Reply::ok("{}")
        .with("ratelimit: \"api\";r=1;t=300")
        .with("ratelimit-policy: \"api\";q=500");
    hub.answers("/api/models/a/other", [low]);
    assert_eq!(setup.get("/huggingface/api/models/a/other").0, 200);
    assert_eq!(setup.get(&format!("/huggingface/a/m/resolve/{COMMIT}/10")).0, 200);
    wait_until("the prefetch to be held back", || problems(&setup) == ["quota"]);
    assert_eq!(hub.count(|asked| asked.target.contains("/tree/")), 0);
}
