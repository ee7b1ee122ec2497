//! Which paths belong together, and what an index says about its files.
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use serde_json::json;
use straightway_mirrors::PRESETS;

use crate::table::{SHA256, filled, found, preset};

#[test]
fn a_file_is_in_a_family_of_its_index() {
    for (name, index, file) in [
        ("pypi", "simple/a-b/", "packages/A.b-1-py3-none-any.whl.metadata"),
        ("pypi", "whl/cu128/a/", "whl/a-1.tar.gz"),
        ("pypi", "whl/stable.html", "a-1.zip"),
        ("pypi", "wheels/", "wheels/a-1.zip"),
        ("npm", "@s/a", "@s/a/-/a-1.0.0.tgz"),
        ("npm", "a/latest", "a/-/a-1.0.0.tgz"),
        ("crates", "ab/cd/abcd", "-/crates/Abcd/1.0.0/download"),
        ("conda", "c/noarch/repodata.json.zst", "c/noarch/a-1-0.conda"),
        ("maven", "g/a/maven-metadata.xml", "g/a/maven-metadata.xml.sha1"),
        ("maven", "a/1-SNAPSHOT/a-1-SNAPSHOT.jar", "a/1-SNAPSHOT/a-1-SNAPSHOT.jar.md5"),
        ("apt", "dists/s/InRelease", "dists/s/main/binary-all/Packages.xz"),
        ("apt", "dists/s/InRelease", "pool/a_1_all.deb"),
        ("apt", "Release", "Release.gpg"),
        ("apt", "Release", "Packages"),
        ("apt", "Packages.gz", "a_1_all.deb"),
    ] {
        let [index, file] = [index, file].map(|path| preset(name).ties(path).unwrap());
        assert!(
            index.describes.iter().any(|family| file.belongs_to.contains(family)),
            "{index:?} {file:?}"
        );
    }
}

#[test]
fn a_write_names_its_repository_and_a_query_none() {
    for (name, path, expected) in [
        ("huggingface", "api/models/o/m/commit/main", &["api/models/o/m", "o/m/"][..]),
        ("huggingface", "api/datasets/d/tag/main", &["api/datasets/d", "datasets/d/"]),
        ("huggingface", "spaces/o/s.git/git-receive-pack", &["api/spaces/o/s", "spaces/o/s/"]),
        ("huggingface", "api/repos/create", &[""]),
        ("huggingface", "api/models/o/m/preupload/main", &[]),
        ("huggingface", "o/m.git/info/lfs/objects/batch", &[]),
        ("npm", "@s%2Fa/-rev/1", &["@s/a"]),
        ("npm", "-/package/a/dist-tags/next", &["a"]),
        ("npm", "-/npm/v1/security/advisories/bulk", &[]),
        ("maven", "g/a/1/a-1.jar", &["g/a/"]),
        ("maven", "g/a/maven-metadata.xml.sha1", &["g/a/"]),
        ("github", "o/r.git/git-upload-pack", &[]),
        ("pypi", "legacy/", &[""]),
    ] {
        assert_eq!(preset(name).changed_by(path), expected, "{path}");
    }
}

#[test]
fn a_search_skips_an_overlong_element_and_ends_in_an_overlong_list() {
    let file = json!({ "url": "/a-1.zip", "hashes": { "sha256": SHA256 } });
    let page = json!({ "files": [{ "url": "/a-1.zip", "x": "x".repeat(8 << 20) }, file] });
    let entry = found("pypi", "", "a-1.zip", page.to_string().as_bytes(), 4096);
    assert!(entry.unwrap().digest.is_some());
    let list = " ".repeat(17 << 20) + &filled("\nFilename: a_1_all.deb\nSHA256: {64}\n");
    assert_eq!(found("apt", "Packages", "a_1_all.deb", list.as_bytes(), usize::MAX), None);
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn no_search_depends_on_the_pieces(
        parts in prop::collection::vec(
            prop::sample::select(&[
                "{", "[", "]", "}", "\"", "\\", "\n", " ", "{64}", " 1 ", "a_1_all.deb", "Filename: ",
                "SHA256: ", "{\"url\":\"/a-1.zip\"}", "Packages", "é",
            ][..]),
            0..30,
        ),
        step in 1..9usize,
    ) {
        let document = filled(&parts.concat()).into_bytes();
        for kind in PRESETS {
            for (index, path) in [("Release", "Packages"), ("Packages", "a_1_all.deb"), ("", "a-1.zip")] {
                let of = |step| found(kind.about().name, index, path, &document, step);
                prop_assert_eq!(of(step), of(usize::MAX));
            }
            kind.members("Release", &document);
            kind.with_login(&document, true);
        }
    }
}
