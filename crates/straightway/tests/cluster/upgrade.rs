//! A running cluster of the previous release is upgraded member by member, and serves, stores and purges at each step.
//!
//! `STRAIGHTWAY_OLD_BINARY` names the program of that release. `cargo xtask test --only upgrade` builds it, and runs these tests.
#![cfg(target_os = "linux")]
#![allow(clippy::expect_used, reason = "a test that cannot go on says so")]
use std::fs;

use sha2::{Digest as _, Sha256};
use straightway_testing::origin::{Origin, Reply};
use straightway_testing::random_bytes;

use crate::nodes::{Nodes, Setup, insist};
use crate::packing::{npm_document, tar_gz_of, zip_of};
use crate::process::body_of;
use crate::replicas::site::{ClusterSite, Shipment, WARM, eventually, printed};
use crate::scripted::pushes::Pipeline;
use crate::scripted::releases::{Release, Services, Source};
use crate::scripted::site::Site;
use crate::stripes::{Files, LEN, stored_bytes};

/// The upgraded member of a [`mixed_site`].
const NEW: usize = 0;
/// One of its two other members.
const OLD: usize = 2;

/// Starts the program of the previous release in place of the one that the tests are built with. `None`: the test is skipped.
fn previous_release() -> Option<Setup> {
    let Ok(program) = std::env::var("STRAIGHTWAY_OLD_BINARY") else {
        println!("SKIP cluster upgrade: STRAIGHTWAY_OLD_BINARY does not name the previous release");
        return None;
    };
    let start = "shift; exec \"$OLD_BINARY\" \"$@\"";
    Some(Setup {
        wrapper: ["sh", "-c", start, "sh"].map(str::to_owned).to_vec(),
        env: vec![("OLD_BINARY".to_owned(), program)],
        ..Setup::default()
    })
}

/// Stops a member, and starts it with today's program.
fn upgrade(nodes: &mut Nodes, at: usize) {
    nodes.signal(at, "TERM");
    let mut node = nodes.nodes[at].take().expect("it runs");
    assert!(node.child.wait().expect("it ends").success(), "node {at} stops cleanly");
    nodes.setups[at].wrapper.clear();
    nodes.restart(at);
}

/// A cluster of the previous release in which only [`NEW`] is upgraded.
fn mixed_site(previous: Setup, routes: &str, flags: &[&str]) -> ClusterSite {
    let mut site = ClusterSite::start_as(routes, &Setup { size: "64MiB", ..previous }, flags);
    upgrade(&mut site.nodes, NEW);
    site.settle();
    site
}

/// Returns the path of a bundle with all that the site keeps, which a new node serves as `newest`.
#[track_caller]
fn back_up(site: &ClusterSite, at: usize, services: &Services, newest: &[Release]) -> String {
    let bundle = site.nodes.folder.path().join(format!("backup{at}.tar")).display().to_string();
    site.run(at, &["export", "--kept", "-o", &bundle]);
    let restored = Site::offline(&services.routes());
    restored.run(&["import", &bundle]);
    for release in newest {
        restored.serves_as_newest(release);
    }
    bundle
}

/// Stores an object by way of each member, and reads all of them from each.
fn store_and_read(nodes: &Nodes, step: usize) {
    let path = |at| format!("/step{step}-from{at}");
    for at in nodes.running() {
        let headers = [("cache-tag", "all"), ("content-type", "text/plain")];
        let body = body_of(&path(at), 0, 100_000);
        insist("a PUT", || {
            let answer = nodes.client(at).request("PUT", &path(at), &headers, Some(&body));
            answer.map(|answer| answer.status)
        });
    }
    for (at, from) in nodes.running().into_iter().flat_map(|at| [(at, 0), (at, 1), (at, 2)]) {
        let answer = nodes.get(at, &path(from), &[]);
        assert_eq!(answer.status, 200, "{} from {at}", path(from));
        assert!(answer.body == body_of(&path(from), 0, 100_000), "{} from {at}", path(from));
    }
}

