//! `cargo xtask dist`: an archive, a wheel and a Debian package for Linux, all with the same program.
mod notices;
mod packages;
mod program;
mod tools;

use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};

use clap::Args;

use self::program::{Program, Target};

pub(crate) use self::tools::install_from_pypi;
use self::tools::{Result, Tools};
use crate::digest::sha256;

/// Not `target/dist`, which cargo uses for the profile of that name.
const OUTPUT: &str = "target/distrib";

#[derive(Debug, Args)]
pub(crate) struct Options {
    /// Architecture of the packages, also as amd64 or arm64 [default: that of this machine]
    #[arg(long, value_enum, default_value = std::env::consts::ARCH, hide_default_value = true)]
    target: Target,
    /// Cargo profile of the build
    #[arg(long, value_name = "NAME", default_value = "dist")]
    profile: String,
    /// Pack this program instead of building one. A relative path starts at the top of the repository
    #[arg(long, value_name = "PATH", conflicts_with = "profile")]
    binary: Option<PathBuf>,
    /// Only print the licence notices of the dependencies
    #[arg(long, conflicts_with_all = ["profile", "binary"])]
    notices: bool,
}

pub(crate) fn run(options: &Options) -> bool {
    make(options).inspect_err(|error| eprintln!("error: {error}")).is_ok()
}

fn make(options: &Options) -> Result<()> {
    let target = options.target;
    let notices = notices::render(target)?;
    if options.notices {
        return Ok(std::io::stdout().write_all(notices.as_bytes())?);
    }
    // Before the build, which takes long.
    target.check_machine()?;
    let tools = Tools::install()?;
    let path = match &options.binary {
        Some(path) => path.clone(),
        None => program::build(&tools, target, &options.profile)?,
    };
    let program = Program::inspect(&path, target)?;
    let output = Path::new(OUTPUT).join(target.triple());
    packages::make(&tools, &program, &notices, &output)?;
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
