//! What the paths and indexes of an archive mean to the cache.
use std::io::Write as _;

use crate::IndexEntry;
use crate::tests::table::{
    CHANGING_FILE, PACKAGE, PASSED, SHA256, assert_kind, filled, found, preset, resource,
};

#[test]
fn apt_keeps_packages_and_hashed_indexes_for_ever() {
    assert_kind(
        "apt",
        PACKAGE,
        &[
            "pool/main/a/a/a_1%3a2_all.deb",
            "debian/pool/a.deb",
            "pool/a_1.orig.tar.xz",
            "pool/a_1-1.diff.gz",
            "a_1.0_amd64.deb",
            "dists/s/main/by-hash/SHA1/{40}",
        ],
    );
    assert_kind(
        "apt",
        CHANGING_FILE,
        &[
            "dists/s/InRelease",
            "dists/s/main/binary-all/Packages.xz",
            "dists/s/current/netboot.tar.gz",
            "a_current_amd64.deb",
            "dists/s/by-hash/SHA256/index.html",
        ],
    );
    assert_kind("apt", PASSED, &["", "pool/"]);
    for (path, digest) in
        [("s/by-hash/SHA256/{64}", "sha256:{64}"), ("s/by-hash/SHA512/{64}{64}", "sha512:{64}{64}")]
    {
        assert_eq!(resource("apt", path, "").digest.unwrap().to_string(), filled(digest));
    }
}

#[test]
fn apt_reads_release_files_and_lists_of_packages() {
    let digest = |entry: Option<IndexEntry>| Some(entry?.digest?.hex());
    let release = filled("SHA1:\n {40} 1 m/Packages\nSHA256:\n {64} 1 m/Packages\n {64} 1 ../a\n");
    let entry = found("apt", "s/InRelease", "s/m/Packages", release.as_bytes(), 7);
    assert_eq!(digest(entry).as_deref(), Some(SHA256));
    let members = preset("apt").members("s/InRelease", release.as_bytes());
    let members: Vec<_> = members.iter().map(|member| [&*member.path, &*member.by_hash]).collect();
    assert_eq!(members, [["s/m/Packages", &filled("s/m/by-hash/SHA256/{64}")]]);

    let list = filled("Filename: b_1_all.deb\n\nSHA256: {64}\r\nFilename: ./a_1+b_all.deb\n");
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    encoder.write_all(list.as_bytes()).unwrap();
    for (index, bytes) in
        [("r/Packages", list.into()), ("r/Packages.gz", encoder.finish().unwrap())]
    {
        let of = |path| digest(found("apt", index, path, &bytes, 7));
        assert_eq!(of("r/a_1%2Bb_all.deb").as_deref(), Some(SHA256));
        assert_eq!([of("r/b_1_all.deb"), of("r/xa_1+b_all.deb")], [None, None]);
        assert_eq!(of("other/a_1+b_all.deb"), None, "it is of another repository");
    }
}