#[test]
fn members_are_upgraded_one_by_one() {
    let Some(previous) = previous_release() else { return };
    let mut nodes = Nodes::start_as(3, &[], vec![previous; 3]);
    store_and_read(&nodes, 0);
    let leader = nodes.wait_for_leader();
    let followers = (0..3).filter(|at| *at != leader);
    for (step, at) in (1..).zip(followers.chain([leader])) {
        upgrade(&mut nodes, at);
        nodes.wait_for("the upgraded member is ready", |nodes| nodes.ready(at) == Some(200));
        store_and_read(&nodes, step);
        // One member's version purges what members of both versions stored and hold.
        let prefix = format!("{{\"prefix\": \"step{}-\"}}", step - 1);
        let (status, purged) = nodes.purge(at, &prefix).expect("an answer");
        assert_eq!((status, &purged["purged"]), (200, &3.into()));
        for other in nodes.running() {
            let path = format!("/step{}-from{other}", step - 1);
            assert_eq!(nodes.get(other, &path, &[]).status, 404, "{path}");
        }
    }
}

#[test]
fn large_bodies_are_striped_over_members_of_both_releases() {
    let Some(previous) = previous_release() else { return };
    let files = Files::start();
    let mut nodes = files.nodes(vec![previous; 3]);
    for at in 0..3 {
        upgrade(&mut nodes, at);
        nodes.wait_until_all_hear_each_other();
        nodes.wait_for("all are ready", |nodes| (0..3).all(|at| nodes.ready(at) == Some(200)));
        let path = format!("/step{at}");
        let before = stored_bytes(&nodes);
        (0..3).for_each(|member| files.assert_served(&nodes, member, &path));
        nodes.wait_for("it is stored where it belongs", |nodes| {
            let grown = stored_bytes(nodes).into_iter().zip(&before);
            grown.filter(|(now, before)| *now > *before + LEN / 16).count() == 3
        });
        (0..at).for_each(|step| files.assert_served(&nodes, at, &format!("/step{step}")));
    }
}

#[test]
fn kept_content_is_served_and_purged_throughout_an_upgrade() {
    let Some(previous) = previous_release() else { return };
    let services = Services::start();
    let setup = Setup { size: "64MiB", ..previous };
    let mut site = ClusterSite::start_as(&services.routes(), &setup, &["--offline"]);
    let first = Shipment::publish(&services, "first");
    site.import(0, &first);
    let keep_and_discard = |site: &ClusterSite, name: &str, importer, discarder, command| {
        let shipment = Shipment::publish(&services, name);
        site.import(importer, &shipment);
        site.assert_served(None, &shipment.releases);
        let listed = site.run(discarder, &["ls", "huggingface:"]);
        assert!(listed.contains(&shipment.releases[0].artifact()), "{listed}");
        match command {
            "rm" => site.discard(discarder, &["rm"], &shipment.releases),
            _ => shipment
                .releases
                .iter()
                .for_each(|release| drop(site.run(discarder, &["purge", &release.path]))),
        }
        for client in site.clients(None) {
            for release in &shipment.releases {
                assert!(
                    client.get(&release.path).expect("an answer").status >= 400,
                    "{name}: {}",
                    release.path
                );
            }
        }
    };
    for upgraded in 0..2 {
        upgrade(&mut site.nodes, upgraded);
        site.settle();
        keep_and_discard(&site, &format!("old{upgraded}"), upgraded, 2, "rm");
        keep_and_discard(&site, &format!("new{upgraded}"), 2, upgraded, "rm");
        keep_and_discard(&site, &format!("purged{upgraded}"), 2, upgraded, "purge");
        site.wait_for_all_replicas();
        site.assert_served(None, &first.releases);
    }
    upgrade(&mut site.nodes, 2);
    site.settle();
    keep_and_discard(&site, "last", 0, 1, "rm");
    site.wait_for_all_replicas();
    site.assert_served(None, &first.releases);
    site.discard(2, &["rm"], &first.releases);
    site.assert_not_served(None, &first.releases);
}

