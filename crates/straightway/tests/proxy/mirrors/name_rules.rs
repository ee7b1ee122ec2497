//! `allow` and `deny` hold for every kind of mirror, under every spelling and on every way to the bytes.
use serde_json::json;

use super::hub::{self, Hub};
use super::node::Mirror;
use crate::origins::{Origin, Reply};
use crate::process::Client;

/// For each kind: its rules, the paths that reach the service, and those that are refused. A path may begin with a method and a colon.
const CASES: [(&str, &str, &str, &str); 10] = [
    (
        "huggingface",
        "allow = ['Org/*', 'gpt2', 'datasets/*']\ndeny = ['huggingface:org/bad*', 'datasets/org/bad']",
        "org/good/resolve/refs%2Fpr%2F1/f gpt2/resolve/main/f api/models/gpt2/refs org/good.git/info/refs api/whoami-v2 api/models?search=a \
         POST:api/repos/create POST:api/models/org/good/commit/main",
        "other/m/resolve/main/f ORG/Bad/resolve/main/f org/b%61d/resolve/main/f ./org/bad/resolve/main/f org/good/../bad/resolve/main/f \
         org/good/resolve/main/..%2F..%2F..%2Fbad/raw/main/f org//bad/raw/main/f org%2Fbad/raw/main/f -/{origin}/org/bad/resolve/main/f \
         api/models/org/bad API/models/org/bad POST:api/models/org/bad/paths-info/main org/bad.git/info/refs POST:org/bad/git-upload-pack \
         POST:org/bad.git/info/lfs/objects/batch org/bad/info/lfs/objects/{hash}/1 api/models/org/bad/xet-read-token/main \
         org/bad/resolve/main/f?xet-read-token= Datasets/org/bad/resolve/main/f api/resolve-cache/models/org/bad/a/f HEAD:org/bad/raw/main/f",
    ),
    (
        "docker",
        "allow = ['docker.io/team/*', 'alpine', '*/app', 'a.example/*']\ndeny = ['{origin}/team/bad', 'library/bad', 'other.example/*']",
        "team/good/manifests/1 team/a/b/tags/list library/alpine/manifests/1 alpine/manifests/2?ns=docker.io",
        "team/bad/manifests/1 team/bad/blobs/sha256:{hash} team/bad/manifests/1?ns=docker.io team/b%61d/tags/list docker.io/team/bad/manifests/1 \
         {origin}/team/bad/manifests/1 bad/manifests/1 library/other/manifests/1 app/manifests/1?ns=other.example \
         other.example.:443/app/manifests/1 _other_example/app/manifests/1 third.example/team/good/manifests/1",
    ),
    (
        "github",
        "allow = 'org/*'\ndeny = 'org/bad'",
        "org/good/releases/download/v1/f org/good.git/info/refs",
        "Org/BAD/releases/download/v1/f org/bad/archive/v1.zip org/bad.git/info/refs a/b/raw/main/f api/v3/repos/org/bad/tarball",
    ),
    (
        "pypi",
        "allow = ['good', 'bad*', 'evil*', '*json']\ndeny = ['Bad_Name', 'evil.*']",
        "simple/ simple/good/ simple/bad-name2/ packages/good-1.0.tar.gz links.html POST: simple/index.html simple/good/index.html good/index.html",
        "simple/bad-name/ simple/BAD.name simple/evil_one/ pypi/bad_name/json packages/Bad_Name-1.0-py3-none-any.whl.metadata \
         packages/bad.name-1.0.tar.gz packages/bad.name-1.0.tar.gz/ -/files.example/bad_name-1.0-py3-none-any.whl packages/bad_name-1.0.exe \
         simple/bad-name/index.html simple/other/index.html simple/other/index%2Ehtm other/index.html bad-name/index.html \
         simple/other/1.0/links.html -/files.example/simple/other/index.html pypi/other/json/",
    ),
    (
        "npm",
        "allow = ['@org/*', 'good']\ndeny = ['@org/bad']",
        "good @org%2fgood -/ping POST:-/npm/v1/security/advisories/bulk PUT:-/user/org.couchdb.user:a",
        "other @org%2fbad @org/bad/1.0.0 %40org%2Fbad/-/bad-1.0.0.tgz @org/bad?write=true PUT:@org%2fbad -/package/@org%2fbad/dist-tags \
         download/@org/bad/1.0.0/{hash} @org/bad/-/good/-/good-1.0.0.tgz @org/bad%20",
    ),
    (
        "crates",
        "deny = 'Bad-Name'",
        "config.json go/od/good api/v1/crates?q=a PUT:api/v1/crates/new",
        "ba/d-/bad-name ba/d_/bad_name -/crates/BAD-name/1.0.0/download api/v1/crates/bad-name/1.0.0/download crates/bad-name-1.0.0.crate",
    ),
    (
        "go",
        "allow = 'a.example/*'\ndeny = 'a.example/Bad*'",
        "a.example/good/@v/list sumdb/sum.example/latest",
        "b.example/m/@latest a.example/!bad/@v/v1.0.0.zip a.example/%21bad/v2/@v/list a.example/bad/@v/v1.0.0.mod",
    ),
    (
        "maven",
        "allow = 'org.acme*'\ndeny = 'org.acme:bad'",
        "org/acme/good/1.0/good-1.0.jar org/acme/good/maven-metadata.xml org/apache/maven/plugins/maven-metadata.xml",
        "org/acme/bad/1.0/bad-1.0.jar org/acme/bad/1.0/bad-1.0.jar;a org/acme/bad/maven-metadata.xml org/other/a/1/a-1.pom a.jar",
    ),
    (
        "conda",
        "allow = 'forge/*'\ndeny = 'bad-name'",
        "forge/noarch/repodata.json.zst forge/noarch/good-1.0-0.conda forge/label/dev/noarch/good-1.0-0.tar.bz2",
        "forge/noarch/bad-name-1.0-0.conda t/secret/forge/noarch/bad-name-1.0-0.tar.bz2 other/noarch/good-1.0-0.conda forge/a.zip \
         other/noarch/good-1.0-0.conda%3f.json",
    ),
    (
        "apt",
        "allow = ['good', 'bad*']\ndeny = 'bad++'",
        "dists/a/InRelease /dists/a/main/binary-all/Packages.xz ./Packages key.gpg pool/g/good_1.0_all.deb",
        "pool/b/bad%2b%2b_1.0_all.deb pool/b/bad++_1.0.orig.tar.gz dists/a/pool/bad++_1.0_all.deb dists/a/bad++-1.0.deb \
         dists/a/pool/other_1.0_all.deb/",
    ),
];

