//! The mirror of a hub as a bucket of the S3 listener.
use std::process::Command;

use straightway_testing::{random_bytes, wait_until};
use tempfile::TempDir;

use super::node::{ALWAYS_ASKS, Mirror};
use crate::origins::kinds::sha256;
use crate::origins::publisher::Publisher;
use crate::origins::s3::{S3Client, elements};
use crate::origins::site::{Site, wait_until_idle};
use crate::origins::{Reply, is_hit};

const SECRET: &str = "équipe-0123456789abcdef";

/// Further keys of the route may follow.
pub(super) fn settings(hub: &Publisher) -> String {
    let url = hub.origin.url();
    format!("s3 = '127.0.0.1:0'\n[[route]]\nmirror = 'huggingface'\norigin = '{url}/hub/'\n")
}

fn hub_with(models: &[&str]) -> Publisher {
    let hub = Publisher::start();
    for model in models {
        hub.push_model(model, &[("a", b"old")]);
    }
    hub
}

/// The table of the token `team`, whose file is in this folder. Further keys may follow.
fn token_in(folder: &TempDir) -> String {
    let file = folder.path().join("team.token");
    std::fs::write(&file, SECRET).unwrap();
    format!("[[token]]\nfile = '{}'\n", file.display())
}

#[test]
fn a_model_is_listed_and_read_cold_stored_and_offline() {
    let hub = Publisher::start();
    let commit = hub.push_model("Org/M", &[("a b", b"one"), ("d/c", b"two"), ("empty", b"")]);
    let mut site = Site::connected(&settings(&hub));
    let check = |site: &Site| {
        let client = S3Client::signing(&site.node, "any", "any");
        assert_eq!(client.list("Org/M"), ["Org/M/a b", "Org/M/d/c", "Org/M/empty"]);
        assert_eq!(client.list("Org/M/&delimiter=/&max-keys=2"), ["Org/M/a b", "Org/M/d/"]);
        assert_eq!(client.read("Org/M/a%20b"), "one");
        assert_eq!(client.read(&format!("Org/M@{commit}/d/c")), "two");
        assert_eq!(client.read("Org/M/empty"), "");
        assert_eq!(client.read("Org/M/absent"), "NoSuchKey");
        wait_until_idle(&site.node);
        assert_eq!(client.list("&delimiter=/"), ["Org/"]);
    };
    check(&site);
    assert!(S3Client::anonymous(&site.node).list("org/absent/").is_empty());
    site.go_offline();
    check(&site);
    for prefix in ["org/other/", "org/other"] {
        assert_eq!(S3Client::anonymous(&site.node).list(prefix), ["ServiceUnavailable"]);
    }
}

#[test]
fn ranges_and_conditions_fit_the_list() {
    let hub = hub_with(&["org/m"]);
    let site = Site::connected(&settings(&hub));
    let client = S3Client::anonymous(&site.node);
    let etag = elements(&client.request("GET", "?prefix=org/m/", &[]), "ETag").concat();
    let whole = client.request("GET", "org/m/a", &[]);
    assert_eq!(whole.header("etag"), Some(etag.as_str()));
    assert!(etag.ends_with("-1\""), "clients would take {etag} for an MD5");
    let date = whole.header("last-modified").unwrap();
    wait_until_idle(&site.node);
    for (field, status, range) in [
        ("range: bytes=1-", 206, Some("bytes 1-2/3")),
        ("range: bytes=0-9", 206, Some("bytes 0-2/3")),
        ("range: bytes=3-", 416, Some("bytes */3")),
        (&format!("if-match: {etag}"), 200, None),
        ("if-match: \"other\"", 412, None),
        (&format!("if-none-match: {etag}"), 304, None),
        (&format!("if-modified-since: {date}"), 304, None),
        ("if-modified-since: Wed, 01 Jan 2020 00:00:00 GMT", 200, None),
        ("if-unmodified-since: Sat, 01 Jan 2000 00:00:00 GMT", 412, None),
    ] {
        for method in ["GET", "HEAD"] {
            let answer = client.request(method, "org/m/a", &[field]);
            assert_eq!(
                (answer.status, answer.header("content-range")),
                (status, range),
                "{method} {field}"
            );
        }
    }
}

