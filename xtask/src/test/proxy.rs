//! The node in front of origins: the public cases for HTTP caches.
use std::ffi::OsStr;
use std::path::Path;
use std::process::{Command, Stdio};

use super::Tally;

/// Where the tests' own build puts the node.
pub(super) const NODE: &str = "target/debug/straightway";
/// The number of public cases of the kind "optimal" that the node passes. The others ask for what it leaves out on purpose.
const OPTIMAL: u64 = 58;

/// Runs the public cases for HTTP caches. They are not part of the project: `HTTP_CACHE_CASES` names the program that has them.
pub(super) fn cases(tally: &mut Tally) {
    let Some(runner) = std::env::var_os("HTTP_CACHE_CASES") else {
        let skip = "SKIP caching cases: HTTP_CACHE_CASES does not name the program that runs them";
        tally.skips.insert(skip.to_owned());
        return;
    };
    let good = super::build_tests() && passes(&runner);
    if !good {
        println!("again by hand: {} --node {NODE}", runner.display());
    }
    tally.note("cases", good);
}

/// Whether the node passes all required cases, and as many optimal ones as it should.
fn passes(runner: &OsStr) -> bool {
    let mut command = Command::new("python3");
    command.arg(runner).args(["--node", NODE]).stderr(Stdio::inherit());
    let output = match command.output() {
        Ok(output) => output,
        Err(error) => {
            println!("python3 did not start: {error}");
            return false;
        }
    };
    let stdout = String::from_utf8_lossy(&output.stdout);
    print!("{stdout}");
    let optimal = stdout.lines().next_back().and_then(optimal);
    if output.status.success() && optimal < Some(OPTIMAL) {
        println!("at least {OPTIMAL} optimal cases must pass");
    }
    output.status.success() && optimal >= Some(OPTIMAL)
}

/// The number of optimal cases that passed, from the last line of the runner.
fn optimal(line: &str) -> Option<u64> {
    let (_, counts) = line.split_once("optimal ")?;
    counts.split(' ').next()?.parse().ok()
}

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
    ("datasets-cli", "datasets>=4,<6"),
    ("devpi-server", "devpi-server>=6,<7"),
    ("hf", "huggingface_hub>=1,<3"),
    ("jupyter-server", "jupyter-server>=2,<3"),
    ("pypi-server", "pypiserver>=2,<3"),
    ("transformers", "transformers>=5,<7"),
    ("uv", "uv"),
];

/// Where programs are installed that Debian does not have, or has too old.
pub(super) const PLACE: &str = "target/clients";
/// Folders below [`PLACE`] in which npm, micromamba, cargo and pip put programs.
const FOLDERS: [&str; 8] = [
    "node_modules/.bin",
    "conda/bin",
    "bin",
    "python/bin",
    "llama-server/bin",
    "ollama/bin",
    "helm/bin",
    "oras/bin",
];
/// Programs from conda-forge, and the package of each. Each gets an environment with its name, because their libraries conflict.
const FROM_CONDA: [(&str, &str); 4] =
    [("llama-server", "llama.cpp=*=cpu*"), ("ollama", "ollama=*=cpu*"), HELM, ("oras", "oras")];
pub(super) const HELM: (&str, &str) = ("helm", "kubernetes-helm");

/// Has package managers install through the node, from registries that the tests start, and other programs keep their files in it.
pub(super) fn clients(tally: &mut Tally) {
    super::install(tally, "clients", CLIENTS);
    let npm = ["install", "--no-audit", "--no-fund", "--ignore-scripts", "--prefix", PLACE];
    let conda = ["create", "-y", "-q", "-p", "target/clients/conda", "-c", "conda-forge"];
    let cargo = ["install", "--locked", "--root", PLACE];
    // Built from source, which takes minutes, where there is no package of it.
    let has_conda = super::is_installed("micromamba");
    let sccache = if has_conda { ("micromamba", &conda[..]) } else { ("cargo", &cargo[..]) };
    let npm = ("npm", &npm[..]);
    for (package, (installer, arguments)) in [
        ("nx", npm),
        ("turbo", npm),
        ("pnpm@10", npm),
        ("yarn@1", npm),
        ("verdaccio@6", npm),
        ("sccache", sccache),
    ] {
        let program = package.split_once('@').map_or(package, |(program, _)| program);
        let is_there =
            FOLDERS.iter().any(|folder| Path::new(PLACE).join(folder).join(program).exists());
        if !is_there && !super::is_installed(program) && super::is_installed(installer) {
            println!("installing {program} in {PLACE} by {installer}");
            // The tests name the programs that are still missing.
            succeeds(Command::new(installer).args(arguments).arg(package));
        }
    }
    install_from_pypi();
    install_from_conda(&FROM_CONDA);
    let here = std::env::current_dir().unwrap_or_default().join(PLACE);
    let mut path = std::env::var("PATH").unwrap_or_default();
    for folder in FOLDERS {
        path = format!("{path}:{}", here.join(folder).display());
    }
    let these = ["--test", "proxy", "--", "--ignored"];
    let arguments = [&["test"][..], super::WHICH, &these, &["--show-output"]].concat();
    tally.tests("clients", &arguments, &[("PATH", &path)]);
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

/// Installs the missing programs from their packages, if micromamba is there.
pub(super) fn install_from_conda(programs: &[(&str, &str)]) {
    for &(program, package) in programs {
        let environment = format!("{PLACE}/{program}");
        let is_there = Path::new(&environment).join("bin").join(program).exists();
        if !is_there && !super::is_installed(program) && super::is_installed("micromamba") {
            println!("installing {program} in {environment} by micromamba");
            let arguments =
                ["create", "-y", "-q", "-p", &environment, "-c", "conda-forge", package];
            succeeds(Command::new("micromamba").args(arguments));
        }
    }
}

pub(super) fn succeeds(command: &mut Command) -> bool {
    match command.status() {
        Ok(status) => status.success(),
        Err(error) => {
            println!("{} did not start: {error}", command.get_program().display());
            false
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_optimal_cases_are_read_from_the_last_line() {
        assert_eq!(optimal("required 74 of 74, optimal 58 of 61, check 9 of 20"), Some(58));
        assert_eq!(optimal("Traceback"), None);
    }
}
