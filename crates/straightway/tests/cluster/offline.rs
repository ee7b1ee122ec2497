//! The members of an offline cluster agree on the tags of imported artifacts.
use straightway_testing::skips_long_test;

use crate::nodes::Nodes;
use crate::scripted::pulls::Puller;
use crate::scripted::releases::{Services, Source};
use crate::scripted::site::Site;

#[test]
fn a_member_that_missed_an_import_has_the_same_tags_as_the_others() {
    // In the usual run, the simulated site compares the tags of members that were away.
    if skips_long_test() {
        return;
    }
    let services = Services::start();
    let settings = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&settings, services.routes()).unwrap();
    let flags = ["--offline", "--config", settings.path().to_str().unwrap()];
    let mut nodes = Nodes::start_with(3, &flags);
    for is_absent in [false, true] {
        // Several names, so that each member is likely to own some.
        let releases = ["a", "b", "c"]
            .map(|name| Source::KINDS.map(|source| services.publish(source, name)))
            .concat();
        let first = Site::connected(&services.routes());
        for release in &releases {
            first.serves_as_newest(release);
        }
        let bundle = first.export(&Source::KINDS.map(Source::prefix));
        if is_absent {
            nodes.kill(2);
        }
        nodes.wait_for("the bundle is imported", |nodes| {
            nodes.cli(0, &["import", &bundle, "--keep", "forever"]).status.success()
        });
        if is_absent {
            nodes.restart(2);
            nodes.wait_until_all_hear_each_other();
        }
        for at in 0..3 {
            let client = Puller::new(nodes.node(at).data);
            for release in &releases {
                nodes.wait_for(&format!("node {at} leads to {}", release.versioned()), |_| {
                    client.newest(release).is_ok_and(|version| version == release.version)
                });
            }
        }
    }
}
