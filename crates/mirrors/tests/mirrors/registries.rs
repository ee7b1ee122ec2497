//! The presets of package registries.
use straightway_mirrors::{IndexEntry, Origin, PRESETS, Rewrite, find_preset};

use crate::table::{
    CHANGING_FILE, INDEX, PACKAGE, PASSED, SHA256, assert_found, assert_kind, assert_promise,
    filled, located, lookup_paths, preset, read_table, resource,
};

#[test]
fn presets_are_found_by_name_and_have_paths_of_their_own() {
    for kind in PRESETS {
        let about = kind.about();
        assert_eq!(find_preset(&about.name.to_uppercase()), Some(kind));
        assert!(about.path.starts_with('/') && about.path.ends_with('/'));
        assert_eq!(PRESETS.iter().filter(|other| other.about().path == about.path).count(), 1);
    }
    assert!(find_preset("pip").is_none());
}

#[test]
fn a_path_may_name_another_host() {
    for (target, place) in [
        ("-/Files.example/a/b.whl?c", "files.example a/b.whl?c"),
        ("-/localhost%3A81/a", "localhost:81 a"),
        ("-/npm/v1/keys", "-/npm/v1/keys"),
        ("-/%FF./a", "-/%FF./a"),
    ] {
        assert_eq!(located("npm", "index.example", target), place);
    }
    assert_eq!(preset("npm").path_on("files.example", "a"), "-/files.example/a");
}

#[test]
fn no_character_at_any_place_of_a_path_causes_a_panic() {
    let paths = [
        "-/crates/serde/1.0/download",
        "se/rd/serde",
        "@a/b/-/b-1.tgz",
        "a-1-2.tar.gz",
        "a/@v/v1.2.3.zip",
        "a/1/a-1.jar",
        "a.b/c/tags/list",
    ];
    let places = paths.into_iter().flat_map(|path| (0..=path.len()).map(|at| path.split_at(at)));
    for (before, after) in places {
        for odd in ["é", "%C3%A9", "%FF", "%", "/", "-"] {
            let path = format!("{before}{odd}{after}");
            for kind in PRESETS {
                let place =
                    kind.locate(&path, Some(&format!("ns={odd}")), Origin { host: "a", path: "" });
                kind.classify(&place.path, odd);
                kind.family().index_paths(&place.path);
            }
        }
    }
}

#[test]
fn pypi_takes_the_url_of_an_index_in_any_form() {
    for (typed, base, page) in [
        ("", "/", "simple/a/"),
        ("/simple/", "/", "simple/a/"),
        ("/team/simple", "/team/", "simple/a/"),
        ("/team/dev/+simple/", "/team/dev/", "+simple/a/"),
    ] {
        assert_eq!(preset("pypi").base(typed), base);
        assert_eq!(located("pypi", &format!("index.example{typed}"), "simple/a/"), page);
    }
}

#[test]
fn pypi_tells_pages_from_files() {
    assert_kind(
        "pypi",
        INDEX,
        &[
            "",
            "simple/",
            "simple/a",
            "simple/a/",
            "+simple/a/",
            "a/",
            "team/dev/+simple/a/",
            "pypi/a/json",
            "pypi/a/1/json",
        ],
    );
    assert_kind(
        "pypi",
        PACKAGE,
        &["packages/a-1.tar.gz", "simple/a-1.zip", "+f/1/2/a-1-py3-none-any.whl.metadata"],
    );
    assert_kind("pypi", PASSED, &["+login", "+api", "a.metadata"]);
    for (path, is_guessed) in [("simple/a/", false), ("whl/cu128/a/", true), ("whl/a.html", true)] {
        assert_eq!(resource("pypi", path, "").is_guessed, is_guessed, "{path}");
    }

    let json = "application/vnd.pypi.simple.v1+json";
    assert!(
        resource("pypi", "simple/a/", &format!("{json}, text/html;q=0.1")).accept.starts_with(json)
    );
    assert_eq!(resource("pypi", "simple/a/", "*/*").accept, "text/html");
    assert_eq!(resource("pypi", "simple/a/", "").rewrite(), Some(Rewrite::Paths("url")));
    assert_eq!(resource("pypi", "pypi/a/json", "").rewrite(), Some(Rewrite::Urls("url")));

    let wheel = format!("packages/ba/78/{}/a-1-py3-none-any.whl", &SHA256[4..]);
    assert_eq!(
        resource("pypi", &wheel, "").digest.unwrap().to_string(),
        filled("blake2b-256:{64}")
    );
    for other in [
        &format!("{wheel}.metadata"),
        "packages/pypi/files/{64}/a-1.zip",
        "packages/source/a/a/a-1.zip",
    ] {
        assert_eq!(resource("pypi", other, "").digest, None, "{other}");
    }
}

