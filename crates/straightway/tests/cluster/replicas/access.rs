//! A replica opens a file to just those who could read the original.
use super::site::{ClusterSite, Shipment, WARM, eventually};
use crate::scripted::releases::{Services, Source};
use crate::scripted::service::{ANN, EVE};

const TOKEN: &str = "Bearer hf_ann";

#[test]
fn private_files_stay_private_on_every_holder_and_a_refused_login_loses_them_on_all() {
    let services = Services::start();
    // The next release is signed. The 404 for a missing signature may go with its member.
    services.publish(Source::Registry, "gated");
    let mut site = ClusterSite::start(&services.routes(), "64MiB", &[]);
    let owned = [(Source::Hub, TOKEN), (Source::Registry, ANN)]
        .map(|(source, login)| (Some(login), [services.publish(source, "gated")]));
    services.admit_only(&[TOKEN, ANN]);
    for release in owned.iter().flat_map(|(_, releases)| releases) {
        let logins = [("HF_TOKEN", "hf_ann"), ("STRAIGHTWAY_LOGIN", "ann:a")];
        site.run_with(2, &[&WARM[..], &[&release.artifact()]].concat(), &logins);
    }
    let check = |site: &ClusterSite| {
        for (login, releases) in &owned {
            site.assert_served(*login, releases);
            site.assert_not_served(None, releases);
            site.assert_not_served(Some(EVE), releases);
        }
    };
    services.fail(503);
    site.nodes.kill(2);
    check(&site);
    site.nodes.restart(2);
    site.settle();
    site.wait_for_all_replicas();
    check(&site);

    services.admit_only(&[]);
    for (login, releases) in &owned {
        for path in releases.iter().flat_map(|release| [release.pointer(), release.path.clone()]) {
            eventually(&format!("{path} is refused"), || {
                let status = site.clients(*login)[1].get(&path)?.status;
                (status == 401).then_some(()).ok_or_else(|| status.to_string())
            });
        }
    }
    services.fail(503);
    for is_witness_away in [false, true] {
        if is_witness_away {
            site.nodes.kill(1);
            site.settle();
        }
        for (login, releases) in &owned {
            site.assert_not_served(*login, releases);
        }
    }
}

#[test]
fn a_login_that_is_refused_a_page_loses_the_files_of_its_package_on_all_members() {
    let services = Services::start();
    let site = ClusterSite::start(&services.routes(), "64MiB", &[]);
    let releases = [Source::Npm, Source::PyPi].map(|source| services.publish(source, "gated"));
    services.admit_only(&[ANN]);
    site.assert_served(Some(ANN), &releases);
    services.admit_only(&[]);
    for release in &releases {
        eventually("the page is refused", || {
            let status = site.clients(Some(ANN))[1].get(&release.pointer())?.status;
            (status == 401).then_some(()).ok_or_else(|| status.to_string())
        });
    }
    services.fail(503);
    for client in site.clients(Some(ANN)) {
        for release in &releases {
            assert_ne!(client.get(&release.path).unwrap().status, 200, "{release:?}");
        }
    }
}

#[test]
fn allow_and_deny_close_kept_files_on_every_member_and_remove_none() {
    let services = Services::start();
    let mut site = ClusterSite::start(&services.routes(), "64MiB", &["--offline"]);
    let shipment = Shipment::publish(&services, "demo");
    site.import(2, &shipment);
    site.nodes.kill(2);
    let reload = |rules: &str| {
        let routes = services.routes().replace("[[route]]\n", &format!("[[route]]\n{rules}"));
        std::fs::write(&site.settings, routes).unwrap();
        for at in site.nodes.running() {
            site.run(at, &["reload"]);
        }
    };
    for rules in ["allow = ['other']\n", "allow = ['*demo']\ndeny = ['*mo']\n"] {
        reload(rules);
        for client in site.clients(None) {
            for path in shipment
                .releases
                .iter()
                .flat_map(|release| [release.pointer(), release.path.clone()])
            {
                assert_eq!(client.get(&path).unwrap().status, 403, "{path} with {rules}");
            }
        }
    }
    reload("allow = ['*demo']\ndeny = ['other']\n");
    site.assert_served(None, &shipment.releases);
}

#[test]
fn every_holder_serves_its_replicas_after_a_route_has_got_or_lost_its_credentials() {
    let services = Services::start();
    let plain = services.routes();
    let scoped = plain.replace("[[route]]\n", "[[route]]\nrequest_headers = { x-team = 'a' }\n");
    let mut site = ClusterSite::start(&plain, "64MiB", &["--offline"]);
    let reload = |site: &ClusterSite, routes: &str| {
        std::fs::write(&site.settings, routes).unwrap();
        for at in site.nodes.running() {
            site.run(at, &["reload"]);
        }
    };
    let shipments = ["before", "after"].map(|name| Shipment::publish(&services, name));
    site.import(2, &shipments[0]);
    reload(&site, &scoped);
    site.import(2, &shipments[1]);
    site.nodes.kill(2);
    site.assert_served(None, &shipments[0].releases);
    reload(&site, &plain);
    site.assert_served(None, &shipments[1].releases);
}
