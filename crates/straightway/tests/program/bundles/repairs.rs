//! `import --repair` restores a file for the clients that could read it, and for no others.
use std::fs;

use serde_json::json;
use straightway_mirrors::record::{
    ArtifactRecord, Audience, FileReaders, RecordKind, RecordedFile,
};
use straightway_mirrors::{Algorithm, Digest};
use straightway_testing::http::Client;

use super::sample::{NAMES, SAMPLE, assert_served, offline, sha256};
use super::{COMMIT, LOGIN, bundle_of, done, file, folder, git_sha1, hub, run, start};
use crate::origins::pulls::Puller;
use crate::origins::releases::{Release, Services, Source};
use crate::origins::site::Site;
use crate::origins::{Origin, Reply};
use crate::samples::Sample;
use crate::support::pattern;

const SET: &str = "huggingface:datasets/org/set";
const KEEP: &[&str] = &["--keep", "forever"];
const TARBALL: &str = "/npm/a/-/a-1.0.0.tgz";

fn damage(site: &mut Site, content: &[u8]) {
    site.restart_with_cache(|cache| flip(cache, content));
}

fn flip(cache: &mut [u8], content: &[u8]) {
    let offsets: Vec<_> = memchr::memmem::find_iter(cache, content).collect();
    for offset in offsets {
        cache[offset] ^= 1;
    }
}

/// Damages the payloads and all name entries.
fn lose(site: &mut Site, releases: &[Release]) {
    site.restart_with_cache(|cache| {
        flip(cache, b"#name");
        for release in releases {
            flip(cache, &release.payload());
        }
    });
    for release in releases {
        assert!(site.get(&release.path).status >= 400, "{release:?}");
    }
}

/// A site that keeps a package which a login has pulled. The page for other clients lists `public_version`.
fn package_of_login(public_version: &'static str, is_file_public: bool) -> (Origin, Site) {
    let registry = Origin::answering(move |asked| {
        let has_login = asked.field(LOGIN.0).is_some();
        if asked.target.contains("/-/") {
            return if has_login || is_file_public {
                Reply::ok(pattern(1, 999))
            } else {
                Reply::status(401)
            };
        }
        let version = if has_login { "1.0.0" } else { public_version };
        let link = format!("http://{}/a/-/a-{version}.tgz", asked.field("host").unwrap());
        let entry = json!({ "name": "a", "version": version, "dist": { "tarball": link } });
        Reply::ok(json!({ "name": "a", "versions": { version: entry } }).to_string())
            .with("content-type: application/json")
    });
    let site =
        Site::connected(&format!("[[route]]\nmirror = 'npm'\norigin = '{}'\n", registry.url()));
    for login in [None, Some(LOGIN.1)] {
        for path in ["/npm/a", TARBALL] {
            Puller { login, ..site.client() }.get(path).unwrap();
        }
    }
    let keep = json!({ "name": "npm:a@1.0.0", "forever": true, "files": [{ "path": TARBALL }] });
    let body = json!({ "host": site.client().host, "keeps": [keep] }).to_string();
    let mut admin = Client::connect(site.node.admin).unwrap();
    assert_eq!(
        admin.request("POST", "/api/keeps", &[], Some(body.as_bytes())).unwrap().status,
        200
    );
    (registry, site)
}

fn keep_with_login(site: &Site, flags: &[&str]) {
    let mut warm = site.command(&["warm", SET, "--keep", "forever"]);
    done(warm.args(flags).env("HF_TOKEN", "hf_me").output().unwrap());
}

#[test]
fn a_repair_gives_a_gated_file_no_new_reader() {
    let large = pattern(1, 100_000);
    let hub = hub(large.clone());
    let mut site = Site::connected(&format!("mirror = ['huggingface={}']", hub.url()));
    keep_with_login(&site, &[]);
    let backup = site.export(&["--kept"]);
    site.go_offline();
    // The header is in the entry that proves the login's right to the file.
    for (content, is_mended) in [(&large[..64], true), (b"x-repo-commit", false)] {
        damage(&mut site, content);
        let report = site.run(&["import", &backup, "--repair", "--json"]);
        assert_eq!(file(&site.node, "large", &[]), None);
        assert_eq!(file(&site.node, "large", &[LOGIN]).is_some(), is_mended, "{report}");
        assert_eq!(report.contains("still missing"), !is_mended, "{report}");
    }
}

