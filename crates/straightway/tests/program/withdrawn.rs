//! A version that its service has withdrawn is named, and only clients that pin it get it.
use std::sync::atomic::{AtomicUsize, Ordering};

use serde_json::{Value, json};
use straightway_testing::http::Client;

use crate::origins::site::Site;
use crate::origins::{Asked, Origin, Reply};
use crate::version_rules::registry::{JSON, Registry, Release, SHORT, tarball, wheel};

const NAMES: [&str; 2] = ["npm:demo@1.1.0", "pypi:demo@1.1.0"];
const LOGIN: &str = "Bearer full";
const PAGES: [&str; 2] = ["/npm/demo", "/pypi/simple/demo/"];

fn start() -> (Registry, Site) {
    let registry = Registry::start();
    let site = Site::connected(&registry.routes(""));
    (registry, site)
}

/// A client has pulled 1.1.0.
fn start_with_stored(is_kept: bool) -> (Registry, Site) {
    let (registry, site) = start();
    assert_passed_over(&site, false);
    if is_kept {
        keep(&site, &NAMES);
    }
    (registry, site)
}

fn keep(site: &Site, names: &[&str]) {
    site.run(&[&["warm", "--keep", "forever"], names].concat());
}

fn withdraw(registry: &Registry) -> Release {
    registry.releases.lock().pop().unwrap()
}

fn expire(site: &Site) {
    site.run(&["purge", "--all", "--soft"]);
}

fn page(site: &Site, path: &str, fields: &[(&str, &str)]) -> String {
    let answer = site.node.client().request("GET", path, fields, None).unwrap();
    assert_eq!(answer.status, 200, "{path}: {}", answer.text());
    answer.text().to_owned()
}

fn refresh_pages(site: &Site, fields: &[(&str, &str)]) {
    expire(site);
    for path in PAGES {
        site.node.client().request("GET", path, fields, None).unwrap();
    }
}

/// Checks that each form of both pages lists 1.1.0, and whether it steers clients past it.
#[track_caller]
fn assert_passed_over(site: &Site, expected: bool) {
    for accept in [SHORT, "*/*"] {
        let npm: Value = page(site, PAGES[0], &[("accept", accept)]).parse().unwrap();
        assert_eq!(npm["dist-tags"]["latest"], if expected { "1.0.0" } else { "1.1.0" }, "{npm}");
        assert_eq!(npm["versions"]["1.1.0"]["deprecated"].is_string(), expected, "{npm}");
    }
    for accept in [JSON, "text/html"] {
        let python = page(site, PAGES[1], &[("accept", accept)]);
        assert!(python.contains("demo-1.1.0-"), "{python}");
        assert_eq!(python.matches("yanked").count(), usize::from(expected), "{python}");
    }
    pull(site, "1.1.0");
}

fn pull(site: &Site, version: &str) {
    page(site, &format!("/npm{}", tarball("demo", version)), &[]);
    page(site, &format!("/pypi{}", wheel("demo", version)), &[]);
}

fn named(site: &Site) -> Vec<String> {
    let mut names = Vec::new();
    for kind in ["npm:", "pypi:"] {
        let rows: Value = site.run(&["ls", kind, "--json"]).parse().unwrap();
        let withdrawn = rows.as_array().unwrap().iter().filter(|row| row["withdrawn"] == true);
        names.extend(withdrawn.map(|row| row["versioned_name"].as_str().unwrap().to_owned()));
    }
    names
}

#[test]
fn a_kept_version_is_passed_over_everywhere_until_it_comes_back() {
    let (mut registry, mut site) = start();
    keep(&site, &[&NAMES[..], &["npm:demo@1.0.0", "pypi:demo@1.0.0"]].concat());
    let other = Site::offline(&registry.routes(""));
    let first = site.export(&["--kept"]);
    let earlier = format!("{first}.earlier");
    std::fs::rename(first, &earlier).unwrap();
    other.run(&["import", &earlier, "--keep", "forever"]);
    let update = || other.run(&["import", &site.export(&["--kept", "--since", &earlier])]);
    assert_passed_over(&other, false);

    let release = withdraw(&registry);
    expire(&site);
    assert_passed_over(&site, true);
    assert_eq!(named(&site), NAMES);
    assert!(site.run(&["ls", "npm:"]).contains("withdrawn"));
    assert!(site.run(&["stat", NAMES[1]]).contains("withdrawn"));
    for name in NAMES {
        let log = site.log();
        let warnings = log.lines().filter(|it| it.contains("withdrawn") && it.contains(name));
        assert_eq!(warnings.count(), 1, "{log}");
    }
    keep(&site, &NAMES);
    update();
    assert_passed_over(&other, true);
    assert_eq!(named(&other), NAMES);

    registry.origin.stop();
    site.kill_and_start();
    expire(&site);
    assert_passed_over(&site, true);

    registry.releases.lock().push(release);
    registry.origin.resume();
    site.restart();
    expire(&site);
    assert_passed_over(&site, false);
    assert!(named(&site).is_empty());
    let import = other.try_run(&["import", &site.export(&["--kept", "--since", &earlier])]);
    assert!(String::from_utf8(import.stderr).unwrap().contains("that were withdrawn"));
    assert_passed_over(&other, false);
}

