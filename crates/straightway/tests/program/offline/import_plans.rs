//! What an import says and spares: moved tags, removed content, dry runs and repairs.
use std::fs;
use std::process::{Command, Output};

use serde_json::{Value, json};
use straightway_testing::origin::{Origin, Reply};
use straightway_testing::wait_until;

use super::{KEEP, assert_all_served, rows, second_site, start, warm_each};
use crate::origins::releases::Source;
use crate::origins::site::Site;

const WEIGHTS: &str = "weights that are found in the cache file";

fn publish(site: &Site, name: &str, config: &str) {
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("weights"), WEIGHTS).unwrap();
    fs::write(folder.path().join("config"), config).unwrap();
    let name = format!("huggingface:acme/{name}");
    import(site, folder.path().to_str().unwrap(), &["--as", &name, "--keep", "forever"]);
}

/// Exports into a file that later exports leave alone.
fn save(site: &Site, name: &str, words: &[&str]) -> String {
    let bundle = site.export(words);
    let path = format!("{bundle}.{name}");
    fs::rename(bundle, &path).unwrap();
    path
}

#[track_caller]
fn import(site: &Site, bundle: &str, flags: &[&str]) -> Value {
    serde_json::from_str(&site.run(&[&["import", "--json", bundle], flags].concat())).unwrap()
}

fn file(site: &Site, model: &str, name: &str) -> Option<String> {
    let answer = site.get(&format!("/huggingface/acme/{model}/resolve/main/{name}"));
    (answer.status == 200).then(|| answer.text().to_owned())
}

fn damage(bytes: &mut [u8], content: &[u8]) {
    let offsets: Vec<_> = memchr::memmem::find_iter(bytes, content).collect();
    assert!(!offsets.is_empty());
    for offset in offsets {
        bytes[offset] ^= 1;
    }
}

#[track_caller]
fn assert_prints(output: &Output, status: i32, words: &str) {
    let text = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
    assert!(output.status.code() == Some(status) && text.contains(words), "{words}: {text}");
}

#[test]
fn only_a_full_bundle_restores_a_removed_model_or_tag() {
    for (selection, flags) in [(&["--kept"][..], KEEP), (&["docker:", "huggingface:"], &[])] {
        let (services, first) = start();
        let image = services.publish(Source::Registry, "demo");
        first.warm(&image.versioned(), &[&image.artifact(), "--keep", "forever"]);
        publish(&first, "a", "same");
        publish(&first, "b", "same");
        let full = save(&first, "full", selection);
        let second = second_site(&services, &full, flags);
        second.run(&["rm", "docker:org/demo:latest", "huggingface:acme/b"]);
        let served =
            || [file(&second, "b", "config").is_some(), second.get(&image.pointer()).status == 200];

        publish(&first, "new", "same");
        let report =
            import(&second, &first.export(&[selection, &["--since", &full]].concat()), flags);
        assert_eq!(served(), [false; 2], "{report}");
        assert_eq!(report["skipped_tags"], json!(["docker:org/demo:latest"]));
        assert!(file(&second, "new", "config").is_some());
        second.serves(&image);

        let warnings = import(&second, &full, flags)["warnings"].to_string();
        assert_eq!(served(), [true; 2]);
        assert!(
            warnings.contains("removed: docker:org/demo:latest, huggingface:acme/b@"),
            "{warnings}"
        );
    }
}

