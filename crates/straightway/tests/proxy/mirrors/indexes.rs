//! A client gets an index and its files from one version, and its own writes back.
use data_encoding::HEXLOWER;
use sha2::Digest as _;

use super::node::{ALWAYS_ASKS, Mirror, login};
use super::site::{Site, page};
use crate::origins::Reply;
use crate::origins::kinds::sha256;
use crate::origins::service::ANN;

fn sha1(text: &str) -> String {
    HEXLOWER.encode(&sha1::Sha1::digest(text))
}

/// Replaces the only file of an index. `listed` makes the index for a body.
fn replace(kind: &str, index: &str, file: [&str; 2], listed: impl Fn(&str) -> String) {
    let site = Site::start();
    site.put("/config.json", &format!("{{\"dl\":\"{}/dl\"}}", site.origin.url()));
    let mirror = site.mirror(kind, ALWAYS_ASKS);
    let install = |fields: &[&str]| {
        mirror.text(&format!("/{kind}{index}"), fields);
        mirror.text(&format!("/{kind}{}", file[0]), fields)
    };
    let user = login(ANN);
    for (body, fields) in [("first", &[][..]), ("second", &[]), ("third", &[user.as_str()])] {
        site.put(file[1], body);
        site.put(index, &listed(body));
        assert_eq!(install(fields), body);
        let asked = site.requests(file[1]);
        assert_eq!(install(fields), body);
        assert!(site.requests(file[1]) == asked || !fields.is_empty(), "the index is the same");
    }
    site.fail();
    assert_eq!(install(&[&user]), "third");
}

#[test]
fn a_replaced_wheel_follows_its_page() {
    let wheel = "/files/a-1-py3-none-any.whl";
    for index in ["/simple/a/", "/whl/cu128/a/", "/whl/stable.html"] {
        replace("pypi", index, [wheel; 2], |body| page(wheel, body));
    }
}

#[test]
fn a_wheel_follows_a_page_that_could_not_be_stored_at_first() {
    let site = Site::start();
    let wheel = "/a-1-py3-none-any.whl";
    let mirror = site.mirror("pypi", ALWAYS_ASKS);
    let file = format!("/pypi{wheel}");
    site.put(wheel, "first");
    site.put("/simple/a/", &page(wheel, "first"));
    mirror.text("/pypi/simple/a/", &[]);
    assert_eq!(mirror.text(&file, &[]), "first");

    site.put(wheel, "second");
    let new = Reply::ok(page(wheel, "second")).with("etag: \"2\"");
    let (held, hold) = new.clone().held_at(new.body_len() - 2);
    site.origin.answers("/simple/a/", [held.cut_at(new.body_len() - 1), Reply::status(403)]);
    let client = mirror.open("/pypi/simple/a/", &[]);
    hold.release();
    assert!(client.rest().is_err());
    site.origin.answers("/simple/a/", [new]);
    mirror.text(&file, &[]);
    assert_eq!(mirror.text("/pypi/simple/a/", &[]), page(&file, "second"));
    assert_eq!(mirror.text(&file, &[]), "second");
}

