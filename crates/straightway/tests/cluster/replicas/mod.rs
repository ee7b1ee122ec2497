//! Kept files have replicas on the voters, so members may come and go.
//!
//! A read leaves copies behind. So these tests take a member away before they read.
mod access;
mod operator_life;
mod room;
pub(crate) mod site;

use self::site::{ClusterSite, WARM};
use crate::scripted::releases::{Release, Services, Source};

#[test]
fn a_member_may_die_as_soon_as_warm_returns_and_its_return_undoes_no_removal() {
    let services = Services::start();
    // The next release is signed. The 404 for a missing signature may go with its member.
    services.publish(Source::Registry, "kept");
    let mut site = ClusterSite::start(&services.routes(), "64MiB", &[]);
    let all = ["kept", "removed"].map(|name| Source::KINDS.map(|own| services.publish(own, name)));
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