#[test]
fn one_form_of_the_page_is_enough_for_an_outage() {
    let (registry, mut site) = start();
    keep(&site, &NAMES);
    pull(&site, "1.0.0");
    assert_passed_over(&site, false);
    withdraw(&registry);
    refresh_pages(&site, &[("authorization", "Bearer any")]);
    assert_eq!(named(&site), NAMES);
    registry.origin.otherwise(|_| Reply::status(503));
    assert_passed_over(&site, true);
    site.go_offline();
    assert_passed_over(&site, true);
}

#[test]
fn an_unkept_version_is_named_and_a_bundle_says_so() {
    let (registry, site) = start();
    site.run(&["warm", NAMES[0], NAMES[1], "npm:demo@1.0.0", "pypi:demo@1.0.0"]);
    refresh_pages(&site, &[]);
    assert!(named(&site).is_empty());
    withdraw(&registry);
    refresh_pages(&site, &[]);
    assert_eq!(named(&site), NAMES);
    assert!(site.log().contains("has withdrawn a stored version"));
    let other = Site::offline(&registry.routes(""));
    other.run(&["import", &site.export(&["npm:", "pypi:"])]);
    assert_passed_over(&other, true);
}

#[test]
fn a_package_that_is_gone_is_withdrawn() {
    for is_kept in [true, false] {
        let (registry, site) = start_with_stored(is_kept);
        registry.releases.lock().clear();
        refresh_pages(&site, &[]);
        assert_eq!(named(&site), NAMES, "kept: {is_kept}");
        if is_kept {
            assert_passed_over(&site, true);
        }
    }
}

#[test]
fn a_404_that_a_failure_has_left_unconfirmed_counts_the_next_time() {
    for fields in [&[][..], &[("authorization", LOGIN)]] {
        let (registry, site) = start_with_stored(true);
        page(&site, PAGES[0], fields);
        let request_count = AtomicUsize::new(0);
        registry.origin.decides("/registry/demo", move |asked| {
            // For a client with a login, the node also renews the public page in the background.
            let is_confirmation = asked.field("straightway-background").is_none()
                && request_count.fetch_add(1, Ordering::SeqCst) == 1;
            Reply::status(if is_confirmation { 503 } else { 404 })
        });
        refresh_pages(&site, fields);
        assert!(named(&site).is_empty(), "{fields:?}");
        refresh_pages(&site, fields);
        assert_eq!(named(&site), NAMES[..1], "{fields:?}");
    }
}