#[test]
fn ranges_are_refused_after_wrong_bytes() {
    let hub = Publisher::start();
    let commit = hub.push_model("org/m", &[("a", b"old")]);
    let target = format!("/huggingface/org/m/resolve/{commit}/a");
    hub.intercept(move |asked| {
        let wrong = Reply::ok("bad").with(format!("etag: \"{:064}\"", 1));
        asked.target.ends_with("/a").then(|| wrong.with(format!("x-repo-commit: {commit}")))
    });
    let mirror = Mirror::start(&settings(&hub), &["--size", "64MiB"]);
    drop(mirror.try_get(&target, &[]));
    let answer = S3Client::anonymous(&mirror.node).request("GET", "org/m/a", &["range: bytes=1-"]);
    assert_eq!(elements(&answer, "Code"), ["PreconditionFailed"]);
    // Unlike an SDK, these clients keep a partial file, so waiting does not help them.
    for agent in ["user-agent: Wget/1.21.3", "user-agent: curl/8.0.0"] {
        let answer = S3Client::anonymous(&mirror.node).request(
            "GET",
            "org/m/a",
            &["range: bytes=1-", agent],
        );
        assert!(elements(&answer, "Message").concat().contains("delete it"), "{agent}");
    }
}

#[test]
fn a_file_that_the_cache_cannot_hold_is_read_from_a_hub_that_demands_ranges() {
    let hub = Publisher::start();
    let body = random_bytes(1, 3 << 20);
    let commit = hub.push_model("org/m", &[("a", &body)]);
    let file = body.clone();
    let etag = format!("etag: \"{}\"", sha256(&body));
    hub.intercept(move |asked| {
        (asked.method == "GET" && asked.target.ends_with("/a")).then(|| {
            match asked.field("range") {
                None => Reply::status(400),
                range => Reply::ranged(range, file.len(), |part| file[part].to_vec())
                    .with(etag.clone())
                    .with(format!("x-repo-commit: {commit}")),
            }
        })
    });
    let mirror = Mirror::start(&settings(&hub), &["--size", "64MiB", "--max-object", "1000KiB"]);
    let client = S3Client::anonymous(&mirror.node);
    let read = |range| client.request("GET", "org/m/a", &[range]).body;
    assert!(["range: bytes=0-1999999", "range: bytes=2000000-"].map(read).concat() == body);
}

#[test]
fn a_stored_range_is_sent_without_a_copy() {
    let hub = Publisher::start();
    let body = random_bytes(1, 3 << 20);
    hub.push_model("org/m", &[("a", &body)]);
    let mirror = Mirror::start(&settings(&hub), &["--size", "64MiB"]);
    let client = S3Client::anonymous(&mirror.node);
    assert_eq!(client.request("GET", "org/m/a", &[]).status, 200);
    wait_until_idle(&mirror.node);
    let count = |group: &str, name: &str| mirror.node.stats()[group][name].as_u64().unwrap();
    let uncopied = || count("zero_copy", "sendfile_bytes") + count("zero_copy", "writev_bytes");
    let before = uncopied();
    let answer = client.request("GET", "org/m/a", &["range: bytes=1048576-"]);
    assert!(is_hit(&answer) && answer.body == body[1 << 20..]);
    wait_until("the bytes are counted", || uncopied() - before >= 2 << 20);
    assert_eq!(count("http", "flattened_bytes"), 0);
}

#[test]
fn a_reader_keeps_its_commit_when_the_branch_moves_and_the_node_restarts() {
    let hub = hub_with(&["org/m"]);
    let mut site = Site::connected(&(settings(&hub) + ALWAYS_ASKS));
    assert_eq!(S3Client::anonymous(&site.node).list("org/m/"), ["org/m/a"]);
    hub.push_model("org/m", &[("a", b"new"), ("b", b"more")]);
    site.restart();
    assert_eq!(S3Client::signing(&site.node, "other", "any").read("org/m/a"), "new");
    let client = S3Client::anonymous(&site.node);
    assert_eq!(client.list("org/m/"), ["org/m/a"]);
    assert_eq!(client.read("org/m@main/a"), "old");
    assert_eq!(client.read("org/m/b"), "NoSuchKey");
}

#[test]
fn the_reader_of_a_removed_commit_of_an_own_model_gets_errors() {
    let hub = Publisher::start();
    let site = Site::connected(&settings(&hub));
    let folder = tempfile::tempdir().unwrap();
    let import = |text: &str| {
        std::fs::write(folder.path().join("README.md"), text).unwrap();
        site.run(&["import", folder.path().to_str().unwrap(), "--as", "huggingface:org/m"]);
    };
    import("old");
    let client = S3Client::anonymous(&site.node);
    assert_eq!(client.list(""), ["org/m/README.md"]);
    let first = client.request("GET", "org/m/README.md", &[]);
    assert_eq!(first.text(), "old");
    import("new");
    site.run(&["rm", &format!("huggingface:org/m@{}", first.header("x-repo-commit").unwrap())]);
    assert_eq!(client.read("org/m/README.md"), "NoSuchKey");
    assert_eq!(client.list("org/m/"), ["NoSuchKey"]);
    assert_eq!(client.list("org/m"), ["NoSuchKey"]);
    assert!(client.list("").is_empty());
    assert_eq!(S3Client::signing(&site.node, "other", "any").read("org/m/README.md"), "new");
}

