//! The dashboard of a team's own packages, for its token at the listener with TLS and for an operator.
use std::fs;
use std::path::Path;
use std::process::Command;

use flate2::Compression;
use flate2::write::GzEncoder;
use serde_json::json;
use straightway_testing::Node;
use straightway_testing::origin::{Origin, Reply};

use super::browser::Browser;

fn tarball(version: &str, readme: &str) -> Vec<u8> {
    let manifest = json!({ "name": "@acme/ui", "version": version, "description": "<b>Buttons", "dependencies": { "ms": "^2" } });
    let mut archive = tar::Builder::new(GzEncoder::new(Vec::new(), Compression::fast()));
    for (path, text) in [("p/package.json", &*manifest.to_string()), ("p/README.md", readme)] {
        let mut header = tar::Header::new_gnu();
        header.set_size(text.len() as u64);
        archive.append_data(&mut header, path, text.as_bytes()).unwrap();
    }
    archive.into_inner().unwrap().finish().unwrap()
}

/// A private mirror with two own versions of `@acme/ui`, whose README refers to `service`, and the public package `ms`.
async fn start_node(dir: &Path, service: &Origin) -> Node {
    let url = service.url();
    let fixtures =
        Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures").display().to_string();
    let settings = format!(
        "admin_tls = '127.0.0.1:0'\nlisten_plain = '127.0.0.1:0'\nprivate = ['/']\n\
         tls_cert = '{fixtures}/tls-cert.pem'\ntls_key = '{fixtures}/tls-key.pem'\n\
         token_file = 'admin.token'\nread_token_file = 'team.token'\n\
         [[route]]\nmirror = 'npm'\norigin = '{url}'\nown_names = ['@acme/*']\n"
    );
    for (name, text) in
        [("node.toml", &*settings), ("admin.token", "admin"), ("team.token", "s3cret")]
    {
        fs::write(dir.join(name), text).unwrap();
    }
    let mut serve =
        Node::command(&dir.join("cache"), &["--size", "32MiB", "--config", "node.toml"]);
    let program = serve.get_program().to_owned();
    serve.current_dir(dir);
    let node = Node::spawn(serve).unwrap();
    let readme = format!(
        "# Usage\n![logo]({url}/logo) <img src=x onerror='document.title=1'><script>document.title=1</script>\n\n\
         <link rel=stylesheet href={url}/style><iframe src={url}/frame></iframe>\n\n    {}\n\n|a|b|\n|-|-|\n|{0}|{0}|",
        "wide_".repeat(60)
    );
    for version in ["1.1.0", "1.1.0-rc.1"] {
        fs::write(dir.join("ui.tgz"), tarball(version, &readme)).unwrap();
        let mut import = Command::new(&program);
        import.args(["--admin-url", &format!("http://{}", node.admin), "import", "ui.tgz"]);
        let output =
            import.args(["--token-file", "admin.token"]).current_dir(dir).output().unwrap();
        assert!(output.status.success(), "{output:?}");
    }
    let data = tokio::net::TcpStream::connect(listener(&node, "data http")).await.unwrap();
    let token = "Authorization: Bearer s3cret\r\n";
    assert_eq!(
        crate::support::Client::new(data).get("npm/ms/-/ms-2.0.0.tgz", token).await.status,
        200
    );
    node
}

fn listener<'a>(node: &'a Node, kind: &str) -> &'a str {
    let prefix = format!("listening {kind}://");
    node.lines.iter().find_map(|line| line.strip_prefix(&prefix)).unwrap()
}

#[tokio::test]
async fn a_developer_finds_a_package_reads_about_it_and_sets_up_a_machine() {
    let Some(browser) = Browser::start().await else { return };
    let service = Origin::answering(|_| Reply::status(404));
    service.answers("/ms/-/ms-2.0.0.tgz", [Reply::ok("no archive")]);
    let dir = tempfile::tempdir().unwrap();
    let node = start_node(dir.path(), &service).await;
    let address = listener(&node, "admin-tls https");
    // The browser remembers the password, as it does after its dialog.
    browser.open(&format!("https://any:s3cret@{address}/dashboard.css")).await;
    browser.open(&format!("https://{address}/#/objects")).await;
    browser.see("#artifacts a", "npm:ms").await;
    let requests_at_service = service.count(|_| true);
    browser.looks_right().await;
    browser.click("#artifacts-own", "").await;
    browser.see("#artifacts-sum", "1 name, 2 versions").await;

    browser.click("#artifacts a", "@acme/ui").await;
    browser.see("#artifact-readme h1", "Usage").await;
    browser.see("#artifact-h .tag", "latest").await;
    browser
        .wait(
            "document.querySelector('#artifact-pull code').textContent.endsWith('@acme/ui@1.1.0')",
        )
        .await;
    browser.see("#artifact-summary", "<b>Buttons").await;
    browser.see("#artifact-dependencies", "ms ^2").await;
    assert_eq!(
        browser.run("return [document.images.length, document.title]").await,
        json!([0, "@acme/ui · Straightway"])
    );
    let controls = "return [...document.querySelectorAll('main button, header :is(a, button), footer a, main a[href*=explain]')] \
                    .filter((e) => e.checkVisibility()).map((e) => e.textContent)";
    assert_eq!(browser.run(controls).await, json!(["Catalogue", "Set-up", "Copy", "Copy"]));
    browser.looks_right().await;

    browser.click("header a", "Set-up").await;
    browser.see("#setup-steps code", &format!("//{}/npm/:_authToken=TOKEN", node.data)).await;
    browser.see("#setup-steps code", "npm login").await;
    assert!(!browser.shows("body", "s3cret").await);
    browser.looks_right().await;
    let failed = "return performance.getEntriesByType('resource').filter((e) => e.responseStatus >= 400).map((e) => e.name)";
    assert_eq!(browser.run(failed).await, json!([]));
    assert_eq!(service.count(|_| true), requests_at_service);

    check_what_an_operator_is_told(&browser, &node).await;
    browser.close().await;
}

async fn check_what_an_operator_is_told(browser: &Browser, node: &Node) {
    browser.open(&format!("http://{}/#/artifacts?name=npm:@acme/ui", node.admin)).await;
    browser.click("#artifact-readme-said button", "Enter a token").await;
    browser.submit(&[("token", "admin")]).await;
    browser.see("#artifact-readme h1", "Usage").await;
    browser.see("#artifact-holds p", "For its publisher").await;
    assert_eq!(
        browser.run("return document.getElementById('artifact-actions').textContent").await,
        "Remove…"
    );
    browser.click("#artifact-actions button", "Remove").await;
    browser.see("#act-text", "only copy").await;

    let chart = json!({ "name": "docker:a/c:1.0.0_b", "pointers": ["1.0.0_b"], "chart": true });
    let script = format!(
        "return import(location.origin + '/pull.js').then((pull) => pull.pullCommand({chart}, {{ url: 'https://n/v2' }}))"
    );
    assert_eq!(browser.run(&script).await, "helm install c oci://n/a/c --version 1.0.0+b");
}
