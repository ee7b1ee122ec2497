//! [`TargetMachine`]: a target platform for packages.
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// The OCI names of the CPU architectures for which packages are built.
const ARCHITECTURES: [&str; 8] =
    ["amd64", "arm64", "386", "arm", "ppc64le", "s390x", "riscv64", "loong64"];

/// A target environment for installing packages. The default value matches every environment.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct TargetMachine {
    /// The operating system: `linux`, `darwin`, `windows` or `freebsd`. An empty string matches every system and architecture.
    pub(crate) os: String,
    pub(crate) architecture: String,
    /// The C library, `glibc` or `musl`. `None` matches both.
    pub(crate) libc: Option<String>,
    pub(crate) python: Option<PythonVersion>,
}

/// A minor version of CPython 3.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct PythonVersion {
    pub(crate) minor: u8,
    pub(crate) is_free_threaded: bool,
}

impl FromStr for PythonVersion {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let numbers = text.trim().trim_end_matches('t');
        let minor =
            numbers.strip_prefix("3.").and_then(|rest| rest.split('.').next()?.parse().ok());
        let minor =
            minor.ok_or("write a version such as 3.12, or 3.13t for a free-threaded build")?;
        Ok(Self { minor, is_free_threaded: numbers != text.trim() })
    }
}

impl TargetMachine {
    /// Creates a target machine from OCI platform names such as `linux` and `amd64`. An empty `os` matches all platforms.
    ///
    /// # Errors
    /// No packages are built for this system or architecture.
    pub fn new(
        os: &str,
        architecture: &str,
        libc: Option<&str>,
        python: Option<PythonVersion>,
    ) -> Result<Self, String> {
        let os = if os == "macos" { "darwin" } else { os };

        let is_known = matches!(os, "linux" | "darwin" | "windows" | "freebsd")
            && ARCHITECTURES.contains(&architecture);
        if !is_known && !os.is_empty() {
            return Err(format!(
                "{os}/{architecture} is no platform of packages; write all, or linux, darwin, windows or freebsd with one of: {}",
                ARCHITECTURES.join(", ")
            ));
        }
        Ok(Self {
            os: os.into(),
            architecture: architecture.into(),
            libc: libc.map(Into::into),
            python,
        })
    }

    pub(crate) fn is_any_platform(&self) -> bool {
        self.os.is_empty()
    }
}

impl fmt::Display for TargetMachine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.libc {
            _ if self.is_any_platform() => f.write_str("any platform")?,
            Some(libc) => write!(f, "{}/{}/{libc}", self.os, self.architecture)?,
            None => write!(f, "{}/{}", self.os, self.architecture)?,
        }
        let Some(PythonVersion { minor, is_free_threaded }) = self.python else { return Ok(()) };
        write!(f, " with Python 3.{minor}{}", if is_free_threaded { "t" } else { "" })
    }
}
