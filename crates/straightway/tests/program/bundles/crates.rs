//! The crates of a `Cargo.lock` are kept, and travel to a site that has never seen their registry.
use std::fs;
use std::path::Path;

use serde_json::{Value, json};
use straightway_testing::Node;
use straightway_testing::http::Client;

use super::sample::sha256;
use super::{assert_refused, done, folder, run, start};
use crate::origins::{Origin, Reply};

const INDEX: &str = "/de/mo/demo";

fn row(version: &str) -> Value {
    json!({ "name": "Demo", "vers": version, "deps": [], "features": {}, "cksum": sha256(version.as_bytes()), "yanked": false })
}

/// The file of each version is its number.
fn registry(versions: &[&str]) -> Origin {
    let origin =
        Origin::answering(|asked| match asked.target.split('/').collect::<Vec<_>>()[1..] {
            ["config.json"] => {
                let files = format!("http://{}/files", asked.field("host").unwrap());
                Reply::ok(json!({ "dl": files }).to_string())
            }
            ["files", "Demo", version, "download"] => Reply::ok(version.to_owned()),
            _ => Reply::status(404),
        });
    publish(&origin, versions);
    origin
}

fn publish(registry: &Origin, versions: &[&str]) {
    let lines: Vec<_> = versions.iter().map(|version| row(version).to_string()).collect();
    let page = lines.join("\n");
    let etag = format!("etag: \"{}\"", sha256(page.as_bytes()));
    registry.decides(INDEX, move |_| Reply::ok(page.clone()).with(etag.clone()));
}

fn node(dir: &Path, name: &str, registry: &Origin, flags: &[&str]) -> Node {
    let config = dir.join(format!("{name}.toml"));
    fs::write(
        &config,
        format!("[[route]]\nmirror = 'crates'\norigin = '{}'\nttl = '0s'", registry.url()),
    )
    .unwrap();
    let flags = [&["--config", config.to_str().unwrap()], flags].concat();
    start(dir, name, "32MiB", &flags.into_iter().map(str::to_owned).collect::<Vec<_>>())
}

fn lock(version: &str) -> String {
    let checksum = sha256(version.as_bytes());
    format!(
        "version = 4\n\n[[package]]\nname = \"Demo\"\nversion = \"{version}\"\nsource = \"registry+https://git.example/crates.io-index\"\nchecksum = \"{checksum}\"\n"
    )
}

fn keep(node: &Node, dir: &Path, lock: &str) -> std::process::Output {
    run(node, dir, &["warm", "--keep", "forever", "--file", "-"], lock.as_bytes())
}

/// The versions in the index, with a `!` after a yanked one.
#[track_caller]
fn listed(node: &Node) -> String {
    let index = node.client().get(&format!("/crates{INDEX}")).unwrap();
    assert_eq!(index.status, 200, "{}", index.text());
    let version_of = |line| {
        let row: Value = serde_json::from_str(line).unwrap();
        format!("{}{}", row["vers"].as_str().unwrap(), if row["yanked"] == true { "!" } else { "" })
    };
    let mut versions: Vec<_> = index.text().lines().map(version_of).collect();
    versions.sort();
    versions.join(" ")
}

/// Downloads a version as cargo does, from the address in `config.json`.
fn download(node: &Node, version: &str) -> (u16, String) {
    let config = node.client().get("/crates/config.json").unwrap().json();
    let files = config["dl"].as_str().unwrap().parse::<http::Uri>().unwrap();
    let files = files.path();
    let file = node.client().get(&format!("{files}/Demo/{version}/download")).unwrap();
    (file.status, file.text().to_owned())
}

