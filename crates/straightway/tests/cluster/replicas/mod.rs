//! Kept files have replicas on the voters, so members may come and go.
//!
//! A read leaves copies behind. So these tests take a member away before they read.
mod access;
mod copying;
mod expected_ledger;
mod exports;
mod ledger_damage;
mod operator_life;
mod readers;
mod room;
pub(crate) mod site;

use straightway_testing::skips_long_test;

use self::site::{ClusterSite, Shipment, WARM, eventually};
use crate::scripted::releases::{Release, Services, Source};

#[test]
fn a_member_may_die_as_soon_as_warm_returns_and_its_return_undoes_no_removal() {
    let services = Services::start();
    // The next release is signed. The 404 for a missing signature may go with its member.
    services.publish(Source::Registry, "kept");
    let mut site = ClusterSite::start(&services.routes(), "64MiB", &[]);
    let all =
        ["kept", "removed"].map(|name| Source::KINDS.map(|source| services.publish(source, name)));
    let names: Vec<_> = all.as_flattened().iter().map(Release::artifact).collect();
    site.run(2, &WARM.into_iter().chain(names.iter().map(String::as_str)).collect::<Vec<_>>());
    services.fail(503);
    site.nodes.kill(2);
    site.assert_served(None, &all[0]);

    site.discard(0, &["rm"], &all[1][..2]);
    site.discard(1, &["purge", "--prefix"], &all[1][2..]);
    site.nodes.wait_for("the absence shows", |nodes| {
        site.keeps(0, "").iter().all(|row| row["shortage"]["replicas"] == 2)
            && nodes.stats(0)["health"].to_string().contains("replicas")
    });
    site.nodes.restart(2);
    site.assert_not_served(None, &all[1]);
    site.settle();
    site.wait_for_all_replicas();
    site.assert_served(None, &all[0]);
    site.assert_not_served(None, &all[1]);
}

#[test]
fn a_member_without_a_majority_says_so_until_a_reload_lets_it_serve() {
    if skips_long_test() {
        return;
    }
    let services = Services::start();
    let shipment = Shipment::publish(&services, "kept");
    let mut site = ClusterSite::start(&services.routes(), "64MiB", &["--offline"]);
    site.import(0, &shipment);
    let verify = [&["verify"], &Source::KINDS.map(Source::prefix)[..]].concat();
    // An import waits only for a majority, and no shortage shows before a pass has found it. This run completes the replicas.
    site.run(0, &verify);
    site.wait_for_all_replicas();
    let verified = site.run(1, &verify);
    assert_eq!(verified.matches(": sound").count(), 4, "{verified}");
    site.nodes.kill(1);
    site.nodes.kill(2);
    let assert_refused = || {
        for release in &shipment.releases {
            eventually(&release.path, || {
                let answer = site.nodes.client(0).get(&release.path).unwrap();
                let text = String::from_utf8_lossy(&answer.body).into_owned();
                (answer.status == 503 && text.contains("majority"))
                    .then_some(())
                    .ok_or(answer.status.to_string())
            });
        }
        assert_eq!(site.nodes.ready(0), Some(503));
    };
    let reload = |serves: bool| {
        std::fs::write(
            &site.settings,
            format!("serve_without_majority = {serves}\n{}", services.routes()),
        )
        .unwrap();
        site.run(0, &["reload"]);
    };
    assert_refused();
    reload(true);
    site.assert_served(None, &shipment.releases);
    assert_eq!(site.nodes.ready(0), Some(200));
    reload(false);
    assert_refused();
}