#[test]
fn a_repair_opens_no_file_that_a_login_has_added_to_an_import() {
    let hub = hub(pattern(1, 100_000));
    let settings = format!("mirror = ['huggingface={}']", hub.url());
    let first = Site::connected(&settings);
    keep_with_login(&first, &["--include", "small"]);
    let mut site = Site::connected(&settings);
    site.run(&["import", &first.export(&["--kept"]), "--keep", "forever"]);
    keep_with_login(&site, &[]);
    assert!(file(&site.node, "large", &[]).is_none());
    let backup = site.export(&["--kept"]);
    damage(&mut site, b"x-repo-commit");
    site.run(&["import", &backup, "--repair"]);
    assert!(file(&site.node, "large", &[]).is_none(), "the repair has opened it");
    site.go_offline();
    site.run(&["import", &backup, "--repair"]);
    assert!(file(&site.node, "large", &[]).is_none(), "the offline repair has opened it");
    assert!(file(&site.node, "small", &[]).is_some());
}

#[test]
fn a_repair_opens_no_import_to_another_route() {
    let hub = hub(pattern(1, 100_000));
    let route = format!("[[route]]\nmirror = 'huggingface'\norigin = '{}'\n", hub.url());
    let first = Site::connected(&route);
    keep_with_login(&first, &[]);
    let backup = first.export(&["--kept"]);
    let token = tempfile::NamedTempFile::new().unwrap();
    fs::write(&token, "hf_me").unwrap();
    let mut site = Site::offline(&format!(
        "{route}{route}path = '/team/'\ncredentials_file = '{}'\n",
        token.path().display()
    ));
    site.run(&["import", &backup, "--route", "/team/", "--keep", "forever"]);
    damage(&mut site, b"x-repo-commit");
    for flags in [&[][..], &["--route", "/team/"]] {
        site.run(&[&["import", &backup, "--repair"], flags].concat());
        assert!(file(&site.node, "large", &[]).is_none(), "the repair has opened it");
    }
    assert_eq!(site.get(&format!("/team/datasets/org/set/resolve/{COMMIT}/large")).status, 200);
    // Once both routes have imported it, the repair of one does not hide the other's loss.
    site.run(&["import", &backup]);
    damage(&mut site, b"x-repo-commit");
    site.run(&["import", &backup, "--repair", "--route", "/team/"]);
    site.run(&["import", &backup, "--repair"]);
    assert!(file(&site.node, "large", &[]).is_some());
}

#[test]
fn a_public_page_does_not_open_the_package_of_a_login() {
    let (_registry, mut site) = package_of_login("1.0.0", false);
    let backup = site.export(&["--kept"]);
    damage(&mut site, &pattern(1, 999));
    let report = site.run(&["import", &backup, "--repair", "--json"]);
    assert_eq!(site.get(TARBALL).status, 401);
    assert!(report.contains("still missing"), "{report}");
}

#[test]
fn a_record_stands_in_only_for_a_public_page_that_listed_its_version() {
    for (public_version, is_listed) in [("1.0.0", true), ("0.1.0", false)] {
        let (mut registry, site) = package_of_login(public_version, true);
        site.run(&["purge", "/npm/a"]);
        registry.stop();
        assert_eq!(site.get("/npm/a").text().contains("1.0.0"), is_listed);
    }
}

#[test]
fn the_page_of_a_gateway_proves_no_right_to_the_kept_versions_of_a_login() {
    let (mut registry, site) = package_of_login("0.1.0", true);
    site.run(&["purge", "/npm/a"]);
    registry.otherwise(|_| Reply::ok("<h1>Sign in</h1>").with("content-type: text/html"));
    let page_of_stranger = || {
        let stranger = Puller { login: Some("Bearer stranger"), ..site.client() };
        stranger.get("/npm/a").unwrap().text().to_owned()
    };
    assert_eq!(page_of_stranger(), "<h1>Sign in</h1>");
    site.run(&["purge", "--all", "--soft", "--yes"]);
    registry.stop();
    let page = page_of_stranger();
    assert!(!page.contains("1.0.0"), "{page}");
}

