//! `deny`, `deny_file` and `min_age` stop a release at the mirror, and steer clients to the newest allowed one.
mod every_kind;
mod floating;
mod lists;
mod python;
pub(crate) mod registry;
mod settings;

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpStream;

use serde_json::Value;
use straightway_testing::http::Answer;
use straightway_testing::wait_until;

use self::registry::{DAY, JSON, Registry, SHORT, tarball, wheel};
use crate::origins::site::Site;
use crate::origins::{Origin, Reply};
use crate::own_packages::archives;

const WEEK: &str = "min_age = '7d'";
const OLD: &[&str] = &["1.0.0"];
const BOTH: &[&str] = &["1.0.0", "1.1.0"];

fn ask(site: &Site, path: &str, fields: &[(&str, &str)]) -> Answer {
    site.node.client().request("GET", path, fields, None).unwrap()
}

/// The versions that an npm client may choose from the form `accept`.
#[track_caller]
fn npm_versions(site: &Site, name: &str, accept: &str) -> Vec<String> {
    let page = ask(site, &format!("/npm/{name}"), &[("accept", accept)]);
    assert_eq!(page.status, 200, "{}", page.text());
    let page = page.json();
    let versions = page["versions"].as_object().unwrap();
    let mut tags = page["dist-tags"].as_object().unwrap().values();
    assert!(tags.all(|to| versions.contains_key(to.as_str().unwrap())), "{page}");
    versions.keys().cloned().collect()
}

/// Checks all four forms of the page of `demo`, and each of its files.
#[track_caller]
fn assert_offers(site: &Site, expected: &[&str]) {
    for accept in [SHORT, "*/*"] {
        assert_eq!(npm_versions(site, "demo", accept), expected, "{accept}");
    }
    let json = ask(site, "/pypi/simple/demo/", &[("accept", JSON)]).json();
    let html = ask(site, "/pypi/simple/demo/", &[]);
    for version in BOTH {
        let is_expected = expected.contains(version);
        let file = wheel("demo", version);
        let mut entries = json["files"].as_array().unwrap().iter();
        let entry = entries.find(|entry| entry["url"].as_str().unwrap().ends_with(&file)).unwrap();
        let link = html.text().split("<a ").find(|link| link.contains(&file)).unwrap();
        assert_eq!(
            [entry["yanked"].is_null(), !link.contains("data-yanked")],
            [is_expected; 2],
            "{entry} {link}"
        );
        assert_eq!(file_statuses(site, "demo", version), [if is_expected { 200 } else { 403 }; 2]);
    }
}

fn file_statuses(site: &Site, name: &str, version: &str) -> [u16; 2] {
    [format!("/npm{}", tarball(name, version)), format!("/pypi{}", wheel(name, version))]
        .map(|path| ask(site, &path, &[]).status)
}

/// The settings of one mirror of `kind`, which [`add_rules`] can extend.
fn route(kind: &str, service: &Origin, rules: &str) -> String {
    format!("[[route]]\nmirror = '{kind}'\norigin = '{}'\n{rules}\n# more rules\n", service.url())
}

/// The texts of the reasons of health that are about rules.
fn health_of_rules(site: &Site) -> Vec<String> {
    let stats: Value = serde_json::from_slice(&site.try_run(&["stat", "--json"]).stdout).unwrap();
    let reasons = stats["health"]["reasons"].as_array().unwrap().iter();
    reasons.filter(|it| it["kind"] == "rules").map(|it| it["text"].to_string()).collect()
}

fn add_rules(site: &Site, rules: &str) {
    site.edit_settings(|settings| settings.replace("# more rules", rules));
    site.run(&["reload"]);
}

