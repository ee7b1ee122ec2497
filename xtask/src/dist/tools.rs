//! Installs and runs the programs that build and pack.
use std::env;
use std::ffi::OsString;
use std::path::PathBuf;
use std::process::{Command, Stdio};

pub(super) type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

/// A virtual environment of Python. cargo-deb goes into its `bin` too.
const PLACE: &str = "target/dist-tools";
/// The tools that pip installs. Their versions are exact, because zig compiles and links a part of the released program.
const FROM_PYPI: [&str; 3] = ["cargo-zigbuild==0.24.0", "ziglang==0.15.2", "wheel==0.45.1"];

/// The installed tools.
pub(super) struct Tools {
    search_path: OsString,
}

impl Tools {
    /// Finds the tools in their directory first, and then on the `PATH`.
    pub(super) fn new() -> Result<Self> {
        let installed = std::path::absolute(PLACE)?.join("bin");
        let others = env::var_os("PATH").unwrap_or_default();
        let search_path =
            env::join_paths([installed].into_iter().chain(env::split_paths(&others)))?;
        Ok(Self { search_path })
    }

    /// Installs cargo-deb if it is missing.
    pub(super) fn install_cargo_deb(&self) -> Result<()> {
        if output(self.command("cargo-deb").arg("--version")).is_err() {
            println!("installing cargo-deb in {PLACE} by cargo");
            run(self.command("cargo").args([
                "install",
                "--locked",
                "--root",
                PLACE,
                "cargo-deb@^3",
            ]))?;
        }
        Ok(())
    }

    /// A command that finds the tools.
    pub(super) fn command(&self, program: &str) -> Command {
        let mut command = crate::build_command(program);
        command.env("PATH", &self.search_path);
        command
    }
}

/// Installs zig, cargo-zigbuild and wheel, and returns the directory of their programs.
pub(crate) fn install_from_pypi() -> Result<PathBuf> {
    require("pip3", "python3-pip")?;
    println!("installing {} in {PLACE} by pip3", FROM_PYPI.join(" "));
    // Without a pip of its own, because that would need the package python3-venv.
    run(Command::new("python3").args(["-m", "venv", "--without-pip", PLACE]))?;
    run(Command::new("pip3").args(["--python", PLACE, "install", "-q"]).args(FROM_PYPI))?;
    Ok(std::path::absolute(PLACE)?.join("bin"))
}

/// Fails if a program of the system is missing.
pub(super) fn require(program: &str, package: &str) -> Result<()> {
    match output(Command::new(program).arg("--version")) {
        Ok(_) => Ok(()),
        Err(error) => Err(format!("{error}; on Debian, install {package}").into()),
    }
}

pub(super) fn run(command: &mut Command) -> Result<()> {
    output(command.stdout(Stdio::inherit())).map(drop)
}

/// Runs a command, and returns its standard output.
pub(super) fn output(command: &mut Command) -> Result<String> {
    let ended = command.stderr(Stdio::inherit()).output();
    let program = command.get_program().display();
    let ended = ended.map_err(|error| format!("{program} did not start: {error}"))?;
    if !ended.status.success() {
        return Err(format!("{program} failed ({})", ended.status).into());
    }
    Ok(String::from_utf8(ended.stdout)?)
}
