//! Kept content is not evicted, outlives its removal at the service, and ends with a purge.
use serde_json::{Value, json};
use straightway_testing::{skips_long_test, wait_until};

use super::known::{API, COMMIT, file, hub, list_path};
use super::node::{ALWAYS_ASKS, Mirror, login};
use crate::origins::kinds::{Item, Kind};
use crate::origins::service::{ANN, BOB, EVE, Service};
use crate::origins::{Origin, Reply};
use crate::process::{Answer, Client};
use crate::ranges::File;

const MIB: usize = 1 << 20;
const STORED_ONLY: &str = "cache-control: only-if-cached";

fn api(mirror: &Mirror, method: &str, target: &str, body: &Value) -> Answer {
    let body = body.to_string();
    let mut client = Client::connect(mirror.node.admin).unwrap();
    client.request(method, target, &[], Some(body.as_bytes())).unwrap()
}

pub(super) fn wanted(name: &str, paths: &[String]) -> Value {
    let files: Vec<_> = paths.iter().map(|path| json!({ "path": path })).collect();
    json!({ "name": name, "forever": true, "files": files })
}

/// Keeps and fetches some paths, as `warm` does.
#[track_caller]
pub(super) fn warm(mirror: &Mirror, keep: &Value, fields: &[&str]) {
    let request = json!({ "host": "node.example", "keeps": [keep] });
    assert_eq!(api(mirror, "POST", "/api/keeps", &request).status, 200);
    for file in keep["files"].as_array().unwrap() {
        mirror.text(file["path"].as_str().unwrap(), fields);
    }
    assert_eq!(api(mirror, "POST", "/api/keeps", &request).status, 200);
}

fn keeps(mirror: &Mirror) -> Vec<Value> {
    api(mirror, "GET", "/api/keeps", &Value::Null).json()["keeps"].as_array().unwrap().clone()
}

pub(super) fn purge(mirror: &Mirror, what: &Value) {
    assert_eq!(api(mirror, "POST", "/api/purge", what).status, 200);
}

fn plain_route(origin: &Origin) -> String {
    format!("[[route]]\norigin = {:?}\n", origin.url())
}

fn model() -> Value {
    let mut keep = wanted(
        &format!("huggingface:org/demo@{COMMIT}"),
        &[file(COMMIT, "weights"), file("main", "weights")],
    );
    keep["typed_name"] = "huggingface:org/demo".into();
    keep
}

#[test]
fn a_withdrawn_model_serves_every_client_until_it_is_released() {
    for (kind, status, code) in
        [(Kind::HuggingFace, 401, "RepoNotFound"), (Kind::HuggingFaceGit, 404, "RepoNotFound")]
    {
        let service = hub(kind);
        let mut mirror = Mirror::with(&service, ALWAYS_ASKS);
        warm(&mirror, &model(), &[]);
        service.origin.otherwise(move |asked| {
            let status = if asked.field("authorization").is_some() { 404 } else { status };
            Reply::status(status).with(format!("x-error-code: {code}"))
        });
        mirror.kill_and_start();

        let ann = login(ANN);
        for fields in [&[][..], &[ann.as_str()], &[]] {
            for revision in ["main", COMMIT] {
                mirror.check(&file(revision, "weights"), fields, b"file");
                assert_eq!(mirror.request("HEAD", &file(revision, "weights"), fields).status, 200);
                let absent = mirror.request("HEAD", &file(revision, "none"), fields);
                assert_eq!(absent.header("x-error-code"), Some("EntryNotFound"), "{fields:?}");
                assert!(
                    mirror
                        .text(&format!("/huggingface{API}/tree/{revision}"), fields)
                        .contains("weights")
                );
                assert!(
                    mirror
                        .text(&format!("/huggingface{API}/revision/{revision}"), fields)
                        .contains(COMMIT)
                );
            }
            mirror.text(&format!("/huggingface{}", list_path()), fields);
            for unknown in [file("main", "docs/unused"), file("other", "weights")] {
                assert_eq!(
                    mirror.request("HEAD", &unknown, fields).header("x-error-code"),
                    Some(code)
                );
            }
        }
        let target = format!("/huggingface{API}/paths-info/main");
        let info = mirror.node.client().request("POST", &target, &[], Some(b"paths=weights"));
        assert_eq!(info.unwrap().json()[0]["path"], "weights");
        assert_eq!(mirror.log().matches("has withdrawn kept content").count(), 1);

        let released =
            api(&mirror, "DELETE", "/api/keeps?name=huggingface:ORG/demo@main", &Value::Null);
        assert_eq!(released.json()["keeps"][0]["name"], model()["name"]);
        assert_eq!(mirror.get(&file("main", "weights"), &[]).status, status);
    }
}