#[test]
fn pages_and_files_follow_one_decision() {
    let registry = Registry::start();
    for (rules, expected) in [
        (WEEK, OLD),
        ("min_age = '7d'\nexcept = 'demo@1.1.0'", BOTH),
        ("min_age = '7d'\nexcept = 'demo@1.0.0'", OLD),
        ("deny = 'demo@1.1.0'\nexcept = 'demo'", OLD),
        ("deny = 'demo@1.0.1'", BOTH),
    ] {
        let site = Site::connected(&registry.routes(rules));
        let status = if expected == BOTH { 200 } else { 403 };
        assert_eq!(file_statuses(&site, "demo", "1.1.0"), [status; 2], "a lock skips the page");
        assert_offers(&site, expected);
    }
}

#[test]
fn a_reload_stops_what_is_stored_and_what_a_client_holds() {
    let registry = Registry::start();
    for rules in [WEEK, "deny = 'demo@1.1.0'"] {
        let site = Site::connected(&registry.routes(""));
        for _ in 0..3 {
            assert_offers(&site, BOTH);
        }
        let page = |etag: &str| ask(&site, "/npm/demo", &[("if-none-match", etag)]);
        let whole_etag = page("\"\"").header("etag").unwrap().to_owned();
        add_rules(&site, rules);
        let filtered = page(&whole_etag);
        assert_eq!(filtered.status, 200);
        assert_eq!(page(filtered.header("etag").unwrap()).status, 304);
        let short = ask(&site, "/npm/demo", &[("accept", SHORT)]);
        assert_ne!(short.header("etag"), filtered.header("etag"));
        assert_offers(&site, OLD);
    }
}

#[test]
fn the_rules_hold_in_an_outage_and_offline() {
    let mut registry = Registry::start();
    let mut site = Site::connected(&registry.routes("ttl = '1s'"));
    assert_offers(&site, BOTH);
    registry.origin.stop();
    site.run(&["purge", "--all", "--soft", "--yes"]);
    add_rules(&site, WEEK);
    assert_offers(&site, OLD);
    site.go_offline();
    assert_offers(&site, OLD);
}

#[test]
fn each_client_can_read_why_and_until_when() {
    let registry = Registry::start();
    registry.releases.lock()[1].time = Some("2990-01-01T12:00:00.5Z".to_owned());
    let site = Site::connected(&registry.routes(WEEK));
    let expected =
        "demo@1.1.0 until 2990-01-08T12:00:01Z, because it is too new: its rule min_age is 7d";
    let file = format!("/pypi{}", wheel("demo", "1.1.0"));
    let mut stream = TcpStream::connect(site.node.data).unwrap();
    write!(stream, "GET {file}.metadata HTTP/1.1\r\nhost: localhost\r\n\r\n").unwrap();
    let problem = ask(&site, &file, &[]);
    problem.assert_problem(403);
    assert_eq!(problem.header("cache-control"), Some("no-store"));
    for text in [
        BufReader::new(stream).lines().next().unwrap().unwrap(),
        problem.json()["detail"].to_string(),
        site.get("/npm/demo").json()["policyRestrictions"]["message"].to_string(),
        ask(&site, "/npm/demo", &[("user-agent", "pnpm/10.0.0")]).json()["dist-tags"].to_string(),
        site.get("/npm/demo/1.1.0").json()["error"].to_string(),
        site.get("/pypi/simple/demo/").text().to_owned(),
        String::from_utf8(site.try_run(&["warm", "pypi:demo==1.1.0"]).stderr).unwrap(),
        String::from_utf8(site.try_run(&["warm", "npm:demo@1.1.0"]).stderr).unwrap(),
        site.run(&["explain", &file]),
    ] {
        assert!(text.contains(expected), "{text}");
    }
    assert_eq!(ask(&site, "/npm/demo", &[]).json()["dist-tags"].as_object().unwrap().len(), 1);
    site.run(&["warm", "npm:demo", "pypi:demo"]);
    for file in [format!("/registry{}", tarball("demo", "1.0.0")), wheel("demo", "1.0.0")] {
        assert!(!registry.origin.asked(&file).is_empty(), "{:?}", registry.origin.lines());
    }
}

