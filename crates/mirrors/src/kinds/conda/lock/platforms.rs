//! conda's names for platforms, which are also the names of a channel's subdirs.
use std::collections::BTreeSet;

use crate::preset::locks::machine::TargetMachine;
use crate::preset::locks::package::ParsedLockFile;

const SYSTEMS: [&str; 7] = ["linux", "osx", "win", "freebsd", "zos", "emscripten", "wasi"];

/// Whether a folder has the name of a subdir. The files of a channel with a `base_url` may lie in any folder.
pub(super) fn is_subdir(folder: &str) -> bool {
    folder == "noarch" || folder.split_once('-').is_some_and(|(os, _)| SYSTEMS.contains(&os))
}

/// Whether one of `machines` installs the packages of `subdir`.
pub(super) fn is_needed(subdir: &str, machines: &[TargetMachine]) -> bool {
    subdir == "noarch" || machines.iter().any(|machine| is_platform_of(subdir, machine))
}

fn is_platform_of(subdir: &str, machine: &TargetMachine) -> bool {
    let platform = subdir.split_once('-').map(|(os, architecture)| {
        let os = match os {
            "osx" => "darwin",
            "win" => "windows",
            _ => os,
        };
        let architecture = match architecture {
            "64" => "amd64",
            "32" => "386",
            "aarch64" => "arm64",
            "armv6l" | "armv7l" => "arm",
            "loongarch64" => "loong64",
            _ => architecture,
        };
        (os, architecture)
    });
    machine.is_any_platform() || platform == Some((&machine.os, &machine.architecture))
}

/// Warns about each machine for which the lock was not solved. Fails if that leaves no machine, because `noarch` alone installs nowhere.
pub(super) fn check_machines(
    lock: &mut ParsedLockFile,
    subdirs: &BTreeSet<&str>,
    machines: &[TargetMachine],
) -> Result<(), String> {
    if subdirs.is_empty() || subdirs.contains("noarch") {
        return Ok(());
    }
    let is_missing =
        |machine: &&TargetMachine| !subdirs.iter().any(|subdir| is_platform_of(subdir, machine));
    let missing: Vec<_> = machines.iter().filter(is_missing).map(ToString::to_string).collect();
    if missing.is_empty() {
        return Ok(());
    }
    let locked = subdirs.iter().copied().collect::<Vec<_>>().join(", ").escape_debug().to_string();
    let message = format!(
        "the lock has no conda packages for {}, only for {locked:.200}; add the platform to the project and make the lock again, or choose another with --platform",
        missing.join(" or "),
    );
    if missing.len() == machines.len() { Err(message) } else { lock.warn(message) }
}
