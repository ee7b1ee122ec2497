//! What the copying of a replica costs.
use std::fs;

use straightway_testing::random_bytes;

use super::site::ClusterSite;
use crate::scripted::releases::Services;

#[test]
fn a_replica_is_written_from_the_buffers_in_which_it_arrives() {
    const LEN: usize = (5 << 20) + 4321;
    let services = Services::start();
    let site = ClusterSite::start(&services.routes(), "64MiB", &[]);
    let model = tempfile::tempdir().unwrap();
    fs::write(model.path().join("model.gguf"), random_bytes(1, LEN)).unwrap();
    let name = "huggingface:acme/model";
    site.run(0, &["import", model.path().to_str().unwrap(), "--as", name, "--keep", "forever"]);
    // An import waits only for a majority. This run completes the replicas.
    site.run(0, &["verify", name]);
    site.wait_for_all_replicas();

    // The import itself copies the file, on a second member too if it is repeated after an election.
    let copied = [0, 1, 2].map(|node| site.nodes.stats(node)["copies"]["ingest"].as_u64().unwrap());
    assert!(copied.iter().any(|bytes| *bytes < LEN as u64 / 2), "{copied:?}");
    assert!(site.run(1, &["verify", name]).contains(": sound"));
}
