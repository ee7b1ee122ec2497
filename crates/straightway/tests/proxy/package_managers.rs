//! Package managers that install through the node, the second time without the origin (docs/recipes.md).
//!
//! Each test makes a registry with one package, and runs the client with settings and folders of its own.
#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test stops at the first surprise")]
use std::fmt::Write;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use sha2::{Digest, Sha256};
use tempfile::TempDir;

use crate::origins::{Asked, Origin, Reply};
use crate::process::Node;

/// Makes a wheel: pip takes no folder of files.
pub(crate) const WHEEL: &str = "\
import sys, zipfile
with zipfile.ZipFile(sys.argv[1], 'w') as wheel:
    info = 'demo-1.0.dist-info/'
    wheel.writestr('demo.py', 'answer = 42\\n')
    wheel.writestr(info + 'METADATA', 'Metadata-Version: 2.1\\nName: demo\\nVersion: 1.0\\n')
    wheel.writestr(info + 'WHEEL', 'Wheel-Version: 1.0\\nRoot-Is-Purelib: true\\nTag: py3-none-any\\n')
    wheel.writestr(info + 'RECORD', 'demo.py,,\\n' + ''.join(info + n + ',,\\n' for n in ('METADATA', 'WHEEL', 'RECORD')))
";

/// A registry of files, and a node in front of it.
struct Registry {
    origin: Origin,
    node: Node,
    dir: TempDir,
}

impl Registry {
    /// `routes` makes the node's configuration from the URL of the origin.
    fn start(routes: impl FnOnce(&str, &Path) -> String) -> Self {
        let origin = Origin::start();
        let dir = tempfile::tempdir().unwrap();
        let files = dir.path().join("files");
        fs::create_dir(&files).unwrap();
        let config = dir.path().join("straightway.toml");
        fs::write(&config, routes(&origin.url(), dir.path())).unwrap();
        let arguments = ["--size", "64MiB", "--config", config.to_str().unwrap()];
        let node = Node::start(&dir.path().join("node.cache"), &arguments);
        origin.otherwise(move |asked| file(&files, asked));
        Self { origin, node, dir }
    }

    fn url(&self) -> String {
        format!("http://{}", self.node.data)
    }

    /// A command that sees nothing of this machine's settings. Its requests to any other host go to the test's own origin.
    fn isolated(&self, program: &str, home: &Path) -> Command {
        let mut command = Command::new(program);
        command.env_clear().env("HOME", home).env("LC_ALL", "C").current_dir(home);
        command.env("PATH", std::env::var_os("PATH").unwrap());
        for name in ["http_proxy", "https_proxy", "HTTP_PROXY", "HTTPS_PROXY", "ALL_PROXY"] {
            command.env(name, self.origin.url());
        }
        command.env("no_proxy", "127.0.0.1").env("NO_PROXY", "127.0.0.1");
        command
    }

    /// Writes a file that the origin serves.
    fn write(&self, path: &str, content: impl AsRef<[u8]>) -> PathBuf {
        let path = self.dir.path().join("files").join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, content).unwrap();
        path
    }

    /// Installs twice, each time into an empty folder, the second time without the origin. `client` says what it runs there, and
    /// which file is the proof.
    fn install_twice(mut self, client: impl Fn(&Self, &Path) -> (Command, PathBuf)) {
        for round in ["with-origin", "without-origin"] {
            let home = self.dir.path().join(round);
            fs::create_dir(&home).unwrap();
            let (mut command, installed) = client(&self, &home);
            let output = command.output().unwrap();
            let said =
                String::from_utf8_lossy(&output.stderr) + String::from_utf8_lossy(&output.stdout);
            assert!(output.status.success(), "{round}: {said}\n{:?}", self.origin.lines());
            assert!(installed.exists(), "{round}: no {}: {said}", installed.display());
            self.origin.stop();
        }
    }
}

/// The routes of a recipe. `replaced` puts the test's own registry in the place of the one in the text.
fn recipe(client: &str, replaced: &[(&str, &str)]) -> String {
    let text = include_str!("../../../../docs/recipes.md");
    let section = text.split(&format!("\n## {client}\n")).nth(1).unwrap();
    let routes = section.split("```toml\n").nth(1).unwrap().split("```").next().unwrap();
    let routes = replaced.iter().fold(routes.to_owned(), |routes, (from, to)| {
        assert!(routes.contains(from), "{client}: {from} is not in the recipe");
        routes.replace(from, to)
    });
    assert!(!routes.contains("https://"), "{client}: the test would ask another server: {routes}");
    routes
}

/// The reply of a static file server. Like most such servers, it sets no lifetime.
fn file(root: &Path, asked: &Asked) -> Reply {
    let path = asked.target.trim_start_matches('/');
    let path = if path.ends_with('/') { format!("{path}index.html") } else { path.to_owned() };
    let Ok(body) = fs::read(root.join(&path)) else { return Reply::status(404) };
    let content_type =
        if path.ends_with("html") { "text/html" } else { "application/octet-stream" };
    let tag = format!("\"{}\"", hex(&body));
    let reply = match asked.field("if-none-match") {
        Some(known) if known == tag => Reply::status(304),
        _ => Reply::ok(body),
    };
    let reply = reply.with(format!("etag: {tag}")).with(format!("content-type: {content_type}"));
    reply.with("last-modified: Tue, 01 Dec 2026 00:00:00 GMT")
}

