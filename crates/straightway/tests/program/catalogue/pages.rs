//! What the page of a name and the page for setting up get from the node.
use serde_json::{Value, json};
use straightway_testing::origin::{Origin, Reply};

use super::site::TeamSite;
use crate::origins::pushes::{Pipeline, descriptor, digest, manifest_of};
use crate::own_packages::archives::{tarball, wheel};
use crate::own_packages::packing::{tar_gz_of, zip_of};

fn private_mirrors(service: &Origin, for_python: &str) -> String {
    let routes = ["pypi", "npm", "docker", "huggingface"].map(|kind| {
        let origin = service.url();
        let more = if kind == "pypi" { for_python } else { "" };
        format!("[[route]]\nmirror = '{kind}'\norigin = '{origin}/{kind}'\nown_names = ['acme*']\n{more}\n")
    });
    format!("private = ['/']\n{}", routes.concat())
}

fn service() -> Origin {
    Origin::answering(|_| Reply::status(404))
}

fn wheel_with(version: &str, metadata: &str) -> (String, Vec<u8>) {
    let metadata = format!("Metadata-Version: 2.1\nName: acme\nVersion: {version}\n{metadata}");
    let files = [(&*format!("acme-{version}.dist-info/METADATA"), metadata.as_bytes())];
    (format!("acme-{version}-py3-none-any.whl"), zip_of(&files))
}

fn push_chart(site: &TeamSite, version: &str) {
    let config = json!({ "description": "Runs", "keywords": ["k"], "dependencies": [{ "name": "db", "version": "1.x" }] });
    let config = config.to_string().replace("Runs", &format!("Runs {version}")).into_bytes();
    let archive = tar_gz_of(&[("c/README.md", b"*c*"), ("c/charts/db/README.md", b"db")]);
    let pipeline = Pipeline::new(&[site.listener("data http")], "acme/c", Some("admin"));
    let mut manifest = manifest_of(b"");
    manifest["config"] = descriptor("application/vnd.cncf.helm.config.v1+json", &config);
    manifest["layers"][0] =
        descriptor("application/vnd.cncf.helm.chart.content.v1.tar+gzip", &archive);
    for blob in [config, archive] {
        assert_eq!(pipeline.upload_as(&digest(&blob), &blob).status, 201);
    }
    assert_eq!(pipeline.put_manifest(version, &manifest).status, 201);
}

/// The fields of a description that are set.
async fn description(site: &TeamSite, name: &str) -> Value {
    let mut fields = site.json("team", &format!("/api/catalogue/description?name={name}")).await;
    let empty = [json!(null), json!(false), json!([])];
    fields.as_object_mut().unwrap().retain(|_, value| !empty.contains(value));
    fields
}

#[tokio::test]
async fn each_kind_is_described_from_its_stored_files() {
    let service = service();
    let site = TeamSite::start(&private_mirrors(&service, ""));
    let headers = "Summary: Tools\nKeywords: a, b\nRequires-Dist: six>=1\nDescription-Content-Type: text/markdown; charset=UTF-8";
    site.import(wheel_with("1", &format!("{headers}\n\n# Hi<script>x</script>\n")), "");
    site.import(wheel_with("2", "Summary: UNKNOWN\n\n<b>rst</b>\n===\n"), "");
    site.import(wheel_with("3", &format!("\nx{}", "é".repeat(200_000))), "");
    let manifest = json!({
        "name": "acme", "version": "1.0.0", "description": "Buttons", "keywords": ["ui", 1],
        "dependencies": { "ms": "^2" }, "peerDependencies": { "react": "*" }, "devDependencies": { "jest": "*" },
    })
    .to_string();
    let files =
        [("p/package.json", manifest.as_bytes()), ("p/Readme.md", b"`b`"), ("p/README", b"")];
    site.import(("acme-1.0.0.tgz".into(), tar_gz_of(&files)), "");
    site.import_model("acme/m", "---\ntags: [nlp]\n---\nA *model*\n");
    push_chart(&site, "1.0.0");
    for (name, expected) in [
        (
            "pypi:acme@1",
            json!({ "summary": "Tools", "keywords": ["a", "b"], "dependencies": ["six>=1"], "readme_html": "<h1>Hi</h1>\n" }),
        ),
        ("pypi:acme@2", json!({ "readme_text": "<b>rst</b>\n===" })),
        (
            "pypi:acme@3",
            json!({ "readme_text": format!("x{}", "é".repeat((128 << 10) - 1)), "readme_cut": true }),
        ),
        (
            "npm:acme",
            json!({ "summary": "Buttons", "keywords": ["ui"], "dependencies": ["ms ^2", "react * (peer)"], "readme_html": "<p><code>b</code></p>\n" }),
        ),
        (
            "huggingface:acme/m",
            json!({ "keywords": ["nlp"], "readme_html": "<p>A <em>model</em></p>\n" }),
        ),
        (
            "docker:acme/c:1.0.0",
            json!({ "summary": "Runs 1.0.0", "keywords": ["k"], "dependencies": ["db 1.x"], "readme_html": "<p><em>c</em></p>\n" }),
        ),
    ] {
        assert_eq!(description(&site, name).await, expected, "{name}");
        let details = site.json("team", &format!("/api/catalogue/version?name={name}")).await;
        assert_eq!(details["chart"], name.starts_with("docker"));

        // The listener without TLS lists private names, but does not show their content.
        let mut plain = crate::process::Client::connect(site.node.admin).unwrap();
        let answer = plain.get(&format!("/api/catalogue/description?name={name}")).unwrap().json();
        assert!(answer["needs_token"] == true && answer["readme_html"].is_null(), "{answer}");
    }
    assert_eq!(service.lines(), [""; 0]);
    for rule in ["deny = ['acme@1']", "allow = ['other']"] {
        site.reload(&private_mirrors(&service, rule));
        let (status, _) = site.ask("team", "/api/catalogue/description?name=pypi:acme@1").await;
        assert_eq!(status, 404, "{rule}");
    }
}

