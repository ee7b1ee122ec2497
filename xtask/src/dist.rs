//! `cargo xtask dist`: an archive, a wheel, a Debian package and a container image for Linux, all with the same program.
mod files;
mod image;
mod notices;
mod packages;
mod program;
mod symbols;
mod tools;

use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};

use clap::{Args, ValueEnum};

use self::files::{GENERATED, NOTICES, STAGE, empty};
use self::program::{DistTarget, Program};

pub(crate) use self::tools::install_from_pypi;
use self::tools::{Result, Tools};
use crate::digest::sha256;

/// The folder for the finished packages. Not `target/dist`, which cargo uses for the profile of that name.
const OUTPUT: &str = "target/distrib";

#[derive(Debug, Args)]
pub(crate) struct DistOptions {
    /// Architecture of the packages, also as amd64 or arm64 [default: that of this machine]
    #[arg(long, value_enum, default_value = std::env::consts::ARCH, hide_default_value = true)]
    target: DistTarget,
    /// Cargo profile of the build
    #[arg(long, value_name = "NAME", default_value = "dist")]
    profile: String,
    /// Pack this program instead of building one. A relative path starts at the top of the repository
    #[arg(long, value_name = "PATH", conflicts_with = "profile")]
    binary: Option<PathBuf>,
    /// Make only this part, which needs fewer tools
    #[arg(long, value_enum, value_name = "PART")]
    only: Option<Part>,
    /// Only print the licence notices of the dependencies
    #[arg(long, conflicts_with_all = ["profile", "binary", "only"])]
    notices: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Part {
    /// The archive, the wheel and the Debian package
    Packages,
    /// The container image
    Image,
}

pub(crate) fn run(options: &DistOptions) -> bool {
    make(options).inspect_err(|error| eprintln!("error: {error}")).is_ok()
}

fn make(options: &DistOptions) -> Result<()> {
    let target = options.target;
    let notices = notices::render(target)?;
    if options.notices {
        return Ok(std::io::stdout().write_all(notices.as_bytes())?);
    }
    let wants = |part| options.only.is_none_or(|only| only == part);
    // Before the build, which takes long.
    target.check_machine()?;
    empty(Path::new(STAGE))?;
    let base = wants(Part::Image).then(|| image::make_base(target)).transpose()?;
    let tools = Tools::new()?;
    if wants(Part::Packages) || options.binary.is_none() {
        install_from_pypi()?;
    }
    if wants(Part::Packages) {
        tools.install_cargo_deb()?;
    }
    let path = match &options.binary {
        Some(path) => path.clone(),
        None => program::build(&tools, target, &options.profile)?,
    };
    let built = Program::inspect(&path, target)?;
    let output = Path::new(OUTPUT).join(target.triple());
    empty(&output)?;
    let program = Program { path: Path::new(STAGE).join("straightway"), ..built };
    let symbols = output.join(format!("{}.debug", target.file_stem()));
    symbols::split(target, &built.path, &program.path, &symbols)?;
    fs::create_dir_all(GENERATED)?;
    fs::write(Path::new(GENERATED).join(NOTICES), notices)?;
    if let Some(base) = base {
        image::make(&base, &program, &output)?;
    }
    if wants(Part::Packages) {
        packages::make(&tools, &program, &output)?;
    }
    fs::remove_dir_all(STAGE)?;
    let sums = checksums(&output)?;
    fs::write(output.join("SHA256SUMS"), &sums)?;
    print!("{}, for glibc 2.{} or later:\n{sums}", output.display(), program.glibc_minor);
    Ok(())
}

/// Lists the files of a directory in the format of `sha256sum`.
fn checksums(directory: &Path) -> Result<String> {
    let mut entries = fs::read_dir(directory)?.collect::<std::io::Result<Vec<_>>>()?;
    entries.sort_by_key(fs::DirEntry::file_name);
    let line = |entry: &fs::DirEntry| {
        Ok(format!("{}  {}\n", sha256(&fs::read(entry.path())?), entry.file_name().display()))
    };
    entries.iter().map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checksums_are_sorted_and_name_no_directory() {
        let directory = tempfile::tempdir().unwrap();
        for name in ["b.whl", "a.deb"] {
            fs::write(directory.path().join(name), name).unwrap();
        }
        let expected = format!("{}  a.deb\n{}  b.whl\n", sha256(b"a.deb"), sha256(b"b.whl"));
        assert_eq!(checksums(directory.path()).unwrap(), expected);
    }
}
