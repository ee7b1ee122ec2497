//! A download with wrong bytes that is resumed after an import of the right ones.
use super::sample::{COMMIT, sha256};
use super::{done, folder, model_bundle, run, start};
use crate::origins::{Origin, Reply};

#[test]
fn wget_is_told_of_its_wrong_start_in_an_outage() {
    const LEN: usize = 1 << 20;
    let dir = folder();
    let weights = vec![7; LEN];
    let promise = format!("x-linked-etag: \"{}\"", sha256(&weights));
    let hub = Origin::answering(move |_| Reply::ok(vec![8; LEN]).with(promise.clone()));
    let flags = ["--mirror".into(), format!("huggingface={}", hub.url())];
    let node = start(dir.path(), "cache", "32MiB", &flags);
    assert!(node.client().get(&format!("/huggingface/org/demo/resolve/{COMMIT}/0")).is_err());
    hub.otherwise(|_| Reply::status(503));
    done(run(&node, dir.path(), &["import", "-"], &model_bundle("org/demo", &[&weights])));

    let path = "/huggingface/org/demo/resolve/main/0";
    let wget = [("user-agent", "Wget/1.21.3"), ("range", "bytes=9-")];
    assert_eq!(node.client().request("GET", path, &wget, None).unwrap().status, 412);
    assert!(node.client().get(path).unwrap().body == weights);
}