#[test]
fn a_tag_holds_on_all_whichever_release_sets_it() {
    let Some(previous) = previous_release() else { return };
    let services = Services::start();
    let site = mixed_site(previous, &services.routes(), &["--offline"]);
    let [good, bad] = [(); 2].map(|()| Shipment::publish(&services, "demo"));
    site.import(OLD, &good);
    site.assert_served(None, &good.releases);
    let tagged = &good.releases[..2];
    let names = tagged.iter().map(|release| {
        let rows = site.run(NEW, &["ls", "--json", &release.artifact()]);
        let rows: serde_json::Value = rows.parse().unwrap();
        format!("{}@{}", release.artifact(), rows[0]["revision"].as_str().unwrap())
    });
    let rollbacks: Vec<_> = names.zip(["main", "latest"]).collect();
    site.import(NEW, &bad);
    site.assert_served(None, &bad.releases);
    for ((name, tag), at) in rollbacks.iter().zip([NEW, OLD]) {
        site.run(at, &["tag", name, tag]);
    }
    site.assert_served(None, tagged);
    for client in site.clients(None) {
        let path = "/huggingface/org/demo/resolve/main/weights";
        assert!(eventually(path, || client.found(path)).body == tagged[0].payload());
    }
    for at in [NEW, OLD] {
        back_up(&site, at, &services, tagged);
    }
}

#[test]
fn a_repair_mends_the_members_of_both_releases() {
    let Some(previous) = previous_release() else { return };
    let services = Services::start();
    let mut site = mixed_site(previous, &services.routes(), &["--offline"]);
    let releases = [(NEW, "new"), (OLD, "old")].map(|(at, name)| {
        let shipment = Shipment::publish(&services, name);
        site.import(at, &shipment);
        shipment.releases
    });
    let releases = releases.as_flattened();
    let bundle = back_up(&site, OLD, &services, releases);
    for at in 0..3 {
        site.nodes.kill(at);
    }
    for at in 0..3 {
        let mut cache = fs::read(site.nodes.cache(at)).unwrap();
        for payload in releases.iter().map(Release::payload) {
            for offset in memchr::memmem::find_iter(&cache, &payload).collect::<Vec<_>>() {
                cache[offset] ^= 1;
            }
        }
        fs::write(site.nodes.cache(at), cache).unwrap();
        site.nodes.restart(at);
    }
    site.settle();
    let repair = ["import", &bundle, "--repair"];
    let verify = [&["verify"], &Source::KINDS.map(Source::prefix)[..]].concat();
    for at in [NEW, OLD] {
        let output = site.nodes.cli(at, &verify);
        assert!(!output.status.success() && !printed(&output).contains(": sound"), "{output:?}");
    }
    site.run(NEW, &repair);
    site.assert_served(None, releases);
    for at in [NEW, OLD] {
        site.run(at, &verify);
    }
}

#[test]
fn members_of_both_releases_agree_on_what_a_purge_or_keep_leaves_of_an_own_version() {
    const WEIGHTS: &str = "/huggingface/acme/model/resolve/main/weights";
    let Some(previous) = previous_release() else { return };
    let services = Services::start();
    let mut site = mixed_site(previous, &services.routes(), &["--offline"]);
    let model = tempfile::tempdir().unwrap();
    fs::write(model.path().join("weights"), "own").unwrap();
    let folder = model.path().to_str().unwrap();
    site.run(OLD, &["import", folder, "--as", "huggingface:acme/model", "--keep", "forever"]);
    let name = site.keeps(NEW, "")[0]["name"].as_str().unwrap().to_owned();
    let public = Shipment::publish(&services, "public");
    site.import(OLD, &public);
    site.wait_for_all_replicas();
    let assert_agreement = |site: &ClusterSite, keep_count: usize| {
        for (at, client) in site.clients(None).into_iter().enumerate() {
            assert_eq!(eventually(WEIGHTS, || client.found(WEIGHTS)).text(), "own");
            let keeps = site.keeps(at, "");
            assert_eq!(keeps.len(), keep_count, "at {at}: {keeps:?}");
            assert!(keeps.iter().all(|keep| keep["kept_until_ms"].is_null()), "{keeps:?}");
        }
    };

    for time in ["1h", "0"] {
        site.run(NEW, &["warm", "--keep", time, &name]);
        assert_agreement(&site, 5);
    }
    eventually("the purge is refused", || {
        let text = printed(&site.nodes.cli(NEW, &["purge", "--all"]));
        if text.contains("upgrade that member") { Ok(()) } else { Err(text) }
    });
    site.assert_served(None, &public.releases);
    site.run(NEW, &["purge", "--prefix", "/npm/"]);
    site.run(NEW, &["purge", "--prefix", "huggingface:"]);
    assert_agreement(&site, 3);

    // The last old member is away, and cannot read the purge when it returns.
    upgrade(&mut site.nodes, 1);
    site.settle();
    site.nodes.kill(OLD);
    site.settle();
    let report = site.run(NEW, &["purge", "--all"]);
    assert!(report.contains("spared 1 own version"), "{report}");
    site.nodes.restart(OLD);
    site.settle();
    assert_agreement(&site, 1);
    site.assert_not_served(None, &public.releases);
}