#[test]
fn only_allowed_repositories_and_the_paths_of_the_service_itself_reach_it() {
    let origin = Origin::answering(|_| Reply::status(404));
    let filled = |text: &str| {
        text.replace("{origin}", &origin.address.to_string()).replace("{hash}", &"a".repeat(64))
    };
    let routes = CASES.map(|(kind, rules, ..)| {
        format!("[[route]]\nmirror = '{kind}'\norigin = '{}'\n{}\n", origin.url(), filled(rules))
    });
    let mirror = Mirror::start(&routes.concat(), &["--size", "16MiB"]);
    let mut wrong = Vec::new();
    for (kind, _, served, refused) in CASES {
        let folder = if kind == "docker" { "v2" } else { kind };
        for (paths, expected) in [(served, (404, true)), (refused, (403, false))] {
            for typed in filled(paths).split(' ') {
                let named = typed
                    .split_once(':')
                    .filter(|(method, _)| ["POST", "PUT", "HEAD"].contains(method));
                let (method, path) = named.unwrap_or(("GET", typed));
                let before = origin.count(|_| true);
                let status = mirror.request(method, &format!("/{folder}/{path}"), &[]).status;
                if (status, origin.count(|_| true) > before) != expected {
                    wrong.push(format!("{kind} {typed}: {status}"));
                }
            }
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");

    let hub = mirror.request("HEAD", "/huggingface/org/bad/resolve/main/f", &[]);
    assert!(hub.header("x-error-message").unwrap().ends_with("deny has huggingface:org/bad*"));
    let error = mirror.get("/v2/library/other/manifests/1", &[]).json()["errors"][0].take();
    assert!(error["code"] == "DENIED" && error["message"].as_str().unwrap().contains("allow"));
    // With a body it is forwarded, and the origin takes no notice of `ns`.
    let mut client = mirror.node.client();
    let forwarded = client.request("GET", "/v2/team/bad/tags/list?ns=a.example", &[], Some(b"x"));
    assert_eq!(forwarded.unwrap().status, 403);
}

#[test]
fn a_reload_closes_what_is_stored_also_to_a_token_of_xet() {
    let hub = Hub::start();
    let mirror = Mirror::start(&hub.route(), &["--size", "64MiB"]);
    mirror.check(hub::FILE, &[hub::READER], &hub::BODY);
    let granted = mirror.get(&format!("{}?xet-read-token=", hub::FILE), &[hub::READER]).json();
    let token = format!("authorization: Bearer {}", granted["accessToken"].as_str().unwrap());
    let terms = format!("/huggingface/-/xet/v1/reconstructions/{}", hub::XET_HASH);
    let listed = mirror.get(&terms, &[&token]).json();
    let term = listed["fetch_info"].as_object().unwrap().values().next().unwrap()[0]["url"].clone();
    mirror.reload(&(hub.route() + "deny = 'org/m'"));
    for (target, field) in
        [(hub::FILE, hub::READER), (&terms, &token), (hub::at_node(term.as_str().unwrap()), "a: b")]
    {
        assert_eq!(mirror.get(target, &[field]).status, 403, "{target}");
    }
    let explanation = Client::connect(mirror.node.admin)
        .unwrap()
        .get("/api/explain?url=/huggingface/org/m/resolve/main/f");
    let explanation = explanation.unwrap().json();
    assert_eq!(json!([explanation["result"], explanation["reason"]]), json!(["bypass", "denied"]));
    assert!(explanation["summary"].as_str().unwrap().contains("deny has org/m"), "{explanation}");
    mirror.reload(&hub.route());
    mirror.check(hub::FILE, &[hub::READER], &hub::BODY);
}

#[test]
fn a_former_name_opens_no_denied_repository() {
    let origin = Origin::answering(|asked| match asked.target.strip_prefix("/old/") {
        Some(rest) => Reply::status(307).with(format!("location: /new/{rest}")),
        None => Reply::ok("file"),
    });
    let route = format!("[[route]]\nmirror = 'huggingface'\norigin = '{}'\n", origin.url());
    let mirror =
        Mirror::start(&(route + "allow = 'old/*'\ndeny = 'new/bad'"), &["--size", "16MiB"]);
    mirror.check("/huggingface/old/good/resolve/main/f", &[], b"file");
    let refusal = mirror.get("/huggingface/old/bad/resolve/main/f", &[]);
    assert!(refusal.status == 403 && refusal.header("x-error-message").is_some());
    let passed = mirror.get("/huggingface/old/bad/raw/main/f", &[]);
    assert_eq!(mirror.get(passed.header("location").unwrap(), &[]).status, 403);
    assert_eq!(origin.count(|asked| asked.target.starts_with("/new/bad")), 0);
}

#[test]
fn rules_that_could_never_fit_are_errors() {
    let file = tempfile::NamedTempFile::new().unwrap();
    for (keys, words) in [
        ("allow = ['a']", "needs mirror"),
        ("mirror = 'huggingface'\ndeny = ['org/m@main']", "without a version"),
        ("mirror = 'huggingface'\ndeny = ['org/']", "is no name"),
        ("mirror = 'docker'\ndeny = ['alpine:3']", "without a version"),
        ("mirror = 'crates'\nown_names = ['a']", "own_names needs a mirror of the kind"),
        ("mirror = 'go'\ndeny = 'a,b'", "a list"),
        ("mirror = 'go'\nallow = '10.0.0.0/8'", "allow_clients"),
    ] {
        std::fs::write(&file, format!("[[route]]\norigin = 'http://127.0.0.1:9'\n{keys}")).unwrap();
        let mut check = std::process::Command::new(env!("CARGO_BIN_EXE_straightway"));
        let output = check.arg("check").arg(file.path()).output().unwrap();
        let stdout = String::from_utf8(output.stdout).unwrap();
        assert!(!output.status.success() && stdout.contains(words), "{keys}: {stdout}");
    }
}