#[test]
fn a_replaced_tarball_or_crate_follows_its_index() {
    let tarball = "/a/-/a-1.0.0.tgz";
    replace("npm", "/a", [tarball; 2], |body| {
        format!(r#"{{"dist":{{"tarball":"{tarball}","shasum":"{}"}}}}"#, sha1(body))
    });
    replace("crates", "/1/a", ["/-/crates/a/1.0.0/download", "/dl/a/1.0.0/download"], |body| {
        format!(r#"{{"vers":"1.0.0","cksum":"{}"}}"#, sha256(body.as_bytes()))
    });
}

#[test]
fn a_replaced_package_follows_its_index_even_if_that_is_not_searched() {
    let deb = "/pool/a_1_all.deb";
    replace("apt", "/Packages", [deb; 2], |body| {
        format!("Filename: .{deb}\nSHA256: {}\n", sha256(body.as_bytes()))
    });
    replace("apt", "/dists/s/InRelease", [deb; 2], str::to_owned);
    replace("conda", "/c/noarch/repodata.json.zst", ["/c/noarch/a-1-0.conda"; 2], str::to_owned);
}

#[test]
fn a_file_whose_digest_stays_is_not_asked_for_again() {
    let site = Site::start();
    let wheel = "/a-1-py3-none-any.whl";
    let mirror = site.mirror("pypi", ALWAYS_ASKS);
    site.put(wheel, "wheel");
    for others in ["", "<a href=a-2.zip>"] {
        site.put("/simple/a/", &(page(wheel, "wheel") + others));
        mirror.text("/pypi/simple/a/", &[]);
        mirror.text(&format!("/pypi{wheel}"), &[]);
    }
    assert_eq!(site.requests(wheel), 1);
}

/// Publishes a version of a suite with two lists, each also by its hash.
fn release(site: &Site, version: u32) {
    let lines = ["amd64", "arm64"].map(|folder| {
        let list = format!("{folder} {version}");
        let hash = sha256(list.as_bytes());
        site.put(&format!("/dists/s/{folder}/Packages.xz"), &list);
        site.put(&format!("/dists/s/{folder}/by-hash/SHA256/{hash}"), &list);
        format!(" {hash} 7 {folder}/Packages.xz\n")
    });
    site.put("/dists/s/InRelease", &format!("SHA256:\n{}", lines.concat()));
}

/// The list that `apt-get update` gets. `None`: it is not the one that `InRelease` names.
fn update(mirror: &Mirror, folder: &str, by_hash: bool) -> Option<String> {
    let release = mirror.text("/apt/dists/s/InRelease", &[]);
    let hash = &release.lines().find(|line| line.contains(folder)).unwrap()[1..65];
    let name = if by_hash { format!("by-hash/SHA256/{hash}") } else { "Packages.xz".to_owned() };
    let list = mirror.text(&format!("/apt/dists/s/{folder}/{name}"), &[]);
    (sha256(list.as_bytes()) == hash).then_some(list)
}

#[test]
fn a_list_that_is_newer_than_its_release_file_renews_all_of_them() {
    let site = Site::start();
    let mirror = site.mirror("apt", "ttl = '1h'");
    release(&site, 1);
    assert_eq!(update(&mirror, "amd64", false).unwrap(), "amd64 1");
    release(&site, 2);
    assert_eq!(update(&mirror, "amd64", false).unwrap(), "amd64 1");
    update(&mirror, "arm64", false);
    for folder in ["arm64", "amd64"] {
        assert_eq!(update(&mirror, folder, false).unwrap(), format!("{folder} 2"));
    }
}

#[test]
fn a_new_release_file_brings_the_lists_that_clients_have_used() {
    for by_hash in [false, true] {
        let site = Site::start();
        let mirror = site.mirror("apt", ALWAYS_ASKS);
        release(&site, 1);
        assert_eq!(update(&mirror, "arm64", by_hash).unwrap(), "arm64 1");
        release(&site, 2);
        mirror.text("/apt/dists/s/InRelease", &[]);
        straightway_testing::wait_until("the list is fetched", || site.requests("arm64") >= 2);
        site.fail();
        assert_eq!(update(&mirror, "arm64", by_hash).unwrap(), "arm64 2");
        assert_eq!(site.requests("amd64"), 0);
    }
}

#[test]
fn the_checksum_of_metadata_is_that_of_the_version_which_the_client_has_got() {
    let site = Site::start();
    let path = "/g/a/maven-metadata.xml";
    let mirror = site.mirror("maven", ALWAYS_ASKS);
    site.put(path, "one");
    mirror.text(&format!("/maven{path}"), &[]);
    site.put(path, "two");
    site.put(&format!("{path}.sha1"), &sha1("two"));
    assert_eq!(mirror.text(&format!("/maven{path}.sha1"), &[]), sha1("one"));
}

#[test]
fn a_write_makes_the_pointers_of_its_repository_stale_and_no_others() {
    let site = Site::start();
    let cases = [
        (
            "huggingface",
            "POST /api/models/o/m/commit/main",
            "/o/m/resolve/main/a",
            "/o/n/resolve/main/a",
        ),
        ("npm", "PUT /-/package/@s%2fa/dist-tags/next", "/@s/a/next", "/@s/b"),
        ("maven", "PUT /g/a/1/a-1.jar", "/g/a/maven-metadata.xml", "/g/b/maven-metadata.xml"),
        ("pypi", "POST /legacy/", "/simple/a/", "/a-1.zip"),
    ];
    let routes: String = cases.iter().map(|(kind, ..)| site.route(kind) + "ttl = '1h'\n").collect();
    let mirror = Mirror::start(&routes, &["--size", "64MiB"]);
    for (kind, write, pointer, other) in cases {
        let read = |body: &str| {
            [pointer, other].map(|path| {
                site.put(path, body);
                mirror.text(&format!("/{kind}{path}"), &[])
            })
        };
        assert_eq!([read("old"), read("new")], [["old"; 2]; 2]);
        let (method, path) = write.split_once(' ').unwrap();
        let written = mirror.request(method, &format!("/{kind}{path}"), &["content-length: 0"]);
        assert_eq!(written.status, 200);
        assert_eq!(read("new"), ["new", "old"], "{write}");
    }
}
