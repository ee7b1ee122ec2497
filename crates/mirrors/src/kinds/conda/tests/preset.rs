//! What the preset says about paths.
use crate::tests::table::{CHANGING_FILE, INDEX, PACKAGE, PASSED, assert_kind};

#[test]
fn conda_keeps_packages_and_shards_for_ever() {
    assert_kind(
        "conda",
        PACKAGE,
        &[
            "c/noarch/a-1-0.conda",
            "c/linux-64/a-1-0.tar.bz2",
            "c/noarch/shards/{64}.msgpack.zst",
            "t/noarch/a-1-0.conda",
        ],
    );
    assert_kind("conda", INDEX, &["c/noarch/repodata.json", "c/channeldata.json"]);
    assert_kind(
        "conda",
        CHANGING_FILE,
        &[
            "c/noarch/repodata.json.zst",
            "c/noarch/repodata.json.bz2",
            "c/noarch/repodata.jlap",
            "c/noarch/repodata_shards.msgpack.zst",
        ],
    );
    assert_kind(
        "conda",
        PASSED,
        &["", "c/noarch/", "t/secret/c/noarch/repodata.json", "t/secret/c/noarch/a-1-0.conda"],
    );
}

#[test]
fn conda_is_referred_only_to_forms_that_it_tries_later() {
    let later = |path| crate::find_preset("conda").unwrap().alternatives(path, true);
    assert!(later("c/repodata.json").is_empty());
    assert_eq!(later("c/repodata.json.zst"), ["c/repodata.json.bz2", "c/repodata.json"]);
    assert_eq!(later("c/current_repodata.json"), later("c/repodata.jlap"));
}
