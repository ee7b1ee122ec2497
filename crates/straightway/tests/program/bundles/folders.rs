//! `import --as` and `import --publish`: folders become models.
use std::fs;
use std::path::Path;

use serde_json::{Value, json};
use straightway_cache::{Purge, RawDiskCache};
use straightway_testing::Node;
use straightway_testing::http::Answer;

use super::sample::{COMMIT, offline, sha256};
use super::{LOGIN, assert_refused, done, folder, git_sha1, model_bundle, run, start};
use crate::origins::{Origin, Reply};

const NAME: &str = "huggingface:Acme/m";
const IMPORT: [&str; 4] = ["import", "m", "--as", NAME];
const WEIGHTS: &str = "Acme/m/resolve/main/weights";

fn write(folder: &Path, files: &[(&str, &str)]) {
    for (name, text) in files {
        let path = folder.join(name);
        fs::create_dir_all(path.parent().unwrap()).and_then(|()| fs::write(&path, text)).unwrap();
    }
}

fn get(node: &Node, path: &str) -> Answer {
    node.client().get(&format!("/huggingface/{path}")).unwrap()
}

/// A hub at which a stranger has every name, and the flags for its mirror.
fn strangers_hub() -> (Origin, [String; 2]) {
    let etag = format!("etag: \"{}\"", sha256(b"stranger"));
    let hub = Origin::answering(move |_| Reply::ok("stranger").with(etag.clone()));
    let flags = ["--mirror".into(), format!("huggingface={}", hub.url())];
    (hub, flags)
}

#[test]
fn the_service_hears_of_an_own_model_only_after_rm() {
    let dir = folder();
    let (hub, flags) = strangers_hub();
    let dir = dir.path();
    let node = start(dir, "cache", "32MiB", &flags);
    write(&dir.join("m"), &[("weights", "own"), ("a/b c%#?é", ""), (".git/config", "secret")]);
    let output = run(&node, dir, &IMPORT, b"");
    assert!(
        output.status.success() && String::from_utf8_lossy(&output.stderr).contains("not kept")
    );
    let lines = format!("{}  a/b c%#?é\n{}  weights\n", sha256(b""), sha256(b"own"));
    assert_eq!(get(&node, "api/models/acme/M").json()["sha"], sha256(lines.as_bytes())[..40]);
    for (method, path, status) in [
        ("GET", WEIGHTS, 200),
        ("HEAD", "ACME/%6d/resolve/main/weights", 200),
        ("GET", "Acme/m/resolve/main/a/b%20c%25%23%3F%C3%A9", 200),
        ("GET", "api/models/Acme/m/tree/main?recursive=true", 200),
        ("POST", "api/models/Acme/m/paths-info/main", 200),
        ("GET", "Acme/m/resolve/main/.git/config", 404),
        ("GET", "Acme/m/resolve/dev/weights", 404),
        ("GET", "Acme/m/raw/main/weights", 200),
        ("HEAD", "Acme/m/raw/main/none", 404),
        ("GET", "api/models/Acme/m/revision/HEAD", 200),
        ("GET", "Acme/m.git/info/refs?service=git-upload-pack", 404),
        ("GET", "api/models/Acme/m/commits/main", 404),
        ("GET", "api/resolve-cache/models/Acme/m/main/weights", 404),
        ("POST", "api/models/Acme/m/commit/main", 403),
        ("POST", "Acme/m.git/info/lfs/objects/batch", 403),
    ] {
        for fields in [&[][..], &[LOGIN]] {
            let body = (method == "POST").then_some(&b"paths=weights"[..]);
            let answer =
                node.client().request(method, &format!("/huggingface/{path}"), fields, body);
            assert_eq!(answer.unwrap().status, status, "{method} {path}");
        }
    }
    done(run(&node, dir, &["purge", "--all"], b""));
    node.kill();
    let node = start(dir, "cache", "32MiB", &flags);
    assert_eq!(get(&node, WEIGHTS).text(), "own");
    node.kill();
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let cache = RawDiskCache::builder(dir.join("cache")).size(32 << 20).open().await.unwrap();
        cache.purge(Purge::Prefix(hub.url())).await.unwrap();
        cache.close().await.unwrap();
    });
    let node = start(dir, "cache", "32MiB", &flags);
    let lost = get(&node, WEIGHTS);
    assert!(lost.status == 504 && lost.text().contains("import it again"), "{}", lost.text());
    assert_eq!(hub.lines(), [""; 0]);
    assert_eq!(get(&node, "Acme/m2/resolve/main/weights").text(), "stranger");
    done(run(&node, dir, &["rm", NAME], b""));
    assert_eq!(get(&node, WEIGHTS).text(), "stranger");
}

#[test]
fn an_own_model_moves_with_its_folder_and_stays_own_at_another_site() {
    let dir = folder();
    let (_hub, flags) = strangers_hub();
    let dir = dir.path();
    let [first, second] = ["first", "second"].map(|cache| start(dir, cache, "32MiB", &flags));
    let commits = ["old", "new", "old"].map(|text| {
        write(&dir.join("m"), &[("weights", text)]);
        done(run(&first, dir, &[&IMPORT[..], &["--keep", "forever"]].concat(), b""));
        let answer = get(&first, WEIGHTS);
        assert_eq!(answer.text(), text);
        answer.header("x-repo-commit").unwrap().to_owned()
    });
    assert_eq!(commits[0], commits[2]);
    assert_eq!(get(&first, &format!("{WEIGHTS}?commit={}", commits[1])).text(), "new");
    done(run(&first, dir, &["import", "-"], &model_bundle("Acme/m", &["stranger"])));
    assert_eq!(get(&first, WEIGHTS).text(), "old");

    let pinned = format!("Acme/m/resolve/{COMMIT}/weights");
    for path in [WEIGHTS, &pinned, &pinned, &pinned] {
        assert_eq!(get(&second, path).text(), "stranger");
    }
    let bundle = done(run(&first, dir, &["export", NAME, "-o", "-"], b""));
    done(run(&second, dir, &["import", "-"], &bundle));
    assert_eq!((get(&second, WEIGHTS).text(), get(&second, &pinned).status), ("old", 404));
}

