//! Clients that have only the output of `straightway env`, behind a private mirror with TLS.
use serde_json::json;

use super::hub::hub;
use super::server::Server;
use super::site::Site;
use super::{conda, go, huggingface, pypi};
use crate::clients::are_there;
use crate::origins::Reply;

const TARBALL: &str = r#"
mkdir package
cp "$PAYLOAD" package
echo '{"name": "demo", "version": "1.0.0"}' > package/package.json
tar czf demo-1.0.0.tgz package
"#;

/// The token must stay out of the files that a project shares.
const AFTER_NPM: &str = "
cp node_modules/demo/payload.bin got
if grep -rs s3cret package*.json pnpm-lock.yaml node_modules .cache/straightway; then exit 1; fi
";

fn check(site: &Site, kind: &str, path: &str, servers: Vec<Server>, clients: &[(&str, &str)]) {
    let mirror = site.private_mirror(kind, path, servers);
    let program = env!("CARGO_BIN_EXE_straightway");
    for (client, script) in clients.iter().filter(|(client, _)| are_there(&[client])) {
        let options = "--url https://$NODE --token-file ../team.token --ca-file ../cert.pem";
        mirror.check(client, &format!("env=$('{program}' env {options})\neval \"$env\"\n{script}"));
    }
}

#[test]
#[ignore = "a step of its own: cargo xtask test --clients"]
fn env_sets_up_pip_and_uv() {
    if !are_there(&["python3"]) {
        return;
    }
    let site = Site::new();
    let storage = site.static_server();
    site.fill(&storage, &["mkdir packages", pypi::WHEEL].concat());
    let file = "demo-1.0-py3-none-any.whl";
    let link = format!("<a href=\"{}/packages/{file}\">{file}</a>", storage.url());
    let index = Server::scripted(move |_| Reply::ok(link.clone()).with("content-type: text/html"));
    let pip = "PIP_CONFIG_FILE=/dev/null pip3 install --disable-pip-version-check --retries 0";
    let uv = "uv pip install --no-config --no-python-downloads --python python3";
    let [pip, uv] = [pip, uv].map(|it| format!("{it} --target site demo; cp site/demo/*.bin got"));
    check(&site, "pypi", "/simple/", vec![index, storage], &[("pip3", &pip), ("uv", &uv)]);
}

#[test]
#[ignore = "a step of its own: cargo xtask test --clients"]
fn env_sets_up_npm_and_pnpm() {
    let site = Site::new();
    let storage = site.static_server();
    site.fill(&storage, TARBALL);
    let dist = json!({ "tarball": format!("{}/demo-1.0.0.tgz", storage.url()) });
    let versions = json!({ "1.0.0": { "name": "demo", "version": "1.0.0", "dist": dist } });
    let page = json!({ "name": "demo", "dist-tags": { "latest": "1.0.0" }, "versions": versions });
    let registry = Server::scripted(move |_| {
        Reply::ok(page.to_string()).with("content-type: application/json")
    });
    let npm = "npm install --no-audit --no-fund --no-update-notifier --fetch-retries 0";
    let pnpm = "pnpm add --config.update-notifier=false --config.fetch-retries=0";
    let [npm, pnpm] =
        [npm, pnpm].map(|it| format!("echo '{{}}' > package.json; {it} demo {AFTER_NPM}"));
    check(&site, "npm", "", vec![registry, storage], &[("npm", &npm), ("pnpm", &pnpm)]);
}

#[test]
#[ignore = "a step of its own: cargo xtask test --clients"]
fn env_sets_up_hf() {
    let site = Site::new();
    let storage = site.static_server();
    site.fill(&storage, huggingface::MODEL);
    let hf = "export HF_HUB_DISABLE_TELEMETRY=1 HF_HUB_DISABLE_UPDATE_CHECK=1".to_owned()
        + huggingface::HF;
    check(&site, "huggingface", "", vec![hub(site.files(), &storage), storage], &[("hf", &hf)]);
}

#[test]
#[ignore = "a step of its own: cargo xtask test --clients"]
fn env_sets_up_go_and_micromamba() {
    if !are_there(&["python3"]) {
        return;
    }
    for (kind, package, client) in [
        ("go", go::MODULE, ("go", go::GO)),
        ("conda", conda::CHANNEL, ("micromamba", conda::MICROMAMBA)),
    ] {
        let site = Site::new();
        let server = site.static_server();
        site.fill(&server, package);
        check(&site, kind, "", vec![server], &[client]);
    }
}