#[test]
fn a_link_may_name_its_download_in_any_letters() {
    let hub = hub_with(&["org/m"]);
    let site = Site::connected(&settings(&hub));
    let link = "org/m/a?response-content-disposition=attachment%3Bfilename%3Dmod%C3%A8le";
    let answer = S3Client::anonymous(&site.node).request("GET", link, &[]);
    assert_eq!(answer.header("content-disposition"), Some("attachment;filename=modèle"));
}

#[test]
fn a_private_model_needs_the_signature_of_its_token() {
    let hub = hub_with(&["open/m", "team/m", "other/m"]);
    let folder = tempfile::tempdir().unwrap();
    let private = "private = ['/huggingface/team/', '/huggingface/other/']";
    let token = token_in(&folder) + "path = ['/huggingface/team/']";
    let site = Site::connected(&format!("{private}\n{}{token}", settings(&hub)));
    let team = S3Client::signing(&site.node, "team", SECRET);
    assert_eq!(["open/m/a", "team/m/a"].map(|key| team.read(key)), ["old"; 2]);
    assert_eq!(team.read("other/m/a"), "AccessDenied");
    wait_until("both are listed", || team.list("&delimiter=/") == ["open/", "team/"]);
    for (client, code) in [
        (S3Client::anonymous(&site.node), "AccessDenied"),
        (S3Client::signing(&site.node, "team", "wrong"), "SignatureDoesNotMatch"),
        (S3Client::signing(&site.node, "unknown", SECRET), "InvalidAccessKeyId"),
    ] {
        for model in ["team/m/", "TEAM/m/"] {
            assert_eq!(client.read(&format!("{model}a")), code, "{model}");
            assert_eq!(client.list(model), [code], "{model}");
        }
        assert_eq!(client.list("&delimiter=/"), ["open/"]);
        assert_eq!(client.list("team/"), [code]);
        assert!(client.list("no%20such/").is_empty());
    }
    assert_eq!(hub.origin.count(|asked| asked.field("authorization").is_some() || asked.target.contains("other")), 0);
}

#[test]
fn a_list_hides_denied_models_and_those_of_a_login_at_the_hub() {
    let models = ["org/denied", "org/open", "org/personal"];
    let hub = hub_with(&models);
    let at_commit = format!("org/denied@{:040}", 1);
    hub.intercept(|asked| {
        let is_refused =
            asked.target.contains("personal") && asked.field("authorization").is_none();
        is_refused.then(|| Reply::status(401).with("x-error-code: RepoNotFound"))
    });
    let mirror = Mirror::start(&settings(&hub), &["--size", "64MiB"]);
    for (model, fields) in models.into_iter().zip([&[][..], &[], &["authorization: Bearer hf_ann"]])
    {
        mirror.check(&format!("/huggingface/{model}/resolve/main/a"), fields, b"old");
    }
    wait_until_idle(&mirror.node);
    mirror.reload(&(settings(&hub) + "deny = ['org/denied']\n"));
    let client = S3Client::anonymous(&mirror.node);
    assert_eq!(client.list("org/&delimiter=/"), ["org/open/"]);
    assert_eq!(client.list(&at_commit), ["AccessDenied"]);
    assert_eq!(
        models.map(|model| client.read(&format!("{model}/a"))),
        ["AccessDenied", "old", "NoSuchKey"]
    );
}

#[test]
fn no_signature_at_the_data_listener_reaches_the_hub() {
    let hub = hub_with(&["org/m"]);
    let mirror = Mirror::start(&settings(&hub), &["--size", "64MiB"]);
    let signed =
        ["authorization: AWS4-HMAC-SHA256 Signature=hidden", "x-amz-security-token: hidden"];
    for (query, fields) in [
        ("", &signed[..]),
        ("", &["authorization: AWS key:hidden"]),
        ("?X-Amz-Credential=hidden&X-Amz-Signature=hidden", &[]),
        ("?AWSAccessKeyId=hidden&Expires=1&Signature=hidden", &[]),
    ] {
        mirror.check(&format!("/huggingface/org/m/resolve/main/a{query}"), fields, b"old");
        mirror.get(&format!("/huggingface/api/uncached{query}"), fields);
    }
    assert_eq!(
        hub.origin.count(|asked| format!("{} {:?}", asked.target, asked.fields).contains("hidden")),
        0
    );
}

