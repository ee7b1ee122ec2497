//! Neither a repair nor an edit of a route's credentials changes who reads a cluster's kept files.
use std::fs;

use straightway_testing::origin::{Origin, Reply};

use super::site::{ClusterSite, Shipment, WARM, eventually};
use crate::scripted::releases::{Release, Services, Source};

#[test]
fn a_repair_restores_what_all_members_have_lost_except_for_the_proofs_of_a_login() {
    let services = Services::start();
    let mut site = ClusterSite::start(&services.routes(), "32MiB", &[]);
    let shipment = Shipment::publish(&services, "imported");
    site.import(0, &shipment);
    let [public, gated] = ["public", "gated"].map(|name| services.publish(Source::Hub, name));
    site.run(1, &[&WARM[..], &[&public.artifact()]].concat());
    services.admit_only(&["Bearer hf_ann"]);
    site.run_with(1, &[&WARM[..], &[&gated.artifact()]].concat(), &[("HF_TOKEN", "hf_ann")]);
    let backup = site.nodes.folder.path().join("backup.tar").display().to_string();
    site.run(0, &["export", "--kept", "-o", &backup]);
    services.fail(503);
    let open = [&shipment.releases[..], &[public]].concat();
    for at in 0..3 {
        site.nodes.kill(at);
    }
    for at in 0..3 {
        let mut cache = fs::read(site.nodes.cache(at)).unwrap();
        for content in open.iter().map(Release::payload).chain([b"x-repo-commit".to_vec()]) {
            for offset in memchr::memmem::find_iter(&cache, &content).collect::<Vec<_>>() {
                cache[offset] ^= 1;
            }
        }
        fs::write(site.nodes.cache(at), cache).unwrap();
        site.nodes.restart(at);
    }
    site.settle();
    let report = site.run(2, &["import", &backup, "--repair"]);
    assert!(report.contains("still missing from: huggingface:org/gated"), "{report}");
    site.assert_served(None, &open);
    site.assert_not_served(None, &[gated]);
}

#[test]
fn own_models_outlast_new_and_removed_credentials_and_downloads_with_them_stay_hidden() {
    // Earlier releases did not mark imported entries.
    const UNMARKED: &str = "response_headers = { straightway-imported = false }\n";
    let services = Services::start();
    let routes = |lines: &str| services.routes().replace("]]\n", &format!("]]\n{lines}"));
    let site = ClusterSite::start(&routes(""), "32MiB", &[]);
    let reload = |lines: &str| {
        fs::write(&site.settings, routes(lines)).unwrap();
        for at in 0..3 {
            site.run(at, &["reload"]);
        }
    };
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("config.json"), "own").unwrap();
    let import = |name: &str| {
        let name = format!("huggingface:org/{name}");
        site.run(
            0,
            &["import", folder.path().to_str().unwrap(), "--as", &name, "--keep", "forever"],
        );
    };
    let assert_served = |name: &str| {
        for client in site.clients(None) {
            eventually(name, || {
                client.found(&format!("/huggingface/org/{name}/resolve/main/config.json"))
            });
        }
    };
    import("before");
    let token = tempfile::NamedTempFile::new().unwrap();
    fs::write(&token, "hf_ann").unwrap();
    reload(&format!("credentials_file = '{}'\n{UNMARKED}", token.path().display()));
    assert_served("before");
    import("after");
    let gated = services.publish(Source::Hub, "gated");
    site.run(1, &[&WARM[..], &[&gated.artifact()]].concat());
    services.fail(503);
    reload("");
    assert_served("after");
    site.assert_not_served(None, &[gated]);
}

#[test]
fn a_kept_index_is_named_from_the_loss_of_its_credentials_until_it_is_kept_again() {
    const INDEX: &str = "/conda/c/noarch/repodata.json";
    let channel = Origin::start();
    let open_channel =
        || channel.otherwise(|_| Reply::ok("{}").with("content-type: application/json"));
    open_channel();
    let login = tempfile::NamedTempFile::new().unwrap();
    fs::write(&login, "user:secret").unwrap();
    let route = format!("[[route]]\nmirror = 'conda'\norigin = '{}'\n", channel.url());
    let setting = format!("credentials_file = '{}'\n", login.path().display());
    // One member has no replica, so it must neither miss the fault nor invent one.
    let site = ClusterSite::start(&(route.clone() + &setting), "32MiB", &["--copies", "2"]);
    let keep = || site.run(0, &["warm", "--keep", "forever", INDEX]);
    keep();
    channel.otherwise(|_| Reply::status(503));
    fs::write(&site.settings, route).unwrap();
    for at in 0..3 {
        site.run(at, &["reload"]);
    }
    for (at, client) in site.clients(None).into_iter().enumerate() {
        assert!(client.found(INDEX).is_err());
        site.nodes.wait_for("health names the index", |_| {
            site.reasons(at, "keep").contains("credentials_file")
        });
    }

    open_channel();
    keep();
    channel.otherwise(|_| Reply::status(503));
    for (at, client) in site.clients(None).into_iter().enumerate() {
        eventually("the index is served", || client.found(INDEX));
        site.nodes.wait_for("health is silent", |_| site.reasons(at, "keep").is_empty());
    }
}
