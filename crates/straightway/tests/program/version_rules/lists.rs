//! The lists of cargo, Go and Maven leave out what the rules refuse.
use serde_json::json;

use super::{WEEK, add_rules, ask, route};
use crate::origins::kinds::sha256;
use crate::origins::site::Site;
use crate::origins::{Origin, Reply};

const CRATE: &str = "/de/mo/demo_x";
const METADATA: &str = "/org/acme/demo/maven-metadata.xml";
const MODULE: &str = "/git.example/!demo";

/// Has 1.0.0 of long ago and 1.1.0 of the future, also below `/folder`.
fn service() -> Origin {
    Origin::answering(|asked| {
        let path =
            asked.target.strip_prefix("/folder").unwrap_or(&asked.target).replace("%21", "!");
        let row = |version, time| {
            json!({ "name": "demo_x", "vers": version, "cksum": sha256(b"file"), "pubtime": time })
                .to_string()
                + "\n"
        };
        let body = match path.strip_prefix(MODULE).unwrap_or(&path) {
            "/config.json" => {
                json!({ "dl": format!("http://{}/dl", asked.field("host").unwrap()) }).to_string()
            }
            CRATE => row("1.0.0", "2020-01-01T00:00:00Z") + &row("1.1.0", "2990-01-01T00:00:00Z"),
            "/@v/list" => "v1.0.0\nv1.1.0\n".to_owned(),
            "/@latest" => json!({ "Version": "v1.1.0" }).to_string(),
            METADATA => {
                "<metadata><versioning><release>1.1.0</release><versions><version>1.0.0</version>\
                         <version>1.1.0</version></versions></versioning></metadata>"
                    .to_owned()
            }
            _ => "file".to_owned(),
        };
        Reply::ok(body).with("etag: \"1\"").with("cache-control: max-age=300")
    })
}

#[track_caller]
fn listed(site: &Site, path: &str) -> [bool; 2] {
    let list = site.get(path);
    assert_eq!(list.status, 200, "{path}: {}", list.text());
    ["1.0.0", "1.1.0"].map(|version| list.text().contains(version))
}

#[test]
fn a_list_loses_a_denied_version_at_once_and_stays_so_in_an_outage_and_offline() {
    for (kind, name, path) in [
        ("crates", "demo-x", CRATE.to_owned()),
        ("go", "git.example/Demo", format!("{MODULE}/@v/list")),
        ("go", "git.example/Demo", format!("/folder{MODULE}/@v/list")),
        ("maven", "org.acme:demo", METADATA.to_owned()),
        ("maven", "org.acme:demo", format!("/folder{METADATA}")),
    ] {
        let path = &format!("/{kind}{path}");
        let mut service = service();
        let mut site = Site::connected(&route(kind, &service, ""));
        for _ in 0..3 {
            assert_eq!(listed(&site, path), [true, true]);
        }
        let whole_etag = site.get(path).header("etag").unwrap().to_owned();
        add_rules(&site, &format!("deny = ['{name}@1.1.0']"));
        let filtered = ask(&site, path, &[("if-none-match", &whole_etag)]);
        assert_eq!(filtered.status, 200, "{path}");
        let condition = [("if-none-match", filtered.header("etag").unwrap())];
        assert_eq!(ask(&site, path, &condition).status, 304, "{path}");
        assert_eq!(listed(&site, path), [true, false], "{path}");
        assert_eq!(service.lines().len(), 1, "{:?}", service.lines());
        // Offline, an index has only the crates that are stored.
        if kind == "crates" {
            site.run(&["warm", "crates:demo_x@1.0.0"]);
        }
        service.stop();
        site.run(&["purge", "--all", "--soft", "--yes"]);
        assert_eq!(listed(&site, path), [true, false], "{path}");
        site.go_offline();
        assert_eq!(listed(&site, path), [true, false], "{path}");
    }
}

