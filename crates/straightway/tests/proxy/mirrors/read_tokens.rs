//! A read token is enough for the `POST` requests that only read, and for no others.
use super::node::Mirror;
use crate::origins::{Origin, Reply};
use crate::process::Client;

const DOWNLOAD: &str = r#"{"operation":"download","objects":[]}"#;
const SEARCH: &str =
    "<?xml version='1.0'?>\n<methodCall>\n<methodName>search</methodName>\n<params/></methodCall>";
const BATCH: &str = "o/r.git/info/lfs/objects/batch";

/// For each kind: a body, the paths that are passed on with it, and those that are refused.
const CASES: [(&str, &str, &str, &str); 10] = [
    (
        "huggingface",
        "{}",
        "o/r.git/git-upload-pack api/validate-yaml api/buckets/o/b/paths-info",
        "o/r.git/git-receive-pack api/models/o/r/commit/main api/models/o/r/preupload/main api/buckets/o/b/batch api/buckets/./b/paths-info",
    ),
    ("docker", "", "", "o/r/blobs/uploads/"),
    (
        "github",
        DOWNLOAD,
        "o/r/git-upload-pack o/.r.git/git-upload-pack o/r.git/info/lfs/objects/batch",
        "o/r.git/git-receive-pack o/git-upload-pack o/r/issues/git-upload-pack api/v3/git-upload-pack o/r.git/info/lfs/locks",
    ),
    ("pypi", SEARCH, "pypi RPC2", "legacy/ pypi?:action=file_upload"),
    (
        "npm",
        "{}",
        "-/npm/v1/security/advisories/bulk -/npm/v1/security/audits -/npm/v1/security/audits/quick",
        "-/npm/v1/tokens -/v1/login -/package/a/access a/-/npm/v1/security/audits o/r/git-upload-pack",
    ),
    ("crates", "{}", "", "api/v1/crates/new"),
    ("go", "", "", "a.example/m/@v/list"),
    ("maven", "", "", "o/a/1/a-1.jar"),
    ("conda", "", "", "c/noarch/repodata.json"),
    ("apt", "", "", "dists/a/InRelease -/npm/v1/security/audits"),
];

/// A private node with a mirror of each kind. All have `credentials_file`.
fn start() -> (Mirror, Origin, tempfile::TempDir) {
    let origin = Origin::answering(|_| Reply::ok("{}"));
    let folder = tempfile::tempdir().unwrap();
    let [reader, operator] = ["reader", "operator"].map(|name| {
        let file = folder.path().join(name);
        std::fs::write(&file, format!("the-token-of-the-{name}")).unwrap();
        file.display().to_string()
    });
    let url = origin.url();
    let routes = CASES.map(|(kind, ..)| {
        format!("[[route]]\nmirror = '{kind}'\norigin = '{url}'\ncredentials_file = '{operator}'\n")
    });
    let access = format!("private = ['/']\n[[token]]\nfile = '{reader}'\naccess = 'read'\n");
    (Mirror::start(&(access + &routes.concat()), &["--size", "64MiB"]), origin, folder)
}

fn send(mirror: &Mirror, method: &str, target: &str, body: &str) -> u16 {
    let fields = [
        ("authorization", "Bearer the-token-of-the-reader"),
        ("content-type", "multipart/form-data; boundary=a"),
        ("git-protocol", "version=2"),
        ("x-http-method-override", "DELETE"),
    ];
    let mut client = Client::connect(mirror.node.data).unwrap();
    client.request(method, target, &fields, Some(body.as_bytes())).unwrap().status
}

#[test]
fn reads_are_passed_on_without_any_credentials_and_writes_are_refused() {
    let (mirror, origin, _folder) = start();
    let mut expected = Vec::new();
    for (kind, body, reads, writes) in CASES {
        let route = kind.replace("docker", "v2");
        for path in reads.split_whitespace() {
            let target = format!("/{route}/{path}");
            assert_eq!(send(&mirror, "POST", &target, body), 200, "{target}");
            expected.push(format!("POST /{path}"));
            assert_eq!(mirror.request("POST", &target, &[]).status, 401, "{target}");
            assert_eq!(send(&mirror, "PUT", &target, body), 403, "{target}");
            for suffix in ["/../a", "%2F..%2Fa", ";a", "?_method=PUT"] {
                let status = send(&mirror, "POST", &format!("{target}{suffix}"), body);
                assert_eq!(status, 403, "{target}{suffix}");
            }
        }
        for path in writes.split_whitespace() {
            assert_eq!(send(&mirror, "POST", &format!("/{route}/{path}"), body), 403, "{path}");
        }
    }
    // After a 404, containerd asks for its token with `GET`.
    assert_eq!(send(&mirror, "POST", "/v2/token", ""), 404);
    assert_eq!(origin.lines(), expected);
    for (name, count) in
        [("authorization", 0), ("x-http-method-override", 0), ("git-protocol", expected.len())]
    {
        assert_eq!(origin.count(|asked| asked.field(name).is_some()), count, "{name}");
    }
}

#[test]
fn the_body_decides_at_an_endpoint_that_takes_writes_too() {
    let (mirror, origin, _folder) = start();
    for (kind, path, body) in [
        ("github", BATCH, DOWNLOAD.replace("download", "upload")),
        ("huggingface", BATCH, DOWNLOAD.replace("download", "upload")),
        ("pypi", "pypi", SEARCH.replace("search", "remove")),
        ("pypi", "", ":action=file_upload".to_owned()),
    ] {
        assert_eq!(send(&mirror, "POST", &format!("/{kind}/{path}"), &body), 403, "{body}");
    }
    assert!(origin.lines().is_empty());

    let ambiguous = DOWNLOAD.replace('}', r#","Operation":"upload"}"#);
    assert_eq!(send(&mirror, "POST", &format!("/github/{BATCH}"), &ambiguous), 200);
    let batch = origin.asked(&format!("/{BATCH}")).remove(0);
    assert!(!String::from_utf8(batch.body).unwrap().contains("upload"));

    assert_eq!(send(&mirror, "POST", "/pypi/", &format!("--a\r\n{SEARCH}")), 200);
    let search = origin.asked("/").remove(0);
    assert_eq!(search.field("content-type"), Some("text/xml"));
    assert_eq!(search.body, SEARCH.as_bytes());
}
