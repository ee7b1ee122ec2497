//! What npm, pnpm, Yarn, pip and uv do when `deny` or `min_age` refuses the newest version of a package.
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::json;
use sha2::{Digest as _, Sha512};

use super::server::{Server, sha256};
use super::site::Site;
use crate::clients::are_there;
use crate::origins::Reply;

/// Only the older version has the payload.
const PACKAGES: &str = r#"
mkdir package demo
cp "$PAYLOAD" package/payload.bin
for version in 1.0.0 1.1.0; do
    printf '{"name": "demo", "version": "%s"}' $version > package/package.json
    tar -czf demo-$version.tgz package
    info=demo-$version.dist-info
    mkdir $info
    cp package/payload.bin demo
    printf 'Metadata-Version: 2.1\nName: demo\nVersion: %s\n' $version > $info/METADATA
    printf 'Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n' > $info/WHEEL
    printf '%s,,\n' demo/* $info/* $info/RECORD > $info/RECORD
    python3 -m zipfile -c demo-$version-py3-none-any.whl demo $info
    printf malware > package/payload.bin
done
"#;

const SETTINGS: &str = r#"
printf 'registry=http://%s/npm/\naudit=false\nfetch-retries=0\nupdate-notifier=false\n' $NODE > .npmrc
printf 'registry "http://%s/npm/"\ndisable-self-update-check true\n' $NODE > .yarnrc
# For root, Yarn has one cache outside all homes.
export YARN_CACHE_FOLDER=$HOME/.yarn
# pnpm holds back new versions by itself, which would hide whether the node does.
export pnpm_config_minimum_release_age=0 pnpm_config_fetch_retries=0
echo '{}' > package.json
export PIP_CONFIG_FILE=/dev/null PIP_INDEX_URL=http://$NODE/pypi/simple/ PIP_DISABLE_PIP_VERSION_CHECK=1
export UV_DEFAULT_INDEX=http://$NODE/pypi/simple/ UV_NO_CONFIG=1 UV_PYTHON_DOWNLOADS=never UV_PYTHON=python3
printf '[project]\nname = "app"\nversion = "1"\n' > pyproject.toml
"#;

/// The commands of one package manager.
struct Client {
    program: &'static str,
    /// Installs the requirement that follows it, and writes a lock.
    add: &'static str,
    /// Installs what the machine `before` has locked.
    install_locked: &'static str,
    prints_reason: bool,
}

/// A registry and an index in one, whose newer version has a date in the future and so stays young.
fn registry(site: &Site) -> Server {
    site.fill(&site.static_server(), PACKAGES);
    let files = site.files();
    Server::scripted(move |asked| {
        let host = asked.field("host").unwrap();
        let dates = [("1.0.0", "2020-01-01T00:00:00.000Z"), ("1.1.0", "2120-01-01T00:00:00.000Z")];
        if ["/demo", "/demo/latest", "/demo/1.0.0", "/demo/1.1.0"].contains(&&*asked.target) {
            let mut page = json!({ "name": "demo", "dist-tags": { "latest": "1.1.0" } });
            for (version, date) in dates {
                let name = format!("demo-{version}.tgz");
                let integrity =
                    format!("sha512-{}", STANDARD.encode(Sha512::digest(&files[&name])));
                let dist = json!({ "tarball": format!("http://{host}/demo/-/{name}"), "integrity": integrity });
                page["versions"][version] =
                    json!({ "name": "demo", "version": version, "dist": dist });
                page["time"][version] = date.into();
            }
            let document = match asked.target.strip_prefix("/demo/") {
                Some("latest") => &page["versions"]["1.1.0"],
                Some(version) => &page["versions"][version],
                None => &page,
            };
            Reply::ok(document.to_string()).with("content-type: application/json")
        } else if asked.target == "/simple/demo/" {
            let wheels = dates.map(|(version, date)| {
                let name = format!("demo-{version}-py3-none-any.whl");
                let url = format!("http://{host}/packages/{name}");
                let hashes = json!({ "sha256": sha256(&files[&name]) });
                json!({ "filename": name, "url": url, "hashes": hashes, "upload-time": date })
            });
            let page = json!({ "meta": { "api-version": "1.1" }, "name": "demo", "files": wheels });
            Reply::ok(page.to_string()).with("content-type: application/vnd.pypi.simple.v1+json")
        } else {
            let file = files.get(asked.target.rsplit('/').next().unwrap());
            file.map_or_else(|| Reply::status(404), |file| Reply::ok(file.clone()))
        }
    })
}

fn obeys_the_rules(kind: &str, client: &Client) {
    if !are_there(&[client.program, "python3"]) {
        return;
    }
    let (path, pinned) =
        if kind == "npm" { ("", "demo@1.1.0") } else { ("/simple/", "demo==1.1.0") };
    let script = |command: &str| {
        format!("{SETTINGS}{command}\ncp \"$(find . -path '*/demo/payload.bin' | head -1)\" got")
    };
    let unpinned = script(&format!("{} demo", client.add));
    for (rule, reason) in [("deny = 'demo@1.1.0'", "deny"), ("min_age = '7d'", "2120-01-08")] {
        let site = Site::new();
        let mirror = site.mirror(kind, path, vec![registry(&site)]);
        assert_eq!(mirror.fetch("before", &unpinned).unwrap(), b"malware");
        mirror.add_to_route(rule);
        mirror.check("unpinned", &unpinned);
        let add_pinned = format!("{} {pinned}", client.add);
        for (machine, command) in [("pinned", &*add_pinned), ("locked", client.install_locked)] {
            let failure = mirror.fetch(machine, &script(command)).unwrap_err();
            let (printed, _logs) = failure.split_once("--- server").unwrap();
            let expected = if client.prints_reason { reason } else { "1.1.0" };
            assert!(printed.contains(expected), "{rule}, {machine}: {failure}");
        }
    }
}

