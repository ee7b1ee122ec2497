//! The files and directories that the packages and the image share.
use std::fs;
use std::path::Path;
use std::process::Command;

use super::tools::{Result, run};

pub(super) const VERSION: &str = env!("CARGO_PKG_VERSION");
/// The folder that holds the files until they are packed.
pub(super) const STAGE: &str = "target/dist-stage";
/// Where the Debian assets in the program's manifest expect the manual pages, the completions and the notices.
pub(super) const GENERATED: &str = "target/package";
pub(super) const LICENSES: [&str; 2] = ["LICENSE-APACHE", "LICENSE-MIT"];
/// The file with the licence notices of the dependencies.
pub(super) const NOTICES: &str = "THIRD-PARTY-NOTICES";

pub(super) fn copy_licenses(directory: &Path) -> Result<()> {
    LICENSES.iter().try_for_each(|name| copy(name, &directory.join(name)))?;
    copy(Path::new(GENERATED).join(NOTICES), &directory.join(NOTICES))
}

/// Creates a directory, or deletes its content.
pub(super) fn empty(directory: &Path) -> Result<()> {
    let removed = if directory.exists() { fs::remove_dir_all(directory) } else { Ok(()) };
    let made = removed.and_then(|()| fs::create_dir_all(directory));
    made.map_err(|error| format!("{} cannot be emptied: {error}", directory.display()).into())
}

/// Copies a file or a directory to a path that does not exist yet.
pub(super) fn copy(from: impl AsRef<Path>, to: &Path) -> Result<()> {
    to.parent().map(fs::create_dir_all).transpose()?;
    run(Command::new("cp").arg("-RL").arg(from.as_ref()).arg(to))
}

/// A tar command that packs files as those of root.
pub(super) fn tar() -> Command {
    let mut tar = Command::new("tar");
    // Unpacked by root, the files would otherwise get the user and the umask of the build.
    tar.args(["--owner=0", "--group=0", "--numeric-owner", "--mode=u=rwX,go=rX", "--sort=name"]);
    tar
}
