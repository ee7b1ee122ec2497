//! Real clients and servers: their installation, and the tests that run them.
use std::path::Path;
use std::process::Command;

use super::Tally;
use super::proxy::succeeds;

/// Programs that keep their files in a node, or files that they need, the Debian package of each, and what for.
const CLIENTS: &[(&str, &str, &str)] = &[
    (
        "/usr/share/maven-repo/org/apache/maven/plugins/maven-dependency-plugin",
        "libmaven-dependency-plugin-java",
        "fetches packages",
    ),
    (
        "/usr/share/maven-repo/org/apache/maven/plugins/maven-deploy-plugin",
        "libmaven-deploy-plugin-java",
        "stores packages",
    ),
    ("apt-ftparchive", "apt-utils", "makes an apt repository"),
    ("aria2c", "aria2", "downloads from a list"),
    ("bazel", "bazel-bootstrap", "builds with a remote cache"),
    ("ccache", "ccache", "compiles with a remote cache"),
    ("ctr", "containerd", "pulls images"),
    ("curl", "curl", "uploads a repository"),
    ("docker-registry", "docker-registry", "serves images behind a mirror"),
    ("git-lfs", "git-lfs", "stores large files"),
    ("go", "golang-go", "fetches modules"),
    ("gradle", "gradle", "builds with a remote cache"),
    ("lftp", "lftp", "mirrors a folder"),
    ("mount.davfs", "davfs2", "mounts a node"),
    ("mvn", "maven", "stores and fetches packages"),
    ("nix", "nix-bin", "stores and fetches packages"),
    ("npm", "npm", "installs packages, Nx, Turborepo and Verdaccio among them"),
    ("pip3", "python3-pip", "installs packages"),
    ("promtool", "prometheus", "checks the metrics and the alert rules"),
    ("rclone", "rclone", "copies by WebDAV"),
    ("skopeo", "skopeo", "pushes and pulls images"),
    ("wget", "wget", "mirrors a folder"),
];

/// Programs from the Python package index, and the requirement for each.
const FROM_PYPI: &[(&str, &str)] = &[
    ("datasets-cli", "datasets>=5,<6"),
    ("devpi-server", "devpi-server>=6,<7"),
    ("hf", "huggingface_hub>=2,<3"),
    ("jupyter-server", "jupyter-server>=2,<3"),
    ("pypi-server", "pypiserver>=2,<3"),
    ("transformers", "transformers>=5,<7"),
    ("uv", "uv"),
];

/// Programs from npm's registry, and the requirement for each. Yarn's later versions are other packages.
const FROM_NPM: &[(&str, &str)] = &[
    ("npm", "npm"),
    ("nx", "nx"),
    ("pnpm", "pnpm@12"),
    ("turbo", "turbo"),
    ("verdaccio", "verdaccio@6"),
    ("yarn", "yarn@1"),
];

/// Programs from conda-forge, and the package of each. Each gets an environment with its name, because their libraries conflict.
const FROM_CONDA: &[(&str, &str)] = &[
    ("go", "go-nocgo"),
    ("gradle", "gradle"),
    HELM,
    ("llama-server", "llama.cpp=*=cpu*"),
    ("mvn", "maven"),
    ("node", "nodejs"),
    ("ollama", "ollama=*=cpu*"),
    ("oras", "oras"),
    ("sccache", "sccache"),
];
pub(super) const HELM: (&str, &str) = ("helm", "kubernetes-helm");

/// Where programs are installed that Debian does not have, or has too old.
pub(super) const PLACE: &str = "target/clients";

/// Has package managers install through the node, from registries that the tests start, and other programs keep their files in it.
pub(super) fn clients(tally: &mut Tally) {
    super::install(tally, "clients", CLIENTS);
    install_from_conda(FROM_CONDA);
    let path = search_path();
    install_from_npm(&path);
    install_from_pypi();
    install_sccache_from_source();
    let these = ["--test", "proxy", "--", "--ignored"];
    let arguments = [&["test"][..], super::WHICH, &these, &["--show-output"]].concat();
    tally.tests("clients", &arguments, &[("PATH", &path)]);
}

/// The `PATH` of the tests, on which the current version of a client comes before that of the system.
pub(super) fn search_path() -> String {
    let place = std::env::current_dir().unwrap_or_default().join(PLACE);
    let place = place.display();
    let system = std::env::var("PATH").unwrap_or_default();
    // The virtual environment comes last, because its Python has no pip.
    format!("{place}/node_modules/.bin:{place}/bin:{system}:{place}/python/bin")
}

/// Installs the missing ones of [`FROM_NPM`]. The tests name those that are still missing.
fn install_from_npm(path: &str) {
    let programs = Path::new(PLACE).join("node_modules/.bin");
    for (program, package) in FROM_NPM {
        if !programs.join(program).exists() {
            println!("installing {program} in {PLACE} by npm");
            let options = ["--no-audit", "--no-fund", "--ignore-scripts", "--prefix", PLACE];
            succeeds(
                Command::new("npm").env("PATH", path).arg("install").args(options).arg(package),
            );
        }
    }
}

/// Builds sccache, which takes minutes, if there is no package of it.
fn install_sccache_from_source() {
    if !Path::new(PLACE).join("bin/sccache").exists() && !super::is_installed("sccache") {
        println!("installing sccache in {PLACE} by cargo");
        succeeds(Command::new("cargo").args(["install", "--locked", "--root", PLACE, "sccache"]));
    }
}

/// Installs the missing ones of [`FROM_PYPI`] in a virtual environment. The tests name those that are still missing.
fn install_from_pypi() {
    let programs = Path::new(PLACE).join("python/bin");
    let missing = FROM_PYPI.iter().filter(|(program, _)| !programs.join(program).exists());
    let packages: Vec<&str> = missing.map(|(_, package)| *package).collect();
    if !packages.is_empty() {
        pip_install(&packages);
    }
}

/// Installs packages in the virtual environment `python` below [`PLACE`].
pub(super) fn pip_install(packages: &[&str]) {
    let environment = format!("{PLACE}/python");
    println!("installing {} in {environment} by pip3", packages.join(" "));
    // Without a pip of its own, because that would need the package python3-venv.
    if succeeds(Command::new("python3").args(["-m", "venv", "--without-pip", &environment])) {
        succeeds(
            Command::new("pip3").args(["--python", &environment, "install", "-q"]).args(packages),
        );
    }
}

/// Installs the missing programs from their packages, if micromamba is there. Only the program itself is linked into `bin`, so that the
/// rest of its environment hides nothing of the system.
pub(super) fn install_from_conda(programs: &[(&str, &str)]) {
    for &(program, package) in programs {
        let link = format!("{PLACE}/bin/{program}");
        if Path::new(&link).exists() || !super::is_installed("micromamba") {
            continue;
        }
        let environment = format!("{PLACE}/{program}");
        println!("installing {program} in {environment} by micromamba");
        let arguments = ["create", "-y", "-q", "-p", &environment, "-c", "conda-forge", package];
        if succeeds(Command::new("micromamba").args(arguments)) {
            succeeds(Command::new("mkdir").args(["-p", &format!("{PLACE}/bin")]));
            succeeds(Command::new("ln").args([
                "-sf",
                &format!("../{program}/bin/{program}"),
                &link,
            ]));
        }
    }
}
