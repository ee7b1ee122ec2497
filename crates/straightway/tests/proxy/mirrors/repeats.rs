//! A network thread repeats the answers of a mirror without deciding again. They end with whatever could change them.
use straightway_testing::{random_bytes, wait_until};

use super::node::{ALWAYS_ASKS, Mirror, login};
use super::site::{Site, page};
use crate::delivery::damage;
use crate::origins::is_hit;
use crate::origins::kinds::Kind;
use crate::origins::service::{ANN, BOB, EVE, Service};
use crate::process::{Answer, Client};

const BRANCH: &str = "/huggingface/org/demo/resolve/main/weights";

/// One connection, and so one network thread.
struct RepeatingClient<'a>(&'a Mirror, Client);

impl<'a> RepeatingClient<'a> {
    fn of(mirror: &'a Mirror) -> Self {
        Self(mirror, Client::connect(mirror.node.data).unwrap())
    }

    fn once(&mut self, method: &str, target: &str, fields: &[&str]) -> Answer {
        let fields: Vec<_> = fields.iter().map(|line| line.split_once(": ").unwrap()).collect();
        let answer = self.1.request(method, target, &fields, None).unwrap();
        self.0.wait_until_idle();
        answer
    }

    /// Has a response stored, found and repeated. Checks that the last two are the same.
    #[track_caller]
    fn repeat(&mut self, method: &str, target: &str, fields: &[&str]) -> Answer {
        let [_, found, repeated] = [(); 3].map(|()| self.once(method, target, fields));
        let lasting = |answer: &Answer| {
            let mut lines = answer.headers.clone();
            for (name, value) in &mut lines {
                if ["age", "cache-status"].contains(&name.as_str()) {
                    value.retain(|letter| !letter.is_ascii_digit());
                }
            }
            lines.retain(|(name, _)| name != "date");
            lines.sort();
            (answer.status, lines, answer.body.clone())
        };
        assert!(is_hit(&found), "{method} {target}: {found:?}");
        assert_eq!(lasting(&repeated), lasting(&found), "{method} {target}");
        repeated
    }
}

#[test]
fn a_repeated_answer_is_that_of_the_first_hit() {
    for kind in [Kind::Docker, Kind::HuggingFace, Kind::Npm, Kind::PyPi, Kind::Crates] {
        let service = Service::start(kind, b"file");
        let mirror = Mirror::of(&service);
        let mut client = RepeatingClient::of(&mirror);
        for target in [service.index(), service.path(0)] {
            for fields in [&[][..], &[login(ANN).as_str()]] {
                let whole = client.repeat("GET", &target, fields);
                let head = client.repeat("HEAD", &target, fields);
                assert_eq!((whole.status, head.status), (200, 200), "{target}");
                let Some(tag) = whole.header("etag") else { continue };
                let condition = format!("if-none-match: {tag}");
                let conditional = [fields, &[&condition]].concat();
                assert_eq!(client.repeat("GET", &target, &conditional).status, 304, "{target}");
                assert_eq!(client.once("GET", &target, fields).body, whole.body, "{target}");
            }
        }
    }
}

#[test]
fn an_answer_is_repeated_for_its_own_login_alone() {
    for kind in [Kind::Docker, Kind::HuggingFace, Kind::Npm, Kind::PyPiOneHost] {
        let service = Service::private(kind, b"secret");
        let mirror = Mirror::of(&service);
        let mut client = RepeatingClient::of(&mirror);
        let file = service.path(0);
        assert_eq!(client.repeat("GET", &file, &[&login(ANN)]).body, b"secret");
        for fields in [&[][..], &[login(EVE).as_str()]] {
            assert_ne!(client.once("GET", &file, fields).status, 200, "{kind:?} {fields:?}");
        }
        assert_eq!(client.repeat("GET", &file, &[&login(BOB)]).body, b"secret");
    }
}

#[test]
fn a_refused_login_loses_its_repeated_answers() {
    let service = Service::private(Kind::HuggingFace, b"secret");
    let mirror = Mirror::of(&service);
    let mut client = RepeatingClient::of(&mirror);
    let file = service.path(0);
    let ann = login(ANN);
    client.repeat("GET", &file, &[&ann]);
    service.state().readers = Some(vec![BOB]);
    assert_ne!(client.once("GET", BRANCH, &[&ann]).status, 200);
    assert_ne!(client.once("GET", &file, &[&ann]).status, 200);
}

#[test]
fn a_purge_ends_a_repeated_answer() {
    for fields in [&[][..], &["soft-purge: 1"]] {
        let service = Service::start(Kind::HuggingFace, b"old");
        let mirror = Mirror::of(&service);
        let mut client = RepeatingClient::of(&mirror);
        assert_eq!(client.repeat("GET", BRANCH, &[]).body, b"old");
        service.publish(b"new");
        // It covers the name, and leaves the body.
        assert_eq!(client.once("PURGE", BRANCH, fields).status, 200);
        assert_eq!(client.once("GET", BRANCH, &[]).body, b"new", "{fields:?}");
    }
}

#[test]
fn a_reload_ends_a_repeated_answer() {
    let service = Service::start(Kind::HuggingFace, b"file");
    let mirror = Mirror::of(&service);
    let mut client = RepeatingClient::of(&mirror);
    client.repeat("GET", BRANCH, &[]);
    mirror.reload(&(service.route() + "deny = [\"org/demo\"]\n"));
    assert_eq!(client.once("GET", BRANCH, &[]).status, 403);
}