#[test]
fn no_other_path_leads_to_a_young_release() {
    let registry = Registry::start();
    let site = Site::connected(&registry.routes(WEEK));
    assert_eq!(site.get("/npm/demo/latest").json()["version"], "1.0.0");
    assert_eq!(site.get("/npm/-/package/demo/dist-tags").json()["latest"], "1.0.0");
    let file = tarball("demo", "1.1.0");
    for path in [
        format!("/npm{file}?write=true"),
        format!("/npm{file}/"),
        format!("/npm{file}?a=b"),
        format!("/npm/x/..{file}"),
        "/npm/demo/-/renamed.tgz".to_owned(),
        "/npm/files/demo-1.1.0.tgz".to_owned(),
        format!("/pypi/x/..{}", wheel("demo", "1.1.0")),
    ] {
        assert!(matches!(ask(&site, &path, &[]).status, 400 | 403), "{path}");
    }
    let with_body = site.node.client().request("GET", &format!("/npm{file}"), &[], Some(b"x"));
    assert_ne!(with_body.unwrap().status, 200);
    assert_eq!(registry.origin.count(|asked| asked.target.contains("1.1.0")), 0);
    assert_eq!(site.get(&format!("/npm{}", tarball("demo", "9.0.0"))).status, 404);
    ask(&site, "/npm/-/package/demo/dist-tags", &[("authorization", "Bearer publisher")]);
    assert_eq!(registry.origin.count(|asked| asked.target.ends_with("/dist-tags")), 1);
    let for_change = site.get("/npm/demo?write=true").json();
    assert!(for_change["versions"]["1.1.0"].is_object(), "npm deprecate would delete it");
}

#[test]
fn latest_moves_to_no_nightly() {
    let registry = Registry::start();
    registry.publish("demo", "1.0.1-nightly.1", Some(20 * DAY));
    registry.publish("demo", "2.0.0", Some(20 * DAY));
    registry.publish("demo", "1.2.0", Some(0));
    registry.publish("fresh", "0.1.0-nightly.1", Some(20 * DAY));
    registry.publish("fresh", "0.1.0", Some(0));
    registry.publish("new", "1.0.0", Some(0));
    let site = Site::connected(&registry.routes(WEEK));
    assert_eq!(site.get("/npm/demo").json()["dist-tags"]["latest"], "1.0.0");
    assert_eq!(site.get("/npm/fresh").json()["dist-tags"]["latest"], Value::Null);
    let all_young = site.get("/npm/new");
    assert!(all_young.status == 403 && all_young.text().contains("until"), "{}", all_young.text());
}

#[test]
fn a_stale_page_refuses_no_good_file() {
    let registry = Registry::start();
    let site = Site::connected(&registry.routes(WEEK));
    assert_offers(&site, OLD);
    registry.publish("demo", "1.0.1", Some(8 * DAY));
    assert_eq!(file_statuses(&site, "demo", "1.0.1"), [200; 2]);
}

#[test]
fn a_release_comes_of_age_without_a_new_page() {
    let registry = Registry::start();
    let site = Site::connected(&registry.routes(WEEK));
    registry.publish("demo", "1.0.1", Some(7 * DAY - 3));
    wait_until("it is listed", || npm_versions(&site, "demo", SHORT).len() == 2);
    assert_eq!(file_statuses(&site, "demo", "1.0.1"), [200; 2]);
    assert!(registry.origin.asked("/registry/demo").len() <= 2, "{:?}", registry.origin.lines());
}

#[test]
fn an_unknown_date_refuses_only_its_own_release() {
    let registry = Registry::start();
    registry.releases.lock()[1].time = None;
    registry.publish("demo", "1.2.0", Some(0));
    let site = Site::connected(&registry.routes(WEEK));
    assert_offers(&site, OLD);
    let refusal = site.get(&format!("/pypi{}", wheel("demo", "1.1.0")));
    assert!(refusal.text().contains("min_age") && refusal.text().contains("except"));
}