#[test]
fn an_update_that_only_lists_a_bad_version_again_leaves_its_rollback() {
    let (services, first) = start();
    publish(&first, "m", "good");
    let january = save(&first, "january", &["--kept"]);
    publish(&first, "m", "bad");
    let february = save(&first, "february", &["--kept", "--since", &january]);
    let second = second_site(&services, &january, KEEP);
    let main = || {
        let model = second.get("/huggingface/api/models/acme/m").json();
        format!("huggingface:acme/m@{}", model["sha"].as_str().unwrap())
    };
    let good = main();
    import(&second, &february, KEEP);
    let bad = main();
    let march = first.export(&["--kept", "--since", &february]);
    for command in [&["tag", &good, "main"][..], &["rm", &bad]] {
        second.run(command);
        import(&second, &march, KEEP);
        assert_eq!(main(), good);
    }
    publish(&first, "m", "mended");
    import(&second, &first.export(&["--kept", "--since", &february]), KEEP);
    assert_eq!(file(&second, "m", "config").unwrap(), "mended");

    let april = save(&first, "april", &["--kept"]);
    first.run(&["tag", &good, "main"]);
    import(&second, &first.export(&["--kept", "--since", &april]), &["--skip-missing"]);
    assert_eq!(main(), good);
}

#[test]
fn a_dry_run_has_the_plan_of_the_import_and_changes_nothing() {
    let (_services, site) = start();
    publish(&site, "m", "old");
    publish(&site, "removed", "other");
    let backup = site.export(&["--kept"]);
    publish(&site, "m", "new");
    site.run(&["rm", "huggingface:acme/removed"]);
    let state = || (site.run(&["history"]), site.node.stats()["cache"]["stores"].as_u64().unwrap());
    let before = state();
    assert_prints(&site.try_run(&["import", &backup, "--dry-run"]), 0, "would import 3 files");
    let plan = import(&site, &backup, &["--dry-run", "--keep", "forever"]);
    assert_eq!(state(), before);
    assert_eq!(file(&site, "m", "config").unwrap(), "new");

    let mut report = import(&site, &backup, KEEP);
    report.as_object_mut().unwrap().remove("kept");
    assert_eq!(report, plan);
    assert_eq!(plan["tag_changes"][0]["tag"], "main");
    publish(&site, "m", "new");
    assert_prints(&site.try_run(&["import", &backup]), 0, "back");
}

#[test]
fn a_dry_run_verifies_a_bundle_with_or_without_a_node() {
    let (_services, mut site) = start();
    publish(&site, "m", "config");
    let sound = site.export(&["--kept"]);
    let [cut, damaged] = ["cut", "damaged"].map(|name| format!("{sound}.{name}"));
    let mut bytes = fs::read(&sound).unwrap();
    fs::write(&cut, &bytes[..bytes.len() - 1500]).unwrap();
    damage(&mut bytes, WEIGHTS.as_bytes());
    fs::write(&damaged, bytes).unwrap();
    let [mut sound, mut cut, mut damaged] =
        [sound, cut, damaged].map(|path| site.command(&["import", "--dry-run", &path]));
    let mut check = |words| {
        assert_prints(&sound.output().unwrap(), 0, words);
        assert_prints(&cut.output().unwrap(), 1, "bundle");
        assert_prints(&damaged.output().unwrap(), 1, "digest");
    };
    check("huggingface:acme/m@");
    site.node.child.terminate();
    check("huggingface:acme/m@");
    check("no node answers");
}

#[test]
fn a_repair_mends_a_later_version_and_changes_nothing_else() {
    let (_services, mut site) = start();
    publish(&site, "m", "old");
    publish(&site, "removed", "other");
    let january = save(&site, "january", &["--kept"]);
    publish(&site, "m", "new");
    let february = site.export(&["--kept", "--since", &january]);
    site.run(&["rm", "huggingface:acme/removed"]);
    site.run(&["prune", "--keep-last", "1", "--yes"]);
    site.restart_with_cache(|cache| damage(cache, WEIGHTS.as_bytes()));
    let history = site.run(&["history"]);

    assert_prints(&site.try_run(&["import", &february, "--repair"]), 0, "still missing");
    assert_eq!(import(&site, &january, &["--repair", "--dry-run"])["files"], 1);
    assert_eq!(file(&site, "m", "weights"), None);
    assert_prints(&site.try_run(&["import", &january, "--repair"]), 0, "repaired 1 file");
    assert_eq!(file(&site, "m", "weights").unwrap(), WEIGHTS);
    assert_eq!(file(&site, "m", "config").unwrap(), "new");
    assert_eq!((rows(&site, "huggingface:").len(), site.run(&["history"])), (1, history));
    wait_until("the model is whole", || rows(&site, "huggingface:")[0]["complete"] == true);
}

