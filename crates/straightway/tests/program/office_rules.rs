//! The rules hold for a repository's former name and at an office, whose clients read the reasons of their centre.
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use serde_json::json;
use straightway_testing::http::Answer;

use crate::origins::kinds::sha256;
use crate::origins::s3::S3Client;
use crate::origins::site::Site;
use crate::origins::{Asked, Origin, Reply};
use crate::version_rules::registry::{JSON, Registry, SHORT, tarball, wheel};

const COMMIT: &str = "1111111111111111111111111111111111111111";
const WEIGHTS: &str = "weights";
const DENY: &str = "deny = 'acme/present'";
const REASON: &str = "does not serve acme/present, because its rule deny has acme/present";
const WEEK: &str = "min_age = '7d'";

/// A hub with one model, which answers to every name.
struct Hub {
    origin: Origin,
    /// Whether it redirects `acme/former` to `acme/present`.
    is_renamed: Arc<AtomicBool>,
}

impl Hub {
    fn start() -> Self {
        let is_renamed = Arc::new(AtomicBool::new(true));
        let shared = is_renamed.clone();
        let origin = Origin::answering(move |asked| {
            if shared.load(Ordering::Relaxed) && asked.target.contains("/former") {
                let target = asked.target.replace("/former", "/present");
                return Reply::status(307).with(format!("location: {target}"));
            }
            model(asked)
        });
        Self { origin, is_renamed }
    }
}

fn model(asked: &Asked) -> Reply {
    let oid = sha256(WEIGHTS.as_bytes());
    let size = WEIGHTS.len();
    let document = match &asked.target {
        target if target.contains("/resolve/") => {
            return Reply::ok(WEIGHTS)
                .with(format!("x-repo-commit: {COMMIT}"))
                .with(format!("x-linked-etag: \"{oid}\""))
                .with(format!("x-linked-size: {size}"))
                .with(format!("etag: \"{oid}\""));
        }
        target if target.contains("/tree/") => {
            let lfs = json!({ "oid": oid, "size": size });
            json!([{ "type": "file", "path": "a.bin", "size": size, "oid": COMMIT, "lfs": lfs }])
        }
        target => {
            let id = if target.contains("/former") { "acme/former" } else { "acme/present" };
            json!({ "id": id, "sha": COMMIT, "siblings": [{ "rfilename": "a.bin" }] })
        }
    };
    Reply::ok(document.to_string()).with("content-type: application/json")
}

fn hub_route(origin: &str) -> String {
    format!("s3 = '127.0.0.1:0'\n[[route]]\nmirror = 'huggingface'\norigin = '{origin}'\n# rules\n")
}

fn hub_office(centre: &Site) -> Site {
    Site::connected(&hub_route(&format!("http://{}/huggingface", centre.node.data)))
}

/// Replaces the rules of a site with one route.
fn set_rules(site: &Site, rules: &str) {
    site.edit_settings(|all| format!("{}# rules\n{rules}\n", all.split("# rules").next().unwrap()));
    site.run(&["reload"]);
}

fn ask(site: &Site, path: &str, fields: &[(&str, &str)]) -> Answer {
    site.node.client().request("GET", path, fields, None).unwrap()
}

fn file(site: &Site, revision: &str) -> Answer {
    site.get(&format!("/huggingface/acme/former/resolve/{revision}/a.bin"))
}

#[track_caller]
fn assert_served(site: &Site) {
    for revision in ["main", COMMIT] {
        assert_eq!(file(site, revision).text(), WEIGHTS);
    }
    assert_eq!(S3Client::anonymous(&site.node).read("acme/former/a.bin"), WEIGHTS);
}

#[track_caller]
fn assert_denied(site: &Site) {
    for path in [
        "acme/former/resolve/main/a.bin",
        &format!("acme/former/resolve/{COMMIT}/a.bin"),
        "api/models/acme/former/tree/main",
        "api/models/acme/former/xet-read-token/main",
        &format!("acme/former/info/lfs/objects/{}/{}", sha256(WEIGHTS.as_bytes()), WEIGHTS.len()),
    ] {
        let answer = ask(site, &format!("/huggingface/{path}"), &[]);
        assert_eq!(answer.status, 403, "{path}: {}", answer.text());
        let message = answer.header("x-error-message").unwrap();
        assert!(message.contains(REASON) && answer.text().contains("deny"), "{path}: {message}");
    }
    let s3 = S3Client::anonymous(&site.node);
    assert_eq!(s3.read("acme/former/a.bin"), "AccessDenied");
    assert_eq!(s3.list("acme/former/"), ["AccessDenied"]);
}