#[tokio::test]
async fn an_own_wheel_is_described_whatever_its_size() {
    let site = TeamSite::start(&private_mirrors(&service(), ""));
    let metadata = b"Name: acme\nVersion: 1\nSummary: Kernels\n";
    let kernels = straightway_testing::random_bytes(1, 33 << 20);
    let archive = zip_of(&[("kernels", &kernels), ("acme-1.dist-info/METADATA", metadata)]);
    site.import(("acme-1-py3-none-any.whl".into(), archive), "");
    assert_eq!(description(&site, "pypi:acme").await, json!({ "summary": "Kernels" }));
}

#[tokio::test]
async fn a_wheel_that_an_update_has_replaced_is_listed_and_described() {
    let site = TeamSite::start(&private_mirrors(&service(), ""));
    let metadata = b"Name: acme\nVersion: 1\nSummary: Kernels\n";
    let kernels = straightway_testing::random_bytes(1, 33 << 20);
    let archive = zip_of(&[("kernels", &kernels), ("acme-1.dist-info/METADATA", metadata)]);
    for (file, flags) in [
        (wheel_with("1", ""), "-o base"),
        (("acme-1-py3-none-any.whl".into(), archive), "-o update --since base"),
    ] {
        site.import(file, "");
        site.run("admin", &format!("export --kept {flags}"));
        site.run("admin", "rm pypi:acme");
    }
    site.run("admin", "import base");
    site.run("admin", "import update");
    assert_eq!(description(&site, "pypi:acme").await, json!({ "summary": "Kernels" }));
    let listed = site.json("team", "/api/artifacts?name=pypi:acme@1&files=true").await.to_string();
    assert!(listed.contains(r#""/pypi/packages/acme-1-py3-none-any.whl""#), "{listed}");
}

#[tokio::test]
async fn the_version_that_a_client_gets_comes_first() {
    let service = service();
    let site = TeamSite::start(&private_mirrors(&service, "deny = ['acme@3.0.0']"));
    for version in ["1.10.0", "3.0.0", "1.9.0", "1.10.0rc1", "2.0.0.dev1"] {
        site.import(wheel("acme", version, "py3-none-any", b""), "");
    }
    for version in ["1.1.0", "1.1.0-rc.1"] {
        site.import(tarball("acme", version, b""), "");
        push_chart(&site, version);
    }
    let manifest = br#"{"name":"acme","version":"2.0.0","publishConfig":{"tag":"next"}}"#;
    site.import(("next.tgz".into(), tar_gz_of(&[("package/package.json", manifest)])), "");
    let list = site.json("admin", "/api/catalogue").await;
    let labels: Vec<_> =
        list["names"].as_array().unwrap().iter().map(|row| &row["labels"]).collect();
    let expected = json!([
        ["1.1.0", "1.1.0-rc.1"],
        ["1.1.0", "2.0.0", "1.1.0-rc.1"],
        ["1.10.0", "3.0.0", "1.9.0"]
    ]);
    assert_eq!(json!(labels), expected);
    let versions = site.json("team", "/api/catalogue/versions?name=npm:acme@2.0.0").await;
    let tags: Vec<_> =
        versions["artifacts"].as_array().unwrap().iter().map(|row| &row["pointers"]).collect();
    assert_eq!(json!(tags), json!([["latest"], ["next"], []]));
}

#[tokio::test]
async fn the_page_for_setting_up_has_the_lines_of_env_with_a_placeholder() {
    let service = service();
    let site = TeamSite::start(&private_mirrors(&service, ""));
    std::fs::write(site.dir.path().join("team.token"), "s3cret").unwrap();
    site.run("admin", "reload");
    let (_, text) = site.ask("s3cret", "/api/catalogue/setup").await;
    assert!(!text.contains("s3cret"), "{text}");
    let page: Value = serde_json::from_str(&text).unwrap();
    let certificate = site.dir.path().join("cert.pem").display().to_string();
    let printed = site.run("team", "env").replace("s3cret", "TOKEN");
    let printed = printed.replace(&certificate, "/path/to/ca.pem");
    // Only `env` writes a file with the login.
    let mut expected: Vec<_> =
        printed.lines().filter(|line| !line.contains("globalconfig")).collect();
    let shown = ["script", "trust"].into_iter().flat_map(|part| page[part].as_array().unwrap());
    let mut shown: Vec<_> = shown.map(|line| line.as_str().unwrap()).collect();
    expected.sort_unstable();
    shown.sort_unstable();
    assert_eq!(shown, expected);
    let line = format!("//{}/npm/:_authToken=TOKEN", site.node.data);
    assert_eq!(page["logins"][0]["line"], line);
}