#[test]
fn an_upgraded_member_takes_pushes_that_all_members_serve() {
    let Some(previous) = previous_release() else { return };
    let registry = Origin::answering(|_| Reply::status(404));
    let route = format!(
        "[[route]]\nmirror = 'docker'\norigin = '{}'\nown_names = ['acme/*']",
        registry.url()
    );
    let mut site = mixed_site(previous, &route, &[]);
    let client = |site: &ClusterSite, at: usize| {
        Pipeline::new(&[site.nodes.node(at).data], "acme/app", None)
    };
    let layers = [1, 2, 3].map(|seed| random_bytes(seed, 3 << 20));
    client(&site, NEW).push("1", &layers[0]);
    client(&site, NEW).push("2", &layers[1]);
    assert_eq!(client(&site, OLD).ask("POST", "blobs/uploads/").status, 405);
    let prune = ["prune", "--untag", "--keep-last", "2", "--yes", "docker:acme/app"];
    client(&site, NEW).push("1b", &layers[2]);
    let refusal = printed(&site.nodes.cli(NEW, &prune));
    assert!(refusal.contains("upgrade the others"), "{refusal}");
    site.wait_for_all_replicas();
    for at in 0..3 {
        assert_eq!(client(&site, at).tags(), ["1", "1b", "2"]);
        assert!(client(&site, at).pull("2").as_ref() == Ok(&layers[1]));
    }
    for at in [1, OLD] {
        upgrade(&mut site.nodes, at);
        site.settle();
    }
    let members = [0, 1, 2].map(|at| site.nodes.node(at).data);
    let balanced = Pipeline::new(&members, "acme/app", None);
    balanced.push("3", &layers[2]);
    site.run(OLD, &prune);
    assert_eq!(balanced.tags(), ["1b", "2", "3"]);
    assert!(["2", "3"].map(|tag| balanced.pull(tag).unwrap()) == layers[1..]);
}