#[test]
fn a_repair_mends_each_kind_whether_warmed_or_imported() {
    let (services, mut first) = start();
    let old = warm_each(&services, &first, KEEP);
    let new = warm_each(&services, &first, KEEP);
    let backup = first.export(&["--kept"]);
    let mut second = second_site(&services, &backup, KEEP);
    first.go_offline();
    for site in [&mut first, &mut second] {
        let report = import(site, &backup, &["--repair"]);
        assert!(report["files"] == 0 && report["warnings"] == json!([]), "{report}");
        site.restart_with_cache(|cache| {
            for release in old.iter().chain(&new) {
                damage(cache, &release.payload());
            }
        });
        let report = import(site, &backup, &["--repair"]);
        assert_eq!(report["repaired"].as_array().unwrap().len(), 8, "{report}");
        assert_all_served(site, &new);
        for release in &old {
            assert_eq!(site.get(&release.path).body, release.payload());
        }
        assert_eq!(import(site, &backup, &["--repair"])["files"], 0);
    }
}

#[test]
fn an_update_leaves_a_removed_tag_alone_at_a_site_without_its_history() {
    let (services, first) = start();
    let image = services.publish(Source::Registry, "demo");
    first.warm(&image.versioned(), &[&image.artifact(), "--keep", "forever"]);
    let full = save(&first, "full", &["--kept"]);
    let update = save(&first, "update", &["--kept", "--since", &full]);
    first.run(&["rm", "docker:org/demo:latest"]);
    publish(&first, "local", "config");
    let restored = second_site(&services, &first.export(&["--kept"]), KEEP);
    assert_eq!(import(&restored, &update, KEEP)["skipped_tags"], json!(["docker:org/demo:latest"]));
    assert_ne!(restored.get(&image.pointer()).status, 200);
}

#[test]
fn a_rollback_outlasts_an_update_by_name_and_a_keep_of_its_commit() {
    let (_services, site) = start();
    publish(&site, "m", "good");
    let good = rows(&site, "huggingface:")[0]["versioned_name"].as_str().unwrap().to_owned();
    publish(&site, "m", "bad");
    let full = save(&site, "full", &["huggingface:acme/m"]);
    let update = site.export(&["huggingface:acme/m", "--since", &full]);
    for command in [&["tag", &good, "main"][..], &["warm", &good, "--keep", "forever"]] {
        site.run(command);
        import(&site, &update, KEEP);
        assert_eq!(file(&site, "m", "config").unwrap(), "good", "{command:?}");
    }
}

#[test]
fn an_older_node_gets_no_plain_import_in_place_of_a_dry_run_or_a_repair() {
    let (_services, site) = start();
    publish(&site, "m", "config");
    let bundle = site.export(&["--kept"]);
    for (flag, parameter) in [("--dry-run", "dry_run"), ("--repair", "repair")] {
        let problem = json!({ "detail": format!("{parameter:?} is not known here; use host") });
        let older_node = Origin::answering(move |_| {
            Reply::ok(problem.to_string())
                .with_status(400)
                .with("Content-Type: application/problem+json")
        });
        let mut command = Command::new(site.command(&[]).get_program());
        let url = older_node.url();
        command.args(["--url", &url, "--admin-url", &url, "import", &bundle, flag]);
        assert_prints(
            &command.output().unwrap(),
            1,
            "nothing is imported, because the node is too old",
        );
        let is_plain =
            |target: &str| target.starts_with("/api/import") && !target.contains(parameter);
        assert_eq!(older_node.count(|asked| is_plain(&asked.target)), 0);
    }
}
