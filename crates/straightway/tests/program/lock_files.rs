//! `warm` and `export` take lock files, and `warm` retries transient errors.
use std::fs;
use std::process::Command;

use data_encoding::BASE64;
use serde_json::json;
use sha2::{Digest as _, Sha512};
use straightway_testing::http::Client;

use crate::mirrors::Setup;
use crate::origins::kinds::sha256;
use crate::origins::{Origin, Reply};

/// The body of each file is its name.
const LINUX: &str = "demo-1.0-cp312-cp312-manylinux1_x86_64.whl";
const WINDOWS: &str = "demo-1.0-cp312-cp312-win_amd64.whl";
const LOCAL: &str = "demo-1.0+cpu-py3-none-any.whl";
const TARBALL: &str = "left-1.0.0.tgz";

/// A node in front of two indexes and a registry, which state no hashes.
fn connected() -> (Origin, Setup) {
    let service = Origin::start();
    let dist = json!({ "tarball": format!("{}/js/left/-/{TARBALL}", service.url()) });
    let document = json!({ "name": "left", "versions": { "1.0.0": { "dist": dist } } }).to_string();
    service.otherwise(move |asked| {
        let link = |name| format!("<a href=\"/py/files/{name}\">{name}</a>");
        match (&*asked.target, asked.target.rsplit_once('/').unwrap()) {
            ("/py/simple/demo/", _) => {
                Reply::ok([LINUX, WINDOWS].map(link).concat()).with("content-type: text/html")
            }
            ("/py/cpu/demo/", _) => Reply::ok(link(LOCAL)).with("content-type: text/html"),
            ("/js/left", _) => Reply::ok(document.clone()).with("content-type: application/json"),
            (_, ("/py/files" | "/js/left/-", name)) => Reply::ok(name.to_owned()),
            _ => Reply::status(404),
        }
    });
    let setup = Setup::start("", &["--mirror", &format!("pypi={0}/py,npm={0}/js", service.url())]);
    (service, setup)
}

/// Runs a command in the node's directory, and returns all that it has printed.
#[track_caller]
pub(crate) fn run(setup: &Setup, words: &str, code: i32) -> String {
    let mut command = Command::new(env!("CARGO_BIN_EXE_straightway"));
    command.args([
        "--url",
        &setup.node.data.to_string(),
        "--admin-url",
        &setup.node.admin.to_string(),
    ]);
    let output = command.args(words.split(' ')).current_dir(setup.dir.path()).output().unwrap();
    let text = String::from_utf8([output.stderr, output.stdout].concat()).unwrap();
    assert_eq!(output.status.code(), Some(code), "{text}");
    text
}

/// Saves a file as PowerShell does.
fn save(setup: &Setup, name: &str, text: &str) {
    let text = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    let bytes: Vec<_> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
    fs::write(setup.dir.path().join(name), bytes).unwrap();
}

fn npm_lock(registry: &str, body: &str) -> String {
    let integrity = format!("sha512-{}", BASE64.encode(&Sha512::digest(body)));
    let entry = json!({ "version": "1.0.0", "resolved": format!("{registry}/left/-/{TARBALL}"), "integrity": integrity });
    json!({ "lockfileVersion": 3, "packages": { "node_modules/left": entry } }).to_string()
}

#[test]
fn locked_files_reach_an_offline_site_and_no_other_host_is_asked() {
    let (_service, setup) = connected();
    let other = Origin::start();
    let url = other.url();
    let wheels = [LINUX, WINDOWS].map(|name| {
        format!("{{ url = '{url}/{name}', hash = 'sha256:{}' }}", sha256(name.as_bytes()))
    });
    let package = format!(
        "name = 'demo'\nversion = '1.0'\nsource.registry = '{url}'\nwheels = [{}]",
        wheels.join(",")
    );
    save(
        &setup,
        "uv.lock",
        &format!("version = 1\nrequires-python = '>=3'\n[[package]]\n{package}"),
    );
    save(&setup, "npm.json", &npm_lock(&url, TARBALL));
    let export = "export -f uv.lock -f npm.json --platform linux/amd64 -o bundle.tar";
    run(&setup, "warm -f uv.lock --platform linux/amd64", 0);
    assert!(run(&setup, "export -f uv.lock --platform all -o bundle.tar", 1).contains(WINDOWS));
    assert!(run(&setup, "warm -f uv.lock --platform all --keep forever", 0).contains("is kept"));
    let details =
        Client::connect(setup.node.admin).unwrap().get("/api/catalogue/version?name=pypi:demo");
    assert_eq!(details.unwrap().json()["holds"][0]["versions"], 1);
    assert!(run(&setup, export, 1).contains("npm:left@1.0.0 is not stored"));
    assert!(run(&setup, &format!("{export} --partial"), 0).contains("left out 1"));
    run(&setup, "warm -f npm.json", 0);
    run(&setup, export, 0);
    let site = Setup::start("", &["--offline", "--mirror", "pypi,npm"]);
    fs::copy(setup.dir.path().join("bundle.tar"), site.dir.path().join("bundle.tar")).unwrap();
    run(&site, "import bundle.tar", 0);
    assert_eq!(site.get(&format!("/pypi/files/{LINUX}")).1, LINUX);
    assert_eq!(site.get(&format!("/npm/left/-/{TARBALL}")).1, TARBALL);
    let absent = site.node.client().get(&format!("/pypi/files/{WINDOWS}")).unwrap();
    assert!(absent.status != 200 && absent.header("straightway-transient").is_none());
    assert!(run(&setup, "warm -f uv.lock --platform all --keep 0", 0).contains("1 keep released"));
    assert!(other.lines().is_empty());
}