#[test]
fn deliveries_of_crates_add_up_and_rm_and_prune_unlist() {
    let dir = folder();
    let dir = dir.path();
    let registry = registry(&["1.9.0+c.1", "1.10.0", "1.11.0", "2.0.0"]);
    let never_asked = Origin::start();
    let near = node(dir, "near", &registry, &[]);
    let far = node(dir, "far", &never_asked, &["--offline"]);
    done(keep(&near, dir, &lock("1.9.0+c.1")));
    done(run(&near, dir, &["export", "--kept", "-o", "first.tar"], b""));
    done(run(&far, dir, &["import", "first.tar"], b""));
    assert_eq!(far.client().get(&format!("/crates{INDEX}")).unwrap().json(), row("1.9.0+c.1"));

    done(run(&near, dir, &["warm", "--keep", "forever", "crates:Demo@1.10.0", "crates:demo"], b""));
    let report = done(run(
        &near,
        dir,
        &["export", "--kept", "--since", "first.tar", "-o", "next.tar", "--json"],
        b"",
    ));
    assert_eq!(serde_json::from_slice::<Value>(&report).unwrap()["reused_files"], 1);
    done(run(&far, dir, &["import", "next.tar", "--keep", "forever"], b""));
    assert_eq!(listed(&far), "1.10.0 1.9.0+c.1 2.0.0");
    for version in ["1.9.0+c.1", "1.10.0", "2.0.0"] {
        assert_eq!(download(&far, version), (200, version.to_owned()));
    }
    assert_eq!(download(&far, "1.11.0").0, 504);
    assert_eq!(far.client().get("/crates/3/a/abc").unwrap().status, 404);
    let rows: Vec<Value> =
        serde_json::from_slice(&done(run(&far, dir, &["ls", "--json", "crates:"], b""))).unwrap();
    assert!(
        rows.len() == 3 && rows.iter().all(|row| row["kept"] == true && row["complete"] == true),
        "{rows:?}"
    );
    done(run(&far, dir, &["verify", "crates:"], b""));
    assert_eq!(
        Client::connect(far.admin).unwrap().get("/api/stats").unwrap().json()["health"]["status"],
        "ok"
    );
    done(run(&far, dir, &["export", "--file", "-", "-o", "lock.tar"], lock("1.10.0").as_bytes()));

    done(run(&far, dir, &["rm", "crates:demo@2.0.0"], b""));
    assert_eq!(listed(&far), "1.10.0 1.9.0+c.1");
    done(run(&far, dir, &["warm", "--keep", "0", "--file", "-"], lock("1.9.0+c.1").as_bytes()));
    done(run(&far, dir, &["prune", "crates:", "--keep-last", "1", "--yes"], b""));
    assert_eq!(listed(&far), "1.10.0");
    done(run(&far, dir, &["rm", "crates:demo"], b""));
    assert_eq!(far.client().get(&format!("/crates{INDEX}")).unwrap().status, 404);
    assert_eq!(never_asked.lines(), [""; 0]);
}

#[test]
fn a_withdrawn_crate_stays_listed_as_yanked_at_both_sites() {
    let dir = folder();
    let dir = dir.path();
    let registry = registry(&["1.0.0", "1.1.0"]);
    let near = node(dir, "near", &registry, &[]);
    done(keep(&near, dir, &lock("1.1.0")));
    assert_eq!(listed(&near), "1.0.0 1.1.0");
    publish(&registry, &["1.0.0"]);
    assert_eq!(listed(&near), "1.0.0 1.1.0!");
    done(keep(&near, dir, &lock("1.1.0")));
    let far = node(dir, "far", &registry, &["--offline"]);
    done(run(
        &far,
        dir,
        &["import", "-"],
        &done(run(&near, dir, &["export", "--kept", "-o", "-"], b"")),
    ));
    assert_eq!((listed(&far), download(&far, "1.1.0").0), ("1.1.0!".to_owned(), 200));
    publish(&registry, &["1.0.0", "1.1.0"]);
    assert_eq!(listed(&near), "1.0.0 1.1.0");
    registry.decides(INDEX, |_| Reply::status(404));
    assert!(listed(&near).contains("1.1.0!"));
    done(keep(&near, dir, &lock("1.1.0")));
}