#[test]
fn only_the_document_of_an_npm_package_gets_the_kept_versions_of_a_login() {
    let (mut registry, site) = package_of_login("0.1.0", true);
    site.run(&["purge", "/npm/a"]);
    registry.otherwise(|asked| match asked.field(LOGIN.0) {
        Some("Bearer reader") => Reply::ok(r#"{"name": "a", "versions": {}}"#),
        Some("Bearer other") => Reply::ok(r#"{"name": "b", "versions": {}}"#),
        _ => Reply::ok(r#"{"error": "sign in"}"#),
    });
    let lists_version = |login| {
        let client = Puller { login: Some(login), ..site.client() };
        client.get("/npm/a").unwrap().text().contains("1.0.0")
    };
    let verdicts = || ["Bearer reader", "Bearer other", "Bearer stranger"].map(lists_version);
    assert_eq!(verdicts(), [true, false, false]);
    site.run(&["purge", "--all", "--soft", "--yes"]);
    registry.stop();
    assert_eq!(verdicts(), [true, false, false], "in an outage");
}

#[test]
fn only_the_page_of_a_python_project_gets_the_kept_wheels_of_a_login() {
    const WHEEL: &str = "/packages/secret/a-1.0-py3-none-any.whl";
    let html = |text: &str| Reply::ok(text.to_owned()).with("content-type: text/html");
    let mut index = Origin::answering(move |asked| match asked.field(LOGIN.0) {
        _ if asked.target == WHEEL => Reply::ok(pattern(1, 999)),
        Some("Bearer other-file") => html("<a href=\"/packages/a-2.0.tar.gz\">a-2.0.tar.gz</a>"),
        Some("Bearer title") => html("<h1>Links for a</h1>"),
        Some("Bearer tag") => html("<meta name=\"pypi:repository-version\" content=\"1.0\">"),
        Some(login) if login == LOGIN.1 => html(&format!("<a href=\"{WHEEL}\">a</a>")),
        Some("Bearer json") => Reply::ok("{}").with("content-type: application/json"),
        Some("Bearer text") => Reply::ok("Sign in").with("content-type: text/plain"),
        Some("Bearer untyped") => Reply::ok("Sign in"),
        Some("Bearer empty") => Reply::ok(""),
        Some("Bearer other-title") => html("<h1>Links for ab</h1>"),
        Some("Bearer other-json") => Reply::ok(r#"{"name": "b", "files": []}"#),
        _ => {
            html("<h1>Sign in</h1><a href=\"/vpn-1.0.zip\">VPN</a><a href=\"/simple/a/\">Back</a>")
        }
    });
    let site =
        Site::connected(&format!("[[route]]\nmirror = 'pypi'\norigin = '{}'\n", index.url()));
    let get = |login, path: &str| Puller { login, ..site.client() }.get(path).unwrap();
    let lists_wheel = |login| get(login, "/pypi/simple/a/").text().contains("secret");
    let path = format!("/pypi{WHEEL}");
    assert!(lists_wheel(Some(LOGIN.1)));
    assert_eq!(get(None, &path).status, 200);
    let keep = json!({ "name": "pypi:a@1.0", "forever": true, "files": [{ "path": path }] });
    let body = json!({ "host": site.client().host, "keeps": [keep] }).to_string();
    let mut admin = Client::connect(site.node.admin).unwrap();
    assert_eq!(
        admin.request("POST", "/api/keeps", &[], Some(body.as_bytes())).unwrap().status,
        200
    );
    let readers = [LOGIN.1, "Bearer other-file", "Bearer title", "Bearer tag"].map(Some);
    let strangers = [
        None,
        Some("Bearer stranger"),
        Some("Bearer json"),
        Some("Bearer text"),
        Some("Bearer untyped"),
        Some("Bearer empty"),
        Some("Bearer other-title"),
        Some("Bearer other-json"),
    ];
    let verdicts = || (readers.map(lists_wheel), strangers.map(lists_wheel));
    assert_eq!(verdicts(), ([true; 4], [false; 8]));
    site.run(&["purge", "--all", "--soft", "--yes"]);
    index.stop();
    assert_eq!(verdicts(), ([true; 4], [false; 8]), "in an outage");
}

#[test]
fn a_bundle_has_no_say_in_who_reads_a_file_that_it_does_not_bring() {
    let large = pattern(1, 100_000);
    let hub = hub(large.clone());
    let mut site = Site::connected(&format!("mirror = ['huggingface={}']", hub.url()));
    keep_with_login(&site, &[]);
    let backup = site.export(&["--kept"]);
    let entry = |name: &str, size, algorithm, hex: String| {
        RecordedFile::new(name.into(), size, Digest::from_hex(algorithm, &hex).unwrap())
    };
    let mut record =
        ArtifactRecord::new(RecordKind::HuggingFace, "datasets/org/set".into(), COMMIT.into());
    record.page_scopes.insert("/forged/".into());
    record.import_routes.insert("/forged/".into());
    record.files = vec![
        entry("large", 100_000, Algorithm::Sha256, sha256(&large)),
        entry("small", 4, Algorithm::GitSha1, git_sha1(b"text")),
    ];
    record.files[0].readers = FileReaders::new(String::new(), Audience::All);
    record.files[1].blob = Some(sha256(b"text"));
    done(run(&site.node, folder().path(), &["import", "-"], &bundle_of(record, &["text"])));
    site.restart_with_cache(|cache| {
        assert!(memchr::memmem::find(cache, b"/forged/").is_none(), "the ledger has it");
        flip(cache, b"x-repo-commit");
    });
    site.run(&["import", &backup, "--repair"]);
    assert!(file(&site.node, "large", &[]).is_none(), "the repair has opened it");
}

#[test]
fn a_warmed_version_is_repaired_for_the_same_clients() {
    const TEAM: &str = "request_headers = { x-team = 'a' }\n";
    for (when_kept, when_repaired) in [("", ""), ("", TEAM), (TEAM, TEAM)] {
        let services = Services::start();
        let routes = |lines: &str| services.routes().replace("]]\n", &format!("]]\n{lines}"));
        let mut site = Site::connected(&routes(when_kept));
        let releases = Source::KINDS.map(|source| services.publish(source, "demo"));
        for release in &releases {
            site.warm(&release.artifact(), KEEP);
        }
        let backup = site.export(&["--kept"]);
        assert!(memchr::memmem::find(&fs::read(&backup).unwrap(), b"readers").is_none());
        services.fail(503);
        site.edit_settings(|_| routes(when_repaired));
        lose(&mut site, &releases);
        site.run(&["import", &backup, "--repair"]);
        for release in &releases {
            site.serves_as_newest(release);
        }
        site.edit_settings(|_| routes(""));
        site.run(&["reload"]);
        site.run(&["import", &backup, "--repair"]);
        for release in &releases {
            assert_eq!(site.get(&release.path).status == 200, when_kept.is_empty(), "{release:?}");
        }
    }
}

#[test]
fn a_repair_at_a_route_that_shares_its_keys_restores_only_what_was_shared() {
    for (lines, status) in [("", 200), ("request_headers = { x-team = 'a' }\n", 503)] {
        let services = Services::start();
        let routes = services.package_routes();
        let npm = routes.split_inclusive("ttl = '0s'\n").next().unwrap();
        let routes = |lines: &str| format!("{npm}{lines}{npm}path = '/other/'\n");
        let releases = [services.publish(Source::Npm, "demo")];
        let first = Site::connected(npm);
        first.warm("npm:demo", &[]);
        let bundle = first.export(&["npm:"]);
        services.fail(503);
        let mut site = Site::connected(&routes(lines));
        site.run(&[&["import", &bundle], KEEP].concat());
        site.edit_settings(|_| routes(""));
        lose(&mut site, &releases);
        for flags in [&["--route", "npm"][..], &["--route", "/other/"], &[]] {
            site.run(&[&["import", &bundle, "--repair"], flags].concat());
            assert_eq!(site.get(&releases[0].path.replace("npm", "other")).status, status);
        }
    }
}

#[test]
fn a_repair_refills_either_of_two_disks() {
    let dir = folder();
    let origin = Origin::start();
    let second = ["--cache".to_owned(), dir.path().join("b").display().to_string()];
    let flags = [&offline(&origin.url())[..], &second].concat();
    let mut node = start(dir.path(), "a", "32MiB", &flags);
    done(run(&node, dir.path(), &[&["import", SAMPLE], KEEP].concat(), b""));
    for disk in ["b", "a"] {
        node.child.terminate();
        fs::remove_file(dir.path().join(disk)).unwrap();
        node = start(dir.path(), "a", "32MiB", &flags);
        done(run(&node, dir.path(), &["import", SAMPLE, "--repair"], b""));
        assert_served(|path, fields| node.client().request("GET", path, fields, None).unwrap());
    }
}

#[test]
fn an_import_without_notes_of_its_readers_is_repaired_from_its_bundle() {
    // An earlier release has imported and kept the sample bundle.
    let sample = Sample::unpack("imports-v6");
    let path = sample.cache();
    let mut cache = fs::read(&path).unwrap();
    flip(&mut cache, b"accept-ranges");
    fs::write(&path, cache).unwrap();
    let origin = Origin::start();
    let dir = path.parent().unwrap();
    let node = start(dir, "cache", sample.size(), &offline(&origin.url()));
    let verify = || run(&node, dir, &[&["verify"][..], &NAMES].concat(), b"");
    assert_eq!(verify().status.code(), Some(1));
    done(run(&node, dir, &["import", SAMPLE, "--repair"], b""));
    assert_served(|path, fields| node.client().request("GET", path, fields, None).unwrap());
    done(verify());
}