#[test]
fn a_branch_that_has_moved_on_without_a_file_says_so_and_the_commit_stays() {
    let service = hub(Kind::HuggingFace);
    let mirror = Mirror::with(&service, ALWAYS_ASKS);
    warm(&mirror, &model(), &[]);
    service.origin.otherwise(|_| Reply::status(404).with("x-error-code: EntryNotFound"));
    assert_eq!(mirror.get(&file("main", "weights"), &[]).status, 404);
    mirror.check(&file(COMMIT, "weights"), &[], b"file");
}

#[test]
fn withdrawn_images_and_packages_serve_exactly_those_who_could_read_them() {
    let kinds = [Kind::Docker, Kind::PyPiOneHost, Kind::Npm, Kind::Maven];
    let services = kinds.map(|kind| Service::private(kind, b"file"));
    let routes: String = services.iter().map(|service| service.route() + ALWAYS_ASKS).collect();
    let mirror = Mirror::start(&routes, &["--size", "64MiB"]);
    for service in &services {
        let kind = service.kind;
        let paths = [service.index(), service.path(0)];
        let statuses = |user: &str| {
            let login = login(user);
            let fields = Vec::from_iter((!user.is_empty()).then_some(login.as_str()));
            paths.each_ref().map(|path| mirror.get(path, &fields).status)
        };
        warm(&mirror, &wanted(&paths[1], &paths), &[&login(ANN)]);
        assert_eq!(statuses(BOB), [200; 2], "{kind:?}");
        service.state().readers = Some(vec![ANN]);
        assert_eq!(statuses(BOB), [401; 2], "{kind:?}");

        service.state().outage = Some(404);
        assert_eq!(statuses(ANN), [200; 2], "{kind:?}");
        for user in [BOB, EVE, ""] {
            assert!(!statuses(user).contains(&200), "{kind:?} {user}");
        }
        assert_eq!(service.downloads(), ["whole"], "{kind:?}");
    }
}

#[test]
fn a_purge_drops_its_paths_and_a_soft_one_does_not() {
    let service = hub(Kind::HuggingFace);
    let tagged = Item::Document("{}".into(), vec!["cache-tag: red".to_owned()]);
    service.state().items.insert(API.to_owned(), tagged);
    let mut mirror = Mirror::of(&service);
    warm(&mirror, &model(), &[]);
    warm(&mirror, &wanted(model()["name"].as_str().unwrap(), &[format!("/huggingface{API}")]), &[]);
    let paths = |mirror: &Mirror| keeps(mirror)[0]["paths"].as_u64().unwrap();
    let all = paths(&mirror);
    let origin = service.origin.url();

    purge(&mirror, &json!({ "all": true, "soft": true }));
    assert_eq!(paths(&mirror), all);
    purge(&mirror, &json!({ "tag": "red" }));
    assert_eq!(mirror.request("PURGE", &file("main", "weights"), &[]).status, 200);
    mirror.kill_and_start();
    assert_eq!(paths(&mirror), all - 2);
    purge(&mirror, &json!({ "prefix": format!("{origin}/org/demo/") }));
    assert!(keeps(&mirror).is_empty());
    assert_eq!(mirror.node.stats()["cache"]["kept_bytes"], 0);
}

