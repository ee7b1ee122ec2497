//! An export never takes the damaged bytes of a replica.
use std::fs;

use straightway_testing::{flip_on_disk, offset_of, random_bytes};

use super::site::ClusterSite;
use crate::scripted::releases::Services;

#[test]
fn the_first_export_that_succeeds_at_a_damaged_member_has_the_right_bytes() {
    let services = Services::start();
    let mut site = ClusterSite::start(&services.routes(), "64MiB", &[]);
    let model = tempfile::tempdir().unwrap();
    let weights = random_bytes(1, 5 << 20);
    fs::write(model.path().join("model.gguf"), &weights).unwrap();
    let name = "huggingface:acme/model";
    site.run(0, &["import", model.path().to_str().unwrap(), "--as", name, "--keep", "forever"]);
    site.wait_for_all_replicas();

    // A running member maps its verified pages, so the flip would change its memory instead of only its disk.
    site.nodes.nodes[1].take().unwrap().child.terminate();
    let cache = site.nodes.cache(1);
    let _writer = flip_on_disk(&cache, offset_of(&cache, &weights[4 << 20..][..32]));
    site.nodes.restart(1);
    site.settle();
    let bundle = model.path().join("model.tar").display().to_string();
    site.run(1, &["export", name, "-o", &bundle]);
    assert!(memchr::memmem::find(&fs::read(bundle).unwrap(), &weights).is_some());
}
