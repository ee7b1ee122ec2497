//! Without the service, a node answers as a service that has just the stored artifacts.
use serde_json::json;
use straightway_testing::skips_long_test;

use super::{KEEP, assert_all_served, export_each, publish_each, second_site, start, warm_each};
use crate::origins::kinds::sha256;
use crate::origins::pulls::Puller;
use crate::origins::releases::Source::{Hub, Npm, PyPi, Registry};
use crate::origins::service::{ANN, EVE};
use crate::origins::site::Site;
use crate::origins::{Origin, Reply};

const UNKNOWN_PROJECTS: [&str; 4] =
    ["/pypi/simple/other/", "/whl/cpu/demo/", "/npm/other", "/npm/@scope%2fother"];

/// Paths of things that are not stored, and for which no client probes.
fn other_misses() -> [String; 9] {
    let hex = sha256(b"absent");
    [
        "/huggingface/org/other/resolve/main/config.json".into(),
        "/v2/org/demo/manifests/other".into(),
        "/v2/org/other/manifests/latest".into(),
        "/v2/org/other/tags/list".into(),
        format!("/v2/org/demo/blobs/sha256:{hex}"),
        format!("/v2/org/demo/manifests/sha256-{hex}.sig"),
        format!("/v2/org/other/referrers/sha256:{hex}"),
        "/pypi/files/demo-9-py3-none-any.whl".into(),
        "/npm/demo/-/demo-9.0.0.tgz".into(),
    ]
}

/// The paths of the signature and the referrers of the image `org/demo:latest`.
fn probes(client: &Puller) -> [String; 2] {
    let hex = sha256(&client.found("/v2/org/demo/manifests/latest").unwrap().body);
    [
        format!("/v2/org/demo/manifests/sha256-{hex}.sig"),
        format!("/v2/org/demo/referrers/sha256:{hex}"),
    ]
}

#[track_caller]
fn assert_says_offline(site: &Site, path: &str, status: u16) {
    let answer = site.get(path);
    let is_right = answer.status == status && answer.text().contains("offline");
    assert!(is_right, "{path}: {} {}", answer.status, answer.text());
}

#[test]
fn an_offline_node_answers_probes_with_404_or_a_list_and_other_misses_with_504() {
    let (services, first) = start();
    warm_each(&services, &first, &[]);
    let site = second_site(&services, &export_each(&first), &[]);
    let [signature, referrers] = probes(&site.client());
    assert_eq!(site.client().found(&referrers).unwrap().json()["manifests"], json!([]));
    let tags = site.get("/v2/org/demo/tags/list").json();
    assert_eq!(tags, json!({ "name": "org/demo", "tags": ["latest"] }));
    for path in UNKNOWN_PROJECTS.into_iter().chain([signature.as_str()]) {
        assert_says_offline(&site, path, 404);
    }
    for path in other_misses() {
        assert_says_offline(&site, &path, 504);
    }
}

#[test]
fn the_index_of_an_unknown_crate_gets_404_and_its_file_504() {
    let origin = Origin::start();
    let site = Site::offline(&format!("mirror = ['crates={}']", origin.url()));
    assert_says_offline(&site, "/crates/3/a/abc", 404);
    assert_says_offline(&site, "/crates/-/crates/abc/1.0.0/download", 504);
}

#[test]
fn no_404_is_made_up_in_an_outage() {
    let (services, first) = start();
    warm_each(&services, &first, &[]);
    services.fail(503);
    // This node has no earlier answers of the services.
    let site = Site::connected(&services.routes());
    site.run(&["import", &export_each(&first)]);
    let [signature, referrers] = probes(&site.client());
    let paths = UNKNOWN_PROJECTS.map(str::to_owned).into_iter().chain(other_misses());
    for path in paths.chain([signature]) {
        let status = site.get(&path).status;
        assert!(status >= 500, "{path}: {status}");
    }
    assert_eq!(site.client().found(&referrers).unwrap().json()["manifests"], json!([]));
    assert_eq!(site.get("/v2/org/demo/tags/list").json()["tags"], json!(["latest"]));
}

