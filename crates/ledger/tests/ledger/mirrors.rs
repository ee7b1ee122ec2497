//! An edit of a route's path or origin loses no mirror.
use straightway_ledger::{Command, MirrorAddress, RepositoryId, RouteEndpoints, RouteKeys};

use crate::kit::{Options as _, Site, item, mirror};

/// The root of the kit's items, and so the first origin of their mirror.
const HUB: &str = "hub/";

pub(crate) fn address(path: &str, origin: &str) -> MirrorAddress {
    MirrorAddress {
        ends: ends(path, origin),
        key_path: Some(path.into()),
        former_paths: Vec::new(),
    }
}

fn ends(path: &str, origin: &str) -> RouteEndpoints {
    RouteEndpoints { path: path.into(), origin: origin.into() }
}

fn site_at(addresses: Vec<MirrorAddress>) -> Site {
    let mut site = Site::with(1, [item("m@1", &["a"]).kept()]);
    site.run(Command::SetAddresses(mirror(HUB), addresses));
    site
}

/// The path and the root of the keys of each route.
fn keys(site: &Site, kind: &str, routes: &[(&str, &str)]) -> Vec<String> {
    let routes: Vec<_> = routes.iter().map(|(path, origin)| ends(path, origin)).collect();
    site.route_keys(kind, &routes)
        .iter()
        .map(|keys| format!("{} {}", keys.path, keys.root))
        .collect()
}

#[test]
fn a_route_matches_by_its_kind_and_its_path_or_origin() {
    let site = site_at(vec![address("/a", HUB)]);
    for (what, routes, expected) in [
        ("unchanged", vec![("/a", HUB)], vec!["/a hub/"]),
        ("a new origin", vec![("/a", "new")], vec!["/a hub/"]),
        ("a new path", vec![("/new", HUB)], vec!["/a hub/"]),
        ("both new", vec![("/new", "new")], vec!["/new new"]),
        ("a second route", vec![("/b", HUB), ("/a", HUB)], vec!["/b hub/", "/a hub/"]),
        (
            "its path given to a new origin",
            vec![("/a", "new"), ("/old", HUB)],
            vec!["/a# new", "/a hub/"],
        ),
    ] {
        assert_eq!(keys(&site, "huggingface", &routes), expected, "{what}");
    }
    assert_eq!(keys(&site, "npm", &[("/a", "new")]), ["/a new"]);
}

#[test]
fn path_and_origin_can_change_one_after_the_other() {
    let site = site_at(vec![address("/a", "new")]);
    assert_eq!(keys(&site, "huggingface", &[("/new", "new")]), ["/a hub/"]);
}

#[test]
fn a_route_that_returns_to_its_first_origin_may_change_its_path_too() {
    let site = site_at(vec![address("/a", "new")]);
    for (routes, expected) in [
        (vec![("/b", HUB)], vec!["/a hub/"]),
        (vec![("/b", HUB), ("/c", HUB)], vec!["/b hub/", "/c hub/"]),
    ] {
        assert_eq!(keys(&site, "huggingface", &routes), expected);
    }
    for successor in [("/a", "third"), ("/c", "new")] {
        assert_eq!(keys(&site, "huggingface", &[("/b", HUB), successor])[1], "/a hub/");
    }
}

#[test]
fn a_route_remembers_the_paths_between_its_first_and_its_present_one() {
    let mut site = site_at(vec![address("/a", HUB)]);
    for (path, expected) in
        [("/b", &[][..]), ("/c", &["/b"]), ("/a", &["/c", "/b"]), ("/b", &["/c"])]
    {
        let RouteKeys { path: key_path, former_paths, .. } =
            site.route_keys("huggingface", &[ends(path, HUB)]).remove(0);
        assert_eq!(&*key_path, "/a");
        assert!(
            former_paths.iter().map(|former| &**former).eq(expected.iter().copied()),
            "{path}: {former_paths:?}"
        );
        let address =
            MirrorAddress { ends: ends(path, HUB), key_path: Some(key_path), former_paths };
        site.run(Command::SetAddresses(mirror(HUB), vec![address]));
    }
}

#[test]
fn two_routes_to_one_origin_never_inherit_the_same_keys() {
    let site = site_at(vec![address("/a", HUB), address("/b", HUB)]);
    for (routes, expected) in [
        ([("/a", "new"), ("/b", "new")], ["/a hub/", "/b hub/"]),
        ([("/a", "new"), ("/b", HUB)], ["/a new", "/b hub/"]),
        ([("/a", "one"), ("/b", "two")], ["/a hub/", "/b two"]),
        ([("/x", HUB), ("/b", HUB)], ["/a hub/", "/b hub/"]),
        ([("/x", HUB), ("/y", HUB)], ["/x hub/", "/y hub/"]),
    ] {
        assert_eq!(keys(&site, "huggingface", &routes), expected);
    }
}

#[test]
fn a_new_route_to_a_former_origin_shares_no_keys_with_the_mirror() {
    let mut site = Site::new(1);
    let mut addition = item("m@1", &["a"]).kept();
    addition.item = RepositoryId::new(mirror("http://old/"), "m").version("1");
    site.add(addition);
    site.run(Command::SetAddresses(mirror("http://old/"), vec![address("/a", "http://new/")]));
    let routes = [("/a", "http://new/"), ("/b", "http://old/")];
    assert_eq!(keys(&site, "huggingface", &routes), ["/a http://old/", "/b http://mirror@old/"]);
}

#[test]
fn a_mirror_without_content_gives_no_keys() {
    let mut site = Site::new(1);
    site.run(Command::SetAddresses(mirror(HUB), vec![address("/a", HUB)]));
    assert_eq!(keys(&site, "huggingface", &[("/a", "new")]), ["/a new"]);
}
