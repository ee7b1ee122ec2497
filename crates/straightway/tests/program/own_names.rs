//! The service is never asked for a reserved name, and clients get only the versions that the team has imported under it.
use std::fs;
use std::process::Output;
use std::thread::scope;

use serde_json::{Value, json};
use straightway_testing::wait_until;

use crate::origins::releases::{Release, Services, Source};
use crate::origins::site::Site;
use crate::origins::{Origin, Reply};
use crate::own_packages::archives::{tarball, wheel};
use crate::process::Client;

const ANY: &str = "py3-none-any";

type Archive = (String, Vec<u8>);

/// Reserves the names that begin with `acme` at each route.
pub(crate) fn reserving(routes: &str) -> String {
    let routes = routes.replace('"', "'");
    let rules_for = |kind| match kind {
        "npm" => "own_names = ['acme*', '@acme/*']\n",
        "pypi" => "own_names = ['acme*']\n",
        _ => "own_names = ['org/acme*']\n",
    };
    ["npm", "pypi", "docker", "huggingface"].into_iter().fold(routes, |routes, kind| {
        let line = format!("mirror = '{kind}'\n");
        routes.replace(&line, &(line.clone() + rules_for(kind)))
    })
}

fn reserve(site: &Site) {
    site.edit_settings(reserving);
    site.run(&["reload"]);
}

fn try_import(site: &Site, archives: &[&Archive]) -> Output {
    let folder = tempfile::tempdir().unwrap();
    let mut command = site.command(&["import"]);
    for (name, bytes) in archives {
        fs::write(folder.path().join(name), bytes).unwrap();
        command.arg(folder.path().join(name));
    }
    command.output().unwrap()
}

#[track_caller]
pub(crate) fn import(site: &Site, archives: &[&Archive]) {
    let output = try_import(site, archives);
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

#[track_caller]
fn assert_refused(output: &Output, advice: &str) {
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && error.contains(advice), "{error}");
}

pub(crate) fn wheel_path((name, _): &Archive) -> String {
    format!("/pypi/packages/{name}")
}

pub(crate) fn tarball_path((name, _): &Archive) -> String {
    format!("/npm/acme/-/{name}")
}

/// Exports an image from a site that does not reserve its name.
pub(crate) fn built_image() -> (Release, Vec<u8>) {
    let services = Services::start();
    let builder = Site::connected(&services.routes());
    services.publish(Source::Registry, "acme");
    // It has a signature and a referrer.
    let image = services.publish(Source::Registry, "acme");
    builder.warm(&image.artifact(), &[]);
    let bundle = fs::read(builder.export(&[&image.artifact()])).unwrap();
    (image, bundle)
}

/// Damages the files at these paths, so that the node drops them.
pub(crate) fn lose(site: &mut Site, files: &[(&str, &[u8])]) {
    site.restart_with_cache(|cache| {
        for (_, bytes) in files {
            for offset in memchr::memmem::find_iter(cache, bytes).collect::<Vec<_>>() {
                cache[offset] ^= 1;
            }
        }
    });
    for (path, _) in files {
        wait_until("the file is dropped", || {
            site.client().get(path).is_ok_and(|answer| answer.status != 200)
        });
    }
}

fn reasons(site: &Site) -> String {
    site.node.stats()["health"]["reasons"].to_string()
}