#[test]
fn a_failure_of_the_service_is_no_refusal() {
    let registry = Registry::start();
    let site = Site::connected(&registry.routes(WEEK));
    for status in [503, 401] {
        registry.origin.otherwise(move |_| Reply::status(status));
        assert_eq!(file_statuses(&site, &format!("demo{status}"), "1.0.0"), [status; 2]);
    }
}

#[test]
fn the_short_document_gives_no_false_dates_while_the_long_one_fails() {
    let registry = Registry::start();
    let site = Site::connected(&registry.routes(""));
    assert_eq!(npm_versions(&site, "demo", SHORT), BOTH);
    registry.origin.otherwise(|_| Reply::status(503));
    add_rules(&site, WEEK);
    for accept in [SHORT, "*/*"] {
        assert_eq!(ask(&site, "/npm/demo", &[("accept", accept)]).status, 503, "{accept}");
    }
    assert_eq!(site.get(&format!("/npm{}", tarball("demo", "1.0.0"))).status, 503);
}

#[test]
fn a_lock_finds_the_dates_of_an_index_in_a_folder() {
    let service = Origin::answering(|asked| match &*asked.target {
        "/cpu/demo/" => Reply::ok(
            r#"<a href="../demo-1.0.tar.gz" data-upload-time="2020-01-01T00:00:00Z">a</a>"#,
        )
        .with("content-type: text/html"),
        "/cpu/demo-1.0.tar.gz" => Reply::ok("archive"),
        _ => Reply::status(404),
    });
    let route = format!("[[route]]\nmirror = 'pypi'\norigin = '{}'\n{WEEK}", service.url());
    assert_eq!(Site::connected(&route).get("/pypi/cpu/demo-1.0.tar.gz").status, 200);
}

#[test]
fn the_long_document_is_fetched_only_for_a_package_that_has_changed_lately() {
    let registry = Registry::start();
    registry.publish("quiet", "1.0.0", Some(30 * DAY));
    let site = Site::connected(&registry.routes(WEEK));
    for (name, documents) in [("quiet", 1), ("demo", 2)] {
        for _ in 0..3 {
            assert_eq!(npm_versions(&site, name, SHORT), OLD);
            assert_eq!(ask(&site, &format!("/npm{}", tarball(name, "1.0.0")), &[]).status, 200);
        }
        assert_eq!(registry.origin.asked(&format!("/registry/{name}")).len(), documents, "{name}");
    }
}

#[test]
fn an_exception_does_not_lose_the_binaries_in_silence() {
    let registry = Registry::start();
    registry.releases.lock()[1].binary = Some("demo-linux");
    let site = Site::connected(&registry.routes("min_age = '7d'\nexcept = ['demo']"));
    let file = format!("/npm{}", tarball("demo", "1.1.0"));
    assert!(site.get(&file).text().contains("optional dependency demo-linux"));
    assert_eq!(npm_versions(&site, "demo", SHORT), OLD);
    site.edit_settings(|settings| settings.replace("['demo']", "['demo*']"));
    site.run(&["reload"]);
    assert_offers(&site, BOTH);
}

