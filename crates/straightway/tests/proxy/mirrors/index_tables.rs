//! A package index is read once for each version of it, however many of its files are downloaded.
use std::fs::{self, File};

use super::costs::LONG_TTL;
use super::node::Mirror;
use crate::origins::Reply;
use crate::origins::kinds::{Kind, sha256};
use crate::origins::service::Service;
use crate::process::{Client, Node};

#[test]
fn an_index_is_read_once_for_all_of_its_files() {
    for kind in [Kind::PyPiOneHost, Kind::Npm, Kind::Crates] {
        let service = Service::start(kind, &[0]);
        (1..5).for_each(|number| service.publish(&[number]));
        let dir = tempfile::tempdir().unwrap();
        let [cache, settings, log] = ["cache", "settings", "log"].map(|name| dir.path().join(name));
        fs::write(&settings, service.route() + LONG_TTL).unwrap();
        let mut command =
            Node::command(&cache, &["--size", "64MiB", "--config", settings.to_str().unwrap()]);
        command
            .env("STRAIGHTWAY_LOG", "straightway_proxy::mirror::package::release_tables=debug")
            .stderr(File::create(&log).unwrap());
        let mut node = Node::spawn(command).unwrap();
        let get = |path: String| Client::connect(node.data).unwrap().get(&path).unwrap();
        assert_eq!(get(service.index()).status, 200);
        for number in 0..5 {
            assert_eq!(get(service.path(number.into())).body, [number]);
        }
        node.child.terminate();
        let log = fs::read_to_string(log).unwrap();
        assert_eq!(
            log.lines()
                .filter(|line| line.contains("into a table") && line.contains("demo"))
                .count(),
            1,
            "{log}"
        );
    }
}

#[test]
fn a_table_ends_with_its_page_although_the_next_has_the_same_etag() {
    let service = Service::start(Kind::PyPiOneHost, b"0");
    service.publish(b"1");
    let page = |second: &[u8]| {
        let link = |number, body| {
            format!("<a href='/files/demo-1.0.{number}-py3-none-any.whl#sha256={}'>", sha256(body))
        };
        Reply::ok(link(0, &b"0"[..]) + &link(1, second))
            .with("content-type: text/html")
            .with("etag: \"same\"")
    };
    service.origin.answers("/simple/demo/", [page(b"wrong"), page(b"1")]);
    let mirror = Mirror::with(&service, LONG_TTL);
    for (number, body) in [b"0", b"1"].into_iter().enumerate() {
        mirror.text(&service.index(), &[]);
        mirror.check(&service.path(number), &[], body);
        mirror.expire("");
    }
}
