//! An S3 client whose requests go to different members, as behind a load balancer.
use crate::nodes::Nodes;
use crate::scripted::publisher::Publisher;
use crate::scripted::s3::S3Client;

#[test]
fn a_reader_keeps_its_commit_at_another_member() {
    let hub = Publisher::start();
    let file = tempfile::NamedTempFile::new().unwrap();
    let url = hub.origin.url();
    let settings = format!(
        "s3 = '127.0.0.1:0'\n[[route]]\nmirror = 'huggingface'\norigin = '{url}/hub/'\nttl = '0s'\n"
    );
    std::fs::write(&file, settings).unwrap();
    let nodes = Nodes::start_with(3, &["--config", file.path().to_str().unwrap()]);
    // A stalled member may miss a pin, so one undisturbed round has to do.
    let mut round = 0;
    nodes.wait_for("only a new reader gets the new commit", |nodes| {
        round += 1;
        let model = format!("org/m{round}");
        let read = |at, key_id| {
            S3Client::signing(nodes.node(at), key_id, "any").read(&format!("{model}/a"))
        };
        hub.push_model(&model, &[("a", b"old")]);
        let first = read(0, "ann");
        hub.push_model(&model, &[("a", b"new")]);
        [first, read(1, "bob"), read(1, "ann"), read(2, "ann")] == ["old", "new", "old", "old"]
    });
}