#[test]
fn an_outage_repeats_the_last_list_of_tags_or_else_lists_the_stored_ones() {
    let (services, site) = start();
    let [listed, unlisted] = ["listed", "unlisted"].map(|name| {
        let image = services.publish(Registry, name);
        services.publish(Registry, name);
        site.serves(&image);
        image
    });
    site.client().versions(&listed).unwrap();
    services.fail(503);
    assert_eq!(site.client().versions(&listed).unwrap(), ["1.0.0", "1.0.1"]);
    assert_eq!(site.client().versions(&unlisted).unwrap(), ["1.0.0"]);
}

#[test]
fn a_branch_or_tag_leads_to_the_newest_complete_version_that_it_has_named() {
    if skips_long_test() {
        return;
    }
    for is_newer_complete in [false, true] {
        let (services, mut site) = start();
        let kept = warm_each(&services, &site, KEEP);
        let newer = publish_each(&services);
        site.client().found("/huggingface/org/demo/resolve/main/config.json").unwrap();
        for release in &newer {
            assert_eq!(site.client().newest(release).unwrap(), release.version);
        }
        if is_newer_complete {
            assert_all_served(&site, &newer);
        }
        let expected = if is_newer_complete { newer } else { kept };
        services.fail(503);
        // In an outage, a package has its last page.
        assert_all_served(&site, &expected[..2]);
        site.go_offline();
        assert_all_served(&site, &expected);
    }
}

#[test]
fn a_branch_does_not_pass_over_a_newer_version_that_is_complete_and_not_kept() {
    let (services, site) = start();
    let [_, warmed] = [KEEP, &[]].map(|flags| {
        let release = services.publish(Hub, "demo");
        site.warm(&release.artifact(), flags);
        release
    });
    let newest = services.publish(Hub, "demo");
    assert_eq!(site.client().newest(&newest).unwrap(), newest.version);
    services.fail(503);
    site.serves_as_newest(&warmed);
}

#[test]
fn an_outage_shows_the_last_page_and_an_offline_node_only_the_stored_versions() {
    for flags in [KEEP, &[]] {
        let (services, mut site) = start();
        let stored = [Npm, PyPi].map(|source| services.publish(source, "demo"));
        for release in &stored {
            services.publish(release.source, "demo");
            site.warm(&release.versioned(), flags);
        }
        services.fail(503);
        for release in &stored {
            assert_eq!(site.client().versions(release).unwrap(), ["1.0.0", "1.0.1"], "{release:?}");
        }
        site.go_offline();
        for release in &stored {
            assert_eq!(site.client().versions(release).unwrap(), ["1.0.0"], "{release:?}");
            site.serves_as_newest(release);
        }
    }
}

#[test]
fn a_kept_version_stays_on_its_page_when_the_service_drops_it() {
    for source in [PyPi, Npm] {
        let (services, site) = start();
        let [kept, unkept, _] = [(); 3].map(|()| services.publish(source, "demo"));
        site.warm(&kept.versioned(), KEEP);
        site.serves(&unkept);
        let before = site.serves(&kept);
        services.unlist(&kept);
        services.unlist(&unkept);
        let withdrawn = site.serves(&kept);
        assert_eq!(withdrawn.files, before.files);
        for when in ["with the service", "in an outage"] {
            assert_eq!(site.client().versions(&kept).unwrap(), ["1.0.0", "1.0.2"], "{when}");
            assert_eq!(site.serves(&kept), withdrawn, "{when}");
            services.fail(503);
        }
        let second = second_site(&services, &site.export(&[&kept.versioned()]), &[]);
        assert_eq!(second.serves(&kept), withdrawn);
        assert!(second.run(&["stat", &kept.versioned()]).contains("withdrawn"), "{source:?}");
    }
}

#[test]
fn a_page_without_an_etag_gets_its_kept_version_anew_for_each_request() {
    let (services, first) = start();
    let kept = services.publish(PyPi, "demo");
    first.warm(&kept.versioned(), KEEP);
    let index = Origin::start();
    let site = Site::connected(&format!(
        "[[route]]\nmirror = 'pypi'\norigin = '{}'\nttl = '0s'\nmax_object = '16KiB'",
        index.url()
    ));
    site.run(&["import", &first.export(&[&kept.versioned()]), "--keep", "forever"]);
    // The pages have one length and are too long to be stored, so nothing on the node shows that they differ.
    for major in 2..=9 {
        let link = |minor: u32| {
            let file = format!("demo-{major}.{minor}-py3-none-any.whl");
            format!("<a href=\"/files/{file}\">{file}</a>")
        };
        let links = (0..400).map(link).collect::<Vec<_>>().join("\n");
        index.otherwise(move |_| Reply::ok(links.clone()).with("content-type: text/html"));
        let page = site.get(&kept.pointer());
        assert!(page.text().contains("demo-1.0.0-"), "page {major} lacks the kept version");
        assert!(page.text().contains(&format!("demo-{major}.0-")), "page {major} is outdated");
    }
}