#[test]
fn an_export_reads_each_page_of_a_warmed_package_once() {
    let (service, setup) = connected();
    save(&setup, "lock", &npm_lock(&service.url(), TARBALL));
    run(&setup, "warm -f lock", 0);
    let reads = || {
        let stats = Client::connect(setup.node.admin).unwrap().get("/api/stats").unwrap().json();
        stats["zero_copy"]["pread_reads"].as_u64().unwrap()
    };
    let export = || {
        run(&setup, "export -f lock -o bundle.tar", 0);
        fs::read(setup.dir.path().join("bundle.tar")).unwrap()
    };
    let reads_before = reads();
    let bundle = export();
    // Three forms of the page, and the tarball once to hash it and once to send it.
    assert_eq!(reads() - reads_before, 5);
    // This client has another host name, so the export has to search for the pages.
    assert_eq!(setup.get("/npm/left").0, 200);
    assert!(export() == bundle);
}

#[test]
fn warm_and_export_warn_of_a_c_library_without_a_file() {
    let (_service, setup) = connected();
    save(&setup, "lock", "demo==1.0\n");
    for command in ["warm", "export -o bundle.tar"] {
        let both = run(&setup, &format!("{command} -f lock --platform linux/amd64"), 0);
        assert!(both.contains("pypi:demo@1.0 has no file for linux/amd64/musl"), "{both}");
        let one_platform =
            run(&setup, &format!("{command} -f lock --platform linux/amd64/glibc"), 0);
        assert!(!one_platform.contains("has no file"), "{one_platform}");
    }
}

#[test]
fn a_wrong_hash_keeps_and_exports_nothing() {
    let (service, setup) = connected();
    for text in
        [format!("demo==1.0 --hash=sha256:{}", "0".repeat(64)), npm_lock(&service.url(), "other")]
    {
        save(&setup, "lock", &text);
        let warmed = run(&setup, "warm -f lock --platform linux/amd64 --keep forever", 1);
        assert!(
            warmed.contains("another hash") && warmed.contains("nothing new is kept"),
            "{warmed}"
        );
        let exported = run(&setup, "export -f lock --platform linux/amd64 -o bundle.tar", 1);
        assert!(exported.contains("another hash"), "{exported}");
    }
    assert!(!setup.dir.path().join("bundle.tar").exists());
}

#[test]
fn a_second_index_is_named_by_the_lock_or_by_a_flag() {
    let (_service, setup) = connected();
    save(&setup, "base.txt", "demo==1.0+cpu\n");
    assert!(run(&setup, "warm -f base.txt", 1).contains("--index"));
    run(&setup, "warm -f base.txt --index /pypi/none/ --index /pypi/cpu/", 0);
    save(
        &setup,
        "all.txt",
        &format!("-r base.txt\n--extra-index-url http://{}/pypi/cpu", setup.node.data),
    );
    run(&setup, "warm -f all.txt", 0);
    // Without hashes, the first index that has the version is the last one that is asked.
    save(&setup, "any.txt", "demo==1.0\n");
    let words = "warm -f any.txt --index /pypi/simple/ --index /pypi/cpu/ --platform darwin/arm64";
    assert!(run(&setup, words, 1).contains("has no file for darwin/arm64"));
}

#[test]
fn only_transient_errors_are_retried() {
    let origin = Origin::start();
    let setup = Setup::start("", &["--origin", &origin.url()]);
    for (path, first, code) in [
        ("/busy", Reply::status(500), 0),
        ("/limited", Reply::status(429).with("retry-after: 0"), 0),
        ("/cut", Reply::ok("body").cut_at(2), 0),
        ("/closed", Reply::status(503).with("retry-after: 3600"), 1),
        ("/gone", Reply::status(404), 1),
    ] {
        origin.answers(path, [first, Reply::ok("body").with("cache-control: max-age=3600")]);
        run(&setup, &format!("warm {path}"), code);
    }
}
