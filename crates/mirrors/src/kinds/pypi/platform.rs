//! Python's names for a target machine, in environment markers and in the tags of wheels.
use crate::preset::locks::machine::{PythonVersion, TargetMachine};

/// Each CPU architecture with its names in wheel tags. The first is also the machine name that Linux reports.
const ARCHITECTURES: [(&str, &[&str]); 8] = [
    ("amd64", &["x86_64", "amd64", "universal2", "universal", "intel"]),
    ("arm64", &["aarch64", "arm64", "universal2"]),
    ("386", &["i686", "i386", "win32"]),
    ("arm", &["armv7l", "armv6l"]),
    ("ppc64le", &["ppc64le"]),
    ("s390x", &["s390x"]),
    ("riscv64", &["riscv64"]),
    ("loong64", &["loongarch64"]),
];

/// Expands a Linux machine with an unspecified C library into a glibc and a musl variant. Any other machine is returned unchanged.
pub(super) fn with_each_libc(machine: &TargetMachine) -> Vec<TargetMachine> {
    if machine.os != "linux" || machine.libc.is_some() {
        return vec![machine.clone()];
    }
    ["glibc", "musl"]
        .map(|libc| TargetMachine { libc: Some(libc.into()), ..machine.clone() })
        .into()
}

/// For a musl machine, returns the `--platform` value of its glibc equivalent, such as `linux/amd64/glibc`. Otherwise returns `None`.
pub(super) fn glibc_platform(machine: &TargetMachine) -> Option<String> {
    (machine.libc.as_deref() == Some("musl"))
        .then(|| format!("{}/{}/glibc", machine.os, machine.architecture))
}

/// Returns the value of a Python environment marker variable such as `sys_platform`. Returns `None` for version variables and for
/// values that this machine description does not determine.
pub(super) fn marker_variable(machine: &TargetMachine, name: &str) -> Option<&'static str> {
    Some(match (name, &*machine.os) {
        ("implementation_name", _) if machine.python.is_some() => "cpython",
        ("platform_python_implementation", _) if machine.python.is_some() => "CPython",
        (_, "") => return None,
        ("os_name", "windows") => "nt",
        ("os_name", _) => "posix",
        ("sys_platform", "linux") => "linux",
        ("sys_platform", "darwin") => "darwin",
        ("sys_platform", "windows") => "win32",
        ("platform_system", "linux") => "Linux",
        ("platform_system", "darwin") => "Darwin",
        ("platform_system", "windows") => "Windows",
        ("platform_machine", os) => match (os, &*machine.architecture) {
            ("windows", "amd64") => "AMD64",
            ("darwin", "arm64") => "arm64",
            ("windows" | "freebsd", _) | (_, "arm" | "386") => return None,
            _ => architecture_names(machine)?.first()?,
        },
        _ => return None,
    })
}

/// Whether `file` is the file name of a wheel that this machine can install.
pub(super) fn supports_wheel(machine: &TargetMachine, file: &str) -> bool {
    let mut tags = file.strip_suffix(".whl").unwrap_or_default().rsplit('-');
    let (Some(platforms), Some(abis), Some(interpreters)) = (tags.next(), tags.next(), tags.next())
    else {
        return false;
    };
    let supports_python = |python: PythonVersion| {
        interpreters
            .split('.')
            .any(|interpreter| abis.split('.').any(|abi| supports_tags(python, interpreter, abi)))
    };
    platforms.split('.').any(|tag| has_tag(machine, tag))
        && machine.python.is_none_or(supports_python)
}

fn has_tag(machine: &TargetMachine, tag: &str) -> bool {
    let Some(suffixes) = architecture_names(machine).filter(|_| tag != "any") else {
        return true;
    };
    let prefixes: &[&str] = match (&*machine.os, machine.libc.as_deref()) {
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

fn supports_tags(python: PythonVersion, interpreter: &str, abi: &str) -> bool {
    let minor = |prefix| interpreter.strip_prefix(prefix)?.parse::<u8>().ok();
    let meets_minimum = |prefix| minor(prefix).is_some_and(|min_minor| min_minor <= python.minor);
    let is_same_version = minor("cp3") == Some(python.minor);
    match abi {
        "none" => interpreter == "py3" || meets_minimum("py3") || is_same_version,
        _ if abi.ends_with('t') != python.is_free_threaded => false,
        "abi3" | "abi3t" => meets_minimum("cp3"),
        _ => is_same_version,
    }
}

/// The OCI name of an architecture that a system reports as `cpu`.
pub(super) fn architecture_called(cpu: &str) -> Option<&'static str> {
    let is_called = |names: &[&str]| names.iter().any(|name| name.eq_ignore_ascii_case(cpu));
    ARCHITECTURES.iter().find(|(_, names)| is_called(names)).map(|(architecture, _)| *architecture)
}

fn architecture_names(machine: &TargetMachine) -> Option<&'static [&'static str]> {
    let mut architectures = ARCHITECTURES.iter();
    architectures.find(|(name, _)| *name == machine.architecture).map(|(_, names)| *names)
}