fn hex(bytes: &[u8]) -> String {
    Sha256::digest(bytes).iter().fold(String::new(), |mut text, byte| {
        write!(text, "{byte:02x}").unwrap();
        text
    })
}

/// Whether a program is there; if not, says what was not tested.
fn is_there(program: &str) -> bool {
    let found = Command::new(program).arg("--version").output();
    let there = found.is_ok_and(|output| output.status.success());
    if !there {
        println!("SKIP {program} is not installed: it was not tried behind the node");
    }
    there
}

fn run(command: &mut Command) -> Vec<u8> {
    let output = command.stderr(Stdio::inherit()).output().unwrap();
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stdout));
    output.stdout
}

/// Packs a folder of `files` below `name/` into `archive`.
fn tar(registry: &Registry, name: &str, files: &[(&str, &str)], archive: &str) -> Vec<u8> {
    let work = registry.dir.path().join("work");
    for (path, content) in files {
        let path = work.join(name).join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, content).unwrap();
    }
    let archive = registry.write(archive, "");
    run(Command::new("tar").arg("-C").arg(work).arg("-czf").arg(&archive).arg(name));
    fs::read(archive).unwrap()
}

#[test]
#[ignore = "a step of its own: cargo xtask test --clients"]
fn pip_installs_through_the_node() {
    if !is_there("python3") || !is_there("pip3") {
        return;
    }
    let registry = Registry::start(|origin, _| recipe("pip", &[("https://pypi.example", origin)]));
    let wheel = registry.write("packages/demo-1.0-py3-none-any.whl", "");
    run(Command::new("python3").args(["-c", WHEEL]).arg(&wheel));
    let hash = hex(&fs::read(wheel).unwrap());
    let link = format!("../../packages/demo-1.0-py3-none-any.whl#sha256={hash}");
    registry.write(
        "simple/demo/index.html",
        format!("<!DOCTYPE html><a href=\"{link}\">demo-1.0-py3-none-any.whl</a>"),
    );
    registry.install_twice(|registry, home| {
        let mut pip = registry.isolated("pip3", home);
        // The null device is the one file that keeps pip from reading others.
        pip.env("PIP_CONFIG_FILE", "/dev/null").env("PIP_DISABLE_PIP_VERSION_CHECK", "1");
        pip.args(["install", "--no-cache-dir", "--target", "site", "--index-url"]);
        pip.arg(registry.url() + "/simple/").arg("demo");
        (pip, home.join("site/demo.py"))
    });
}

#[test]
#[ignore = "a step of its own: cargo xtask test --clients"]
fn npm_installs_through_the_node() {
    if !is_there("npm") {
        return;
    }
    let registry = Registry::start(|origin, _| format!("origin = \"{origin}\"\n"));
    let manifest = r#"{"name": "demo", "version": "1.0.0"}"#;
    let files = [("package.json", manifest), ("index.js", "module.exports = 42\n")];
    let archive = tar(&registry, "package", &files, "demo/-/demo-1.0.0.tgz");
    // Registries name their files by their own address.
    let packument = serde_json::json!({
        "name": "demo",
        "dist-tags": { "latest": "1.0.0" },
        "versions": { "1.0.0": { "name": "demo", "version": "1.0.0", "dist": {
            "tarball": registry.origin.url() + "/demo/-/demo-1.0.0.tgz",
            "integrity": format!("sha256-{}", BASE64_STANDARD.encode(Sha256::digest(archive))),
        }}},
    });
    let packument = packument.to_string();
    registry.origin.decides("/demo", move |_| {
        Reply::ok(packument.clone()).with("content-type: application/json").with("etag: \"1\"")
    });
    registry.install_twice(|registry, home| {
        let settings = [
            format!("registry={}/", registry.url()),
            "replace-registry-host=always".to_owned(),
            "cache=cache".to_owned(),
            "audit=false\nfund=false\nupdate-notifier=false\n".to_owned(),
        ];
        fs::write(home.join(".npmrc"), settings.join("\n")).unwrap();
        let mut npm = registry.isolated("npm", home);
        npm.args(["install", "--prefix", ".", "--globalconfig", "none", "demo"]);
        (npm, home.join("node_modules/demo/index.js"))
    });
}

