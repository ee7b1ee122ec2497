//! Whichever response of a kept version is lost, `ls`, health and `export` say what a client gets.
use std::fs;
use std::path::Path;

use serde_json::Value;
use straightway_cache::{Purge, RawDiskCache};
use straightway_testing::{restore_image, skips_long_test};

use super::{KEEP, rows, start};
use crate::origins::releases::Source;
use crate::origins::site::Site;

#[test]
fn all_views_of_a_model_agree_after_any_loss() {
    lose_each_response(Source::Hub);
}

#[test]
fn all_views_of_an_image_agree_after_any_loss() {
    if skips_long_test() {
        return;
    }
    lose_each_response(Source::Registry);
}

#[test]
fn all_views_of_a_package_agree_after_any_loss() {
    if skips_long_test() {
        return;
    }
    lose_each_response(Source::Npm);
    lose_each_response(Source::PyPi);
}

#[test]
fn the_proof_of_a_login_by_its_branch_stands_in_for_a_lost_one() {
    let (services, mut site) = start();
    let release = services.publish(Source::Hub, "demo");
    services.admit_only(&["Bearer secret"]);
    let mut warm = site.command(&["warm", "--keep", "forever", &release.artifact()]);
    assert!(warm.env("HF_TOKEN", "secret").status().unwrap().success());
    site.go_offline();
    site.restart_with_cache_file(|file| {
        with_cache(file, async |cache| {
            let mut keys = cache.sorted_keys("http", None, 100).await.unwrap().into_iter();
            let proof = keys.find(|key| key.contains(&release.version) && key.contains("#name-"));
            cache.purge(Purge::Key(proof.unwrap())).await.unwrap();
        });
    });
    assert_eq!(rows(&site, &release.artifact())[0]["complete"], true);
    assert!(!names_a_keep(&site));
}

fn lose_each_response(source: Source) {
    let (services, mut site) = start();
    let release = services.publish(source, "demo");
    site.warm(&release.artifact(), KEEP);
    site.go_offline();
    let mut whole_file = Vec::new();
    let mut keys = Vec::new();
    site.restart_with_cache_file(|file| {
        keys = with_cache(file, async |cache| cache.sorted_keys("http", None, 100).await.unwrap());
        whole_file = fs::read(file).unwrap();
    });
    assert!(keys.len() >= 2, "{keys:?}");
    let mut disagreements = Vec::new();
    for lost in keys.into_iter().map(responses_like) {
        site.restart_with_cache_file(|file| {
            restore_image(file, &whole_file);
            with_cache(file, async |cache| cache.purge(lost.clone()).await.unwrap());
        });
        let is_served =
            site.client().pull_newest(&release).is_ok_and(|pulled| pulled.is_of(&release));
        let is_complete = rows(&site, &release.artifact())
            .iter()
            .any(|row| row["kept"] == true && row["complete"] == true);
        let is_exported =
            site.try_run(&["export", "-o", "bundle.tar", &release.artifact()]).status.success();
        let views = [is_complete, is_exported, !names_a_keep(&site)];
        // This client asks neither for the layers of an attestation nor for the metadata of a wheel.
        let is_optional = matches!(&lost, Purge::Key(key) | Purge::Prefix(key) if ["#sha256:", "/blobs/", ".metadata"].iter().any(|part| key.contains(part)));
        if views != [is_served && !is_optional; 3] {
            disagreements.push(format!(
                "{lost:?}: served {is_served}, but ls, export and health say {views:?}"
            ));
        }
    }
    assert!(disagreements.is_empty(), "{disagreements:#?}");
}

/// A document goes in all its forms, because no view can tell which of them a client would need.
fn responses_like(key: String) -> Purge {
    match key.split_once('#') {
        Some((url, form)) if form.bytes().all(|byte| byte.is_ascii_hexdigit()) => {
            Purge::Prefix(format!("{url}#"))
        }
        _ => Purge::Key(key),
    }
}

fn names_a_keep(site: &Site) -> bool {
    let stats: Value = site.node.stats();
    stats["health"]["reasons"].as_array().unwrap().iter().any(|reason| reason["kind"] == "keep")
}

fn with_cache<T>(file: &Path, work: impl AsyncFnOnce(&RawDiskCache) -> T) -> T {
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let cache = RawDiskCache::builder(file).size(64 << 20).open().await.unwrap();
        // The cache reads its sorted keys in the background.
        while cache.sorted_keys("", None, 1).await.is_none() {
            tokio::task::yield_now().await;
        }
        let result = work(&cache).await;
        cache.close().await.unwrap();
        result
    })
}