#[test]
fn a_path_outlasts_traffic_and_a_410_and_is_fetched_again_if_it_is_lost() {
    let origin = Origin::start();
    origin.otherwise(|_| Reply::ok(vec![b'a'; MIB]).with("cache-control: max-age=600"));
    origin.answers("/kept", [Reply::ok("kept").with("cache-control: max-age=600")]);
    let mut mirror = Mirror::start(&plain_route(&origin), &["--size", "32MiB"]);
    let paths = ["/kept".to_owned(), "/large".to_owned()];
    warm(&mirror, &wanted("both", &paths), &[]);
    for number in 0..48 {
        mirror.get(&format!("/{number}"), &[]);
    }
    assert_eq!(mirror.text("/large", &[]).len(), MIB);
    assert_eq!(origin.asked("/large").len(), 1);

    // A write removes the stored response, and leaves its keep.
    mirror.request("POST", "/large", &[]);
    mirror.restart();
    wait_until("it is fetched again", || mirror.keys().iter().any(|key| key.ends_with("/large")));

    purge(&mirror, &json!({ "all": true, "soft": true }));
    for status in [410, 403, 500] {
        origin.answers("/kept", [Reply::status(status)]);
        mirror.check("/kept", &[], b"kept");
    }
    origin.answers("/kept", [Reply::status(403)]);
    assert_eq!(mirror.get("/kept", &[&login(EVE)]).status, 403);
}

#[test]
fn keeps_are_all_refused_with_a_size_that_holds_them() {
    let origin = Origin::start();
    let route = format!("[[route]]\npath = '/site/'\norigin = {:?}\n", origin.url());
    let keep = |name: &str, mib: usize| json!({ "name": name, "keep_ms": 600_000, "files": [{ "path": name, "bytes": mib * MIB }] });
    let request =
        json!({ "keeps": [keep("/site/a", 10), keep("/site/b", 30), keep("/site/c", 30)] });
    let mirror = Mirror::start(&route, &["--size", "32MiB"]);
    let refused = api(&mirror, "POST", "/api/keeps", &request);
    refused.assert_problem(507);
    assert!(keeps(&mirror).is_empty());
    for invalid in
        [keep("/own", 1), keep("site/a", 1), keep("", 1), json!({ "name": "a", "files": [] })]
    {
        api(&mirror, "POST", "/api/keeps", &json!({ "keeps": [invalid] })).assert_problem(400);
    }

    let size =
        refused.json()["detail"].as_str().unwrap().rsplit("--size ").next().unwrap().to_owned();
    let larger = Mirror::start(&route, &["--size", &size]);
    assert_eq!(api(&larger, "POST", "/api/keeps", &request).status, 200, "{size}");
    let mut short = keep("/site/a", 10);
    short["keep_ms"] = 1.into();
    api(&larger, "POST", "/api/keeps", &json!({ "keeps": [short] }));
    wait_until("the keep has ended", || keeps(&larger).len() == 2);
}

#[test]
fn a_refusal_for_any_path_of_a_repository_ends_the_access_to_its_kept_files() {
    let service = Service::private(Kind::Docker, b"file");
    let mirror = Mirror::with(&service, ALWAYS_ASKS);
    let file = service.path(0);
    let bob = login(BOB);
    warm(&mirror, &wanted("image", std::slice::from_ref(&file)), &[&bob]);
    service.state().readers = Some(vec![ANN]);
    assert_eq!(mirror.get(&service.index(), &[&bob]).status, 401);
    service.state().outage = Some(404);
    assert_eq!(mirror.get(&file, &[&bob]).status, 404);
}

