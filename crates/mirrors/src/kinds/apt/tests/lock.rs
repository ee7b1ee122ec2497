//! The output of `apt-get --print-uris`, and the order of versions.
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::Index;

use crate::kinds::apt::version::compare;
use crate::lock::tests::read;
use crate::record::is_safe_path;
use crate::tests::table::{filled, preset};

const LISTS: &str = "\
'http://me:s3cret@a.example/debian/dists/stable/InRelease' a.example_debian_dists_stable_InRelease 0 
'http://a.example/debian/dists/stable/main/binary-amd64/Packages.xz' a.example_Packages 0 
'http://a.example/debian/dists/stable/main/i18n/Translation-en.xz' a.example_Translation-en 0 
'http://a.example/security/dists/stable/updates/InRelease' a.example_InRelease 0 
'https://b.example/flat/./InRelease' b.example_flat_._InRelease 0 
'https://b.example/flat/./Packages.lz4' b.example_flat_._Packages 0 
";
const PACKAGES: &str = "\
Reading package lists...
The following NEW packages will be installed:
  g++ tool
# 'http://a.example/debian/pool/old_1_all.deb' old_1_all.deb 1
'http://me:s3cret@a.example/debian/pool/g%2b%2b/g%2b%2b_1%7erc_amd64.deb' g++_4%3a1~rc_amd64.deb 9 SHA256:{64}
'http://a.example/debian/pool/g%2b%2b/g%2b%2b_1%7erc_i386.deb' g++_4%3a1~rc_i386.deb 9 SHA512:{64}{64}
'https://b.example/flat/./tool-2.0-amd64.deb' tool_2.0_amd64.deb 9 SHA256:{64} # pinned
'https://b.example/flat/vim_2%253a9_all.deb' vim_2%3a9_all.deb 9 SHA1:{40}
";

#[test]
fn the_lines_name_packages_and_the_lists_of_all_archives() {
    let text = filled(&format!("{LISTS}{PACKAGES}"));
    let lock = read(&text, "/").unwrap();
    assert_eq!(read(&format!("\u{feff}{}", text.replace('\n', "\r\n")), "/").as_ref(), Ok(&lock));
    assert!(lock.warnings.is_empty() && !format!("{lock:?}").contains("s3cret"));
    let packages = lock.packages.iter().map(|package| {
        let files = package.files.keys().map(String::as_str).collect::<Vec<_>>().join(" ");
        assert!(package.has_hashes());
        format!("{} {} {} {files}", package.name, package.indexes[0], package.folder)
    });
    assert_eq!(
        packages.collect::<Vec<_>>(),
        [
            "apt:g++@1~rc http://a.example/debian/ pool/g%2B%2B/ g++_1~rc_amd64.deb g++_1~rc_i386.deb",
            "apt:tool@2.0-amd64 https://b.example/flat/  tool-2.0-amd64.deb",
            "apt:vim@9 https://b.example/flat/  vim_2%3a9_all.deb",
        ]
    );
    let indexes = lock.packages[1].shared_indexes.iter();
    assert_eq!(
        indexes.map(|index| format!("{} {}", index.url, index.forms[0])).collect::<Vec<_>>(),
        [
            "http://a.example/debian/ dists/stable/InRelease",
            "http://a.example/debian/ dists/stable/main/binary-amd64/Packages.xz",
            "http://a.example/security/ dists/stable/updates/InRelease",
            "https://b.example/flat/ InRelease",
            "https://b.example/flat/ Packages.xz",
        ]
    );
}

#[test]
fn weak_hashes_and_local_sources_warn() {
    let md5 = "0".repeat(32);
    for (line, expected) in [
        (
            &*format!("'http://a.example/a_1_all.deb' a_1_all.deb 1 MD5Sum:{md5}"),
            "1 of apt's files",
        ),
        ("'http://a.example/a_1_all.deb' a_1_all.deb 1 ", "ForceHash=SHA256"),
        ("'cdrom://[Debian 12]/pool/a_1_all.deb' a_1_all.deb 1", "apt:a is left out"),
        ("'file:/srv/./InRelease' _srv_._InRelease 0", "lists of file: sources"),
        ("'http://a.example/a.deb' a_1_all.deb 1", "has no version"),
        ("'http://a.example/a_1.dsc' a_1.dsc 1", "source packages"),
    ] {
        let warnings = read(&filled(&format!("{LISTS}{PACKAGES}{line}")), "/").unwrap().warnings;
        assert!(warnings.len() == 1 && warnings[0].contains(expected), "{warnings:?}");
    }
}

