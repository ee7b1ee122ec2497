//! `rm` takes no tag and no hold from a version that it does not name.
use std::fs;

use serde_json::json;

use super::{KEEP, rows, second_site, start};
use crate::origins::releases::Source;
use crate::origins::site::Site;
use crate::origins::{Origin, Reply};

#[track_caller]
fn assert_only_a_kept_version(site: &Site, name: &str) {
    let rows = rows(site, name);
    assert!(rows.len() == 1 && rows[0]["complete"] == true, "{rows:?}");
    site.export(&["--kept", name]);
}

#[test]
fn an_image_stays_kept_under_its_other_tag_however_often_one_is_removed() {
    let (services, first) = start();
    let image = services.publish(Source::Registry, "demo");
    first.warm(&image.artifact(), KEEP);
    first.warm(&image.versioned(), KEEP);
    let second = second_site(&services, &first.export(&["--kept"]), KEEP);
    for site in [first, second] {
        site.run(&["rm", "docker:org/demo:latest"]);
        assert_only_a_kept_version(&site, "docker:");
        assert!(!site.try_run(&["rm", "docker:org/demo:latest"]).status.success());
        assert_only_a_kept_version(&site, "docker:");
        site.run(&["rm", &image.versioned()]);
        assert_eq!(rows(&site, "docker:").len(), 0);
    }
}

#[test]
fn the_hold_of_a_digest_outlasts_one_of_two_tags() {
    let (services, site) = start();
    let image = services.publish(Source::Registry, "demo");
    site.warm(&image.artifact(), &[]);
    site.warm(rows(&site, "docker:")[0]["versioned_name"].as_str().unwrap(), KEEP);
    site.warm(&image.versioned(), &[]);
    site.run(&["rm", "docker:org/demo:latest"]);
    assert_only_a_kept_version(&site, "docker:");
}

#[test]
fn a_commit_stays_kept_under_its_other_branch() {
    let (services, mut site) = start();
    let model = services.publish(Source::Hub, "demo");
    site.warm(&model.artifact(), KEEP);
    let home = tempfile::tempdir().unwrap();
    let folder = home.path().join("models--org--demo");
    let weights = format!("snapshots/{}/weights", model.version);
    for (path, bytes) in [("refs/dev", model.version.as_bytes()), (&weights, &model.payload())] {
        fs::create_dir_all(folder.join(path).parent().unwrap()).unwrap();
        fs::write(folder.join(path), bytes).unwrap();
    }
    site.run(&[&["import", folder.to_str().unwrap(), "--publish"], KEEP].concat());
    site.go_offline();
    let second = second_site(&services, &site.export(&["--kept"]), KEEP);
    for site in [site, second] {
        site.run(&["rm", "huggingface:org/demo@main"]);
        assert!(!site.try_run(&["rm", "huggingface:org/demo@main"]).status.success());
        assert_only_a_kept_version(&site, "huggingface:");
        for file in ["config.json", "weights"] {
            let get = |branch| site.get(&format!("/huggingface/org/demo/resolve/{branch}/{file}"));
            assert_eq!((get("dev").status, get("main").status), (200, 504));
        }
    }
}

#[test]
fn a_pulled_update_goes_without_the_tag_of_the_kept_version() {
    for source in [Source::Hub, Source::Registry] {
        let (services, mut site) = start();
        let kept = services.publish(source, "demo");
        site.warm(&kept.artifact(), KEEP);
        let names =
            || rows(&site, source.prefix()).into_iter().map(|mut row| row["versioned_name"].take());
        let kept_name = names().next().unwrap();
        let update = services.publish(source, "demo");
        site.warm(&update.artifact(), &[]);
        let update_name = names().find(|name| *name != kept_name).unwrap();
        site.go_offline();
        site.run(&["rm", update_name.as_str().unwrap()]);
        site.serves_as_newest(&kept);
        assert_eq!(site.get(&update.path).status, 504);
        assert_only_a_kept_version(&site, source.prefix());
        second_site(&services, &site.export(&["--kept"]), KEEP).serves_as_newest(&kept);
    }
}

#[test]
fn a_tag_does_not_stand_for_all_versions_that_were_imported_under_it() {
    let (services, first) = start();
    let site = Site::offline(&services.routes());
    let [old, new] = [(); 2].map(|()| {
        [Source::Hub, Source::Npm].map(|source| {
            let release = services.publish(source, "demo");
            first.warm(&release.artifact(), KEEP);
            site.run(&[&["import", &first.export(&[&release.versioned()])], KEEP].concat());
            release
        })
    });
    let warning = String::from_utf8(site.try_run(&["rm", &new[0].versioned()]).stderr).unwrap();
    for name in ["npm:demo@latest", "huggingface:org/demo@main"] {
        assert!(!site.try_run(&["rm", name]).status.success(), "{name}");
    }
    for release in [&old[0], &old[1], &new[1]] {
        site.serves(release);
    }
    assert!(warning.contains("warning: main of huggingface:org/demo leads nowhere"), "{warning}");
}

#[test]
fn a_package_goes_by_its_tag_unless_another_tag_keeps_it() {
    let registry = Origin::start();
    let tarball = format!("{}/p/-/p-1.0.0.tgz", registry.url());
    let page = json!({
        "dist-tags": { "latest": "1.0.0", "next": "1.0.0" },
        "versions": { "1.0.0": { "dist": { "tarball": tarball } } },
    });
    registry.otherwise(move |asked| match &*asked.target {
        "/p" => Reply::ok(page.to_string()).with("content-type: application/json"),
        "/p/-/p-1.0.0.tgz" => Reply::ok("1234"),
        _ => Reply::status(404),
    });
    let site =
        Site::connected(&format!("[[route]]\nmirror = 'npm'\norigin = '{}'\n", registry.url()));
    site.warm("npm:p@latest", KEEP);
    assert!(site.run(&["rm", "npm:p@latest"]).contains("npm:p@1.0.0: removed"));
    site.warm("npm:p@latest", KEEP);
    site.warm("npm:p@next", KEEP);
    let error = String::from_utf8(site.try_run(&["rm", "npm:p@next"]).stderr).unwrap();
    assert!(error.contains("also kept under another"), "{error}");
    assert_only_a_kept_version(&site, "npm:");
}
