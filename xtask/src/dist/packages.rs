//! Lays out the files of each package. tar, wheel and cargo-deb pack them.
use std::fs;
use std::path::Path;

use super::files::{GENERATED, LICENSES, NOTICES, STAGE, VERSION, copy, copy_licenses, empty, tar};
use super::program::{OLD_GLIBC_MINOR, Program};
use super::tools::{self, Result, Tools, run};

/// Each shell with the path of its completions below `share`.
const COMPLETIONS: [(&str, &str); 3] = [
    ("bash", "bash-completion/completions/straightway"),
    ("fish", "fish/vendor_completions.d/straightway.fish"),
    ("zsh", "zsh/site-functions/_straightway"),
];
/// The documents in the archive. They keep their paths, so that the links between them work.
const DOCUMENTS: [&str; 9] = [
    "README.md",
    "CHANGELOG.md",
    "SECURITY.md",
    "docs",
    "packaging/README.md",
    "packaging/helm",
    "packaging/read-backtrace",
    "packaging/straightway.toml",
    "packaging/systemd",
];

/// Writes the three packages into `output`.
pub(super) fn make(tools: &Tools, program: &Program, output: &Path) -> Result<()> {
    generate_help(program)?;
    archive(program, output)?;
    wheel(tools, program, output)?;
    debian(tools, program, output)
}

/// Has the program write its manual pages and completions.
fn generate_help(program: &Program) -> Result<()> {
    let pages = Path::new(GENERATED).join("man");
    empty(&pages)?;
    run(program.command().arg("man").arg(pages))?;
    for (shell, _) in COMPLETIONS {
        let script = tools::output(program.command().args(["completions", shell]))?;
        fs::write(Path::new(GENERATED).join(shell), script)?;
    }
    Ok(())
}

fn copy_help(share: &Path) -> Result<()> {
    copy(Path::new(GENERATED).join("man"), &share.join("man/man1"))?;
    for (shell, path) in COMPLETIONS {
        copy(Path::new(GENERATED).join(shell), &share.join(path))?;
    }
    Ok(())
}

/// Packs the archive. It has the layout of a prefix such as `/usr/local`, so unpacking it there installs it.
fn archive(program: &Program, output: &Path) -> Result<()> {
    let name = program.target.file_stem();
    let top = Path::new(STAGE).join(&name);
    copy(&program.path, &top.join("bin/straightway"))?;
    copy_help(&top.join("share"))?;
    let documents = top.join("share/doc/straightway");
    copy_licenses(&documents)?;
    for path in DOCUMENTS {
        copy(path, &documents.join(path))?;
    }
    run(tar().arg("-czf").arg(output.join(format!("{name}.tar.gz"))).args(["-C", STAGE, &name]))
}

/// Packs the wheel, which has no Python code. Installers put the files of `scripts` on the `PATH`.
fn wheel(tools: &Tools, program: &Program, output: &Path) -> Result<()> {
    let top = Path::new(STAGE).join("wheel");
    // A hyphen separates the parts of a wheel's name, so 1.0.0-rc.1 becomes 1.0.0rc.1.
    let version = VERSION.replace('-', "");
    let data = top.join(format!("straightway-{version}.data"));
    copy(&program.path, &data.join("scripts/straightway"))?;
    copy_help(&data.join("data/share"))?;
    let info = top.join(format!("straightway-{version}.dist-info"));
    copy_licenses(&info.join("licenses"))?;
    let metadata = format!(
        "Metadata-Version: 2.4\nName: straightway\nVersion: {version}\nSummary: An HTTP cache for large objects\n\
         License-Expression: {}\n{}License-File: {NOTICES}\nDescription-Content-Type: text/markdown\n\n{}",
        env!("CARGO_PKG_LICENSE"),
        LICENSES.map(|name| format!("License-File: {name}\n")).concat(),
        fs::read_to_string("README.md")?,
    );
    fs::write(info.join("METADATA"), metadata)?;
    let tags = wheel_tags(program.glibc_minor, program.target.architecture());
    let head = "Wheel-Version: 1.0\nGenerator: xtask\nRoot-Is-Purelib: false";
    fs::write(info.join("WHEEL"), format!("{head}\n{tags}"))?;
    run(tools.command("wheel").args(["pack", "--dest-dir"]).arg(output).arg(top))
}

fn wheel_tags(glibc_minor: u32, architecture: &str) -> String {
    let line = |platform: &str| format!("Tag: py3-none-{platform}_{architecture}\n");
    match glibc_minor {
        // pip before 20.3 knows only the second name.
        ..=17 => ["manylinux_2_17", "manylinux2014"].map(line).concat(),
        minor => line(&format!("manylinux_2_{minor}")),
    }
}

fn debian(tools: &Tools, program: &Program, output: &Path) -> Result<()> {
    let triple = program.target.triple();
    // cargo-deb takes the program from a target directory. Its own one keeps cargo's files unchanged.
    let top = std::path::absolute(STAGE)?.join("debian");
    copy(&program.path, &top.join(&triple).join("release/straightway"))?;
    let mut command = tools.command("cargo-deb");
    command.args(["--no-build", "--no-strip", "--package", "straightway", "--target", &triple]);
    if program.glibc_minor <= OLD_GLIBC_MINOR {
        command.args(["--variant", "old-glibc"]);
    }
    run(command.env("CARGO_TARGET_DIR", top).arg("--output").arg(output))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wheel_promises_no_older_glibc_than_its_program_needs() {
        assert_eq!(wheel_tags(34, "x86_64"), "Tag: py3-none-manylinux_2_34_x86_64\n");
        assert_eq!(
            wheel_tags(17, "aarch64"),
            "Tag: py3-none-manylinux_2_17_aarch64\nTag: py3-none-manylinux2014_aarch64\n"
        );
    }

    #[test]
    fn the_packed_documents_exist() {
        let top = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
        for path in LICENSES.into_iter().chain(DOCUMENTS) {
            assert!(top.join(path).exists(), "{path}");
        }
    }
}