#[test]
fn the_age_spares_kept_and_own_versions_and_a_denial_does_not() {
    let registry = Registry::start();
    let site = Site::connected(&registry.routes("own_names = 'acme'"));
    site.run(&["warm", "--keep", "forever", "npm:demo", "pypi:demo"]);
    let folder = tempfile::tempdir().unwrap();
    for version in BOTH {
        let (name, bytes) = archives::tarball("acme", version, b"");
        std::fs::write(folder.path().join(&name), bytes).unwrap();
        site.run(&["import", folder.path().join(name).to_str().unwrap()]);
    }
    let other = Site::offline(&registry.routes(WEEK));
    other.run(&["import", &site.export(&["--kept"])]);
    assert_eq!(npm_versions(&other, "demo", SHORT), ["1.1.0"]);
    assert_eq!(other.get(&format!("/npm{}", tarball("demo", "1.1.0"))).status, 200);
    add_rules(&site, "min_age = '7d'\n# more rules");
    assert_offers(&site, BOTH);
    assert_eq!(npm_versions(&site, "acme", SHORT), BOTH);
    add_rules(&site, "deny = ['*@1.1.0']");
    assert_offers(&site, OLD);
    assert_eq!(npm_versions(&site, "acme", SHORT), OLD);
    assert_eq!(site.get(&format!("/npm{}", tarball("acme", "1.1.0"))).status, 403);
    site.edit_settings(|settings| settings.replace("*@1.1.0", "other"));
    site.run(&["reload"]);
    site.run(&["verify", "npm:demo@1.1.0", "npm:acme@1.1.0"]);
}

#[test]
fn health_names_an_index_without_dates_until_the_rules_spare_it() {
    let registry = Registry::start();
    registry.publish("undated", "1.0.0", None);
    registry.publish("demo", "1.0.1", None);
    for path in ["/pypi/simple/undated/", &format!("/pypi{}", wheel("undated", "1.0.0"))] {
        let site = Site::connected(&registry.routes(WEEK));
        site.get("/pypi/simple/demo/");
        assert_eq!(health_of_rules(&site), [""; 0], "one release without a date");
        site.get(path);
        let reasons = health_of_rules(&site);
        assert!(
            reasons[0].contains("pypi states no dates") && !reasons[0].contains("undated"),
            "{reasons:?}"
        );
        assert!(site.log().contains("simple/undated/"));
        add_rules(&site, "except = 'undated'");
        assert_eq!(site.get(path).status, 200);
        assert_eq!(health_of_rules(&site), [""; 0]);
    }
}

#[test]
fn a_cut_readme_and_a_wide_field_block_no_package() {
    let users =
        (0..200_000).map(|number| format!(r#""{number}":true"#)).collect::<Vec<_>>().join(",");
    let long_list = "0,".repeat(5 << 20);
    for fields in [
        br#""readme":"cut at \ud83d","users":{"\udc00":true}"#.to_vec(),
        b"\"readme\":\"cut at \xf0\x9f\"".to_vec(),
        format!(r#""users":{{{users}}}"#).into_bytes(),
        format!(r#""config":{{"list":[{long_list}0]}}"#).into_bytes(),
        users.into_bytes(),
    ] {
        let versions = BOTH.iter().map(|it| {
            format!(
                r#""{it}":{{"deprecated":"\ud83d","dist":{{"tarball":"{}"}}}}"#,
                tarball("demo", it)
            )
        });
        let rest = format!(
            r#","name":"demo","time":{{"1.0.0":"2020-01-01","1.1.0":"2990-01-01"}},"dist-tags":{{"latest":"1.1.0"}},"versions":{{{}}}}}"#,
            versions.collect::<Vec<_>>().join(",")
        );
        let document = [b"{", &fields[..], rest.as_bytes()].concat();
        let service = Origin::answering(move |asked| match &*asked.target {
            "/demo" => Reply::ok(document.clone()).with("content-type: application/json"),
            _ => Reply::ok("archive"),
        });
        let site = Site::connected(&route("npm", &service, WEEK));
        site.run(&["warm", "--keep", "forever", "npm:demo"]);
        let page = site.get("/npm/demo");
        let text = page.text();
        assert_eq!(page.status, 200, "{text}");
        assert!(text.contains(r#""latest":"1.0.0""#) && text.contains(r#""name":"demo""#));
        assert!(text.contains("demo-1.0.0.tgz") && !text.contains("demo-1.1.0.tgz"));
    }
}