#[test]
fn an_upgrade_moves_no_tag_of_npm_and_offers_nothing_that_a_member_lacks() {
    const PAGE: &str = "/npm/@acme%2fui";
    let Some(previous) = previous_release() else { return };
    let service = Origin::answering(|_| Reply::status(404));
    let route = |(kind, names)| {
        format!(
            "[[route]]\nmirror = '{kind}'\norigin = '{}/{kind}/'\nown_names = '{names}'\n",
            service.url()
        )
    };
    let mut site =
        mixed_site(previous, &[("npm", "@acme/*"), ("pypi", "acme")].map(route).concat(), &[]);
    let publish = |site: &ClusterSite, at: usize, version: &str| {
        let manifest = serde_json::json!({ "name": "@acme/ui", "version": version }).to_string();
        let tarball = tar_gz_of(&[("package/package.json", manifest.as_bytes())]);
        let body = npm_document("@acme/ui", version, "latest", &tarball).to_string();
        let answer = site.nodes.node(at).client().request("PUT", PAGE, &[], Some(body.as_bytes()));
        assert_eq!(answer.unwrap().status, 200);
    };
    let assert_all_show = |site: &ClusterSite, latest: &str, has_metadata: bool| {
        for client in site.clients(None) {
            eventually("the pages", || {
                let tags = client.found(PAGE)?.json()["dist-tags"].take();
                let page = client.found("/pypi/simple/acme/")?;
                let is_right = tags["latest"] == latest
                    && page.text().contains("core-metadata") == has_metadata;
                if is_right { Ok(()) } else { Err(format!("{tags} {}", page.text())) }
            });
        }
    };
    let wheel = site.nodes.folder.path().join("acme-1-py3-none-any.whl");
    fs::write(&wheel, zip_of(&[("acme-1.dist-info/METADATA", b"Name: acme\nVersion: 1\n")]))
        .unwrap();
    site.run(OLD, &["import", wheel.to_str().unwrap()]);
    for (at, version, latest) in [
        (OLD, "2.0.0", "2.0.0"),
        (NEW, "1.0.0", "2.0.0"),
        (NEW, "3.0.0", "3.0.0"),
        (OLD, "1.1.0", "3.0.0"),
    ] {
        publish(&site, at, version);
        assert_all_show(&site, latest, false);
    }
    let refusal = printed(&site.nodes.cli(NEW, &["tag", "npm:@acme/ui@1.0.0", "latest"]));
    assert!(refusal.contains("upgrade the others"), "{refusal}");
    for at in [1, OLD] {
        upgrade(&mut site.nodes, at);
        site.settle();
    }
    assert_all_show(&site, "3.0.0", true);
    publish(&site, OLD, "1.2.0");
    assert_all_show(&site, "1.2.0", true);
    site.run(NEW, &["rm", "npm:@acme/ui@1.2.0"]);
    assert_all_show(&site, "3.0.0", true);
}

#[test]
fn crates_wait_for_the_last_member_that_answers() {
    const INDEX: &str = "/crates/de/mo/demo";
    let Some(previous) = previous_release() else { return };
    let registry = Origin::answering(|_| Reply::ok("crate"));
    let config = serde_json::json!({ "dl": format!("{}/files", registry.url()) });
    let checksum = data_encoding::HEXLOWER.encode(&Sha256::digest("crate"));
    let row = serde_json::json!({ "name": "demo", "vers": "1.0.0", "cksum": checksum });
    for (path, body) in [("/config.json", config), ("/de/mo/demo", row.clone())] {
        registry.decides(path, move |_| Reply::ok(body.to_string()));
    }
    let routes = format!("[[route]]\nmirror = 'crates'\norigin = '{}'\n", registry.url());
    let mut site = mixed_site(previous, &routes, &[]);
    let keep = ["warm", "--keep", "forever", "crates:demo"];
    let refusal = printed(&site.nodes.cli(NEW, &keep));
    assert!(refusal.contains("until all members run this release"), "{refusal}");
    assert!(site.keeps(NEW, "").is_empty());

    // The last old member is away, and holds the keep when it returns.
    upgrade(&mut site.nodes, 1);
    site.settle();
    site.nodes.kill(OLD);
    site.settle();
    site.run(NEW, &keep);
    site.nodes.restart(OLD);
    site.settle();
    site.wait_for_all_replicas();
    assert_eq!(site.keeps(OLD, "").len(), 1);
    let bundle = site.nodes.folder.path().join("crates.tar").display().to_string();
    site.run(NEW, &["export", "--kept", "-o", &bundle]);
    let refusal = printed(&site.nodes.cli(OLD, &["import", &bundle]));
    assert!(refusal.contains("upgrade the program"), "{refusal}");

    upgrade(&mut site.nodes, OLD);
    site.settle();
    site.run(OLD, &["verify", "crates:demo"]);
    assert_eq!(site.nodes.get(OLD, INDEX, &[]).json(), row);
}