#[test]
fn a_crate_without_its_row_is_not_exported() {
    let dir = folder();
    let dir = dir.path();
    let registry = registry(&["1.0.0", "1.1.0"]);
    let near = node(dir, "near", &registry, &[]);
    done(run(&near, dir, &["warm", "crates:demo@1.0.0", "crates:demo@1.1.0"], b""));
    publish(&registry, &["1.0.0"]);
    done(run(&near, dir, &["warm", "crates:demo"], b""));
    let export = ["export", "crates:demo@1.0.0", "crates:demo@1.1.0", "-o", "-"];
    assert_refused(&run(&near, dir, &export, b""), "1.1.0 cannot be exported: no stored index");
    let rest = done(run(&near, dir, &[&export[..], &["--partial"]].concat(), b""));
    let far = node(dir, "far", &registry, &["--offline"]);
    done(run(&far, dir, &["import", "-"], &rest));
    assert_eq!(listed(&far), "1.0.0");
}

#[test]
fn a_wrong_checksum_keeps_nothing() {
    let dir = folder();
    let dir = dir.path();
    let registry = registry(&["1.0.0", "1.1.0"]);
    let near = node(dir, "near", &registry, &[]);
    let wrong = lock("1.1.0").replace(&sha256(b"1.1.0"), &sha256(b"other"));
    let both = lock("1.0.0") + wrong.trim_start_matches("version = 4");
    assert_refused(&keep(&near, dir, &both), "has another hash than the lock allows");
    assert_eq!(
        Client::connect(near.admin).unwrap().get("/api/keeps").unwrap().json()["keeps"],
        json!([])
    );
}

#[test]
fn an_outage_hides_no_kept_crate_and_invents_no_absence() {
    let dir = folder();
    let dir = dir.path();
    let registry = registry(&["1.0.0", "1.1.0"]);
    let near = node(dir, "near", &registry, &[]);
    done(keep(&near, dir, &lock("1.0.0")));
    let down = Origin::answering(|_| Reply::status(503));
    let other = node(dir, "other", &down, &[]);
    assert_eq!(other.client().get("/crates/config.json").unwrap().status, 503);
    done(run(
        &other,
        dir,
        &["import", "-", "--keep", "forever"],
        &done(run(&near, dir, &["export", "--kept", "-o", "-"], b"")),
    ));
    registry.otherwise(|_| Reply::status(503));
    registry.decides(INDEX, |_| Reply::ok("<p>Back soon</p>").with("content-type: text/html"));
    for site in [&near, &other] {
        assert!(listed(site).starts_with("1.0.0"));
        assert_eq!(download(site, "1.0.0"), (200, "1.0.0".to_owned()));
        assert_eq!(site.client().get("/crates/3/a/abc").unwrap().status, 503);
    }
}

#[test]
fn a_node_that_goes_offline_lists_only_the_crates_that_it_has() {
    let dir = folder();
    let dir = dir.path();
    let registry = registry(&["1.0.0", "1.1.0", "1.2.0"]);
    let mut near = node(dir, "near", &registry, &[]);
    done(keep(&near, dir, &lock("1.0.0")));
    assert_eq!(download(&near, "1.2.0").0, 200);
    near.child.terminate();
    assert_eq!(listed(&node(dir, "near", &registry, &["--offline"])), "1.0.0 1.2.0");
}

#[test]
fn offline_the_config_has_the_public_address_and_asks_for_the_token() {
    const TOKEN: &str = "a-token-that-is-long-enough";
    let dir = folder();
    let dir = dir.path();
    let token_file = dir.join("token");
    fs::write(&token_file, TOKEN).unwrap();
    let flags = [
        "--offline",
        "--public-url",
        "https://lab.example/cache",
        "--private",
        "/crates/",
        "--token-file",
        token_file.to_str().unwrap(),
    ];
    let far = node(dir, "far", &Origin::start(), &flags);
    assert_eq!(far.client().get("/crates/config.json").unwrap().status, 401);
    let login = format!("Bearer {TOKEN}");
    let fields = [("authorization", &*login)];
    let config = far.client().request("GET", "/crates/config.json", &fields, None).unwrap();
    assert_eq!(
        config.json(),
        json!({ "dl": "https://lab.example/cache/crates/-/crates", "auth-required": true })
    );
}
