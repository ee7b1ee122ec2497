//! What clients need of a service besides its files: forms of indexes, logins, heads and errors.
use super::node::{Mirror, login};
use super::site::{Site, page};
use crate::origins::Reply;
use crate::origins::kinds::sha256;
use crate::origins::service::ANN;

#[test]
fn a_file_of_an_index_with_json_only_is_verified() {
    let site = Site::start();
    let wheel = "/a-1-py3-none-any.whl";
    let hash = sha256(b"right");
    site.origin.decides("/simple/a/", move |asked| match asked.field("accept") {
        Some(accept) if accept.contains("+json") => Reply::ok(format!(
            r#"{{"files":[{{"url":"{wheel}","hashes":{{"sha256":"{hash}"}}}}]}}"#
        ))
        .with("content-type: application/vnd.pypi.simple.v1+json"),
        _ => Reply::status(406),
    });
    site.put(wheel, "wrong");
    let mirror = site.mirror("pypi", "");
    mirror.check_cut(&format!("/pypi{wheel}"));
    mirror.text("/pypi/simple/a/", &["accept: application/vnd.pypi.simple.latest+json"]);
}

#[test]
fn the_credentials_of_a_route_open_other_pages_only_below_a_named_folder() {
    let site = Site::start();
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "t0ken").unwrap();
    site.put("/whl/cu128/a/b/", &page("a-1.zip", ""));
    let url = site.origin.url();
    let file = file.path().display();
    let route = |path, origin| {
        format!(
            "[[route]]\nmirror = 'pypi'\npath = '{path}'\norigin = '{url}{origin}'\ncredentials_file = '{file}'\n"
        )
    };
    let routes = route("/all/", "/simple/") + &route("/named/", "/whl/");
    let mirror = Mirror::start(&routes, &["--size", "64MiB"]);
    mirror.text("/all/whl/cu128/a/b/", &[]);
    assert!(mirror.text("/named/cu128/a/b/", &[]).contains("/named/cu128/a/b/a-1.zip"));
    let asked = site.origin.asked("/whl/cu128/a/b/");
    let logins: Vec<_> =
        asked.iter().map(|request| request.field("authorization").is_some()).collect();
    assert_eq!(logins, [false, true]);
}

#[test]
fn cargo_is_told_the_login_that_the_node_wants_and_its_token_follows_the_link() {
    let index = Site::start();
    let files = Site::start();
    let file = tempfile::NamedTempFile::new().unwrap();
    // The password in `ANN`.
    std::fs::write(&file, "a").unwrap();
    let config = format!(r#"{{"dl":"{}","auth-required":true}}"#, files.origin.url());
    index.put("/config.json", &config);
    index.put("/open/config.json", r#"{"dl":"/"}"#);
    index.put("/1/a", &format!(r#"{{"vers":"1.0.0","cksum":"{}"}}"#, sha256(b"crate")));
    files.put("/a/1.0.0/download", "crate");
    let route = index.route("crates");
    let file = file.path().display();
    let text = format!(
        "private = ['/closed/']\n[[token]]\nfile = '{file}'\naccess = 'read'\n{route}allow_hosts = ['{}']\n\
         {route}path = '/own/'\ncredentials_file = '{file}'\n\
         [[route]]\nmirror = 'crates'\npath = '/closed/'\norigin = '{}/open'",
        files.origin.address,
        index.origin.url(),
    );
    let mirror = Mirror::start(&text, &["--size", "64MiB"]);
    let is_required = |path: &str, fields: &[&str]| {
        mirror.text(&format!("{path}config.json"), fields).contains("\"auth-required\":true")
    };
    assert!(is_required("/closed/", &[&login(ANN)]) && is_required("/crates/", &[]));
    assert!(!is_required("/own/", &[]));
    mirror.text("/crates/-/crates/a/1.0.0/download", &[&login("cargo-token")]);
    assert!(files.origin.count(|asked| asked.field("authorization") == Some("cargo-token")) > 0);
}

#[test]
fn heads_and_errors_of_a_registry_are_those_of_the_specification() {
    let site = Site::start();
    let digest = format!("sha256:{}", sha256(b"layer"));
    site.put(&format!("/v2/o/a/blobs/{digest}"), "layer");
    site.origin.answers("/v2/o/busy/manifests/1", [Reply::status(429)]);
    let mirror = site.mirror("docker", "");
    for method in ["HEAD", "GET"] {
        let answer = mirror.request(method, &format!("/v2/o/a/blobs/{digest}?ns=docker.io"), &[]);
        assert_eq!(answer.header("docker-content-digest"), Some(&*digest));
        assert_eq!(answer.header("oci-namespace"), Some("docker.io"));
    }
    for (path, code) in [
        (&*format!("o/b/blobs/{digest}"), "BLOB_UNKNOWN"),
        ("o/b/manifests/1", "MANIFEST_UNKNOWN"),
        ("o/b/tags/list", "NAME_UNKNOWN"),
        ("o/busy/manifests/1", "TOOMANYREQUESTS"),
    ] {
        assert_eq!(mirror.get(&format!("/v2/{path}"), &[]).json()["errors"][0]["code"], code);
    }
}