#[test]
#[ignore = "a step of its own: cargo xtask test --clients"]
fn apt_installs_through_the_node() {
    if !is_there("apt-get") || !is_there("apt-ftparchive") || !is_there("dpkg-deb") {
        return;
    }
    // The node is apt's proxy, and has a route for the host.
    let registry = Registry::start(|origin, _| {
        let own = [("http://mirror.example", origin), ("mirror.example", "packages.example")];
        recipe("apt", &own)
    });
    let work = registry.dir.path().join("demo");
    let control = "Package: demo\nVersion: 1.0\nArchitecture: all\nMaintainer: a <a@b.example>\nDescription: a demo\n";
    fs::create_dir_all(work.join("DEBIAN")).unwrap();
    fs::write(work.join("DEBIAN/control"), control).unwrap();
    let package = registry.write("pool/demo_1.0_all.deb", "");
    run(Command::new("dpkg-deb").args(["--root-owner-group", "--build"]).arg(work).arg(package));
    let files = registry.dir.path().join("files");
    let archive = |arguments: &[&str]| {
        let mut command = registry.isolated("apt-ftparchive", registry.dir.path());
        run(command.args(arguments).current_dir(&files))
    };
    registry.write("dists/stable/main/binary-all/Packages", archive(&["packages", "pool"]));
    let settings = ["Suite=stable", "Architectures=all", "Components=main"]
        .map(|setting| format!("APT::FTPArchive::Release::{setting}"));
    let settings: Vec<&str> = settings.iter().flat_map(|setting| ["-o", setting]).collect();
    let release = archive(&[&settings[..], &["release", "dists/stable"]].concat());
    registry.write("dists/stable/Release", release);
    registry.install_twice(|registry, home| {
        for folder in [
            "etc/apt/apt.conf.d",
            "var/lib/apt/lists/partial",
            "var/cache/apt/archives/partial",
            "var/lib/dpkg",
        ] {
            fs::create_dir_all(home.join(folder)).unwrap();
        }
        fs::write(home.join("var/lib/dpkg/status"), "").unwrap();
        let source = "deb [trusted=yes] http://packages.example stable main\n";
        fs::write(home.join("etc/apt/sources.list"), source).unwrap();
        // Read before all other settings, so that those of this machine are not found.
        let config = home.join("first.conf");
        let lines = [
            format!("Dir \"{}\";", home.display()),
            format!("Dir::State::status \"{}\";", home.join("var/lib/dpkg/status").display()),
            format!("Acquire::http::Proxy \"{}\";", registry.url()),
            "APT::Architecture \"all\"; APT::Architectures \"all\"; APT::Sandbox::User \"\";"
                .to_owned(),
        ];
        fs::write(&config, lines.join("\n")).unwrap();
        let mut apt = registry.isolated("sh", home);
        apt.env("APT_CONFIG", config);
        apt.args([
            "-c",
            "apt-get update --error-on=any && apt-get install -y --download-only demo",
        ]);
        (apt, home.join("var/cache/apt/archives/demo_1.0_all.deb"))
    });
}

#[test]
#[ignore = "a step of its own: cargo xtask test --clients"]
fn cargo_installs_through_the_node() {
    // The index names another address for downloads. A folder in front of it names the node's.
    let registry = Registry::start(|origin, dir| {
        let folder = dir.join("own");
        fs::create_dir(&folder).unwrap();
        let [index, crates] = ["index", "crates"].map(|path| format!("{origin}/{path}/"));
        recipe(
            "cargo",
            &[
                ("./cargo", folder.to_str().unwrap()),
                ("https://index.registry.example/", &index),
                ("https://files.registry.example/crates/", &crates),
            ],
        )
    });
    let own = serde_json::json!({ "dl": registry.url() + "/crates" }).to_string();
    fs::write(registry.dir.path().join("own/index.html"), own).unwrap();
    let manifest = "[package]\nname = \"demo\"\nversion = \"1.0.0\"\nedition = \"2024\"\n";
    let files = [("Cargo.toml", manifest), ("src/lib.rs", "pub const ANSWER: u8 = 42;\n")];
    let archive = tar(&registry, "demo-1.0.0", &files, "crates/demo/1.0.0/download");
    let line = serde_json::json!({
        "name": "demo", "vers": "1.0.0", "deps": [], "cksum": hex(&archive), "features": {}, "yanked": false,
    });
    registry.write("index/config.json", r#"{"dl": "http://other.example"}"#);
    registry.write("index/de/mo/demo", line.to_string() + "\n");
    registry.install_twice(|registry, home| {
        let manifest = "[package]\nname = \"user\"\nversion = \"1.0.0\"\nedition = \"2024\"\n[dependencies]\ndemo = \"1\"\n";
        fs::write(home.join("Cargo.toml"), manifest).unwrap();
        fs::create_dir(home.join("src")).unwrap();
        fs::write(home.join("src/lib.rs"), "pub use demo::ANSWER;\n").unwrap();
        let source = format!(
            "[source.crates-io]\nreplace-with = \"node\"\n[source.node]\nregistry = \"sparse+{}/index/\"\n",
            registry.url()
        );
        fs::create_dir(home.join(".cargo")).unwrap();
        fs::write(home.join(".cargo/config.toml"), source).unwrap();
        let mut cargo = registry.isolated("cargo", home);
        // The programs of the toolchain itself, which need no settings of rustup.
        if let Some(program) = std::env::var_os("CARGO").map(PathBuf::from) {
            cargo.env("PATH", program.parent().unwrap());
        }
        cargo.env("CARGO_HOME", home.join("home")).arg("build");
        (cargo, home.join("target/debug/libuser.rlib"))
    });
}
