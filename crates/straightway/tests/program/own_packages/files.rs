//! The files of own packages, as installers ask for them.
use super::archives::{tarball, wheel};
use super::site::{Site, TOKENS};
use super::uploads::{document, form, post, send};
use crate::support::pattern;

const WHEEL: &str = "/pypi/packages/acme_tools-1.0-py3-none-any.whl";

#[test]
fn a_wheel_has_its_metadata_beside_it() {
    let site = Site::start(TOKENS);
    let upload = form("acme-tools", "1.0", &pattern(1, 9 << 20));
    assert_eq!(post(&site, "/pypi/", "writer", &upload).status, 200);
    let get =
        |path: &str, header| site.node.client().request("GET", path, &[header], None).unwrap();
    let page = get("/pypi/simple/acme-tools/", ("accept", "application/vnd.pypi.simple.v1+json"));
    assert_eq!(page.json()["files"][0]["core-metadata"], true);
    assert!(site.get("/pypi/simple/acme-tools/").text().contains("data-core-metadata=\"true\""));

    let path = format!("{WHEEL}.metadata");
    let metadata = site.get(&path);
    let expected =
        "Metadata-Version: 2.1\nName: acme-tools\nVersion: 1.0\nRequires-Python: >=3.9\n";
    assert_eq!((metadata.status, metadata.text()), (200, expected));
    assert_eq!(get(&path, ("if-none-match", metadata.header("etag").unwrap())).status, 304);
    assert_eq!(site.get(&path.replace("1.0", "2.0")).status, 404);

    site.run(&["warm", "--keep", "forever", "pypi:acme-tools==1.0"]).unwrap();
    site.run(&["verify", "pypi:acme-tools"]).unwrap();
    site.run(&["export", "--kept", "-o", "backup.tar"]).unwrap();
    site.run(&["rm", "pypi:acme-tools==1.0"]).unwrap();
    assert_eq!(site.get(&path).status, 404);
    assert_eq!(site.service.lines(), [""; 0]);
}

#[test]
fn a_client_asks_again_for_a_file_and_gets_its_replacement() {
    let site = Site::start(TOKENS);
    let mut etag = "\"none\"".to_owned();
    for content in [b"wrong", b"right"] {
        assert_eq!(
            post(&site, "/pypi/", "writer", &form("acme-tools", "1.0", content)).status,
            200
        );
        let ask = |etag: &str| {
            site.node.client().request("GET", WHEEL, &[("if-none-match", etag)], None).unwrap()
        };
        let answer = ask(&etag);
        assert!(answer.body == wheel("acme-tools", "1.0", "py3-none-any", content).1);
        etag = answer.header("etag").unwrap().to_owned();
        for (answer, status) in [(answer, 200), (site.get(WHEEL), 200), (ask(&etag), 304)] {
            assert_eq!((answer.status, answer.header("cache-control")), (status, Some("no-cache")));
        }
        site.run(&["rm", "pypi:acme-tools==1.0"]).unwrap();
    }
}

#[test]
fn a_file_is_served_at_the_paths_of_other_registries() {
    let site = Site::start(&TOKENS.replace("/secret/", "/npm/@acme/"));
    post(&site, "/pypi/", "writer", &form("acme-tools", "1.0+cpu", b""));
    send(
        &site,
        "PUT /npm/@acme%2fui",
        "writer",
        &[],
        &document("@acme/ui", "1.9.0", "latest", b""),
    );
    let (name, archive) = wheel("acme-tools", "1.0+cpu", "py3-none-any", b"");
    let hash = "0123456789".repeat(6);
    for folder in
        ["packages", &format!("packages/ab/cd/{hash}"), "root/dev/+f/abc/def", "simple/acme-tools"]
    {
        for name in [name.clone(), name.replace('+', "%2B")] {
            assert!(site.get(&format!("/pypi/{folder}/{name}")).body == archive, "{folder}/{name}");
        }
    }
    site.edit_settings(|settings| settings.replace("own_names = ['@acme/*']", ""));
    for path in [
        "@acme/ui/-/@acme/ui-1.9.0.tgz",
        "@acme%2fui/-/@acme%2fui-1.9.0.tgz",
        &format!("download/@acme/ui/1.9.0/{}", &hash[..40]),
        "repository/hosted/@acme/ui/-/ui-1.9.0.tgz",
    ] {
        let get = |path: &str| site.get_as("reader", &format!("/npm/{path}"));
        assert!(get(path).body == tarball("@acme/ui", "1.9.0", b"").1, "{path}");
        assert_eq!(get(&path.replace("1.9.0", "1.9.1")).status, 404, "{path}");
        assert_eq!(site.get(&format!("/npm/{path}")).status, 401, "{path}");
    }
    assert_eq!(site.service.lines(), [""; 0]);
}

#[test]
fn a_folder_that_a_token_may_read_opens_no_other_file() {
    let site = Site::start(&TOKENS.replace("/secret/", "/"));
    post(&site, "/pypi/", "writer", &form("acme-tools", "1.0", b""));
    for path in [WHEEL.to_owned(), format!("{WHEEL}.metadata")] {
        let path = path.replace("/packages/", "/packages/acme_ui-/");
        assert_eq!(["reader", "narrow"].map(|login| site.get_as(login, &path).status), [200, 403]);
    }
}

#[test]
fn an_office_asks_again_for_a_file_of_its_centre() {
    let centre = Site::start(TOKENS);
    let route = format!(
        "[[route]]\nmirror = 'pypi'\npath = '/centre/'\norigin = 'http://{}/pypi/simple/'\nttl = '0s'",
        centre.node.data
    );
    let office = Site::start(&route);
    for content in [b"wrong", b"right"] {
        assert_eq!(
            post(&centre, "/pypi/", "writer", &form("acme-tools", "1.0", content)).status,
            200
        );
        for _ in 0..2 {
            let answer = office.get(&WHEEL.replace("/pypi/", "/centre/"));
            assert!(
                answer.body == wheel("acme-tools", "1.0", "py3-none-any", content).1,
                "{}",
                answer.status
            );
            assert!(!answer.header("cache-control").unwrap().contains("immutable"));
        }
        centre.run(&["rm", "pypi:acme-tools==1.0"]).unwrap();
    }
}
