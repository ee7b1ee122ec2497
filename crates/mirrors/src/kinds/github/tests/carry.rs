//! Lists of addresses, and the tag `latest`.
use std::path::Path;

use http::HeaderMap;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use crate::kinds::github::preset::GitHub;
use crate::lock::{LockFormat, LockedPackage};
use crate::{PackageKind as _, Preset as _};

fn read(text: &str) -> Option<Vec<LockedPackage>> {
    let lock = LockFormat::of(text)?.read(Path::new("list"), text, &[], &|_| Ok(String::new()));
    Some(lock.ok()?.packages)
}

#[test]
fn an_address_names_its_mirror_its_release_and_its_file() {
    for (address, expected) in [
        (
            "/github/Team/a/releases/download/v1/a b.zip # new",
            "github:team/a@v1 /github/ Team/a/releases/download/v1/ a b.zip",
        ),
        (
            "https://git.example/t/a/releases/latest/download/a",
            "github:t/a@latest https://git.example/ t/a/releases/latest/download/ a",
        ),
        (
            "/x/y/t/a/archive/refs/tags/v1.tar.gz",
            "github:t/a@v1 /x/y/ t/a/ archive/refs/tags/v1.tar.gz",
        ),
        (
            "/t/a/releases/download/%40t%2Fb@1.0/b",
            "github:t/a@@t/b@1.0 / t/a/releases/download/%40t%2Fb%401.0/ b",
        ),
    ] {
        let packages = read(&format!("\u{feff}# tools\r\n\r\n{address}\r\n")).unwrap();
        let [LockedPackage { name, indexes, folder, files, .. }] = &packages[..] else { panic!() };
        let file = files.keys().next().unwrap();
        assert_eq!(format!("{name} {} {folder} {file}", indexes[0]), expected);
    }
}

#[test]
fn other_lines_stay_paths() {
    for line in [
        "/github/t/a/releases/download/v1/a?token=1",
        "https://me:secret@git.example/t/a/releases/download/v1/a",
        "/bucket/t/a/archive/2024/",
        "/github/t/a/releases/tag/v1",
    ] {
        assert!(!LockFormat::is_address(line), "{line}");
    }
}

#[test]
fn the_owner_of_a_list_does_not_depend_on_its_addresses() {
    let owner = |index: &str, file: &str| {
        read(&format!("{index}t/a/releases/download/v1/{file}")).unwrap().remove(0).lock
    };
    assert_eq!(owner("/github/", "a"), owner("https://git.example/", "a"));
    assert_ne!(owner("/github/", "a"), owner("/github/", "b"));
}

#[test]
fn latest_stays_in_the_repository_that_was_asked_for() {
    let resolve = |location: &str| {
        let headers = HeaderMap::from_iter([(http::header::LOCATION, location.parse().unwrap())]);
        GitHub.versioned_path("t/a/releases/latest/download/f", &headers)
    };
    let renamed = resolve("https://git.example/new/b/releases/download/cli/v2/f");
    assert_eq!(renamed.as_deref(), Some("t/a/releases/download/cli/v2/f"));
    assert_eq!(resolve("/t/a/releases/download/../../../../u/b/releases/download/v1/f"), None);
    assert_eq!(resolve("/new/b/releases/latest/download/f"), None);
}

#[test]
fn tags_are_ordered_by_their_numbers() {
    assert_eq!(GitHub.version_order(&["v1.10.0", "v2.0.0-rc.1", "v1.9.0"]), [1, 2, 0]);
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]
    #[test]
    fn any_address_is_its_index_and_a_path_of_its_file(
        line in "(/|https://h/)(([a-cé%@. ]{0,3}|archive|releases|download|latest)/){0,8}[a-c%.]{0,3}"
    ) {
        for package in read(&line).unwrap_or_default() {
            prop_assert!(line.starts_with(&package.indexes[0]));
            prop_assert_eq!(package.name.to_string().parse().ok(), Some(package.name));
        }
    }
}