#[test]
fn no_spelling_of_a_reserved_name_reaches_the_service() {
    let service = Origin::answering(|_| Reply::ok("{}"));
    let route =
        |kind| format!("[[route]]\nmirror = '{kind}'\norigin = '{}/{kind}/'\n", service.url());
    let site =
        Site::connected(&reserving(&["npm", "pypi", "docker", "huggingface"].map(route).concat()));
    let digest = format!("sha256:{}", "0".repeat(64));
    for path in [
        "/pypi/simple/acme-tools/",
        "/pypi/simple/Acme_Tools",
        "/pypi/simple/%61cme.tools/index.html",
        "/pypi/pypi/acme/json",
        "/pypi/packages/ab/ACME-1.0-py3-none-any.whl",
        "/pypi/packages/acme-1.0.tar.gz.metadata",
        "/pypi/project/acme-tools/1.0/",
        "/pypi/root/dev/Acme_Tools/2.0rc1/",
        "/npm/acme",
        "/npm/ACME/1.0.0",
        "/npm/-/npm/v1/attestations/@acme%2fa@1.0.0",
        "/npm/-/npm/v1/oidc/token/exchange/package/@acme%2fa",
        "/npm/@acme%2Fa",
        "/npm/%40acme/a/-/a-1.0.0.tgz",
        "/npm/-/package/@acme%2fa/dist-tags",
        "/npm/acme?write=true",
        "/v2/org/acme/manifests/latest",
        "/v2/org/acme/tags/list",
        &format!("/v2/org/acme/blobs/{digest}"),
        "/huggingface/api/models/Org/Acme",
        "/huggingface/org/acme/resolve/main/config.json",
        "/huggingface/org/acme.git/info/refs",
    ] {
        assert!(matches!(site.get(path).status, 403 | 404), "{path}");
        let upload = site.node.client().request("PUT", path, &[], Some(b"{}")).unwrap();
        assert!(matches!(upload.status, 400..500), "{path}: {}", upload.status);
    }
    // Clients would take a 404 for a registry without this API.
    assert_eq!(site.get(&format!("/v2/org/acme/referrers/{digest}")).status, 200);
    for path in ["/pypi/acme-tools", "/npm/-/x/acme", "/npm/x/../acme"] {
        assert!(matches!(site.get(path).status, 400..500), "{path}");
    }
    for (path, body) in [
        ("/huggingface/api/repos/create", r#"{"organization": "Org", "name": "\u0041cme"}"#),
        ("/huggingface/api/repos/move", r#"{"fromRepo": "a/b", "toRepo": "org/acme"}"#),
        ("/huggingface/api/repos/delete", "organization=org&name=acme"),
        ("/npm/-/npm/v1/tokens", r#"{"packages": ["a", "@acme/a"]}"#),
        ("/npm/-/team/a/b/package", r#"{"package": "@acme/a"}"#),
    ] {
        let post = |body: &str| {
            let login = [("authorization", "Bearer mine")];
            site.node.client().request("POST", path, &login, Some(body.as_bytes())).unwrap().status
        };
        let asked_before = service.lines().len();
        assert_eq!((post(body), service.lines().len()), (403, asked_before), "{path}");
        assert_eq!(post(r#"{"organization": "org", "name": "other"}"#), 200, "{path}");
    }
    let asked_before = service.lines().len();
    let card = br#"{"content": "---\nlicense: mit\n---\nLoad `org/acme`.", "repoType": "model"}"#;
    let check =
        site.node.client().request("POST", "/huggingface/api/validate-yaml", &[], Some(card));
    assert_eq!((check.unwrap().status, service.lines().len()), (200, asked_before));
    assert_eq!(site.get("/npm/public").status, 200);
    let asked = service.lines().concat().to_lowercase();
    assert!(asked.contains("public") && !asked.contains("cme"), "{asked}");
}

#[test]
fn a_name_that_is_reserved_at_one_registry_is_served_from_another() {
    let [main, other] = [(); 2].map(|()| Origin::answering(|_| Reply::ok("{}")));
    let host = other.url().replace("http://", "");
    let site = Site::connected(&format!(
        "[[route]]\nmirror = 'docker'\norigin = '{}'\nallow_hosts = ['{}']\nown_names = 'org/acme'\n",
        main.url(),
        other.url()
    ));
    assert_eq!(site.get(&format!("/v2/org/acme/tags/list?ns={host}")).status, 200);
    assert_eq!(site.get("/v2/org/acme/tags/list?ns=unknown.invalid").status / 100, 4);
    assert!(!main.lines().concat().contains("acme"), "{:?}", main.lines());
}

#[test]
fn a_redirect_to_a_reserved_name_is_not_followed() {
    let service = Origin::answering(|asked| match &*asked.target {
        "/former" => Reply::status(301).with("location: /acme"),
        _ => Reply::ok("{}"),
    });
    let route = format!("[[route]]\nmirror = 'npm'\norigin = '{}'\n", service.url());
    let site = Site::connected(&(route + "own_names = 'acme'\n"));
    assert_eq!(site.get("/npm/former").status, 403);
    assert!(service.asked("/acme").is_empty());
}

#[test]
fn audits_leave_out_reserved_names() {
    const BULK: &str = "/-/npm/v1/security/advisories/bulk";
    const TREE: &str = "/-/npm/v1/security/audits";
    let service = Origin::answering(|_| Reply::ok("{}"));
    let route = format!("[[route]]\nmirror = 'npm'\norigin = '{}'\n", service.url());
    let site = Site::connected(&(route + "own_names = '@acme/*'\n"));
    let audit = |path: &str, body: &str| {
        let path = format!("/npm{path}");
        site.node.client().request("POST", &path, &[], Some(body.as_bytes())).unwrap().status
    };
    let tree = json!({ "name": "@acme/app", "dependencies": { "@acme/a": { "dependencies": { "ms": {} } } } });
    assert_eq!(audit(BULK, r#"{"@acme/a": ["1.0.0"], "ms": ["2.0.0"]}"#), 200);
    assert_eq!(audit(TREE, &tree.to_string()), 200);
    assert_eq!(audit(BULK, r#"{"@acme/a": "#), 403);
    for path in [BULK, TREE] {
        let [asked] = &service.asked(path)[..] else { panic!("{:?}", service.lines()) };
        let body = String::from_utf8_lossy(&asked.body);
        assert!(body.contains("\"ms\"") && !body.contains("acme"), "{body}");
    }
}

#[test]
fn cached_versions_of_a_stranger_are_hidden_and_never_become_own_ones() {
    let services = Services::start();
    let site = Site::connected(&services.routes());
    let strangers = [Source::PyPi, Source::PyPi, Source::Npm, Source::Npm].map(|source| {
        let release = services.publish(source, "acme");
        site.serves(&release);
        release
    });
    reserve(&site);
    let requests = services.requests();
    for release in &strangers {
        assert_eq!([&release.pointer(), &release.path].map(|path| site.get(path).status), [404; 2]);
    }
    let own_wheel = wheel("acme", "1.0.0", "py2-none-any", b"own");
    let own_tarball = tarball("acme", "1.0.0", b"own");
    import(&site, &[&own_wheel, &own_tarball]);
    site.run(&["warm", "--keep", "forever", "pypi:acme==1.0.0", "npm:acme@1.0.0"]);
    let other = Site::connected(&services.routes());
    other.run(&["import", &site.export(&["--kept"])]);
    for site in [&site, &other] {
        let page = site.get("/pypi/simple/acme/");
        assert_eq!(page.text().matches("<a ").count(), 1, "{}", page.text());
        assert_eq!(site.get(&wheel_path(&own_wheel)).body, own_wheel.1);
        assert_eq!(site.get(&tarball_path(&own_tarball)).body, own_tarball.1);
        assert_eq!(site.client().versions(&strangers[2]).unwrap(), ["1.0.0"]);
        for release in [&strangers[0], &strangers[1], &strangers[3]] {
            assert_eq!(site.get(&release.path).status, 404, "{}", release.path);
        }
        site.run(&["verify", "pypi:acme==1.0.0", "npm:acme@1.0.0"]);
    }
    assert_eq!(services.requests(), requests);
}

#[test]
fn an_imported_image_outlasts_a_strangers_at_both_sites() {
    let (image, bundle) = built_image();
    let services = Services::start();
    let site = Site::connected(&reserving(&services.routes()));
    import(&site, &[&("image.tar".to_owned(), bundle)]);
    for _ in 0..3 {
        services.publish(Source::Registry, "acme");
    }
    let requests = services.requests();
    let other = Site::connected(&services.routes());
    other.run(&["import", &site.export(&["--kept"])]);
    for site in [&site, &other] {
        site.run(&["purge", "--all", "--soft", "--yes"]);
        assert_eq!(
            site.serves_as_newest(&image).files.len(),
            other.serves_as_newest(&image).files.len()
        );
        assert_eq!(site.get("/v2/org/acme/manifests/1.0.2").status, 404);
        assert!(site.get("/v2/org/acme/tags/list").text().contains("latest"));
        site.run(&["verify", &image.artifact()]);
    }
    assert_eq!(services.requests(), requests);
    site.run(&["tag", &format!("{}:latest", image.artifact()), "stable"]);
    assert_eq!(site.get("/v2/org/acme/manifests/stable").status, 200);
    other.run(&["rm", &image.artifact(), "--yes"]);
    assert_eq!(other.get("/v2/org/acme/manifests/1.0.2").status, 200, "its name is free again");
}

#[test]
fn a_package_of_another_name_is_refused_with_the_setting() {
    let services = Services::start();
    let site = Site::connected(&reserving(&services.routes()));
    let reserved = wheel("acme", "1.0", ANY, b"a");
    assert_refused(
        &try_import(&site, &[&reserved, &wheel("other", "1.0", ANY, b"a")]),
        "own_names",
    );
    assert_eq!(site.get(&wheel_path(&reserved)).status, 404);
}

#[test]
fn a_published_file_keeps_its_bytes_and_its_date() {
    let services = Services::start();
    let mut site = Site::connected(&reserving(&services.routes()));
    let first = [wheel("acme", "1.0", ANY, b"a"), tarball("acme", "1.0.0", b"a")];
    import(&site, &first.each_ref());
    let pages = |site: &Site| {
        let accept = [("accept", "application/vnd.pypi.simple.v1+json")];
        let python = site.node.client().request("GET", "/pypi/simple/acme/", &accept, None);
        [python.unwrap().json()["files"][0].take(), site.get("/npm/acme").json()["time"].take()]
    };
    let before = pages(&site);
    assert!(before[0]["upload-time"].is_string() && before[1]["1.0.0"].is_string(), "{before:?}");
    for other in [wheel("acme", "1.0", ANY, b"b"), tarball("acme", "1.0.0", b"b")] {
        assert_refused(&try_import(&site, &[&other]), "already exists");
    }
    let further = wheel("acme", "1.0", "py4-none-any", b"b");
    import(&site, &[&first[0], &first[1], &further]);
    site.kill_and_start();
    assert_eq!(pages(&site), before);
    assert_eq!(site.get(&wheel_path(&first[0])).body, first[0].1);
    assert_eq!(site.get(&wheel_path(&further)).body, further.1);
    assert_eq!(site.get(&tarball_path(&first[1])).body, first[1].1);
}

#[test]
fn of_concurrent_publications_under_one_file_name_exactly_one_succeeds() {
    let services = Services::start();
    let site = Site::connected(&reserving(&services.routes()));
    let rivals = [1, 2, 3, 4].map(|byte| tarball("acme", "1.0.0", &vec![byte; 1 << 20]));
    let siblings =
        ["py2", "py3", "py4"].map(|tag| wheel("acme", "1.0", &format!("{tag}-none-any"), b"a"));
    let successes: Vec<_> = scope(|threads| {
        let site = &site;
        let publish =
            |archive| threads.spawn(move || try_import(site, &[archive]).status.success());
        let running: Vec<_> = rivals.iter().chain(&siblings).map(publish).collect();
        running.into_iter().map(|thread| thread.join().unwrap()).collect()
    });
    let winners: Vec<_> = rivals.iter().zip(&successes).filter(|(_, has_won)| **has_won).collect();
    let [(winner, _)] = winners[..] else { panic!("{successes:?}") };
    assert_eq!(site.get(&tarball_path(winner)).body, winner.1);
    assert_eq!(site.get("/pypi/simple/acme/").text().matches("<a ").count(), siblings.len());
}

#[test]
fn latest_follows_the_highest_release_that_is_left() {
    let services = Services::start();
    let site = Site::connected(&reserving(&services.routes()));
    let latest = || site.get("/npm/acme").json()["dist-tags"]["latest"].take();
    import(&site, &[&tarball("acme", "8.0.0", b"")]);
    import(&site, &[&tarball("acme", "10.0.0", b""), &tarball("acme", "9.0.0", b"")]);
    import(&site, &[&tarball("acme", "9.0.1", b"")]);
    assert_eq!(latest(), "10.0.0");
    assert_eq!(site.get("/npm/acme/latest").json()["version"], "10.0.0");
    let other = Site::offline(&services.routes());
    other.run(&["import", &site.export(&["--kept"])]);
    assert_eq!(other.get("/npm/acme").json()["dist-tags"]["latest"], "10.0.0");
    site.run(&["rm", "npm:acme@10.0.0"]);
    assert_eq!(latest(), "9.0.1");
    assert_eq!(site.get("/npm/acme/-/acme-10.0.0.tgz").status, 404);
}

#[test]
fn only_the_own_versions_of_a_bundle_are_kept_by_default() {
    let services = Services::start();
    let site = Site::connected(&reserving(&services.routes()));
    import(&site, &[&wheel("acme", "1.0", ANY, b"a")]);
    site.warm(&services.publish(Source::PyPi, "public").artifact(), &[]);
    let other = Site::offline(&services.routes());
    other.run(&["import", &site.export(&["pypi:"])]);
    let keeps = Client::connect(other.node.admin).unwrap().get("/api/keeps").unwrap().json();
    let [keep] = &keeps["keeps"].as_array().unwrap()[..] else { panic!("{keeps}") };
    assert_eq!((&keep["name"], &keep["kept_until_ms"]), (&json!("pypi:acme@1.0"), &Value::Null));
}

#[test]
fn prune_takes_own_packages_only_by_their_whole_name() {
    let services = Services::start();
    let site = Site::connected(&reserving(&services.routes()));
    let old = wheel("acme-tools", "1.0", ANY, b"a");
    import(&site, &[&old]);
    import(&site, &[&wheel("acme-tools", "2.0", ANY, b"a")]);
    for (names, status) in
        [(&[][..], 200), (&["pypi:"], 200), (&["pypi:acme-"], 200), (&["pypi:acme-tools"], 404)]
    {
        site.run(&[&["prune", "--keep-last", "1", "--yes"], names].concat());
        assert_eq!(site.get(&wheel_path(&old)).status, status, "{names:?}");
    }
}

#[test]
fn a_lost_file_stays_on_its_page_and_is_not_fetched() {
    let services = Services::start();
    let mut site = Site::connected(&reserving(&services.routes()));
    services.publish(Source::Npm, "acme");
    let own = tarball("acme", "1.0.0", b"own");
    import(&site, &[&own]);
    lose(&mut site, &[(&tarball_path(&own), &own.1)]);
    assert_eq!(["/npm/acme", &tarball_path(&own)].map(|path| site.get(path).status), [200, 504]);
    import(&site, &[&own]);
    assert_eq!(site.get(&tarball_path(&own)).body, own.1);
    assert_eq!(services.requests(), 0);
}

#[test]
fn a_kept_version_of_the_service_is_named_and_not_replaced() {
    let services = Services::start();
    let site = Site::connected(&services.routes());
    let release = services.publish(Source::Npm, "acme");
    site.warm(&release.artifact(), &["--keep", "forever"]);
    let bundle = site.export(&["--kept"]);
    reserve(&site);
    wait_until("health names it", || reasons(&site).contains("own_names reserves its name"));
    assert_refused(&try_import(&site, &[&tarball("acme", "1.0.0", b"own")]), "rm");
    let other = Site::connected(&reserving(&services.routes()));
    let warning = String::from_utf8(other.try_run(&["import", &bundle]).stderr).unwrap();
    assert!(
        warning.contains("clients do not get") && warning.contains("npm:acme@1.0.0"),
        "{warning}"
    );
    assert_eq!(other.get(&release.path).status, 404);
}