#[test]
fn a_repeated_file_follows_each_index_that_a_client_gets() {
    let site = Site::start();
    let wheel = "/a-1-py3-none-any.whl";
    let mirror = site.mirror("pypi", "");
    let file = format!("/pypi{wheel}");
    let mut client = RepeatingClient::of(&mirror);
    for (index, body) in [("/simple/a/", "first"), ("/whl/cu128/a/", "second")] {
        site.put(wheel, body);
        site.put(index, &page(wheel, body));
        client.repeat("GET", &format!("/pypi{index}"), &[]);
        assert_eq!(client.once("GET", &file, &[]).body, body.as_bytes());
        client.repeat("GET", &file, &[]);
    }
}

#[test]
fn a_repeated_body_that_is_damaged_goes_on_from_the_service() {
    // A much longer one would lie in slices, and not be remembered.
    let body = random_bytes(1, 8 << 20);
    for kind in [Kind::Docker, Kind::Npm] {
        let service = Service::private(kind, &body);
        let mut mirror =
            Mirror::start(&service.route(), &["--size", "256MiB", "--verify-ahead", "0"]);
        let file = service.path(0);
        let ann = login(ANN);
        wait_until("a hit", || is_hit(&mirror.check(&file, &[&ann], &body)));
        mirror.restart_after(|cache| damage(cache, &body[7 << 20..]));
        // Each thread looks up its first one, and repeats that answer until a reader reaches the damage.
        let readers = [(); 4].map(|()| mirror.open(&file, &[&ann]));
        for reader in readers.into_iter().rev() {
            assert!(reader.rest().unwrap() == body, "{kind:?}: other bytes");
        }
    }
}

#[test]
fn each_repeated_download_counts_as_a_pull() {
    let service = Service::start(Kind::Npm, b"file");
    let mirror = Mirror::of(&service);
    let mut client = RepeatingClient::of(&mirror);
    client.once("GET", &service.index(), &[]);
    for method in ["GET", "HEAD", "GET"] {
        client.repeat(method, &service.path(0), &[]);
    }
    let listed = Client::connect(mirror.node.admin).unwrap().get("/api/artifacts?name=npm:demo");
    assert_eq!(listed.unwrap().json()["artifacts"][0]["pulls"], 6);
}

/// A repeated answer opens its body alone, and any other one its name too.
fn lookups_of(client: &mut RepeatingClient<'_>, target: &str, fields: &[&str]) -> u64 {
    let mirror = client.0;
    let hits = || mirror.node.stats()["cache"]["hits"].as_u64().unwrap();
    // The fewest of several, because the name is also opened once in each second.
    let lookups = [(); 5].map(|()| {
        let before = hits();
        assert_eq!(client.once("GET", target, fields).status, 200);
        hits() - before
    });
    lookups.into_iter().min().unwrap()
}

#[test]
fn an_answer_is_repeated_for_a_token_of_the_node_that_no_path_needs() {
    let service = Service::start(Kind::HuggingFace, b"file");
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "node-0123456789abcdef").unwrap();
    let settings = format!("[[token]]\nfile = '{}'\n{}", file.path().display(), service.route());
    let mirror = Mirror::start(&settings, &["--size", "64MiB"]);
    let mut client = RepeatingClient::of(&mirror);
    let token = ["authorization: Bearer node-0123456789abcdef"];
    client.repeat("GET", BRANCH, &token);
    assert_eq!(lookups_of(&mut client, BRANCH, &token), 1);
}

#[test]
fn an_offline_mirror_repeats_its_stale_answers_and_its_own_pages() {
    for kind in [Kind::Docker, Kind::HuggingFace, Kind::Npm, Kind::PyPi] {
        let service = Service::start(kind, b"file");
        let mut mirror = Mirror::with(&service, ALWAYS_ASKS);
        // A page has to leave this one out.
        service.publish(b"not stored");
        let index = service.index();
        for target in [&index, &service.path(0)] {
            RepeatingClient::of(&mirror).once("GET", target, &[]);
        }
        mirror.reload(&format!("offline = true\n{}{ALWAYS_ASKS}", service.route()));
        mirror.restart();
        let mut client = RepeatingClient::of(&mirror);
        for method in ["GET", "HEAD"] {
            assert_eq!(client.repeat(method, &index, &[]).status, 200, "{kind:?} {method}");
        }
        if kind == Kind::PyPi {
            assert_eq!(lookups_of(&mut client, &index, &[]), 0, "the thread has the whole page");
        }
        assert_eq!(client.once("PURGE", &index, &[]).status, 200, "{kind:?}");
        assert_ne!(client.once("GET", &index, &[]).status, 200, "{kind:?}");
    }
}

#[test]
fn a_page_is_repeated_for_its_prefix_until_it_is_purged() {
    let service = Service::start(Kind::Npm, b"file");
    let settings = format!("trust_proxy = '127.0.0.1'\n{}", service.route());
    let mirror = Mirror::start(&settings, &["--size", "64MiB"]);
    let mut client = RepeatingClient::of(&mirror);
    let index = service.index();
    for prefix in ["/one", "/two"] {
        let answer = client.repeat("GET", &index, &[&format!("x-forwarded-prefix: {prefix}")]);
        assert!(answer.text().contains(&format!("{prefix}/npm/")), "{answer:?}");
        assert!(answer.header("content-length").is_some(), "{answer:?}");
        assert!(!client.once("GET", &index, &[]).text().contains(&format!("{prefix}/npm/")));
    }
    assert_eq!(client.once("PURGE", &index, &[]).status, 200);
    assert!(!is_hit(&client.once("GET", &index, &["x-forwarded-prefix: /one"])));
}
