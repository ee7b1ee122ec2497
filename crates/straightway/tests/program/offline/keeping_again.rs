//! The keep of a branch or tag carries over the earlier choice of files, and says what it has done.
use serde_json::json;
use straightway_testing::http::Client;
use straightway_testing::wait_until;

use super::{KEEP, second_site, start};
use crate::origins::kinds::sha256;
use crate::origins::publisher::Publisher;
use crate::origins::releases::Source;
use crate::origins::site::Site;

const MODEL: &str = "huggingface:org/m";
const FILES: [&str; 4] = ["card", "q2", "q4", "q8"];

/// All that a successful command prints.
#[track_caller]
fn said(site: &Site, words: &[&str]) -> String {
    let output = site.try_run(words);
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert!(output.status.success(), "{words:?}: {text}");
    text
}

#[track_caller]
fn keep(site: &Site, name: &str, flags: &[&str]) -> String {
    said(site, &[&["warm", name], KEEP, flags].concat())
}

fn hub_and_site() -> (Publisher, Site) {
    let hub = Publisher::start();
    let site = Site::connected(&hub.routes().replace("origin =", "ttl = '0s'\norigin ="));
    (hub, site)
}

/// Pushes a commit that changes all of its files.
fn push(hub: &Publisher, number: u8, names: &[&str]) -> String {
    let bodies: Vec<_> = names.iter().map(|name| format!("{name} {number}").repeat(300)).collect();
    let files: Vec<_> = names.iter().copied().zip(bodies.iter().map(String::as_bytes)).collect();
    hub.push_model("org/m", &files)
}

/// The files of `main` that an offline site has after an import and a prune.
fn surviving_files(hub: &Publisher, site: &Site) -> Vec<&'static str> {
    let offline = Site::offline(&hub.routes());
    offline.run(&["import", &site.export(&["--kept"]), "--keep", "forever"]);
    offline.run(&["prune", "--keep-last", "1", "--yes"]);
    let is_served =
        |file: &&str| offline.get(&format!("/huggingface/org/m/resolve/main/{file}")).status == 200;
    FILES.into_iter().filter(is_served).collect()
}

#[test]
fn the_next_commit_has_the_files_of_both_teams_until_the_choice_is_narrowed() {
    let (hub, site) = hub_and_site();
    push(&hub, 1, &FILES);
    keep(&site, "huggingface:org/m@main", &["--include", "q[24]"]);
    assert_eq!(site.get("/huggingface/org/m/resolve/main/card").status, 200);
    push(&hub, 2, &["card", "q4", "q8"]);
    let text = keep(&site, MODEL, &["--include", "q8"]);
    assert!(
        text.contains("carries over q4 from") && text.contains("no longer lists q2 of"),
        "{text}"
    );
    assert_eq!(surviving_files(&hub, &site), ["q4", "q8"]);

    push(&hub, 3, &FILES);
    keep(&site, MODEL, &["--include", "q8", "--no-carry-over"]);
    push(&hub, 4, &FILES);
    keep(&site, MODEL, &["--include", "q8"]);
    assert_eq!(surviving_files(&hub, &site), ["q8"]);
}

#[test]
fn a_whole_model_stays_whole_apart_from_new_files_that_are_excluded() {
    let (hub, site) = hub_and_site();
    push(&hub, 1, &["card", "q8"]);
    keep(&site, MODEL, &[]);
    push(&hub, 2, &FILES);
    keep(&site, MODEL, &["--include", "q8", "--exclude", "q2"]);
    assert_eq!(surviving_files(&hub, &site), ["card", "q4", "q8"]);
}

#[test]
fn the_keep_of_a_commit_in_between_does_not_end_the_choice_of_its_branch() {
    let (hub, site) = hub_and_site();
    push(&hub, 1, &FILES);
    keep(&site, MODEL, &["--include", "q4"]);
    let commit = push(&hub, 2, &FILES);
    assert_eq!(site.get("/huggingface/api/models/org/m/revision/main").status, 200);
    keep(&site, &format!("{MODEL}@{commit}"), &["--include", "q8"]);
    keep(&site, MODEL, &["--include", "q8"]);
    assert_eq!(surviving_files(&hub, &site), ["q4", "q8"]);
}