#[test]
fn explain_and_stat_agree_with_a_get() {
    let (services, mut first) = start();
    let releases = publish_each(&services);
    assert_all_served(&first, &releases);
    first.go_offline();
    let second = second_site(&services, &export_each(&first), &[]);
    // No client has asked for the first three.
    let paths = [
        ("/huggingface/org/demo/resolve/main/weights", true),
        ("/v2/org/demo/tags/list", true),
        ("/v2/org/demo/manifests/other", false),
        ("/pypi/simple/demo/", true),
        (releases[2].path.as_str(), true),
    ];
    for (name, site) in [("first", &first), ("second", &second)] {
        for (path, is_served) in paths {
            let explanation = site.run(&["explain", path]);
            let result = explanation.lines().find(|line| line.starts_with("result")).unwrap();
            let is_found = site.try_run(&["stat", path]).status.success();
            let verdicts = [!result.contains("failed"), is_found, site.get(path).status == 200];
            assert_eq!(verdicts, [is_served; 3], "{path} at the {name} site: {explanation}");
        }
    }
}

#[test]
fn a_private_artifact_shows_nothing_to_another_login() {
    const TOKEN: &str = "Bearer hf_ann";
    for (source, login) in [(Hub, TOKEN), (Registry, ANN), (Npm, ANN), (PyPi, ANN)] {
        let (services, mut site) = start();
        let release = services.publish(source, "demo");
        services.admit_only(&[TOKEN, ANN]);
        // `warm` has no login for packages.
        if matches!(source, Hub | Registry) {
            let mut warm =
                site.command(&["warm", &release.artifact(), "--platform", "linux/amd64"]);
            warm.args(KEEP).envs([("HF_TOKEN", "hf_ann"), ("STRAIGHTWAY_LOGIN", "ann:a")]);
            let output = warm.output().unwrap();
            assert!(output.status.success(), "{output:?}");
        }
        let check = |site: &Site, when: &str| {
            let owner = Puller { login: Some(login), ..site.client() };
            let mut paths = vec![release.pointer()];
            paths.extend(owner.pull_newest(&release).expect(when).files.into_keys());
            if source == Registry {
                paths.extend(probes(&owner).into_iter().chain(["/v2/org/demo/tags/list".into()]));
            } else if source == Hub {
                let rests = ["", "/refs", "/tree/main"];
                paths.extend(rests.map(|rest| format!("/huggingface/api/models/org/demo{rest}")));
                paths.push("/huggingface/org/demo/resolve/main/weights".into());
            }
            for login in [None, Some(EVE)] {
                let stranger = Puller { login, ..site.client() };
                for path in &paths {
                    let answer = stranger.get(path).unwrap();
                    let is_hidden =
                        answer.status >= 400 && answer.header("x-repo-commit").is_none();
                    assert!(is_hidden, "{login:?} reads {path} {when}");
                }
            }
        };
        check(&site, "with the service");
        services.fail(503);
        check(&site, "in an outage");
        site.go_offline();
        check(&site, "offline");
    }
}

#[test]
fn a_kept_object_with_no_cache_is_served_without_its_bucket() {
    let bucket = Origin::answering(|_| {
        Reply::ok("weights").with("etag: \"1\"").with("cache-control: no-cache")
    });
    let key = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&key, "reader:password").unwrap();
    let mut site = Site::connected(&format!(
        "[[route]]\npath = '/data/'\norigin = '{}/data/'\ns3_region = 'us-east-1'\ncredentials_file = '{}'",
        bucket.url(),
        key.path().display()
    ));
    site.warm("/data/marked", KEEP);
    bucket.otherwise(|_| Reply::status(503));
    assert_eq!(site.get("/data/marked").text(), "weights");
    site.go_offline();
    assert_eq!(site.get("/data/marked").text(), "weights");
}