#[test]
fn pypi_finds_the_project_of_a_file() {
    for (file, pages) in [
        (
            "Zope.Interface-5.0-1-py3-none-any.whl.metadata",
            "simple/zope-interface/ zope-interface/",
        ),
        ("torch-2.1%2Bcpu-cp311-none-any.whl", "simple/torch/ torch/"),
        ("python-dateutil-2.8.2.tar.gz", "simple/python-dateutil/ python-dateutil/"),
        ("a-1.0-1.tar.gz", "simple/a-1-0/ simple/a/ a-1-0/ a/"),
        ("a%2F..-1.zip", ""),
        ("a.zip", ""),
        ("a-1.txt", ""),
    ] {
        assert_eq!(lookup_paths("pypi", file).join(" "), pages);
    }
}

#[test]
fn pypi_finds_a_file_in_its_page() {
    let page = r#"<!DOCTYPE html><html><body><h1>Links for a</h1>
<a href="/pypi/f/a-1.zip.zip#sha1={40}">a-1.zip.zip</a><br />
<a href="/pypi/f/a-1.zip#egg=a&amp;sha256={64}" data-requires-python="&gt;=3.8">a-1.zip</a><br />
<a data-requires-python=">=3" href='/pypi/f/a-2%2Bcpu-any.whl#sha1={40}' data-core-metadata="sha256={64}">a</a>
<a href=/pypi/f/a-3-any.whl#md5=00 data-dist-info-metadata="true">a</a></body></html><!--SERIAL 7-->"#;
    for (file, link, digest) in [
        ("f/a-1.zip", Some("/pypi/f/a-1.zip"), Some("sha256:{64}")),
        ("f/a-2+cpu-any.whl", Some("/pypi/f/a-2%2Bcpu-any.whl"), Some("sha1:{40}")),
        (
            "f/a-2+cpu-any.whl.metadata",
            Some("/pypi/f/a-2%2Bcpu-any.whl.metadata"),
            Some("sha256:{64}"),
        ),
        ("f/a-3-any.whl", Some("/pypi/f/a-3-any.whl"), None),
        ("f/a-3-any.whl.metadata", Some("/pypi/f/a-3-any.whl.metadata"), None),
        ("g/a-1.zip", None, None),
    ] {
        assert_found("pypi", file, &[page], link, digest);
    }
}

#[test]
fn npm_tells_documents_from_tarballs() {
    assert_kind("npm", INDEX, &["a", "a/latest", "a/1.0.0", "@s%2fa", "@s/a", "%40s%2Fa/1.0.0"]);
    assert_kind(
        "npm",
        PACKAGE,
        &[
            "a/-/a-1.0.0.tgz",
            "@s/a/-/a-1.0.0-rc.1.tgz",
            "@s/a/-/@s/a-1.0.0.tgz",
            "download/@s/a/1.0.0/{40}",
        ],
    );
    assert_kind(
        "npm",
        PASSED,
        &[
            "",
            "-/whoami",
            "%2D/whoami",
            "-/npm/v1/tokens",
            "_session",
            "_users/me",
            "a/-/a-latest.tgz",
            "a/-rev/1",
            "@s",
        ],
    );
    let short = "application/vnd.npm.install-v1+json";
    assert!(resource("npm", "a", short).accept.starts_with(short));
    assert_eq!(resource("npm", "a", "*/*").accept, "application/json");
}

#[test]
fn npm_passes_on_a_document_that_the_client_will_send_back() {
    let place =
        preset("npm").locate("a", Some("write=true"), Origin { host: "index.example", path: "" });
    assert_eq!((place.host, preset("npm").classify(&place.path, "")), (None, None));
}

