//! `tag`, and what the other commands say and do about tags.
use std::fs;

use serde_json::{Value, json};
use straightway_testing::http::Client;
use straightway_testing::origin::{Origin, Reply};

use super::{KEEP, rows, second_site, start};
use crate::origins::releases::Source::{Hub, Npm, Registry};
use crate::origins::releases::{Release, Services, Source};
use crate::origins::site::Site;

const DEFAULT_TAGS: [(Source, &str); 2] = [(Hub, "main"), (Registry, "latest")];

/// Keeps the next release by its default tag. Returns it with its name by the short revision that `ls` prints.
fn keep_next(services: &Services, site: &Site, source: Source) -> (Release, String) {
    let release = services.publish(source, "demo");
    site.warm(&release.artifact(), KEEP);
    let rows = rows(site, source.prefix());
    let row = rows.iter().find(|row| row["pointers"][0].is_string()).unwrap();
    let digits = row["revision"].as_str().unwrap().trim_start_matches("sha256:");
    let name = format!("{}@{}", release.artifact(), &digits[..12]);
    (release, name)
}

/// The standard error of a command that must succeed.
#[track_caller]
fn messages(site: &Site, words: &[&str]) -> String {
    let output = site.try_run(words);
    assert!(output.status.success(), "{words:?}: {output:?}");
    String::from_utf8(output.stderr).unwrap()
}

fn admin(site: &Site, method: &str, path: &str) -> Value {
    Client::connect(site.node.admin).unwrap().request(method, path, &[], None).unwrap().json()
}

#[test]
fn a_rollback_outlasts_a_kill_an_export_and_a_prune() {
    for (source, tag) in DEFAULT_TAGS {
        let (services, mut site) = start();
        let (good, name) = keep_next(&services, &site, source);
        let (bad, bad_name) = keep_next(&services, &site, source);
        site.go_offline();
        site.serves_as_newest(&bad);
        let text = messages(&site, &["tag", &name, tag]);
        assert!(text.contains("goes back") && !text.contains("online"), "{text}");
        site.serves_as_newest(&good);
        assert!(site.run(&["history", "-n", "1"]).contains("moved"));
        site.kill_and_start();
        let second = second_site(&services, &site.export(&["--kept"]), KEEP);
        for site in [site, second] {
            site.serves_as_newest(&good);
            assert!(
                site.run(&["prune", "--keep-last", "1", "--yes"]).contains("removed 1 version")
            );
            site.serves_as_newest(&good);
            assert!(!site.try_run(&["tag", &bad_name, tag]).status.success());
        }
    }
}

#[test]
fn the_version_that_a_rollback_has_left_goes_without_the_tag() {
    for (source, tag) in DEFAULT_TAGS {
        let (services, mut site) = start();
        let (good, name) = keep_next(&services, &site, source);
        let (_, bad_name) = keep_next(&services, &site, source);
        site.go_offline();
        site.run(&["tag", &name, tag]);
        assert_eq!(messages(&site, &["rm", &bad_name]), "");
        site.serves_as_newest(&good);
        site.run(&["verify", &good.artifact()]);
        second_site(&services, &site.export(&[&good.artifact()]), KEEP).serves_as_newest(&good);
    }
}

#[test]
fn a_removal_names_the_tag_that_it_takes_and_tag_sets_it_again() {
    for (source, tag) in DEFAULT_TAGS {
        let (services, mut site) = start();
        let (good, name) = keep_next(&services, &site, source);
        let (_, bad_name) = keep_next(&services, &site, source);
        site.go_offline();
        let plan = admin(&site, "DELETE", &format!("/api/artifacts?name={bad_name}&dry_run=true"));
        assert_eq!(plan["tag_changes"][0]["warnings"], json!(["leads_nowhere"]));
        let report: Value = serde_json::from_str(&site.run(&["rm", "--json", &bad_name])).unwrap();
        assert_eq!(report["tag_changes"], plan["tag_changes"]);
        site.run(&["tag", &name, tag]);
        site.serves_as_newest(&good);
        let text = messages(&site, &["purge", "--all"]);
        assert!(text.contains(&format!("removed the tag {tag} of {}", good.artifact())), "{text}");
    }
}

#[test]
fn an_online_mirror_follows_the_service_but_serves_a_tag_of_its_own() {
    for (source, tag) in DEFAULT_TAGS {
        let (services, site) = start();
        let (good, name) = keep_next(&services, &site, source);
        let (bad, _) = keep_next(&services, &site, source);
        assert!(messages(&site, &["tag", &name, tag]).contains("still follows the service"));
        site.serves_as_newest(&bad);
        let words = ["warm", &bad.artifact(), "--platform", "linux/amd64", "--keep"];
        assert!(messages(&site, &[&words[..], &["forever"]].concat()).contains("moved the tag"));
        site.run(&["tag", &name, "approved"]);
        let text = messages(&site, &[&words[..], &["0"]].concat());
        assert!(text.contains("goes back"), "{text}");
        let pulled = site.client().pull(&Release { version: "approved".into(), ..good.clone() });
        assert!(pulled.as_ref().is_ok_and(|pull| pull.is_of(&good)), "{pulled:?}");
    }
}