#[test]
fn other_causes_of_a_missing_version_are_no_withdrawal() {
    let restricted =
        json!({ "versions": {}, "policyRestrictions": { "versions": { "1.1.0": {} } } });
    let answers = [
        (503, String::new()),
        (403, String::new()),
        (200, "<a href=\"/sign-in\">sign in</a>".to_owned()),
        (200, restricted.to_string()),
    ];
    for is_kept in [true, false] {
        let (registry, site) = start_with_stored(is_kept);
        for (status, body) in answers.clone() {
            registry.origin.otherwise(move |_| Reply::ok(body.clone()).with_status(status));
            refresh_pages(&site, &[]);
            assert!(named(&site).is_empty(), "{status}, kept: {is_kept}");
        }
        let (registry, site) = start_with_stored(is_kept);
        let public = site.get("/npm/demo").text().to_owned();
        registry.origin.otherwise(move |asked| match asked.field("authorization") {
            Some(_) => Reply::ok(r#"{"versions": {}, "files": []}"#)
                .with("content-type: application/json")
                .with("cache-control: max-age=300"),
            None => Reply::ok(public.clone()).with("content-type: application/json"),
        });
        refresh_pages(&site, &[("authorization", "Bearer sees-less")]);
        assert!(named(&site).is_empty(), "a login, kept: {is_kept}");
    }
}

#[test]
fn what_a_backup_origin_lacks_is_not_withdrawn() {
    for release_count in [1, 0] {
        let [mut first, backup] = [(); 2].map(|()| Registry::start());
        backup.releases.lock().truncate(release_count);
        let route = |kind, path| {
            let origins = [&first, &backup].map(|registry| registry.origin.url() + path);
            format!("[[route]]\nmirror = '{kind}'\norigin = {origins:?}\n")
        };
        let site = Site::connected(&(route("npm", "/registry/") + &route("pypi", "/simple/")));
        assert_passed_over(&site, false);
        keep(&site, &NAMES);
        first.origin.stop();
        refresh_pages(&site, &[]);
        // The second request finds the backup's page in the cache.
        for path in PAGES {
            page(&site, path, &[]);
        }
        assert_eq!(named(&site), [""; 0], "the backup has {release_count} releases");
        assert!(!site.log().contains("withdrawn"));
    }
}

#[test]
fn no_client_withdraws_a_version_by_asking_for_another_path() {
    for is_kept in [true, false] {
        let (registry, site) = start_with_stored(is_kept);
        registry.origin.otherwise(|_| Reply::status(404).with("cache-control: max-age=300"));
        for path in [
            "/npm/demo/index.html",
            "/npm/demo?a",
            "/pypi/simple/demo/index.html",
            "/pypi/simple/demo/?a",
            "/pypi/other/simple/demo/",
        ] {
            site.get(path);
        }
        assert!(named(&site).is_empty(), "kept: {is_kept}");
    }
}

#[test]
fn a_page_from_before_the_release_is_no_withdrawal() {
    let (registry, site) = start();
    let release = withdraw(&registry);
    for path in PAGES {
        site.get(path);
    }
    registry.releases.lock().push(release);
    keep(&site, &[NAMES[0]]);
    page(&site, &format!("/pypi{}", wheel("demo", "1.1.0")), &[]);
    let npm = site.get(PAGES[0]).json();
    assert!(npm["versions"]["1.1.0"].is_object() && !npm.to_string().contains("deprecated"));
    assert!(named(&site).is_empty());
}

#[test]
fn an_imported_version_that_the_service_never_had_is_not_withdrawn() {
    let (registry, first) = start();
    keep(&first, &NAMES);
    withdraw(&registry);
    let site = Site::connected(&registry.routes(""));
    site.run(&["import", &first.export(&["--kept"]), "--keep", "forever"]);
    for path in PAGES {
        let text = page(&site, path, &[]);
        assert!(text.contains("1.1.0") && !text.contains("withdrawn"), "{text}");
    }
    assert!(named(&site).is_empty());
}

#[test]
fn a_private_version_is_withdrawn_for_the_login_that_had_it() {
    let document = |versions: Value| {
        let page = json!({ "name": "demo", "versions": versions }).to_string();
        Reply::ok(page).with("content-type: application/json").with("cache-control: max-age=300")
    };
    let private = move |is_listed: bool| {
        move |asked: &Asked| match asked.field("authorization") {
            None => Reply::status(401),
            Some(_) if asked.target.contains("/-/") => Reply::ok("archive"),
            Some(LOGIN) if is_listed => {
                let file = tarball("demo", "1.1.0");
                let link = format!("http://{}{file}", asked.field("host").unwrap());
                document(json!({ "1.1.0": { "version": "1.1.0", "dist": { "tarball": link } } }))
            }
            Some(_) => document(json!({})),
        }
    };
    let origin = Origin::answering(private(true));
    let site = Site::connected(&format!("[[route]]\nmirror = 'npm'\norigin = '{}'", origin.url()));
    let paths = [PAGES[0].to_owned(), format!("/npm{}", tarball("demo", "1.1.0"))];
    for path in &paths {
        page(&site, path, &[("authorization", LOGIN)]);
    }
    let files = paths.map(|path| json!({ "path": path }));
    let keeps = json!({ "keeps": [{ "name": NAMES[0], "forever": true, "files": files }] });
    let mut admin = Client::connect(site.node.admin).unwrap();
    let answer = admin.request("POST", "/api/keeps", &[], Some(keeps.to_string().as_bytes()));
    assert_eq!(answer.unwrap().status, 200);
    let is_named = |login| {
        expire(&site);
        page(&site, PAGES[0], &[("authorization", login)]);
        site.run(&["ls", "npm:"]).contains("withdrawn")
    };
    assert!(!is_named("Bearer less"));
    // A 404 may mean a revoked login, so a second one would confirm nothing.
    origin.otherwise(|_| Reply::status(404));
    let page_requests = || origin.count(|asked| asked.field("authorization") == Some(LOGIN));
    let requests_before = page_requests();
    assert!(!is_named(LOGIN));
    assert_eq!(page_requests(), requests_before + 1);
    origin.otherwise(private(false));
    assert!(is_named(LOGIN));
}