#[test]
fn a_token_shows_only_the_buckets_that_it_opens_a_part_of() {
    let hub = Publisher::start();
    let folder = tempfile::tempdir().unwrap();
    let url = hub.origin.url();
    let routes = ["closed", "partly", "public"].map(|name| {
        format!("[[route]]\nmirror = 'huggingface'\norigin = '{url}/{name}/'\npath = '/{name}/'\n")
    });
    let site = Site::connected(&format!(
        "allow_clients = '10.0.0.0/8'\nprivate = ['/closed/', '/partly/team/', '/huggingface/']\n{}{}{}\
         path = ['/huggingface/team/', '/partly/', '/public/']",
        settings(&hub),
        routes.concat(),
        token_in(&folder),
    ));
    let team = S3Client::signing(&site.node, "team", SECRET);
    assert_eq!(elements(&team.request("GET", "/", &[]), "Name"), ["huggingface", "partly"]);
    assert_eq!(team.request("GET", "/public/", &[]).status, 403);
}

#[test]
fn a_private_api_closes_lists_but_no_files() {
    let hub = hub_with(&["open/m", "team/m"]);
    let folder = tempfile::tempdir().unwrap();
    let token = token_in(&folder) + "path = '/huggingface/team/'";
    let site =
        Site::connected(&format!("private = ['/huggingface/api/']\n{}{token}", settings(&hub)));
    let anonymous = S3Client::anonymous(&site.node);
    assert_eq!(anonymous.read("open/m/a"), "old");
    assert_eq!(anonymous.list("open/m/"), ["AccessDenied"]);
    assert!(anonymous.list("&delimiter=/").is_empty());
    let team = S3Client::signing(&site.node, "team", SECRET);
    assert_eq!(team.list("team/m/"), ["team/m/a"]);
    assert_eq!(team.list("open/m/"), ["AccessDenied"]);
}

#[test]
fn a_list_fails_if_the_hub_lacks_a_later_page() {
    let hub = Publisher::start();
    let commit = hub.push_model("org/m", &[("a", b"old")]);
    let next = format!("{}/hub/api/models/org/m/tree/{commit}?cursor=2", hub.origin.url());
    hub.intercept(move |asked| {
        if asked.target.contains("cursor") {
            return Some(Reply::status(404));
        }
        let first = Reply::ok("[]").with(format!("link: <{next}>; rel=\"next\""));
        asked.target.contains("/tree/").then_some(first)
    });
    let site = Site::connected(&settings(&hub));
    let client = S3Client::anonymous(&site.node);
    assert_eq!(client.list(&format!("org/m@{commit}/")), ["ServiceUnavailable"]);
}

#[test]
fn a_page_reads_only_the_pages_of_the_hub_that_it_needs() {
    let hub = Publisher::start();
    let files = ["a", "b", "c/1", "c/2", "e", "d", "f", "g"].map(|path| (path, &b"old"[..]));
    let commit = hub.push_model("org/m", &files);
    let site = Site::connected(&settings(&hub));
    let client = S3Client::anonymous(&site.node);
    let folder = format!("org/m@{commit}/");
    assert_eq!(client.list(&folder).len(), files.len());
    site.run(&["purge", "--prefix", "/huggingface/api/"]);
    hub.intercept(|asked| {
        ["cursor=1", "cursor=3"]
            .iter()
            .any(|end| asked.target.ends_with(end))
            .then(|| Reply::status(404))
    });
    for query in ["d".to_owned(), format!("&start-after={folder}c/2&max-keys=1")] {
        assert_eq!(client.list(&format!("{folder}{query}")), [format!("{folder}d")], "{query}");
    }
    assert_eq!(client.list(&folder), ["ServiceUnavailable"], "the other pages are gone");
}

