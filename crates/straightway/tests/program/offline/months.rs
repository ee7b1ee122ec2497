//! The monthly routine of the air-gapped guide: `export --kept`, updates, rollbacks, and a clean-up at only one site.
use std::fs;

use serde_json::Value;
use straightway_testing::skips_long_test;
use tempfile::TempDir;

use super::{KEEP, assert_all_served, publish_each, rows, second_site, start, warm_each};
use crate::origins::kinds::sha256;
use crate::origins::releases::Source::{Hub, PyPi, Registry};
use crate::origins::releases::{Release, Services};
use crate::origins::site::Site;

struct Sites {
    services: Services,
    connected: Site,
    offline: Site,
    /// Has the locks and the bundles.
    folder: TempDir,
}

impl Sites {
    fn start() -> Self {
        let (services, connected) = start();
        let offline = Site::offline(&services.routes());
        Self { services, connected, offline, folder: tempfile::tempdir().unwrap() }
    }

    fn path(&self, month: usize, ending: &str) -> String {
        self.folder.path().join(format!("{month}.{ending}")).display().to_string()
    }

    fn keep_lock(&self, month: usize, packages: &[&Release]) {
        let lines: Vec<_> =
            packages.iter().map(|wheel| format!("{}=={}", wheel.name, wheel.version)).collect();
        let lock = self.path(month, "txt");
        fs::write(&lock, lines.join("\n")).unwrap();
        self.connected.run(&["warm", "--keep", "forever", "--file", &lock]);
    }

    fn keep_own_model(&self, month: usize) {
        let model = self.path(month, "model");
        fs::create_dir_all(&model).unwrap();
        // Each version has all files of the earlier ones, so an update could bring those back.
        for name in 0..=month {
            fs::write(format!("{model}/{name}"), name.to_string()).unwrap();
        }
        self.connected.run(&["import", &model, "--as", "huggingface:acme/m", "--keep", "forever"]);
    }

    fn export(&self, month: usize) {
        let bundle = self.path(month, "tar");
        let since = month.checked_sub(1).map(|last| format!("--since={}", self.path(last, "tar")));
        let mut words = vec!["export", "--kept", "-o", &bundle];
        words.extend(since.as_deref());
        self.connected.run(&words);
    }

    /// Returns the names of the skipped versions.
    #[track_caller]
    fn import(&self, month: usize) -> Vec<String> {
        let words = ["import", &self.path(month, "tar"), "--keep", "forever", "--json"];
        let mut report: Value = serde_json::from_str(&self.offline.run(&words)).unwrap();
        serde_json::from_value(report["skipped"].take()).unwrap()
    }

    #[track_caller]
    fn assert_serves(&self, month: usize, [model, image, wheel]: &[Release; 3]) {
        self.offline.serves_as_newest(model);
        self.offline.serves_as_newest(image);
        self.offline.serves(wheel);
        let status = |name: usize| {
            self.offline.get(&format!("/huggingface/acme/m/resolve/main/{name}")).status
        };
        assert_eq!([status(month), status(month + 1)], [200, 404]);
    }
}

#[track_caller]
fn assert_refused(site: &Site, words: &[&str], reason: &str) {
    let output = site.try_run(words);
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.code() == Some(1) && error.contains(reason), "{reason}: {error}");
}

fn run_four_months(cleans_offline: bool) {
    let sites = Sites::start();
    let Sites { services, connected, offline, .. } = &sites;
    let cleaned = if cleans_offline { offline } else { connected };
    services.publish(Hub, "half");
    connected.client().found("/huggingface/org/half/resolve/main/config.json").unwrap();
    let steady = services.publish(PyPi, "steady");
    let mut previous = None;
    for month in 0..4_usize {
        let releases = [Hub, Registry, PyPi].map(|source| services.publish(source, "demo"));
        connected.warm("huggingface:org/demo", &["docker:org/demo", "--keep", "forever"]);
        sites.keep_lock(month, &[&steady, &releases[2]]);
        sites.keep_own_model(month);
        sites.export(month);
        let removed = if cleans_offline { 4 * month.saturating_sub(1) } else { 0 };
        let skipped = sites.import(month);
        assert_eq!(skipped.len(), removed, "{skipped:?}");
        if let Some(previous) = &previous {
            sites.import(month - 1);
            sites.assert_serves(month - 1, previous);
            assert_eq!(sites.import(month), skipped);
            cleaned.run(&["warm", "--keep", "0", "--file", &sites.path(month - 1, "txt")]);
            cleaned.run(&["prune", "--keep-last", "1", "--yes"]);
        }
        sites.assert_serves(month, &releases);
        previous = Some(releases);
    }
    let versions = if cleans_offline { 1 } else { 4 };
    for name in ["huggingface:org/", "huggingface:acme/", "docker:", "pypi:demo"] {
        assert_eq!(rows(offline, name).len(), versions, "{name}");
    }
    offline.serves(&steady);
}

#[test]
fn four_months_with_a_clean_up_at_the_offline_site() {
    if skips_long_test() {
        return;
    }
    run_four_months(true);
}

#[test]
fn four_months_with_a_clean_up_at_the_connected_site() {
    if skips_long_test() {
        return;
    }
    run_four_months(false);
}