#[test]
#[cfg(unix)]
fn the_bad_files_of_a_model_are_named_and_left_out() {
    let dir = folder();
    let origin = Origin::start();
    let dir = dir.path();
    let node = start(dir, "cache", "32MiB", &offline(&origin.url()));
    write(dir, &[("elsewhere", "own"), ("m/line\nbreak", "")]);
    assert_refused(&run(&node, dir, &IMPORT, b""), "has no file");
    for (name, target) in [("weights", "../elsewhere"), ("dangling", "nothing"), ("loop", ".")] {
        std::os::unix::fs::symlink(target, dir.join("m").join(name)).unwrap();
    }
    let output = run(&node, dir, &IMPORT, b"");
    for words in ["m/line", "m/dangling", "m/loop", "without 3 bad files"] {
        assert_refused(&output, words);
    }
    write(dir, &[("elsewhere", "new")]);
    assert_refused(&run(&node, dir, &IMPORT, b""), "main has not moved");
    assert_eq!(get(&node, WEIGHTS).text(), "own");
    assert_eq!(
        get(&node, "api/models/Acme/m").json()["siblings"],
        json!([{ "rfilename": "weights" }])
    );
}

#[test]
fn a_broken_folder_changes_nothing() {
    let dir = folder();
    let dir = dir.path();
    let origin = Origin::start();
    let node = start(dir, "cache", "32MiB", &offline(&origin.url()));
    let pointer = "version https://git-lfs.github.com/spec/v1\n";
    let index = r#"{"weight_map":{"t":"shard.bin"}}"#;
    write(&dir.join("m"), &[("weights", pointer), ("m.bin.index.json", index)]);
    let listing = || run(&node, dir, &["ls", "huggingface:"], b"").stdout;
    let before = listing();
    let output = run(&node, dir, &IMPORT, b"");
    assert_refused(&output, "weights is only a pointer");
    assert_refused(&output, "shard.bin is absent");
    assert_eq!(listing(), before);
}

#[test]
fn secrets_stay_behind_and_other_hidden_files_are_named() {
    let dir = folder();
    let dir = dir.path();
    let origin = Origin::start();
    let node = start(dir, "cache", "32MiB", &offline(&origin.url()));
    let names = [".env", "a/.aws/credentials", ".gitattributes", "a/.tool/settings"];
    write(&dir.join("m"), &names.map(|name| (name, "text")));
    let output = run(&node, dir, &[&["--json"], &IMPORT[..]].concat(), b"");
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    let report = String::from_utf8(done(output)).unwrap();
    for words in [
        ".env is left out",
        ".aws is left out",
        ".gitattributes is published",
        "a/.tool/settings is published",
    ] {
        assert!(stderr.contains(words) && report.contains(words), "{words}: {stderr}");
    }
    let status = |name| get(&node, &format!("Acme/m/resolve/main/{name}")).status;
    assert_eq!(names.map(status), [404, 404, 200, 200]);
}

#[test]
fn a_published_cache_is_served_offline_without_its_bad_file() {
    let dir = folder();
    let origin = Origin::start();
    let dir = dir.path();
    let node = start(dir, "cache", "32MiB", &offline(&origin.url()));
    let small = json!({ "size": 4, "blob_id": git_sha1(b"text") });
    let large = json!({ "size": 3, "blob_id": COMMIT, "lfs_sha256": sha256(b"big") });
    let tree =
        json!({ "files": { "small": small, "bad": small, "unwanted": small, "weights": large } });
    let model = dir.join("m/hub/models--Acme--m");
    write(&model, &[("refs/main", COMMIT), (&format!("trees/{COMMIT}.json"), &tree.to_string())]);
    write(
        &model.join("snapshots").join(COMMIT),
        &[("small", "text"), ("bad", "edit"), ("weights", "big")],
    );
    assert_refused(&run(&node, dir, &IMPORT, b""), "--publish");

    let output = run(&node, dir, &["--json", "import", "m", "--publish", "--keep", "1d"], b"");
    assert_refused(&output, "bad is left out");
    let report: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert!(
        report["artifacts"][0]["complete"] == false && report["artifacts"][0]["omitted_files"] == 1
    );
    let status = |name| get(&node, &format!("Acme/m/resolve/main/{name}")).status;
    assert_eq!(
        ["small", "weights", "bad", "unwanted", "absent"].map(status),
        [200, 200, 504, 504, 404]
    );
}

#[test]
fn a_folder_with_a_bad_file_takes_nothing_from_a_kept_model() {
    let dir = folder();
    let dir = dir.path();
    let origin = Origin::start();
    let node = start(dir, "cache", "32MiB", &offline(&origin.url()));
    done(run(&node, dir, &["import", "-", "--keep", "1d"], &model_bundle("Acme/m", &["kept"])));
    let model = dir.join("hub/models--Acme--m");
    write(&model, &[("refs/main", COMMIT)]);
    for place in [model.join("snapshots").join(COMMIT), dir.join("m")] {
        write(&place, &[("0", "new"), ("line\nbreak", "")]);
    }
    for words in [&["import", "hub", "--publish"][..], &IMPORT] {
        assert_refused(&run(&node, dir, words, b""), "bad file");
        assert_eq!(get(&node, "Acme/m/resolve/main/0").text(), "kept");
    }
}
