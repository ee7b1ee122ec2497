//! What the preset says about paths, and what it finds in pages.
use crate::Rewrite;
use crate::tests::table::{
    INDEX, PACKAGE, PASSED, SHA256, assert_found, assert_kind, filled, located, lookup_paths,
    preset, resource,
};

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
