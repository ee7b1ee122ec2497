//! [`TargetMachine`]: a target platform for packages, with its names in Python and npm.
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// The names of each CPU architecture, as `(OCI name, npm name, names in Python wheel tags)`. The first wheel name is also the machine name
/// that Linux reports.
const ARCHITECTURES: [(&str, &str, &[&str]); 8] = [
    ("amd64", "x64", &["x86_64", "amd64", "universal2", "universal", "intel"]),
    ("arm64", "arm64", &["aarch64", "arm64", "universal2"]),
    ("386", "ia32", &["i686", "i386", "win32"]),
    ("arm", "arm", &["armv7l", "armv6l"]),
    ("ppc64le", "ppc64", &["ppc64le"]),
    ("s390x", "s390x", &["s390x"]),
    ("riscv64", "riscv64", &["riscv64"]),
    ("loong64", "loong64", &["loongarch64"]),
];

/// A target environment for installing packages. The default value matches every environment.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct TargetMachine {
    /// The operating system: `linux`, `darwin`, `windows` or `freebsd`. An empty string matches every system and architecture.
    os: String,
    architecture: String,
    /// The C library, `glibc` or `musl`. `None` matches both.
    libc: Option<String>,
    pub(crate) python: Option<PythonVersion>,
}

/// A minor version of CPython 3.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct PythonVersion {
    pub(crate) minor: u8,
    is_free_threaded: bool,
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

impl PythonVersion {
    fn supports_tags(self, interpreter: &str, abi: &str) -> bool {
        let minor = |prefix| interpreter.strip_prefix(prefix)?.parse::<u8>().ok();
        let meets_minimum = |prefix| minor(prefix).is_some_and(|min_minor| min_minor <= self.minor);
        let is_same_version = minor("cp3") == Some(self.minor);
        match abi {
            "none" => interpreter == "py3" || meets_minimum("py3") || is_same_version,
            _ if abi.ends_with('t') != self.is_free_threaded => false,
            "abi3" | "abi3t" => meets_minimum("cp3"),
            _ => is_same_version,
        }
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
        let architectures = ARCHITECTURES.map(|(name, ..)| name);
        let is_known = matches!(os, "linux" | "darwin" | "windows" | "freebsd")
            && architectures.contains(&architecture);
        if !is_known && !os.is_empty() {
            return Err(format!(
                "{os}/{architecture} is no platform of packages; write all, or linux, darwin, windows or freebsd with one of: {}",
                architectures.join(", ")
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

    /// Expands a Linux machine with an unspecified C library into a glibc and a musl variant. Any other machine is returned unchanged.
    pub(crate) fn with_each_libc(&self) -> Vec<Self> {
        if self.os != "linux" || self.libc.is_some() {
            return vec![self.clone()];
        }
        ["glibc", "musl"].map(|libc| Self { libc: Some(libc.into()), ..self.clone() }).into()
    }

    /// For a musl machine, returns the `--platform` value of its glibc equivalent, such as `linux/amd64/glibc`. Otherwise returns `None`.
    pub(crate) fn glibc_platform(&self) -> Option<String> {
        (self.libc.as_deref() == Some("musl"))
            .then(|| format!("{}/{}/glibc", self.os, self.architecture))
    }

    /// Returns the value of a Python environment marker variable such as `sys_platform`. Returns `None` for version variables and for
    /// values that this machine description does not determine.
    pub(crate) fn marker_variable(&self, name: &str) -> Option<&'static str> {
        Some(match (name, &*self.os) {
            ("implementation_name", _) if self.python.is_some() => "cpython",
            ("platform_python_implementation", _) if self.python.is_some() => "CPython",
            (_, "") => return None,
            ("os_name", "windows") => "nt",
            ("os_name", _) => "posix",
            ("sys_platform", "linux") => "linux",
            ("sys_platform", "darwin") => "darwin",
            ("sys_platform", "windows") => "win32",
            ("platform_system", "linux") => "Linux",
            ("platform_system", "darwin") => "Darwin",
            ("platform_system", "windows") => "Windows",
            ("platform_machine", os) => match (os, &*self.architecture) {
                ("windows", "amd64") => "AMD64",
                ("darwin", "arm64") => "arm64",
                ("windows" | "freebsd", _) | (_, "arm" | "386") => return None,
                _ => self.architecture_names()?.1.first()?,
            },
            _ => return None,
        })
    }

    /// Whether `file` is the file name of a wheel that this machine can install.
    pub(crate) fn supports_wheel(&self, file: &str) -> bool {
        let mut tags = file.strip_suffix(".whl").unwrap_or_default().rsplit('-');
        let (Some(platforms), Some(abis), Some(interpreters)) =
            (tags.next(), tags.next(), tags.next())
        else {
            return false;
        };
        let supports_python = |python: PythonVersion| {
            interpreters.split('.').any(|interpreter| {
                abis.split('.').any(|abi| python.supports_tags(interpreter, abi))
            })
        };
        platforms.split('.').any(|tag| self.has_tag(tag)) && self.python.is_none_or(supports_python)
    }

    /// Whether npm would install a package with these `os`, `cpu` and `libc` fields on this machine. Each is a space-separated list in
    /// which `!` excludes a value.
    pub(crate) fn supports_npm_package(&self, os: &str, cpu: &str, libc: &str) -> bool {
        let allows = |list: &str, value: &str| {
            let words = || list.split_whitespace();
            !words().any(|word| word.strip_prefix('!') == Some(value))
                && (words().any(|word| word == value || word == "any")
                    || words().all(|word| word.starts_with('!')))
        };
        self.architecture_names().is_none_or(|(machine_cpu, _)| {
            allows(os, if self.os == "windows" { "win32" } else { &self.os })
                && allows(cpu, machine_cpu)
                && self.libc.as_ref().is_none_or(|machine_libc| allows(libc, machine_libc))
        })
    }

    fn has_tag(&self, tag: &str) -> bool {
        let Some((_, suffixes)) = self.architecture_names().filter(|_| tag != "any") else {
            return true;
        };
        let prefixes: &[&str] = match (&*self.os, self.libc.as_deref()) {
            ("linux", None) => &["linux", "manylinux", "musllinux"],
            ("linux", Some("musl")) => &["linux", "musllinux"],
            ("linux", _) => &["linux", "manylinux"],
            ("darwin", _) => &["macosx"],
            ("windows", _) => &["win"],
            _ => &["freebsd"],
        };
        prefixes.iter().any(|prefix| tag.starts_with(prefix))
            && suffixes.iter().any(|suffix| tag.ends_with(suffix))
    }

    fn architecture_names(&self) -> Option<(&'static str, &'static [&'static str])> {
        let row = ARCHITECTURES.into_iter().find(|(name, ..)| *name == self.architecture);
        row.map(|(_, npm_name, wheel_names)| (npm_name, wheel_names))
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