#[test]
fn an_update_needs_the_packages_of_its_locks_unless_the_site_has_removed_them() {
    let sites = Sites::start();
    let offline = &sites.offline;
    let [steady, dropped, added] =
        ["steady", "dropped", "added"].map(|name| sites.services.publish(PyPi, name));
    let locks: [&[&Release]; 4] =
        [&[&steady, &dropped], &[&steady, &added], &[&steady, &added], &[&dropped]];
    for (month, packages) in locks.into_iter().enumerate() {
        sites.keep_lock(month, packages);
        sites.export(month);
    }
    sites.import(0);
    assert_refused(offline, &["import", &sites.path(2, "tar")], &added.versioned());
    sites.import(1);

    // The lock holds its packages here too, beside the bundle.
    let release = ["warm", "--keep", "0", "--file", &sites.path(0, "txt")];
    let printed = offline.run(&release);
    assert!(printed.contains("stays kept") && !printed.contains("is released"), "{printed}");
    offline.run(&["rm", &dropped.versioned()]);
    assert_eq!(sites.import(2), [dropped.versioned()]);
    let printed = String::from_utf8(offline.try_run(&release).stdout).unwrap();
    assert!(!printed.contains("steady"), "the update has renewed the lock: {printed}");
    assert_refused(offline, &release, "has no keep to release for this lock file");
    assert_refused(offline, &["import", &sites.path(3, "tar")], &dropped.versioned());
}

#[test]
fn an_update_skips_a_removed_image_or_tag() {
    let sites = Sites::start();
    let old = sites.services.publish(Registry, "demo");
    let new = sites.services.publish(Registry, "demo");
    sites.connected.warm(&old.versioned(), &[&new.artifact(), "--keep", "forever"]);
    sites.keep_own_model(0);
    sites.export(0);
    sites.export(1);
    sites.import(0);
    sites.offline.run(&["rm", &old.versioned()]);
    assert_eq!(sites.import(1).len(), 1);
    sites.offline.run(&["rm", &new.artifact()]);
    assert_eq!(sites.import(1).len(), 2);

    sites.import(0);
    sites.offline.run(&["rm", "docker:org/demo:latest"]);
    let printed = sites.offline.run(&["import", &sites.path(1, "tar")]);
    assert!(printed.contains("acme/m") && printed.matches("docker:").count() == 1, "{printed}");
}

#[test]
fn a_restored_site_rolls_back_and_goes_on_without_the_packages_that_it_has_removed() {
    let mut sites = Sites::start();
    let wheels = [(); 5].map(|()| sites.services.publish(PyPi, "demo"));
    for (month, wheel) in wheels.iter().enumerate() {
        sites.keep_lock(month, &[wheel]);
        sites.export(month);
    }
    for month in 0..3 {
        sites.import(month);
    }
    let removed = [wheels[0].versioned()];
    sites.offline.run(&["rm", &removed[0]]);
    sites.offline = second_site(&sites.services, &sites.offline.export(&["--kept"]), KEEP);
    assert_eq!(sites.import(1), removed);

    let update = sites.path(3, "tar");
    assert_refused(&sites.offline, &["import", &update], "--skip-missing");
    sites.offline.run(&["import", &update, "--keep", "forever", "--skip-missing"]);
    assert_eq!(sites.import(4), removed);
    sites.offline.serves(&wheels[3]);
}

#[test]
fn an_export_of_keeps_has_nothing_that_clients_have_only_pulled() {
    let (services, first) = start();
    assert_refused(&first, &["export", "--kept", "-o", "none"], "no kept artifact");
    let part = services.publish(Hub, "part");
    first.warm(&part.artifact(), &["--include", "*.json", "--keep", "forever"]);
    first.export(&["--kept", "huggingface:org/", "npm:"]);
    let kept = warm_each(&services, &first, KEEP);
    first.serves(&part);
    let arm_layer = sha256(&[kept[1].payload().as_slice(), b"arm"].concat());
    let arm_layer = format!("/v2/org/demo/blobs/sha256:{arm_layer}");
    first.client().found(&arm_layer).unwrap();
    let pulled = publish_each(&services);
    assert_all_served(&first, &pulled);
    let unkept = ["export", "--kept", &pulled[0].versioned(), "-o", "none"];
    assert_refused(&first, &unkept, "nothing that is kept");
    let printed =
        first.run(&["export", "--kept", "--json", "huggingface:org/demo@main", "-o", "one"]);
    assert!(printed.contains(&kept[0].version) && !printed.contains("org/part"), "{printed}");

    let second = second_site(&services, &first.export(&["--kept"]), KEEP);
    assert_all_served(&second, &kept);
    assert_eq!(rows(&second, &part.artifact())[0]["complete"], true);
    for path in pulled.iter().map(|release| &release.path).chain([&part.path, &arm_layer]) {
        assert_ne!(second.get(path).status, 200, "{path}");
    }
}

#[test]
fn an_export_of_keeps_needs_only_the_chosen_files() {
    let (services, site) = start();
    let [part, whole] = ["part", "whole"].map(|name| services.publish(Hub, name));
    site.client().found(&part.path).unwrap();
    site.warm(&part.artifact(), &["--include", "*.json", "--keep", "forever"]);
    site.warm(&whole.artifact(), KEEP);
    site.run(&["purge", "/huggingface/org/whole/resolve/main/weights"]);
    site.run(&["purge", &part.path]);
    site.run(&["purge", &whole.path]);
    site.export(&["--kept", &part.artifact()]);
    assert_refused(&site, &["export", "--kept", "-o", "none"], "lacks weights");
}