#[test]
fn a_page_in_place_of_a_kept_file_does_not_remove_it() {
    let service = hub(Kind::HuggingFace);
    let mirror = Mirror::with(&service, ALWAYS_ASKS);
    warm(&mirror, &model(), &[]);
    service.origin.otherwise(|_| Reply::ok("<h1>Sign in</h1>").with("content-type: text/html"));
    mirror.get(&file("main", "weights"), &[]);
    service.origin.otherwise(|_| Reply::status(410));
    mirror.check(&file("main", "weights"), &[], b"file");

    let origin = Origin::start();
    let mirror = Mirror::start(&plain_route(&origin), &["--size", "32MiB"]);
    origin.otherwise(|_| Reply::ok("kept").with("cache-control: max-age=600"));
    warm(&mirror, &wanted("path", &["/kept".to_owned()]), &[]);
    purge(&mirror, &json!({ "all": true, "soft": true }));
    origin.otherwise(|_| Reply::ok("closed").with("cache-control: no-store"));
    mirror.check("/kept", &[], b"closed");
    origin.otherwise(|_| Reply::status(410));
    mirror.check("/kept", &[], b"kept");
}

fn web_page(text: &'static str) -> Reply {
    Reply::ok(text).with("content-type: text/html; charset=utf-8")
}

#[test]
fn a_maintenance_page_neither_hides_nor_replaces_a_kept_index() {
    for kind in [Kind::Conda, Kind::Npm, Kind::Docker, Kind::GitHub] {
        let service = Service::start(kind, b"file");
        let mirror = Mirror::with(&service, ALWAYS_ASKS);
        let index = service.index();
        warm(&mirror, &wanted("index", std::slice::from_ref(&index)), &[]);
        let text = mirror.text(&index, &[]);
        for reply in [web_page("<h1>Back soon</h1>"), Reply::status(503)] {
            mirror.wait_until_idle();
            service.origin.otherwise(move |_| reply.clone());
            assert_eq!(mirror.text(&index, &[]), text, "{kind:?}");
        }
    }
}

#[test]
fn a_maintenance_page_hides_no_kept_model() {
    let service = hub(Kind::HuggingFace);
    let mirror = Mirror::with(&service, ALWAYS_ASKS);
    warm(&mirror, &model(), &[]);
    service.origin.otherwise(|_| web_page("<h1>Back soon</h1>"));
    mirror.check(&file("main", "weights"), &[], b"file");
    for path in ["", "/revision/main", "/tree/main"] {
        let text = mirror.text(&format!("/huggingface{API}{path}"), &[]);
        assert!(serde_json::from_str::<Value>(&text).is_ok(), "{path}: {text}");
    }
}

#[test]
fn a_kept_index_follows_a_server_that_always_calls_it_html() {
    let service = Service::start(Kind::Go, b"file");
    let mirror = Mirror::with(&service, ALWAYS_ASKS);
    service.origin.otherwise(|_| web_page("v1.0.0"));
    warm(&mirror, &wanted("index", &[service.index()]), &[]);
    service.origin.otherwise(|_| web_page("v2.0.0"));
    wait_until("the new list arrives", || mirror.text(&service.index(), &[]) == "v2.0.0");
}

#[test]
fn the_name_of_a_keep_shows_no_signature() {
    let origin = Origin::start();
    origin.otherwise(|_| Reply::ok("kept").with("cache-control: max-age=600"));
    let mirror = Mirror::start(&plain_route(&origin), &["--size", "32MiB"]);
    let paths = ["/kept?v=1&sig=hush".to_owned()];
    let mut keep = wanted(&paths[0], &paths);
    keep["typed_name"] = "/other?token=hush".into();
    warm(&mirror, &keep, &[]);
    let listed = Value::from(keeps(&mirror)).to_string();
    assert!(listed.contains("/kept?v=1") && !listed.contains("hush"), "{listed}");
    api(&mirror, "DELETE", "/api/keeps?name=/kept%3Fv%3D1%26sig%3Dhush", &Value::Null);
    assert!(keeps(&mirror).is_empty());
}