#[test]
fn the_documents_beside_a_list_agree_with_it() {
    let service = service();
    let rules = route("go", &service, "deny = 'git.example/demo@1.1.0'")
        + &route("maven", &service, "deny = 'org.acme:demo@1.1.0'");
    let site = Site::connected(&rules);
    assert_eq!(site.get(&format!("/go{MODULE}/@latest")).json()["Version"], "v1.0.0");
    let checksum = site.get(&format!("/maven{METADATA}.sha256"));
    let metadata = site.get(&format!("/maven{METADATA}"));
    assert_eq!(checksum.text(), sha256(&metadata.body));
    assert_eq!(
        Some(site.get(&format!("/maven{METADATA}.sha1")).text()),
        metadata.header("x-checksum-sha1")
    );
    assert!(metadata.text().contains("<release>1.0.0</release>"), "{}", metadata.text());
}

#[test]
fn go_can_read_the_requirements_of_a_denied_version_in_order_to_move_off_it() {
    let service = service();
    for (rule, expected) in
        [("git.example/demo@1.1.0", [200, 403, 403]), ("git.example/demo", [403; 3])]
    {
        let site = Site::connected(&route("go", &service, &format!("deny = '{rule}'")));
        let status = |extension| site.get(&format!("/go{MODULE}/@v/v1.1.0.{extension}")).status;
        assert_eq!(["mod", "info", "zip"].map(status), expected, "{rule}");
    }
}

#[test]
fn a_client_learns_why_no_version_is_left() {
    let service = service();
    for (kind, path) in [
        ("crates", CRATE.to_owned()),
        ("go", format!("{MODULE}/@latest")),
        ("maven", METADATA.to_owned()),
    ] {
        let site = Site::connected(&route(kind, &service, "deny = ['*@1.0.0', '*@1.1.0']"));
        let answer = site.get(&format!("/{kind}{path}"));
        assert!(
            answer.status == 403 && answer.text().contains("1.1.0"),
            "{kind}: {}",
            answer.text()
        );
    }
}

#[test]
fn min_age_holds_for_the_index_and_the_files_of_a_crate_unless_it_is_kept() {
    let service = service();
    let site = Site::connected(&route("crates", &service, WEEK));
    let downloads = |folder| {
        ["1.0.0", "1.1.0"]
            .map(|it| site.get(&format!("/crates/{folder}/demo_x/{it}/download")).status)
    };
    assert_eq!(downloads("-/crates"), [200, 403], "a lock skips the index");
    assert_eq!(downloads("api/v1/crates"), [403, 403]);
    for name in ["demo_x", "downloader", "download"] {
        assert_eq!(site.get(&format!("/crates/api/v1/crates/{name}/owners")).status, 200, "{name}");
    }
    assert_eq!(listed(&site, &format!("/crates{CRATE}")), [true, false]);
    site.edit_settings(|_| route("crates", &service, ""));
    site.run(&["reload"]);
    site.run(&["warm", "--keep", "forever", "crates:demo_x@1.1.0"]);
    add_rules(&site, WEEK);
    assert_eq!(listed(&site, &format!("/crates{CRATE}")), [true, true]);
    assert_eq!(downloads("-/crates"), [200, 200]);
}

#[test]
fn an_exception_lifts_a_line_in_either_spelling_of_a_crate() {
    let service = service();
    let list = tempfile::NamedTempFile::new().unwrap();
    let rules = format!("deny_file = '{}'\nexcept = 'demo_x'", list.path().display());
    for line in ["demo_x@1.1.0", "demo-x@1.1.0"] {
        std::fs::write(&list, line).unwrap();
        let site = Site::connected(&route("crates", &service, &rules));
        assert_eq!(listed(&site, &format!("/crates{CRATE}")), [true, true], "{line}");
        assert_eq!(site.get("/crates/-/crates/demo_x/1.1.0/download").status, 200, "{line}");
    }
}