#[test]
fn the_strongest_hash_of_a_repeated_file_counts() {
    let line = |hash: &str| format!("'http://a.example/a_1_all.deb' a_1_all.deb 1 {hash}\n");
    let text = [LISTS, &line(""), &line("SHA256:{64}"), &line("SHA1:{40}")].concat();
    let lock = read(&filled(&text), "/").unwrap();
    assert_eq!(lock.packages[0].files["a_1_all.deb"], [filled("sha256:{64}")]);
    let error = read(&filled(&(text + &line(&format!("SHA256:{:064}", 0)))), "/").unwrap_err();
    assert!(error.contains("line 10: an earlier line has another hash"), "{error}");
}

#[test]
fn an_error_says_what_to_do() {
    let with_lists = |line: &str| format!("{LISTS}{line}");
    for (text, expected) in [
        (PACKAGES, "`apt-get update --print-uris > debs.txt` and `apt-get install"),
        (LISTS, "apt-get clean"),
        ("Reading package lists...\n0 upgraded, 0 newly installed", "--print-uris"),
        ("deb http://a.example/debian stable main", "--print-uris"),
        ("Types: deb\nURIs: http://a.example/debian", "--print-uris"),
        (&with_lists("'mirror+file:/etc/apt/m.list/pool/a_1_all.deb' a_1_all.deb 1"), "HTTP URL"),
        (&with_lists("'http://me:s3cret@a.example/a_1_all.deb' a_1_"), "line 7: it is cut off"),
        (&with_lists("'http://a.example/a_1_all.deb' a_1_all.deb 1 SHA256:12"), "malformed"),
        (&with_lists("'http://a.example/%2e%2e/a_1_all.deb' a_1_all.deb 1"), "not that of a file"),
    ] {
        let error = read(&filled(text), "/").unwrap_err();
        assert!(error.contains(expected) && !error.contains("s3cret"), "{error}");
    }
}

#[test]
fn versions_are_ordered_as_by_dpkg() {
    let ascending =
        "1~~ 1~ 1~a 1 1-1~b 1-1 1-1+b1 1-2 1-10 1a 1+a 1.0 1.2 1.10 99999999999999999999 1:0";
    let versions: Vec<_> = ascending.split(' ').rev().collect();
    let order = preset("apt").family().package().unwrap().version_order(&versions);
    assert_eq!(order, (0..versions.len()).rev().collect::<Vec<_>>());
    assert!(compare("0:1.01-0", "1.1").is_eq());
}

proptest! {
    #[test]
    fn the_order_of_versions_is_total(mut versions in vec("[01a~.:é-]{0,5}", 3..8)) {
        versions.sort_by(|left, right| compare(left, right));
        for (position, left) in versions.iter().enumerate() {
            for right in &versions[position..] {
                prop_assert!(compare(left, right).is_le() && compare(right, left).is_ge());
            }
        }
    }

    #[test]
    fn a_damaged_file_is_refused_or_has_safe_paths(
        edits in vec((any::<Index>(), 0..4_usize, "[_#@%?/.:' \né2e]{0,3}"), 1..4),
    ) {
        let mut signs: Vec<_> = filled(&format!("{LISTS}{PACKAGES}")).chars().collect();
        for (at, len, new) in edits {
            let at = at.index(signs.len() - len);
            signs.splice(at..at + len, new.chars());
        }
        for package in read(&String::from_iter(signs), "/").unwrap_or_default().packages {
            for file in package.files.keys() {
                let path = format!("{}{file}", package.folder);
                prop_assert!(is_safe_path(&path), "{}", path);
            }
        }
    }
}
