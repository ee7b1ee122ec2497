//! Finds Python's clients and SeaweedFS on the `PATH`, or installs them with micromamba.
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, io};

const PLACE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../target/programs");
/// Each package of PyPI, with the oldest version that `client.py` is known to work with.
const PACKAGES: [&str; 5] = [
    "runai-model-streamer>=0.18",
    "runai-model-streamer-s3>=0.18",
    "huggingface_hub>=2.8",
    "hf_xet>=1.8",
    "safetensors>=0.8",
];
/// Prints the versions of the packages in its arguments, and fails if one is missing or too old.
const VERSIONS: &str = "
import sys, importlib.metadata, packaging.requirements
assert sys.version_info >= (3, 11)
for package in map(packaging.requirements.Requirement, sys.argv[1:]):
    version = importlib.metadata.version(package.name)
    assert version in package.specifier
    print(package.name, version)
";

/// A Python that has all clients. Prints their versions.
pub fn python() -> io::Result<PathBuf> {
    let has_clients =
        |python: &PathBuf| reports(Command::new(python).args(["-sc", VERSIONS]).args(PACKAGES));
    let installed = || {
        // PyPI's build of torch would bring gigabytes of CUDA.
        let python = install("python3", &["python=3.12", "pip", "pytorch-cpu", "numpy"])
            .inspect_err(print_install_error)
            .ok()?;
        let pip = ["-Im", "pip", "install", "--quiet"];
        Command::new(&python).args(pip).args(PACKAGES).status().ok()?;
        Some(python).filter(has_clients)
    };
    candidates("python3").find(has_clients).or_else(installed).ok_or_else(|| {
        io::Error::other(format!(
            "the clients are missing; install micromamba, or put a Python 3.11 or later on the PATH that has {}",
            PACKAGES.join(", ")
        ))
    })
}

/// The program of SeaweedFS. Prints its version.
pub fn weed() -> Option<PathBuf> {
    let runs = |weed: &PathBuf| reports(Command::new(weed).arg("version"));
    candidates("weed").find(runs).or_else(|| {
        install("weed", &["seaweedfs>=4.18"]).inspect_err(print_install_error).ok().filter(runs)
    })
}

/// The paths that a program may have: on the `PATH`, and from an earlier installation.
fn candidates(program: &str) -> impl Iterator<Item = PathBuf> {
    let mut folders: Vec<_> = env::split_paths(&env::var_os("PATH").unwrap_or_default()).collect();
    folders.push(Path::new(PLACE).join(program).join("bin"));
    folders.into_iter().filter_map(move |folder| std::path::absolute(folder.join(program)).ok())
}

/// Whether a command succeeds. If so, its output is printed in one line.
fn reports(command: &mut Command) -> bool {
    let Some(output) = command.env_clear().output().ok().filter(|output| output.status.success())
    else {
        return false;
    };
    let versions = String::from_utf8_lossy(&output.stdout).trim().replace('\n', ", ");
    println!("{}: {versions}", command.get_program().display());
    true
}

fn install(program: &str, packages: &[&str]) -> io::Result<PathBuf> {
    let folder = Path::new(PLACE).join(program);
    let create = ["create", "--yes", "--quiet", "--override-channels", "-c", "conda-forge", "-p"];
    let mut child = Command::new("micromamba").args(create).arg(&folder).args(packages).spawn()?;
    println!("installing {} in {} by micromamba", packages.join(" "), folder.display());
    let status = child.wait()?;
    if !status.success() {
        return Err(io::Error::other(status.to_string()));
    }
    Ok(folder.join("bin").join(program))
}

fn print_install_error(error: &io::Error) {
    eprintln!("micromamba failed: {error}");
}