#[test]
fn a_former_name_is_refused_with_the_reason_whichever_tier_has_the_rule() {
    let hub = Hub::start();
    let centre = Site::connected(&hub_route(&hub.origin.url()));
    let office = hub_office(&centre);
    let object = json!({ "oid": sha256(WEIGHTS.as_bytes()), "size": WEIGHTS.len() });
    let batch = json!({ "operation": "download", "objects": [object] }).to_string();
    for ruler in [&centre, &office] {
        set_rules(ruler, DENY);
        for site in [&office, ruler] {
            assert_denied(site);
            let path = "/huggingface/acme/former.git/info/lfs/objects/batch";
            let answer = site.node.client().request("POST", path, &[], Some(batch.as_bytes()));
            let answer = answer.unwrap();
            assert!(answer.status == 403 && answer.text().contains(REASON), "{}", answer.text());
        }
        set_rules(ruler, "");
    }
    assert_served(&office);
}

#[test]
fn a_denial_covers_what_is_stored_under_a_former_name_and_removes_nothing() {
    for (is_office, is_kept) in [(false, false), (false, true), (true, false)] {
        let mut hub = Hub::start();
        let centre = Site::connected(&hub_route(&hub.origin.url()));
        let mut site = if is_office {
            hub_office(&centre)
        } else {
            Site::connected(&hub_route(&hub.origin.url()))
        };
        if is_kept {
            site.run(&["warm", "huggingface:acme/former", "--keep", "forever"]);
        }
        for _ in 0..3 {
            assert_served(&site);
        }
        set_rules(&site, DENY);
        assert_denied(&site);
        site.run(&["purge", "--all", "--soft", "--yes"]);
        assert_denied(&site);
        hub.origin.stop();
        drop(centre);
        assert_denied(&site);
        site.go_offline();
        assert_denied(&site);
        set_rules(&site, "");
        assert_served(&site);
    }
}

#[test]
fn an_import_under_a_former_name_is_denied_offline_and_at_an_office() {
    let hub = Hub::start();
    let source = Site::connected(&hub_route(&hub.origin.url()));
    source.run(&["warm", "huggingface:acme/former"]);
    let centre = Site::offline(&hub_route(&hub.origin.url()));
    centre.run(&["import", &source.export(&["huggingface:acme/former"])]);
    let office = hub_office(&centre);
    for site in [&office, &centre] {
        assert_served(site);
        set_rules(site, DENY);
        assert_denied(site);
    }
}

#[test]
fn the_node_follows_a_renaming_and_a_new_use_of_the_name() {
    let hub = Hub::start();
    hub.is_renamed.store(false, Ordering::Relaxed);
    let site = Site::connected(&hub_route(&hub.origin.url()));
    assert_served(&site);
    hub.is_renamed.store(true, Ordering::Relaxed);
    assert_eq!(file(&site, "other").status, 200);
    set_rules(&site, DENY);
    assert_denied(&site);
    hub.is_renamed.store(false, Ordering::Relaxed);
    assert_eq!(file(&site, "new").status, 200);
    assert_eq!(file(&site, COMMIT).status, 200);
}

fn package_office(centre: &Site, rules: &str) -> Site {
    let url = format!("http://{}", centre.node.data);
    let route = |kind, path| {
        format!("[[route]]\nmirror = '{kind}'\norigin = '{url}/{kind}/{path}'\n{rules}\n")
    };
    Site::connected(&(route("npm", "") + &route("pypi", "simple/")))
}

/// The status line and the body.
fn raw_answer(site: &Site, method: &str, path: &str, fields: &str) -> (String, String) {
    let mut stream = TcpStream::connect(site.node.data).unwrap();
    write!(
        stream,
        "{method} {path} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n{fields}\r\n"
    )
    .unwrap();
    let mut text = String::new();
    stream.read_to_string(&mut text).unwrap();
    let (head, body) = text.split_once("\r\n\r\n").unwrap();
    (head.lines().next().unwrap().to_owned(), body.to_owned())
}

