//! The program that is packed: its build for an old glibc, and the system that it needs.
use std::env;
use std::path::{Path, PathBuf};
use std::process::Command;

use clap::ValueEnum;

use super::files::VERSION;
use super::tools::{Result, Tools, output, require, run};

/// glibc 2.17 is the oldest that Rust supports. The Debian variant `old-glibc` names it too.
pub(super) const OLD_GLIBC_MINOR: u32 = 17;

#[derive(Debug, Clone, Copy, ValueEnum)]
pub(super) enum DistTarget {
    #[value(name = "x86_64-unknown-linux-gnu", aliases = ["x86_64", "amd64"])]
    Amd64,
    #[value(name = "aarch64-unknown-linux-gnu", aliases = ["aarch64", "arm64"])]
    Arm64,
}

impl DistTarget {
    /// The name that Rust, QEMU and wheels use.
    pub(super) fn architecture(self) -> &'static str {
        match self {
            Self::Amd64 => "x86_64",
            Self::Arm64 => "aarch64",
        }
    }

    /// The name that Debian and container images use.
    pub(super) fn debian_architecture(self) -> &'static str {
        match self {
            Self::Amd64 => "amd64",
            Self::Arm64 => "arm64",
        }
    }

    /// The name of the archive, the image and the symbols, without the extension.
    pub(super) fn file_stem(self) -> String {
        format!("straightway-{VERSION}-{}", self.triple())
    }

    /// The objcopy for the target. Each one reads only programs of its architecture.
    pub(super) fn objcopy(self) -> String {
        match self.architecture() {
            env::consts::ARCH => "objcopy".to_owned(),
            other => format!("{other}-linux-gnu-objcopy"),
        }
    }

    pub(super) fn triple(self) -> String {
        format!("{}-unknown-linux-gnu", self.architecture())
    }

    /// Fails unless this machine can inspect, strip and run a program for the target.
    pub(super) fn check_machine(self) -> Result<()> {
        require("readelf", "binutils")?;
        let binutils = format!("binutils-{}-linux-gnu", self.architecture().replace('_', "-"));
        require(&self.objcopy(), &binutils)?;
        let Some((emulator, libraries)) = self.emulator() else { return Ok(()) };
        require(&emulator, "qemu-user")?;
        if libraries.join("lib").exists() {
            return Ok(());
        }
        let package = format!("libc6-{}-cross", self.debian_architecture());
        let place = libraries.display();
        Err(format!("{place} has no C library; install {package}, or set QEMU_LD_PREFIX").into())
    }

    /// QEMU and the root of the target's libraries, if this machine has another architecture.
    fn emulator(self) -> Option<(String, PathBuf)> {
        let name = self.architecture();
        let libraries = env::var_os("QEMU_LD_PREFIX")
            .unwrap_or_else(|| format!("/usr/{name}-linux-gnu").into());
        (name != env::consts::ARCH).then(|| (format!("qemu-{name}"), libraries.into()))
    }

    /// The name that readelf prints.
    fn machine(self) -> &'static str {
        match self {
            Self::Amd64 => "X86-64",
            Self::Arm64 => "AArch64",
        }
    }
}

/// Builds the program, and returns its path.
pub(super) fn build(tools: &Tools, target: DistTarget, profile: &str) -> Result<PathBuf> {
    let triple = target.triple();
    let top = PathBuf::from(env::var_os("CARGO_TARGET_DIR").unwrap_or_else(|| "target".into()));
    let mut command = tools.command("cargo-zigbuild");
    command.args(["zigbuild", "--locked", "--package", "straightway", "--profile", profile]);
    command.arg(format!("--target={triple}.2.{OLD_GLIBC_MINOR}"));
    run(command.arg("--target-dir").arg(&top))?;
    let directory = match profile {
        "dev" | "test" => "debug",
        "bench" => "release",
        other => other,
    };
    Ok(top.join(triple).join(directory).join("straightway"))
}

/// A built program of the workspace's version.
pub(super) struct Program {
    pub(super) path: PathBuf,
    pub(super) target: DistTarget,
    /// The minor version of glibc that the program needs. It is read from the file, so that no package promises an older system.
    pub(super) glibc_minor: u32,
}

impl Program {
    pub(super) fn inspect(path: &Path, target: DistTarget) -> Result<Self> {
        let mut readelf = Command::new("readelf");
        readelf.env("LC_ALL", "C").args(["--file-header", "--version-info"]);
        let shown = path.display();
        let glibc_minor = needed_glibc(&output(readelf.arg(path))?, target).ok_or_else(|| {
            format!("{shown} is not built for {}; check --target", target.triple())
        })?;
        let program = Self { path: std::path::absolute(path)?, target, glibc_minor };
        let expected = concat!("straightway ", env!("CARGO_PKG_VERSION"));
        if !output(program.command().arg("--version"))?.starts_with(&format!("{expected} (")) {
            return Err(format!("{shown} is not {expected}; build it from this checkout").into());
        }
        Ok(program)
    }

    /// A command that runs the program, under QEMU if necessary.
    pub(super) fn command(&self) -> Command {
        let Some((emulator, libraries)) = self.target.emulator() else {
            return Command::new(&self.path);
        };
        let mut command = Command::new(emulator);
        command.arg("-L").arg(libraries).arg(&self.path);
        command
    }
}

/// The newest minor version of glibc in the output of readelf. `None` for a program of another architecture or C library.
fn needed_glibc(readelf: &str, target: DistTarget) -> Option<u32> {
    readelf.lines().find(|line| line.contains("Machine:") && line.ends_with(target.machine()))?;
    let versions = readelf.split_whitespace().filter_map(|word| word.strip_prefix("GLIBC_2."));
    versions.filter_map(|version| version.split('.').next()?.parse().ok()).max()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_symbol_version_decides_which_glibc_is_needed() {
        let head = "  Machine:   Advanced Micro Devices X86-64\n";
        let line = |name| format!("  0x0010:   Name: {name}  Flags: none  Version: 40\n");
        let needs = ["GLIBC_2.2.5", "GLIBC_2.17", "GLIBC_2.9", "GCC_4.20"].map(line).concat();
        assert_eq!(needed_glibc(&format!("{head}{needs}"), DistTarget::Amd64), Some(17));
        assert_eq!(needed_glibc(&format!("{head}{needs}"), DistTarget::Arm64), None);
        assert_eq!(needed_glibc(head, DistTarget::Amd64), None);
    }

    #[test]
    fn the_debian_package_asks_for_the_glibc_of_the_build() {
        let manifest = include_str!("../../../crates/straightway/Cargo.toml");
        assert!(manifest.contains(&format!("libc6 (>= 2.{OLD_GLIBC_MINOR})")));
    }
}