#[test]
fn an_import_stays_kept_until_its_last_tag_is_released() {
    for (source, tag) in DEFAULT_TAGS {
        let (services, first) = start();
        let (release, name) = keep_next(&services, &first, source);
        first.run(&["tag", &name, "rc1"]);
        let bundle = first.export(&["--kept"]);
        for [one, other] in [[tag, "rc1"], ["rc1", tag]] {
            let site = second_site(&services, &bundle, &["--keep", "30d"]);
            let end = || admin(&site, "GET", "/api/keeps")["keeps"][0]["kept_until_ms"].as_u64();
            let separator = if source == Hub { '@' } else { ':' };
            for (tag, expected) in [(one, end()), (other, None)] {
                site.warm(&format!("{}{separator}{tag}", release.artifact()), &["--keep", "0"]);
                assert_eq!(end(), expected, "{tag}");
            }
        }
    }
}

#[test]
fn a_bundle_warns_if_it_displaces_a_model_that_this_site_made() {
    let services = Services::start();
    let [first, second] = ["1", "2"].map(|text| {
        let site = Site::offline(&services.routes());
        let folder = tempfile::tempdir().unwrap();
        fs::write(folder.path().join("README.md"), text).unwrap();
        site.run(
            &[&["import", folder.path().to_str().unwrap(), "--as", "huggingface:Acme/m"], KEEP]
                .concat(),
        );
        site
    });
    let text = messages(&second, &[&["import", &first.export(&["--kept"])], KEEP].concat());
    let warning = text.lines().find(|line| line.contains("that this site made")).unwrap();
    let advice: Vec<_> = warning.rsplit_once("straightway ").unwrap().1.split(' ').collect();
    assert!(!messages(&second, &advice).contains("that this site made"));
    assert_eq!(second.get("/huggingface/Acme/m/resolve/main/README.md").text(), "2");
}

#[test]
fn a_bad_name_or_tag_changes_nothing() {
    let (services, site) = start();
    let (model, name) = keep_next(&services, &site, Hub);
    let (_, image) = keep_next(&services, &site, Registry);
    let unkept = services.publish(Hub, "other");
    site.warm(&unkept.artifact(), &[]);
    let history = site.run(&["history", "--json"]);
    let refuses = |name: &str, tag: &str, reason: &str| {
        let output = site.try_run(&["tag", "--", name, tag]);
        assert!(
            !output.status.success() && String::from_utf8_lossy(&output.stderr).contains(reason),
            "{tag}: {output:?}"
        );
    };
    for tag in ["", "a b", "-a", "a/../b", "a/", "a:b", "a\n", &"a".repeat(129), &model.version] {
        refuses(&name, tag, "no valid tag");
    }
    refuses(&image, "a/b", "no valid tag");
    refuses(&image, "sha256-0.sig", "signatures");
    refuses(&model.artifact(), "a", "@VERSION");
    refuses(&unkept.versioned(), "a", "is not kept");
    refuses("huggingface:org/demo@fedcba98", "a", "nothing that is stored");
    refuses(
        &services.publish(Npm, "demo").versioned(),
        "a",
        "400 Bad Request: npm:demo@1.0.0 is no own version",
    );
    assert_eq!(site.run(&["history", "--json"]), history);
}

#[test]
fn warming_some_files_without_a_keep_leaves_a_rollback_in_the_backup() {
    let (services, site) = start();
    let (good, name) = keep_next(&services, &site, Hub);
    keep_next(&services, &site, Hub);
    site.run(&["tag", &name, "main"]);
    site.warm(&good.artifact(), &["--include", "*.json"]);
    second_site(&services, &site.export(&["--kept"]), KEEP).serves_as_newest(&good);
}

#[test]
fn the_removal_of_a_named_tag_warns_only_if_that_is_the_default() {
    let (services, site) = start();
    let (_, name) = keep_next(&services, &site, Hub);
    site.run(&["tag", &name, "rc1"]);
    keep_next(&services, &site, Hub);
    for tag in ["main", "rc1"] {
        let text = messages(&site, &["rm", &format!("huggingface:org/demo@{tag}")]);
        assert_eq!(text.contains("leads nowhere"), tag == "main", "{text}");
    }
}

#[test]
fn a_tag_that_only_this_site_has_can_be_kept() {
    for (source, separator) in [(Hub, '@'), (Registry, ':')] {
        let (services, mut site) = start();
        let (release, name) = keep_next(&services, &site, source);
        site.run(&["tag", &name, "approved"]);
        let approved = format!("{}{separator}approved", release.artifact());
        site.warm(&approved, KEEP);
        site.go_offline();
        site.warm(&approved, KEEP);
        site.run(&["verify", &release.artifact()]);
    }
}

#[test]
fn a_node_without_the_command_is_called_too_old() {
    let older_node = Origin::answering(|_| {
        Reply::ok(r#"{"detail":"there is no such resource; /api lists what there is"}"#)
            .with_status(404)
    });
    let url = older_node.url();
    for words in [&["tag", "docker:org/demo:1", "latest"][..], &["confirm"]] {
        let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_straightway"));
        let output =
            command.args(["--url", &url, "--admin-url", &url]).args(words).output().unwrap();
        let message = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && message.contains("too old"), "{message}");
    }
}