#[test]
fn npm_finds_a_version_in_the_document_of_its_package() {
    let version = |number: u32| {
        let dist = format!(
            r#"{{"shasum":"{number:040}","tarball":"http://node/npm/a/-/a-{number}.tgz"}}"#
        );
        let readme = if number == 3 { "see /a-700.tgz" } else { "" };
        format!(r#""{number}":{{"readme":"{readme}","dist" : {dist}}}"#)
    };
    let versions: Vec<_> = (0..1000).map(version).collect();
    let package = format!(r#"{{"versions":{{{}}}}}"#, versions.join(","));
    for number in [0, 700, 999] {
        let path = format!("a/-/a-{number}.tgz");
        let link = format!("http://node/npm/{path}");
        let digest = format!("sha1:{number:040}");
        assert_found("npm", &path, &["", &package], Some(&link), Some(&digest));
    }
    assert_found("npm", "a/-/a-1000.tgz", &["", &package], None, None);
}

#[test]
fn npm_takes_no_digest_from_a_nested_dist() {
    let nested = format!(r#"{{"dist":{{"tarball":"/a-1.tgz","shasum":"{:040}"}}}}"#, 0);
    let own = r#""dist":{"tarball":"/a-1.tgz","shasum":"{40}"}"#;
    let package = format!(r#"{{"versions":{{"1":{{"a":{nested},{own},"z":{nested}}}}}}}"#);
    assert_found("npm", "a/-/a-1.tgz", &["", &package], Some("/a-1.tgz"), Some("sha1:{40}"));
}

#[test]
fn npm_finds_the_digest_of_a_version() {
    assert_eq!(lookup_paths("npm", "@s/a/-/a-1.0.0-rc.1.tgz"), ["@s%2fa/1.0.0-rc.1", "@s%2fa"]);
    assert!(lookup_paths("npm", "a/-/a-1%3Fb.tgz").is_empty());
    let integrity = data_encoding::BASE64.encode(&[0xab; 64]);
    let new = format!(
        r#"{{"name":"a","dist":{{"shasum":"{{40}}","integrity":"sha1-AA== sha512-{integrity}","tarball":"http://n/a"}}}}"#
    );
    let found =
        |document, link, digest| assert_found("npm", "a/-/a-1.tgz", &[document], link, digest);
    let sha512 = format!("sha512:{}", "ab".repeat(64));
    found(&new, Some("http://n/a"), Some(sha512.as_str()));
    found(r#"{"dist":{"shasum":"{40}","integrity":null}}"#, None, Some("sha1:{40}"));
    found(r#"{"error":"not found"}"#, None, None);
}

#[test]
fn crates_caches_the_index_and_downloads() {
    assert_kind("crates", INDEX, &["config.json", "1/a", "2/ab", "3/a/abc", "se/rd/serde_json"]);
    assert_kind(
        "crates",
        PACKAGE,
        &["-/crates/Inflector/0.1.0/download", "-/crates/a/1.0.0%2Bb/download"],
    );
    assert_kind(
        "crates",
        PASSED,
        &[
            "",
            "me",
            "api/v1/me",
            "xx/yy/serde",
            "-/crates/a/latest/download",
            "-/crates/a/1%2F2/download",
        ],
    );
    assert_eq!(
        resource("crates", "config.json", "").rewrite(),
        Some(Rewrite::Fixed("dl", "-/crates"))
    );
    assert!(resource("crates", "-/crates/a/1.0.0/download", "").is_located_by_index);
    assert_eq!(
        lookup_paths("crates", "-/crates/Inflector/0.1.0/download"),
        ["in/fl/inflector", "config.json"]
    );
}

#[test]
fn crates_fills_in_the_link_as_cargo_does() {
    let index = concat!(
        r#"{"name":"Abcd","vers":"1.0.0-rc","deps":[{"name":"b","req":"^1.0.0"}],"cksum":"00"}"#,
        "\r\n\n",
        r#"{"name":"Abcd","vers":"1.0.0","deps":[],"cksum":"{64}","features":{},"yanked":true}"#,
    );
    let endless = "{crate}".repeat(1000);
    for (template, link) in [
        ("https://files.example/c", Some("https://files.example/c/Abcd/1.0.0/download")),
        (
            "/{prefix}/{lowerprefix}/{crate}-{version}?{sha256-checksum}",
            Some("/Ab/cd/ab/cd/Abcd-1.0.0?{64}"),
        ),
        (endless.as_str(), None),
    ] {
        let config = format!(r#"{{"dl":"{template}","api":null}}"#);
        assert_found(
            "crates",
            "-/crates/Abcd/1.0.0/download",
            &[index, &config],
            link,
            Some("sha256:{64}"),
        );
        assert_found("crates", "-/crates/Abcd/2.0.0/download", &[index, &config], None, None);
    }
}

#[test]
fn a_search_skips_an_overlong_record() {
    let line = |digits: &str| format!("{{\"vers\":\"1.0.0\",\"cksum\":\"{digits}\"}}\n");
    let search =
        preset("crates").family().search_in("1/a", "-/crates/a/1.0.0/download", "").unwrap();
    let index = [" ".repeat(5 << 20), line(&"0".repeat(64)), line(SHA256)].concat();
    let table = read_table("crates", "1/a", index.as_bytes(), 5 << 20);
    let mut entry = IndexEntry::default();
    assert!(search.run(&table, &mut entry));
    assert_eq!(entry.digest.unwrap().hex(), SHA256);
}

#[test]
fn go_keeps_only_canonical_versions_and_full_tiles_for_ever() {
    assert_kind(
        "go",
        PACKAGE,
        &[
            "a.example/!b/@v/v1.20.0.zip",
            "a.example/b/%40v/v2.0.0+incompatible.mod",
            "a.example/b/@v/v0.0.0-20240101000000-abcdef123456.info",
            "sumdb/sum.example/tile/8/0/x001/234",
        ],
    );
    assert_kind(
        "go",
        CHANGING_FILE,
        &[
            "a/@v/main.info",
            "a/@v/v1.2.info",
            "a/@v/v1.02.3.info",
            "a/@v/v1.2.3+b.info",
            "a/@v/v1.2.x.info",
        ],
    );
    assert_kind(
        "go",
        INDEX,
        &[
            "a/@v/list",
            "a/@latest",
            "sumdb/sum.example/supported",
            "sumdb/sum.example/latest",
            "sumdb/sum.example/lookup/a/tile@v1.0.0",
            "sumdb/sum.example/tile/8/0/001.p/5",
        ],
    );
    assert_kind("go", PASSED, &["", "a", "a/@v/", "a/@v/v1.0.0.txt", "sumdb/sum.example/admin"]);
}

#[test]
fn maven_keeps_only_releases_for_ever() {
    assert_kind(
        "maven",
        PACKAGE,
        &[
            "g/a/1.0/a-1.0.jar",
            "g/a/1.0/a-1.0.module",
            "g/a/1.0/a-1.0-sources.jar.sha1",
            "g/a/5.0.RELEASE/a-5.0.RELEASE.pom",
            "g/a_2.12_1.0/1.0/a-1.0.jar",
            "g/a/1%2B2/a-1+2.jar",
        ],
    );
    assert_kind("maven", INDEX, &["g/a/maven-metadata.xml", "g/a/1-SNAPSHOT/maven-metadata.xml"]);
    assert_kind(
        "maven",
        CHANGING_FILE,
        &[
            "g/metadata/maven-metadata.xml.sha1",
            "g/a/1-SNAPSHOT/a-1-SNAPSHOT.jar",
            "g/a/1-SNAPSHO%54/a-1-SNAPSHO%54.jar",
            "g/a/%5BRELEASE%5D/a-%5BRELEASE%5D.jar",
            "g/a/LATEST/a-LATEST.jar",
            "archetype-catalog.xml",
            "g/index/index.html",
            ".meta/prefixes.txt",
        ],
    );
    assert_kind("maven", PASSED, &["", "g/a/1.0/", "api/security/token"]);
}

#[test]
fn maven_takes_the_digest_from_a_header_or_a_file() {
    assert_promise(
        "maven",
        &[("x-checksum-sha1", "{40}"), ("x-checksum-sha256", "{64}")],
        Some("sha256:{64}"),
    );
    assert_promise(
        "maven",
        &[("x-checksum-sha1", "{40}"), ("x-checksum-sha256", "")],
        Some("sha1:{40}"),
    );
    assert_promise("maven", &[("etag", "\"{40}\"")], None);
    let jar = "g/a/1/a-1.jar";
    assert_eq!(lookup_paths("maven", jar), ["g/a/1/a-1.jar.sha1"]);
    for without in ["g/a/1/a-1.jar.sha1", "g/a/1/a-1.jar.asc", "g/a/1-SNAPSHOT/a-1-SNAPSHOT.jar"] {
        assert!(lookup_paths("maven", without).is_empty(), "{without}");
    }
    for file in ["{40}", "{40}  a-1.jar\r\n", "SHA1(a-1.jar)= {40}\n"] {
        assert_found("maven", jar, &[file], None, Some("uploaded-sha1:{40}"));
    }
    assert_found("maven", jar, &["<html>Log in</html>"], None, None);
}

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
fn conda_is_referred_only_to_forms_that_it_tries_later() {
    let later = |path| straightway_mirrors::find_preset("conda").unwrap().alternatives(path, true);
    assert!(later("c/repodata.json").is_empty());
    assert_eq!(later("c/repodata.json.zst"), ["c/repodata.json.bz2", "c/repodata.json"]);
    assert_eq!(later("c/current_repodata.json"), later("c/repodata.jlap"));
}