#[test]
fn the_list_of_a_record_has_pages_and_ends_with_its_files() {
    let hub = Publisher::start();
    let folder = "d";
    let paths: Vec<_> = (10..34).map(|number| format!("{folder}/{number}")).collect();
    let source = tempfile::tempdir().unwrap();
    std::fs::create_dir_all(source.path().join(folder)).unwrap();
    for path in &paths {
        std::fs::write(source.path().join(path), "old").unwrap();
    }
    let files: Vec<_> = paths.iter().map(|path| (path.as_str(), &b"old"[..])).collect();
    hub.push_model("org/bundled", &files);
    let connected = Site::connected(&settings(&hub));
    connected.warm("huggingface:org/bundled", &[]);
    let site = Site::offline(&settings(&hub));
    site.run(&["import", &connected.export(&["huggingface:org/bundled"])]);
    site.run(&["import", source.path().to_str().unwrap(), "--as", "huggingface:org/folder"]);
    let client = S3Client::anonymous(&site.node);
    for model in ["org/bundled", "org/folder"] {
        let keys: Vec<_> = paths.iter().map(|path| format!("{model}/{path}")).collect();
        let mut last = "";
        for page in keys.chunks(2) {
            assert_eq!(client.list(&format!("{model}/&max-keys=2&start-after={last}")), page);
            last = &page[1];
        }
    }
    site.run(&["purge", "--prefix", "/huggingface/org/"]);
    assert_eq!(client.list("org/bundled/"), ["ServiceUnavailable"]);
    assert_eq!(client.list("org/folder/").len(), paths.len(), "a purge spares an own model");
}

#[test]
fn a_page_within_one_model_needs_the_right_to_it_but_no_inventory() {
    let hub = Publisher::start();
    for model in ["open/m", "team/m"] {
        hub.push_model(model, &["a", "b", "c"].map(|path| (path, &b"old"[..])));
    }
    let folder = tempfile::tempdir().unwrap();
    let site = Site::connected(&format!(
        "private = ['/huggingface/team/']\n{}{}",
        settings(&hub),
        token_in(&folder)
    ));
    let client = S3Client::anonymous(&site.node);
    let page = |query: &str| client.request("GET", &format!("?max-keys=1&{query}"), &[]);
    // No file is stored, so the inventory has neither model.
    let token = elements(&page("list-type=2&prefix=open/m/"), "NextContinuationToken").concat();
    for query in ["marker=open/m/a", &format!("list-type=2&continuation-token={token}")] {
        assert_eq!(elements(&page(query), "Key"), ["open/m/b"]);
    }
    assert_eq!(elements(&page("marker=open/m/b"), "Key"), ["open/m/c"]);
    for query in
        ["marker=team/m/a", "marker=open/m/a&prefix=other", "list-type=2&start-after=open/m/a"]
    {
        assert!(elements(&page(query), "Key").is_empty(), "{query}");
    }
}

#[test]
fn each_list_and_read_counts_once_under_the_route() {
    let hub = hub_with(&["org/m"]);
    let site = Site::connected(&settings(&hub));
    let client = S3Client::anonymous(&site.node);
    let counts = || site.node.stats()["routes"]["by_route"]["huggingface"]["requests"].take();
    client.list("org/m/");
    assert_eq!(counts()["hit"], 0);
    client.list("&delimiter=/");
    client.request("HEAD", "org/m/a", &[]);
    client.read("org/m/a");
    let total: u64 =
        counts().as_object().unwrap().values().filter_map(serde_json::Value::as_u64).sum();
    assert_eq!(total, 4);
}

#[test]
fn curl_signs_its_headers_with_version_4_over_tls() {
    let hub = hub_with(&["org/m"]);
    let folder = tempfile::tempdir().unwrap();
    let [cert, key] = ["cert", "key"]
        .map(|name| format!("{}/tests/fixtures/tls-{name}.pem", env!("CARGO_MANIFEST_DIR")));
    let flags = ["--size", "64MiB", "--private", "/", "--tls-cert", &cert, "--tls-key", &key];
    let mirror = Mirror::start(&(settings(&hub) + &token_in(&folder)), &flags);
    let address =
        mirror.node.lines.iter().find_map(|line| line.strip_prefix("listening s3 https://"));
    let url = format!("https://{}/huggingface/org/m/a", address.unwrap());
    // curl signs `host`, which the server has to make from the `:authority` of HTTP/2.
    for version in ["1.1", "2"] {
        let read = |secret: &str| {
            let mut curl = Command::new("curl");
            curl.args(["-q", "-sS", "--noproxy", "*", "--cacert", &cert, "--range", "1-", &url]);
            curl.args([&format!("--http{version}"), "--write-out", " by %{http_version}"]);
            curl.args(["--aws-sigv4", "aws:amz:any:s3", "--user", &format!("team:{secret}")]);
            let output = curl.output().unwrap();
            String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
        };
        assert_eq!(read(SECRET), format!("ld by {version}"));
        assert!(read("wrong").contains("SignatureDoesNotMatch"), "{version}");
    }
}

#[test]
fn a_read_by_s3_is_a_pull() {
    let hub = hub_with(&["org/m"]);
    let mirror = Mirror::start(&settings(&hub), &["--size", "64MiB"]);
    assert_eq!(S3Client::anonymous(&mirror.node).read("org/m/a"), "old");
    mirror.wait_for_pull("huggingface:org/m");
}