#[test]
fn a_lost_file_whose_route_has_changed_is_in_the_log() {
    let origin = Origin::start();
    let other = Origin::start();
    origin.otherwise(|_| Reply::ok("kept").with("cache-control: max-age=600"));
    let mut mirror = Mirror::start(&plain_route(&origin), &["--size", "32MiB"]);
    warm(&mirror, &wanted("path", &["/kept".to_owned()]), &[]);
    origin.otherwise(|asked| Reply::status(if asked.method == "POST" { 200 } else { 503 }));
    mirror.request("POST", "/kept", &[]);
    mirror.reload(&plain_route(&other));
    mirror.restart();
    wait_until("the loss is logged", || mirror.log().contains("no route leads to their origin"));
    assert!(other.asked("/kept").is_empty());
}

#[test]
fn the_slices_of_a_kept_file_are_freed_once_its_next_version_is_stored() {
    let origin = Origin::start();
    let version = |tag| File::new(1, 17 * MIB, &["cache-control: max-age=600", tag]);
    version("etag: \"1\"").serve(&origin, "/large");
    let mirror = Mirror::start(&plain_route(&origin), &["--size", "128MiB"]);
    let keep = json!({ "keeps": [wanted("a", &["/large".to_owned()])] });
    assert_eq!(api(&mirror, "POST", "/api/keeps", &keep).status, 200);
    let is_stored = |tag| {
        let answer = mirror.try_get("/large", &[STORED_ONLY]);
        answer.is_ok_and(|answer| answer.header("etag") == Some(tag))
    };
    let objects = || mirror.node.stats()["cache"]["objects"].as_u64().unwrap();
    mirror.get("/large", &[]);
    wait_until("the first version is stored", || is_stored("\"1\""));
    let with_slices = objects();

    version("etag: \"2\"").serve(&origin, "/large");
    purge(&mirror, &json!({ "all": true, "soft": true }));
    mirror.get("/large", &[]);
    wait_until("the second version is stored", || is_stored("\"2\""));
    wait_until("the slices are gone", || objects() < with_slices);
}

#[test]
fn a_slow_error_does_not_replace_the_kept_response_that_has_overtaken_it() {
    let origin = Origin::start();
    // It is stale, so the next client does not join it.
    let error = Reply::ok("gone").with("cache-control: max-age=0").with("etag: \"0\"");
    let (error, hold) = error.with_status(404).held_at(1);
    origin.answers("/kept", [error, Reply::ok("kept").with("cache-control: max-age=600")]);
    let mut mirror = Mirror::start(&plain_route(&origin), &["--size", "32MiB"]);
    let slow = mirror.open("/kept", &[]);
    let keep = json!({ "keeps": [wanted("a", &["/kept".to_owned()])] });
    assert_eq!(api(&mirror, "POST", "/api/keeps", &keep).status, 200);
    mirror.check("/kept", &[], b"kept");
    mirror.wait_for_keys("/kept", 1);

    hold.release();
    assert_eq!(slow.whole().unwrap().status, 404);
    mirror.restart();
    mirror.check("/kept", &[STORED_ONLY], b"kept");
}

#[test]
fn a_late_answer_leaves_the_kept_response_that_has_replaced_its_stale_one() {
    if skips_long_test() {
        return;
    }
    let fresh = "cache-control: max-age=600";
    let part = Reply::part("l").with("content-range: bytes 0-0/4").with("etag: \"late\"");
    let unstorable = Reply::ok("late").with("cache-control: no-store");
    for (stale_status, late) in [(200, part.with(fresh)), (404, unstorable)] {
        let origin = Origin::start();
        let stale = Reply::ok("past").with_status(stale_status).with(fresh);
        let (late, hold) = late.held();
        origin.answers("/kept", [stale, late, Reply::ok("kept").with(fresh)]);
        let mirror = Mirror::start(&plain_route(&origin), &["--size", "32MiB"]);
        mirror.get("/kept", &[]);
        mirror.wait_for_keys("/kept", 1);
        purge(&mirror, &json!({ "all": true, "soft": true }));
        let keep = json!({ "keeps": [wanted("a", &["/kept".to_owned()])] });
        assert_eq!(api(&mirror, "POST", "/api/keeps", &keep).status, 200);

        std::thread::scope(|scope| {
            scope.spawn(|| mirror.get("/kept", &["range: bytes=0-0"]));
            origin.wait_for("/kept", |asked| asked.len() == 2);
            mirror.check("/kept", &[], b"kept");
            wait_until("it is stored", || mirror.get("/kept", &[STORED_ONLY]).body == b"kept");
            hold.release();
        });
        mirror.check("/kept", &[STORED_ONLY], b"kept");
    }
}