#[test]
#[ignore = "a step of its own: cargo xtask test --clients"]
fn npm_takes_the_older_version_or_says_why_it_fails() {
    let install_locked = "cp ../before/package*.json .; npm ci";
    let client = Client { program: "npm", add: "npm install", install_locked, prints_reason: true };
    obeys_the_rules("npm", &client);
}

#[test]
#[ignore = "a step of its own: cargo xtask test --clients"]
fn pnpm_takes_the_older_version_or_says_why_it_fails() {
    let install_locked =
        "cp ../before/package.json ../before/pnpm-lock.yaml .; pnpm install --frozen-lockfile";
    let client = Client { program: "pnpm", add: "pnpm add", install_locked, prints_reason: false };
    obeys_the_rules("npm", &client);
}

#[test]
#[ignore = "a step of its own: cargo xtask test --clients"]
fn yarn_takes_the_older_version_or_fails() {
    let install_locked =
        "cp ../before/package.json ../before/yarn.lock .; yarn install --frozen-lockfile";
    let add = "yarn add --non-interactive";
    obeys_the_rules("npm", &Client { program: "yarn", add, install_locked, prints_reason: false });
}

#[test]
#[ignore = "a step of its own: cargo xtask test --clients"]
fn pip_takes_the_older_version_or_says_why_it_fails() {
    let install_locked =
        "pip3 freeze --path ../before/site > lock; pip3 install --target site -r lock";
    let add = "pip3 install --target site";
    obeys_the_rules("pypi", &Client { program: "pip3", add, install_locked, prints_reason: true });
}

#[test]
#[ignore = "a step of its own: cargo xtask test --clients"]
fn uv_takes_the_older_version_or_says_why_it_fails() {
    let install_locked = "cp ../before/pyproject.toml ../before/uv.lock .; uv sync --frozen";
    let client = Client { program: "uv", add: "uv add", install_locked, prints_reason: true };
    obeys_the_rules("pypi", &client);
}
