//! The requests that a mirror makes by itself never fail a client, and what the service tells clients reaches them.
use std::sync::atomic::{AtomicUsize, Ordering};

use straightway_testing::origin::Asked;
use straightway_testing::wait_until;

use super::node::{Mirror, login};
use crate::origins::kinds::sha256;
use crate::origins::{Origin, Reply, is_hit};

pub(super) const BODY: &[u8] = b"the bytes";
pub(super) const MODEL: &str = "/huggingface/o/m/resolve/main/file";
const TAG: &str = "/v2/o/app/manifests/1";

/// A node with a mirror of each kind in front of `origin`. `keys` are further keys of each route.
pub(super) fn mirror_of(kinds: &[&str], origin: &Origin, keys: &str) -> Mirror {
    let url = origin.url();
    let route = |kind| format!("[[route]]\nmirror = '{kind}'\norigin = '{url}'\n{keys}\n");
    Mirror::start(&kinds.iter().map(route).collect::<Vec<_>>().concat(), &["--size", "64MiB"])
}

fn allow(other: &Origin) -> String {
    format!("allow_hosts = ['{}']", other.address)
}

fn file(asked: &Asked) -> Reply {
    Reply::ranged(asked.field("range"), BODY.len(), |part| &BODY[part])
        .with(format!("etag: \"{}\"", sha256(BODY)))
}

fn manifest(asked: &Asked) -> Reply {
    file(asked).with(format!("docker-content-digest: sha256:{}", sha256(BODY)))
}

fn challenge(asked: &Asked, path: &str) -> Reply {
    let host = asked.field("host").unwrap();
    Reply::status(401).with(format!("www-authenticate: Bearer realm=\"http://{host}{path}\""))
}

fn redirect_to(url: &str, asked: &Asked) -> Reply {
    Reply::status(307).with(format!("location: {url}{}", asked.target))
}

#[test]
fn a_file_arrives_whatever_the_origin_answers_to_a_head_or_a_first_byte() {
    let origin = Origin::answering(|asked| {
        let refusal = asked.target.split('/').find_map(|part| part.parse().ok());
        let refuses_range = asked.target.contains("whole") && asked.field("range").is_some();
        match refusal {
            Some(status) if asked.method == "HEAD" || refuses_range => Reply::status(status),
            Some(_) => file(asked),
            None => Reply::status(404),
        }
    });
    let mirror = mirror_of(&["docker", "github"], &origin, "");
    let names = ["400", "401", "403", "404", "405", "500", "502", "400/whole", "416/whole"];
    for name in names {
        mirror.check(&format!("/v2/{name}/blobs/sha256:{}", sha256(BODY)), &[], BODY);
    }
    mirror.check("/github/o/404/releases/download/v1/a.bin", &[&login("Bearer a")], BODY);
    assert_eq!(mirror.get("/v2/none/manifests/latest", &[]).status, 404);
}

#[test]
fn a_model_arrives_from_a_store_that_refuses_ranges() {
    let store = Origin::answering(|asked| match asked.field("range") {
        Some(_) => Reply::status(403),
        None => file(asked),
    });
    let url = store.url();
    let hub = Origin::answering(move |asked| redirect_to(&url, asked));
    mirror_of(&["huggingface"], &hub, &allow(&store)).check(MODEL, &[], BODY);
}

#[test]
fn an_error_in_the_terms_of_the_hub_costs_one_request() {
    let hub = Origin::answering(|_| Reply::status(404).with("x-error-code: EntryNotFound"));
    assert_eq!(mirror_of(&["huggingface"], &hub, "").request("HEAD", MODEL, &[]).status, 404);
    assert_eq!(hub.lines().len(), 1);
}

#[test]
fn a_manifest_arrives_from_a_registry_that_serves_it_only_by_its_tag() {
    let registry = Origin::answering(|_| Reply::status(404));
    registry.decides(TAG, manifest);
    mirror_of(&["docker"], &registry, "").check(TAG, &[], BODY);
}

#[test]
fn the_node_logs_in_anonymously_behind_a_redirect() {
    let registry = Origin::answering(|asked| match asked.target.split_once('?') {
        Some(("/moved", query)) => Reply::status(307).with(format!("location: /token?{query}")),
        Some(_) => Reply::ok("{\"token\":\"t\"}"),
        None if asked.field("authorization") == Some("Bearer t") => manifest(asked),
        None => challenge(asked, "/moved"),
    });
    let url = registry.url();
    let gateway = Origin::answering(move |asked| redirect_to(&url, asked));
    let mirror = mirror_of(&["docker"], &gateway, &allow(&registry));
    mirror.check(TAG, &[&login("Basic YTpi")], BODY);
    let has_login =
        |asked: &Asked| asked.field("authorization").is_some_and(|value| value != "Bearer t");
    assert_eq!(registry.count(has_login), 0);
    assert_eq!(gateway.count(|asked| asked.field("authorization") == Some("Bearer t")), 0);
    assert_eq!(registry.count(|asked| asked.target.starts_with("/token")), 1);
}