#[test]
fn a_list_of_assets_is_kept_as_paths_until_the_last_member_is_upgraded() {
    const PATH: &str = "/github/team/tool/releases/download/v1/tool";
    let Some(previous) = previous_release() else { return };
    let service = Origin::answering(|_| Reply::ok("asset").with("etag: \"1\""));
    let routes = format!("[[route]]\nmirror = 'github'\norigin = '{}'\n", service.url());
    let mut site = mixed_site(previous, &routes, &[]);
    let list = site.nodes.folder.path().join("list.txt").display().to_string();
    std::fs::write(&list, PATH).expect("it is written");
    let names = |site: &ClusterSite| -> Vec<_> {
        site.keeps(NEW, "").iter().map(|keep| keep["name"].clone()).collect()
    };
    site.run(NEW, &["warm", "--keep", "forever", "--file", &list]);
    assert_eq!(names(&site), [PATH]);

    upgrade(&mut site.nodes, 1);
    upgrade(&mut site.nodes, OLD);
    site.settle();
    site.run(NEW, &["warm", "--keep", "forever", "--file", &list]);
    assert_eq!(names(&site), [PATH, "github:team/tool@v1"]);
    site.run(NEW, &["warm", "--keep", "0", "--file", &list]);
    assert!(names(&site).is_empty());
}

#[test]
fn members_of_both_releases_copy_replicas_from_each_other() {
    const FILE_LEN: usize = (5 << 20) + 4321;
    let Some(previous) = previous_release() else { return };
    let services = Services::start();
    let mut site = mixed_site(previous, &services.routes(), &["--offline"]);
    let weights = random_bytes(1, FILE_LEN);
    let model = tempfile::tempdir().unwrap();
    fs::write(model.path().join("weights"), &weights).unwrap();
    let name = "huggingface:acme/model";
    site.run(NEW, &["import", model.path().to_str().unwrap(), "--as", name, "--keep", "forever"]);
    // No client reads before the end, so only replicas fill the caches.
    let wait_for_replicas = |nodes: &Nodes| {
        nodes.wait_for("each member has a replica", |nodes| {
            stored_bytes(nodes).into_iter().all(|bytes| bytes >= FILE_LEN as u64)
        });
    };
    wait_for_replicas(&site.nodes);
    // The second old member is away, so each replica comes from the other release.
    site.nodes.kill(1);
    for at in [OLD, NEW] {
        site.nodes.kill(at);
        fs::remove_file(site.nodes.cache(at)).unwrap();
        site.nodes.restart(at);
        site.settle();
        wait_for_replicas(&site.nodes);
    }
    site.nodes.restart(1);
    site.settle();
    for (at, client) in site.clients(None).into_iter().enumerate() {
        let report = site.run(at, &["verify", name]);
        assert!(report.contains(": sound"), "{report}");
        let path = "/huggingface/acme/model/resolve/main/weights";
        assert!(eventually(path, || client.found(path)).body == weights);
    }
}

#[test]
fn no_member_sends_a_compressed_page_to_a_client_that_needs_text() {
    let Some(previous) = previous_release() else { return };
    let services = Services::start();
    let modules = Origin::start();
    let text = "v1.0.0\n".repeat(1000).into_bytes();
    let list = text.clone();
    modules.otherwise(move |_| Reply::ok(list.clone()).with("etag: \"1\""));
    let routes =
        format!("{}[[route]]\nmirror = 'go'\norigin = '{}'\n", services.routes(), modules.url());
    let site = mixed_site(previous, &routes, &[]);
    // So many pages that each member owns some.
    for number in 0..24 {
        let path = format!("/go/module{number}/@v/list");
        assert_eq!(site.nodes.get(number % 3, &path, &[("accept-encoding", "gzip")]).status, 200);
        for at in 0..3 {
            let answer = site.nodes.get(at, &path, &[]);
            assert!(answer.body == text, "{path} at {at}: {:?}", answer.headers);
        }
    }

    // Kept pages are copied as they are stored. Only those with many versions are long enough for gzip.
    let releases = ["a", "b", "c"].map(|name| {
        [Source::Npm, Source::PyPi].map(|source| {
            (0..12)
                .map(|_| services.publish(source, name))
                .max_by_key(|release| release.number)
                .unwrap()
        })
    });
    let releases = releases.as_flattened();
    for release in releases {
        site.run(NEW, &[&WARM[..], &[&release.artifact()]].concat());
    }
    site.wait_for_all_replicas();
    site.assert_served(None, releases);
    services.fail(503);
    site.assert_served(None, releases);
    let bundle = back_up(&site, NEW, &services, releases);
    site.discard(OLD, &["rm"], releases);
    site.run(NEW, &["import", &bundle, "--keep", "forever"]);
    site.assert_served(None, releases);
}