#[test]
fn the_next_image_of_a_tag_has_the_kept_platforms_but_not_the_pulled_ones() {
    let (services, site) = start();
    let first = services.publish(Source::Registry, "demo");
    let name = first.artifact();
    site.serves_as_newest(&first);
    keep(&site, &name, &["--platform", "linux/arm64"]);
    services.publish(Source::Registry, "demo");
    let text = keep(&site, &name, &["--platform", "linux/arm64"]);
    assert!(!text.contains("warning"), "{text}");
    let last = services.publish(Source::Registry, "demo");
    let text = keep(&site, &name, &["--platform", "linux/amd64"]);
    assert!(text.contains("carries over linux/arm64 from"), "{text}");

    let offline = second_site(&services, &site.export(&["--kept"]), KEEP);
    offline.run(&["prune", "--keep-last", "1", "--yes"]);
    offline.serves_as_newest(&last);
    let layer = sha256(&[&last.payload()[..], b"arm"].concat());
    assert_eq!(offline.get(&format!("/v2/org/demo/blobs/sha256:{layer}")).status, 200);
}

#[test]
fn a_keep_and_a_release_name_the_tag_that_they_move() {
    let (hub, site) = hub_and_site();
    let first = push(&hub, 1, &FILES);
    keep(&site, MODEL, &[]);
    let second = push(&hub, 2, &FILES);
    let text = keep(&site, MODEL, &[]);
    assert!(text.contains("main") && text.contains(&first[..7]), "{text}");
    let json = site.run(&["warm", "--json", "--keep", "0", &format!("{MODEL}@{second}")]);
    let summary: serde_json::Value = serde_json::from_str(&json).unwrap();
    assert_eq!(summary["tag_changes"][0]["to"], first, "{summary}");
}

#[test]
fn a_keep_prints_its_end_and_warns_of_minutes() {
    let (services, site) = start();
    let name = services.publish(Source::Hub, "demo").artifact();
    site.warm(&name, &[]);
    let bundle = site.export(&[&name]);
    for command in [["warm", &name], ["import", &bundle]] {
        for time in ["6m", "6min", "1h6m"] {
            let text = said(&site, &[&command[..], &["--keep", time]].concat());
            assert!(text.contains("kept until"), "{text}");
            assert_eq!(text.contains("not months; write 180d"), time == "6m", "{text}");
        }
    }
}

#[test]
fn only_an_index_that_is_kept_by_its_path_is_said_to_change() {
    let (services, site) = start();
    let release = services.publish(Source::Npm, "demo");
    for (name, can_change) in
        [(release.pointer(), true), (release.artifact(), false), (release.path, false)]
    {
        let text = keep(&site, &name, &[]);
        assert_eq!(text.contains("can change"), can_change, "{text}");
    }
}

#[test]
fn a_job_of_the_node_reports_its_warnings_its_end_and_the_tag_that_it_moves() {
    let (hub, site) = hub_and_site();
    push(&hub, 1, &FILES);
    keep(&site, MODEL, &["--include", "q2"]);
    let commit = push(&hub, 2, &["q4"]);
    let ask = |method, body: Option<&[u8]>| {
        Client::connect(site.node.admin)
            .unwrap()
            .request(method, "/api/warm", &[], body)
            .unwrap()
            .json()
    };
    let started =
        ask("POST", Some(json!({ "names": [MODEL], "keep": "6m" }).to_string().as_bytes()));
    assert!(started["warnings"].to_string().contains("not months"), "{started}");
    wait_until("the job ends", || ask("GET", None)["jobs"][0]["state"] != "running");
    let job = ask("GET", None)["jobs"][0].take();
    assert!(job["warnings"].to_string().contains("no longer lists q2"), "{job}");
    assert!(job["kept"]["until_ms"].is_u64() && job["tag_changes"][0]["to"] == commit, "{job}");

    keep(&site, MODEL, &[]);
    assert!(site.run(&["history", "-n", "1", "--json"]).contains("\"main\""));
}

#[test]
fn a_branch_that_moves_to_a_shorter_keep_gets_a_warning() {
    let (hub, site) = hub_and_site();
    for (number, time, is_shorter) in [(1, "forever", false), (2, "1d", true), (3, "2d", false)] {
        push(&hub, number, &FILES);
        let text = said(&site, &["warm", MODEL, "--keep", time]);
        assert_eq!(text.contains("for a shorter time"), is_shorter, "{text}");
    }
}

#[test]
fn the_removal_of_a_package_ends_the_keep_of_its_path() {
    for source in [Source::Npm, Source::PyPi] {
        let (services, site) = start();
        let [removed, other] = [(); 2].map(|()| services.publish(source, "demo"));
        site.serves(&removed);
        keep(&site, &removed.path, &[&other.path]);
        site.run(&["rm", &removed.versioned()]);
        let list = Client::connect(site.node.admin).unwrap().get("/api/keeps").unwrap().json();
        assert!(list["keeps"][0]["name"] == other.path && list["keeps"][1].is_null(), "{list}");
    }
}