#[test]
fn a_late_answer_whose_stale_response_is_gone_does_not_stop_the_kept_one_that_is_arriving() {
    let origin = Origin::start();
    let fresh = "cache-control: max-age=600";
    let (late, late_hold) = Reply::ok("late").with("cache-control: no-store").held();
    let (kept, kept_hold) = Reply::ok("kept").with(fresh).held_at(1);
    let stale = Reply::ok("past").with_status(404).with(fresh);
    origin.answers("/kept", [stale, late, kept, Reply::status(503)]);
    let mirror = Mirror::start(&plain_route(&origin), &["--size", "32MiB"]);
    mirror.get("/kept", &[]);
    mirror.wait_for_keys("/kept", 1);
    purge(&mirror, &json!({ "all": true, "soft": true }));

    let arriving = std::thread::scope(|scope| {
        scope.spawn(|| mirror.get("/kept", &[]));
        origin.wait_for("/kept", |asked| asked.len() == 2);
        purge(&mirror, &json!({ "all": true }));
        let arriving = mirror.open("/kept", &[]);
        let keep = json!({ "keeps": [wanted("a", &["/kept".to_owned()])] });
        assert_eq!(api(&mirror, "POST", "/api/keeps", &keep).status, 200);
        late_hold.release();
        arriving
    });
    kept_hold.release();
    assert_eq!(arriving.whole().unwrap().body, b"kept");
    mirror.wait_for_keys("/kept", 1);
    mirror.check("/kept", &[STORED_ONLY], b"kept");
}

#[test]
fn a_url_is_still_fetched_in_slices_after_a_kept_response_has_overtaken_one() {
    if skips_long_test() {
        return;
    }
    let origin = Origin::start();
    let part = || {
        let part = Reply::part("l").with("content-range: bytes 0-0/4");
        part.with("etag: \"late\"").with("cache-control: max-age=600")
    };
    let (late, hold) = part().held();
    // It is stale, so the late fetch cannot answer with it, and tries to store its head.
    let kept = Reply::ok("kept").with("etag: \"kept\"").with("cache-control: max-age=0");
    origin.answers("/kept", [late, kept, part(), Reply::status(304).with("etag: \"kept\"")]);
    let mirror = Mirror::start(&plain_route(&origin), &["--size", "32MiB"]);
    let keep = json!({ "keeps": [wanted("a", &["/kept".to_owned()])] });
    assert_eq!(api(&mirror, "POST", "/api/keeps", &keep).status, 200);

    std::thread::scope(|scope| {
        scope.spawn(|| mirror.get("/kept", &["range: bytes=0-0"]));
        origin.wait_for("/kept", |asked| asked.len() == 1);
        mirror.check("/kept", &[], b"kept");
        mirror.wait_for_keys("/kept", 1);
        hold.release();
    });
    assert_eq!(mirror.get("/kept", &["range: bytes=0-0"]).body, b"k");

    let asked = origin.asked("/kept");
    let ranges: Vec<_> = asked.iter().map(|request| request.field("range")).collect();
    let first_slice = ranges[0];
    assert_ne!(first_slice, Some("bytes=0-0"));
    assert_eq!(ranges, [first_slice, None, Some("bytes=0-0"), first_slice]);
}
