//! An edit of a route's path or origin loses no mirror.
use straightway_ledger::{Address, Command};
use straightway_mirrors::record::RecordKind;

use crate::kit::{Site, mirror};

pub(crate) fn address(path: &str, origin: &str) -> Address {
    Address { path: path.into(), origin: origin.into() }
}

fn roots_at_first(site: &Site, routes: &[Address]) -> Vec<String> {
    site.mirrors_at(RecordKind::HuggingFace, &routes[0], routes)
        .map(|mirror| mirror.root.to_string())
        .collect()
}

#[test]
fn a_route_matches_by_its_kind_and_its_path_or_origin() {
    let mut site = Site::new(1);
    site.run(Command::SetAddresses(mirror("first"), vec![address("/a", "one")]));
    site.run(Command::SetAddresses(mirror("second"), vec![address("/b", "two")]));
    for (what, routes, roots) in [
        ("unchanged", vec![address("/a", "one")], vec!["first"]),
        ("a new origin", vec![address("/a", "new")], vec!["first"]),
        ("a new path", vec![address("/new", "one")], vec!["first"]),
        ("both new", vec![address("/new", "new")], vec![]),
        ("swapped paths", vec![address("/b", "one"), address("/a", "two")], vec!["first"]),
        (
            "its path given to a new origin",
            vec![address("/a", "new"), address("/old", "one")],
            vec![],
        ),
    ] {
        assert_eq!(roots_at_first(&site, &routes), roots, "{what}");
        assert_eq!(site.mirrors_at(RecordKind::Npm, &routes[0], &routes).count(), 0, "{what}");
    }
}

#[test]
fn path_and_origin_can_change_one_after_the_other() {
    let mut site = Site::new(1);
    site.run(Command::SetAddresses(mirror("first"), vec![address("/a", "one")]));
    site.run(Command::SetAddresses(mirror("first"), vec![address("/a", "new")]));
    assert_eq!(roots_at_first(&site, &[address("/new", "new")]), ["first"]);
    assert!(roots_at_first(&site, &[address("/new", "one")]).is_empty());
}

#[test]
fn one_of_two_routes_to_an_origin_can_get_a_new_one() {
    let mut site = Site::new(1);
    site.run(Command::SetAddresses(
        mirror("first"),
        vec![address("/a", "one"), address("/b", "one")],
    ));
    assert_eq!(roots_at_first(&site, &[address("/a", "new"), address("/b", "one")]), ["first"]);
}
