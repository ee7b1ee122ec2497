//! `warm --keep` keeps all that it was asked for or nothing, and `--keep 0` releases it.
use serde_json::{Value, json};
use straightway_testing::skips_long_test;

use crate::origins::Reply;
use crate::origins::kinds::sha256;
use crate::process::Client;
use crate::warm_results::{COMMIT, MIB, Site, assert_ran};

/// The name of each keep, and whether it lasts forever.
fn keeps(site: &Site) -> Vec<(String, bool)> {
    let (_, list) = site.admin("GET", "/api/keeps", "", &Value::Null);
    let row =
        |keep: &Value| (keep["name"].as_str().unwrap().into(), keep["kept_until_ms"].is_null());
    list["keeps"].as_array().unwrap().iter().map(row).collect()
}

fn version(model: &str) -> String {
    format!("huggingface:{model}@{COMMIT}")
}

#[test]
fn what_is_kept_outlasts_other_traffic_and_a_kill_until_it_is_released() {
    if skips_long_test() {
        return;
    }
    let site = Site::start("", &[]);
    site.publish("a/m", &[("w", 1, 2 * MIB), ("c", 2, 5)]);
    site.publish("a/path", &[("w", 3, MIB)]);
    let names: Vec<_> = (0..16).map(|number| number.to_string()).collect();
    let others: Vec<_> = names.iter().zip(10..).map(|(name, at)| (&**name, at, MIB)).collect();
    site.publish("a/hot", &others);
    let path = "/hf/a/path/resolve/main/w";
    assert_ran(site.warm(&["--keep", "forever", "huggingface:a/m"]), 0, "is kept forever");
    assert_ran(
        site.warm(&["--keep", "1h", &format!("http://{}{path}", site.node.data)]),
        0,
        "is kept until",
    );
    assert_eq!(keeps(&site), [(path.to_owned(), false), (version("a/m"), true)]);
    for name in names.iter().chain(&names).flat_map(|name| [name; 3]) {
        assert_eq!(site.read("a/hot", name), Some(MIB));
    }
    let site = site.crash();
    assert_eq!([site.read("a/m", "w"), site.read("a/path", "w")], [Some(2 * MIB), Some(MIB)]);
    assert_ran(site.warm(&["--keep", "0", "huggingface:a/m@v2"]), 1, &version("a/m"));
    let all = ["--keep", "0", "huggingface:a/m", &version("a/m"), path];
    assert_ran(site.warm(&all), 0, "is released");
    assert_eq!(keeps(&site), []);
}

#[test]
fn a_run_that_is_refused_or_fails_changes_no_keep() {
    let site = Site::start("", &[]);
    site.publish("a/old", &[("w", 1, 7 * MIB)]);
    site.publish("a/large", &[("w", 2, 5 * MIB)]);
    site.publish("a/huge", &[("w", 3, 8 * MIB)]);
    site.publish("a/small", &[("w", 4, 9)]);
    site.publish("a/gated", &[("w", 5, 9)]);
    site.hub.decides(&format!("/a/gated/resolve/{COMMIT}/w"), |_| Reply::status(403));
    assert_ran(site.warm(&["--keep", "forever", "huggingface:a/old"]), 0, "kept");
    let downloads =
        || site.hub.count(|request| request.method == "GET" && request.target.ends_with("/w"));
    let before = downloads();
    for large in ["huggingface:a/large", "/hf/a/large/resolve/main/w"] {
        assert_ran(site.warm(&["--keep", "1h", large]), 1, "--size");
    }
    assert_ran(site.warm(&["huggingface:a/huge"]), 1, "are kept; --size");
    assert_ran(
        site.warm(&["huggingface:a/old", "huggingface:a/large", "huggingface:a/huge"]),
        1,
        "--size",
    );
    assert_eq!(downloads(), before);
    assert_ran(site.warm(&["huggingface:a/old"]), 0, "already there");
    let some = ["--keep", "1h", "huggingface:a/old", "huggingface:a/small", "huggingface:a/gated"];
    assert_ran(site.warm(&some), 1, "nothing new is kept");
    assert_eq!(keeps(&site), [(version("a/old"), true)]);
}

#[test]
fn a_file_that_is_too_large_takes_no_slices_for_which_keeps_leave_no_room() {
    const LEN: usize = 20 * MIB;
    let site = Site::start("", &[]);
    site.publish("a/kept", &[("w", 1, 7 * MIB)]);
    assert_ran(site.warm(&["--keep", "forever", "huggingface:a/kept"]), 0, "kept");
    site.publish("a/huge", &[("w", 2, LEN)]);
    let digest = sha256(&vec![2; LEN]);
    let path = format!("/a/huge/resolve/{COMMIT}/w");
    site.hub.decides(&path, move |asked| {
        Reply::ranged(asked.field("range"), LEN, |part| vec![2; part.len()])
            .with("accept-ranges: bytes")
            .with(format!("etag: \"{digest}\""))
            .with(format!("x-repo-commit: {COMMIT}"))
    });
    let answer = Client::connect(site.node.data).unwrap().get(&format!("/hf{path}")).unwrap();
    assert_eq!(answer.body.len(), LEN);
    let (_, stats) = site.admin("GET", "/api/stats", "", &Value::Null);
    assert_eq!(stats["cache"]["no_space"], 0);
}

#[test]
fn a_job_protects_its_files_under_a_lease_until_it_keeps_them() {
    let site = Site::start("", &[]);
    site.publish("a/m", &[("w", 1, 4)]);
    let admin = site.node.admin;
    let (sender, seen) = std::sync::mpsc::channel();
    site.hub.decides(&format!("/a/m/resolve/{COMMIT}/w"), move |_| {
        let get = |path| Client::connect(admin).unwrap().get(path).unwrap().body;
        sender.send(["/api/keeps", "/api/stats"].map(get)).unwrap();
        Reply::ok([1; 4].to_vec())
            .with(format!("x-linked-etag: \"{}\"", sha256(&[1; 4])))
            .with(format!("x-repo-commit: {COMMIT}"))
    });
    let request = |keep: &str| json!({ "names": ["huggingface:a/m"], "keep": keep });
    assert_eq!(site.admin("POST", "/api/warm", "", &request("soon")).0, 400);
    let job = site.job("", &request("forever"));
    assert_eq!(job["state"], "done", "{job}");
    let [listed, stats] =
        seen.try_recv().unwrap().map(|body| serde_json::from_slice::<Value>(&body).unwrap());
    assert_eq!(listed, json!({ "keeps": [] }));
    assert!(stats["cache"]["kept_bytes"].as_u64() > Some(0), "{stats}");
    assert_eq!(keeps(&site), [(version("a/m"), true)]);
    assert_eq!(site.job("", &request("0"))["state"], "done");
    assert_eq!(keeps(&site), []);
}