#[test]
fn an_office_passes_on_the_refusal_of_its_centre_and_does_not_remember_it() {
    let registry = Registry::start();
    let files =
        [format!("/npm{}", tarball("demo", "1.0.0")), format!("/pypi{}", wheel("demo", "1.0.0"))];
    let paths = [&*files[0], &*files[1], "/npm/demo", "/npm/demo/1.0.0", "/pypi/simple/demo/"];
    for office_rules in ["", WEEK] {
        let centre = Site::connected(&registry.routes("deny = 'demo'"));
        let mut office = package_office(&centre, office_rules);
        for path in paths {
            for (method, fields) in
                [("GET", ""), ("HEAD", ""), ("GET", "authorization: Bearer a\r\n")]
            {
                let expected = raw_answer(&centre, method, path, fields);
                assert!(expected.0.contains("403 Forbidden: this mirror"), "{expected:?}");
                assert_eq!(raw_answer(&office, method, path, fields), expected, "{method} {path}");
            }
        }
        office.go_offline();
        for path in paths {
            assert!(!ask(&office, path, &[]).text().contains("rule deny"), "{path} {office_rules}");
        }
        office.edit_settings(|settings| settings.replace("offline = true", ""));
        office.restart();
        assert_eq!(ask(&office, paths[0], &[]).status, 403);
        centre.edit_settings(|settings| settings.replace("deny = 'demo'", ""));
        centre.run(&["reload"]);
        for path in paths {
            assert_eq!(ask(&office, path, &[]).status, 200, "{path} {office_rules}");
        }
    }
}

/// The versions that the pages of npm and Python offer, in each of their forms.
fn offered(site: &Site) -> [Vec<&'static str>; 4] {
    [
        ("/npm/demo", SHORT),
        ("/npm/demo", "*/*"),
        ("/pypi/simple/demo/", JSON),
        ("/pypi/simple/demo/", "text/html"),
    ]
    .map(|(path, accept)| {
        let page = ask(site, path, &[("accept", accept)]);
        assert_eq!(page.status, 200, "{}", page.text());
        let is_offered = |version: &&str| {
            if path == "/npm/demo" {
                return page.json()["versions"].get(*version).is_some();
            }
            let file = wheel("demo", version);
            let entries: Vec<String> = if accept == JSON {
                page.json()["files"].as_array().unwrap().iter().map(ToString::to_string).collect()
            } else {
                page.text().split("<a ").map(str::to_owned).collect()
            };
            entries.iter().any(|entry| entry.contains(&file) && !entry.contains("yanked"))
        };
        ["0.9.0", "1.0.0", "1.1.0"].into_iter().filter(is_offered).collect()
    })
}

#[test]
fn the_pages_of_an_office_follow_the_rules_of_both_tiers() {
    let registry = Registry::start();
    registry.publish("demo", "0.9.0", Some(100 * 86_400));
    let deny = "deny = 'demo@1.0.0'";
    for (centre_rules, office_rules, refused, left) in [
        (WEEK, "", "1.1.0", &["0.9.0", "1.0.0"][..]),
        (WEEK, deny, "1.1.0", &["0.9.0"]),
        (deny, WEEK, "1.0.0", &["0.9.0"]),
    ] {
        let centre = Site::connected(&registry.routes(centre_rules));
        let office = package_office(&centre, office_rules);
        assert_eq!(offered(&office), [left; 4], "{centre_rules} {office_rules}");
        for path in [
            format!("/pypi{}", wheel("demo", refused)),
            format!("/npm{}", tarball("demo", refused)),
        ] {
            assert_eq!(
                raw_answer(&office, "GET", &path, ""),
                raw_answer(&centre, "GET", &path, "")
            );
        }
        centre.edit_settings(|settings| settings.replace(centre_rules, ""));
        centre.run(&["reload"]);
        office.run(&["purge", "--all", "--soft", "--yes"]);
        assert!(offered(&office).iter().all(|versions| versions.contains(&refused)));
    }
}