#[test]
fn an_endless_chain_of_challenges_is_refused() {
    let asked_for = AtomicUsize::new(0);
    let registry = Origin::answering(move |asked| {
        let number = asked_for.fetch_add(1, Ordering::Relaxed);
        match number % 3 {
            _ if asked.target.starts_with("/token") => {
                Reply::ok(format!("{{\"token\":\"{number}\"}}"))
            }
            2 => Reply::status(307).with(format!("location: /next/{number}")),
            _ => challenge(asked, &format!("/token/{number}")),
        }
    });
    let status = mirror_of(&["docker"], &registry, "").get(TAG, &[]).status;
    assert!(matches!(status, 401 | 502), "{status}");
    assert_eq!(registry.count(|asked| asked.target.starts_with("/token")), 4);
}

#[test]
fn the_headers_of_a_hub_behind_a_redirect_reach_the_client_and_verify_the_file() {
    let commit = "c".repeat(40);
    let hub = Origin::start();
    let fields =
        [format!("x-repo-commit: {commit}"), format!("x-linked-etag: \"{}\"", sha256(BODY))];
    hub.otherwise(move |asked| {
        let name = asked.target.rsplit('/').next().unwrap();
        let reply = Reply::status(302).with(format!("location: /stored-{name}"));
        fields.iter().fold(reply, Reply::with)
    });
    hub.answers("/stored-file", [Reply::ok(BODY).with("etag: \"1\"")]);
    hub.answers("/stored-wrong", [Reply::ok("other bytes").with("etag: \"2\"")]);
    let url = hub.url();
    let front = Origin::answering(move |asked| redirect_to(&url, asked));
    let mirror = mirror_of(&["huggingface"], &front, &allow(&hub));
    let wrong = mirror.try_get(&MODEL.replace("file", "wrong"), &[]);
    assert!(!wrong.as_ref().is_ok_and(|answer| answer.status == 200), "{wrong:?}");
    assert_eq!(mirror.request("HEAD", MODEL, &[]).header("x-repo-commit"), Some(&*commit));
    mirror.check(MODEL, &[], BODY);
}

#[test]
fn rate_limits_and_warnings_reach_the_client() {
    let advice = ["ratelimit: \"all\";r=0;t=200", "retry-after: 200", "warning: 299 - \"old\""];
    let advised = move |reply| advice.into_iter().fold(reply, Reply::with);
    let origin = Origin::answering(move |asked| match &asked.target {
        target if target.starts_with("/v2/") => challenge(asked, "/token"),
        target if target == "/fine" => advised(Reply::ok("{}")),
        _ => advised(Reply::status(429)),
    });
    let mirror = mirror_of(&["huggingface", "docker", "crates", "npm"], &origin, "");
    // The refusals of the service itself, of its token service, and of the index that locates a file.
    let download = "/crates/-/crates/demo/1.0.0/download";
    for (path, status) in [(MODEL, 429), (TAG, 429), (download, 429), ("/npm/fine", 200)] {
        let answer = mirror.get(path, &[]);
        assert_eq!(answer.status, status, "{path}");
        for (name, value) in advice.map(|field| field.split_once(": ").unwrap()) {
            assert_eq!(answer.values(name), [value], "{path}");
        }
    }
    wait_until("a hit", || is_hit(&mirror.get("/npm/fine", &[])));
    let hit = mirror.get("/npm/fine", &[]);
    assert!(hit.header("ratelimit").is_none() && hit.header("warning").is_some(), "{hit:?}");
}

#[test]
fn the_age_at_the_origin_counts_against_its_lifetime_and_not_against_ttl() {
    let origin = Origin::start();
    let aged = |text| Reply::ok(text).with("age: 599");
    origin.answers("/stated", ["1", "2"].map(|text| aged(text).with("cache-control: max-age=600")));
    origin.answers("/unstated", [aged("1")]);
    let mirror = mirror_of(&["npm"], &origin, "ttl = '5m'");
    assert_eq!(mirror.text("/npm/stated", &[]), "1");
    wait_until("the next version", || mirror.text("/npm/stated", &[]) == "2");
    wait_until("a hit", || is_hit(&mirror.get("/npm/unstated", &[])));
}

#[test]
fn a_head_has_the_length_of_the_stored_file_if_the_origin_states_none() {
    let hub = Origin::answering(|asked| file(asked).chunked());
    let mirror = mirror_of(&["huggingface"], &hub, "");
    wait_until("a hit", || is_hit(&mirror.check(MODEL, &[], BODY)));
    assert_eq!(mirror.request("HEAD", MODEL, &[]).header("content-length"), Some("9"));
}

#[test]
fn the_log_names_each_server_once_to_which_clients_are_sent() {
    let origin = Origin::answering(|_| Reply::status(302).with("location: http://login.example/"));
    let link = "<a href=\"http://files.example/demo-1.0.tar.gz\">demo</a>";
    origin.answers("/simple/demo/", [Reply::ok(link.repeat(2)).with("content-type: text/html")]);
    let mirror = mirror_of(&["pypi", "github"], &origin, "");
    mirror.text("/pypi/simple/demo/", &[]);
    assert_eq!(mirror.get("/github/o", &[]).status, 302);
    let warning = |host| format!("past the node to http://{host}.example; add it to allow_hosts");
    wait_until("the last warning", || mirror.log().contains(&warning("login")));
    assert_eq!(mirror.log().matches(&warning("files")).count(), 1);
}
