//! An install through one member repeats no work at the others.
use serde_json::{Value, json};
use straightway_testing::origin::{Origin, Reply};

use crate::nodes::{Nodes, Setup};
use crate::scripted::kinds::{Kind, sha256};
use crate::scripted::service::Service;
use crate::stripes::{config, start};

const PACKAGES: u8 = 24;
/// After this many expected requests, a member believes in an install.
const FIRST: usize = 8;

fn wait_until_idle(nodes: &Nodes) {
    nodes.wait_for("all are idle", |nodes| {
        (0..3).all(|member| nodes.stats(member)["routes"]["background_tasks"] == 0)
    });
}

#[test]
fn a_tarball_that_one_member_fetches_ahead_is_fetched_once_for_all() {
    let registry = Origin::start();
    let names = (0..PACKAGES).map(|number| format!("p{number:02}"));
    let tarballs: Vec<_> =
        names.clone().map(|name| format!("/{name}/-/{name}-1.0.0.tgz")).collect();
    for path in &tarballs {
        registry.answers(path, [Reply::ok(path.clone()).with("etag: \"1\"")]);
    }
    let config = config(&format!("[[route]]\nmirror = 'npm'\norigin = '{}'\n", registry.url()));
    let nodes = start(&config, Vec::new());
    let audit = names.map(|name| (name, json!(["1.0.0"]))).collect::<Value>().to_string();
    let audit_path = "/npm/-/npm/v1/security/advisories/bulk";
    nodes.client(0).request("POST", audit_path, &[], Some(audit.as_bytes())).unwrap();
    for (member, count) in [(0, FIRST), (0, tarballs.len()), (1, tarballs.len())] {
        for path in &tarballs[..count] {
            assert_eq!(nodes.get(member, &format!("/npm{path}"), &[]).body, path.as_bytes());
        }
        wait_until_idle(&nodes);
        for path in &tarballs {
            assert_eq!(registry.asked(path).len(), 1, "{path} after {count} at {member}");
        }
    }
}

#[test]
fn a_member_fetches_ahead_by_a_relayed_page_that_has_aged_at_the_registrys_cdn() {
    let registry = Origin::start();
    let publish = |name: &str, needed: &[String], readme: &str| {
        let dependencies: Value = needed.iter().map(|name| (name, "^1")).collect();
        let dist = json!({ "tarball": format!("{}/{name}/-/{name}-1.0.0.tgz", registry.url()) });
        let version = json!({ "version": "1.0.0", "dependencies": dependencies, "dist": dist });
        let page = json!({
            "name": name, "dist-tags": { "latest": "1.0.0" }, "versions": { "1.0.0": version }, "readme": readme,
        });
        let reply = Reply::ok(page.to_string()).with("content-type: application/json");
        let reply = reply.with("etag: \"1\"").with("cache-control: max-age=300").with("age: 10");
        registry.answers(&format!("/{name}"), [reply]);
    };
    let names = |word: &str| (0..FIRST).map(|number| format!("{word}{number}")).collect::<Vec<_>>();
    let [expected, long, needed] = ["expected", "long", "needed"].map(names);
    publish("app", &expected, "");
    // A member only relays a page of this length.
    let readme: String = (0..4000_u32).map(|number| sha256(&number.to_le_bytes())).collect();
    for number in 0..FIRST {
        publish(&expected[number], &[], "");
        publish(&long[number], &needed[number..=number], &readme);
        publish(&needed[number], &[], "");
    }
    let config = config(&format!("[[route]]\nmirror = 'npm'\norigin = '{}'\n", registry.url()));
    let nodes = Nodes::start_as(3, &["--config", config.path().to_str().unwrap()], Vec::new());
    nodes.wait_for("all are ready", |nodes| (0..3).all(|at| nodes.ready(at) == Some(200)));
    for name in ["app".to_owned()].iter().chain(&expected).chain(&long) {
        assert_eq!(nodes.get(0, &format!("/npm/{name}"), &[]).status, 200);
        wait_until_idle(&nodes);
    }
    for name in needed {
        assert_eq!(registry.asked(&format!("/{name}")).len(), 1, "{name}");
    }
}

#[test]
fn a_member_reads_a_relayed_index_into_a_table_once() {
    assert_eq!(most_reads_of_index(0), 1);
}

#[test]
fn a_member_reads_a_long_index_again_only_for_its_own_copy() {
    assert!((1..=2).contains(&most_reads_of_index(4000)));
}

/// A member copies a short page at once, and a long one only after some relays.
fn most_reads_of_index(padding_lines: u32) -> usize {
    let service = Service::start(Kind::PyPiOneHost, &[0]);
    (1..PACKAGES).for_each(|number| service.publish(&[number]));
    let padding =
        (0..padding_lines).map(|number| format!("<p>{}</p>", sha256(&number.to_le_bytes())));
    let links = (0..PACKAGES).map(|number| {
        format!(
            "<a href='/files/demo-1.0.{number}-py3-none-any.whl#sha256={}'>demo</a>",
            sha256(&[number])
        )
    });
    let page = Reply::ok(links.chain(padding).collect::<Vec<_>>().join("\n"));
    service
        .origin
        .answers("/simple/demo/", [page.with("content-type: text/html").with("etag: \"1\"")]);
    let config = config(&(service.route() + "ttl = '1h'\n"));
    let filter = "straightway_proxy::mirror::package::release_tables=debug";
    let setup = Setup { env: vec![("STRAIGHTWAY_LOG".into(), filter.into())], ..Setup::default() };
    let nodes = Nodes::start_as(3, &["--config", config.path().to_str().unwrap()], vec![setup; 3]);
    nodes.wait_for("all are ready", |nodes| (0..3).all(|at| nodes.ready(at) == Some(200)));
    for member in 0..3 {
        assert_eq!(nodes.get(member, &service.index(), &[]).status, 200);
        wait_until_idle(&nodes);
        for number in (0..PACKAGES).skip(member).step_by(3) {
            assert_eq!(nodes.get(member, &service.path(number.into()), &[]).body, [number]);
        }
    }
    let reads = [0, 1, 2].map(|member| nodes.log(member).matches("into a table").count());
    reads.into_iter().max().unwrap()
}
