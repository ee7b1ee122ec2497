//! A member mends its damaged ledger from memory, or from the other members.
use std::fs::{self, File};
use std::path::Path;

use straightway_testing::flip_on_disk;

use super::site::{ClusterSite, WARM, printed};
use crate::scripted::releases::{Services, Source};

fn damage(cache: &Path, name: &str) -> Vec<File> {
    let bytes = fs::read(cache).unwrap();
    memchr::memmem::find_iter(&bytes, name).map(|place| flip_on_disk(cache, place as u64)).collect()
}

#[test]
fn a_members_ledger_is_mended_by_verify_at_another_one_and_by_a_start() {
    let services = Services::start();
    let mut site = ClusterSite::start(&services.routes(), "32MiB", &[]);
    let release = services.publish(Source::Hub, "demo");
    let name = release.artifact();
    site.run(0, &[&WARM[..], &[&name]].concat());
    let knows_keep = |site: &ClusterSite| {
        site.keeps(1, &name).len() == 1 && site.keeps(1, "damaged-ledger").is_empty()
    };
    site.nodes.wait_for("the member has the keep", |_| knows_keep(&site));
    site.wait_for_all_replicas();
    let cache = site.nodes.cache(1);
    let stop_and_check = |site: &mut ClusterSite| {
        site.nodes.nodes[1].take().unwrap().child.terminate();
        let output = site.nodes.cli(0, &["fsck", cache.to_str().unwrap()]);
        assert!(output.status.success(), "{}", printed(&output));
    };

    // The member may write this record late, so each attempt damages it.
    site.nodes.wait_for("verify has reached the member", |nodes| {
        let is_mended = nodes.log(1).contains("written again from memory");
        if !is_mended {
            let _writers = damage(&cache, "ledger/mark/");
            nodes.cli(0, &["verify", &name]);
        }
        is_mended
    });
    stop_and_check(&mut site);

    let writers = damage(&cache, "ledger/head/");
    assert!(writers.len() >= 2);
    services.fail(503);
    site.nodes.restart(1);
    site.settle();
    site.nodes.wait_for("the member has fetched the ledger", |_| knows_keep(&site));
    site.assert_served(None, &[release]);
    stop_and_check(&mut site);
}
