//! Warnings about target machines for which a package has no compatible wheel. Shared by `warm` and `export`.
use std::collections::{BTreeMap, BTreeSet};

use super::machine::TargetMachine;
use super::package::LockedPackage;

/// Maximum number of package names in each list of a warning.
const MAX_NAMES_IN_WARNING: usize = 20;

/// A Python package that has no compatible wheel for some target machines.
pub struct WheelGap {
    package: String,
    machines: String,
    has_source: bool,
    /// If only musl wheels are missing, the `--platform` values that exclude musl, such as `linux/amd64/glibc`. The warning suggests them.
    /// `None` if other wheels are missing too, or if the user asked for musl explicitly.
    glibc_platforms: Option<Vec<String>>,
}

impl LockedPackage {
    /// Finds the target machines that have no compatible wheel among `files`. Returns `None` if all have a wheel, or if this is not a
    /// Python package.
    pub fn find_wheel_gap(&self, files: &[&str]) -> Option<WheelGap> {
        if !self.is_python() {
            return None;
        }
        let lacks_wheel =
            |machine: &TargetMachine| !files.iter().any(|name| machine.supports_wheel(name));
        let mut without_wheel = Vec::new();
        for machine in &self.machines {
            if lacks_wheel(machine) {
                without_wheel.push(machine.clone());
            } else {
                without_wheel.extend(machine.with_each_libc().into_iter().filter(lacks_wheel));
            }
        }
        let has_source = !self.files_for(without_wheel.first()?, files.iter().copied()).is_empty();
        let machines =
            without_wheel.iter().map(TargetMachine::to_string).collect::<Vec<_>>().join(", ");
        let glibc_platforms = without_wheel
            .iter()
            .map(|machine| machine.glibc_platform().filter(|_| !self.machines.contains(machine)))
            .collect();
        Some(WheelGap { package: self.name.to_string(), machines, has_source, glibc_platforms })
    }
}

impl WheelGap {
    /// Formats one warning for each package with missing wheels. Packages that lack only musl wheels are common, so they share a single
    /// warning, unless `--platform` asks for musl.
    pub fn warnings(gaps: &[Self]) -> Vec<String> {
        let mut warnings = Vec::new();
        let mut musl_gaps = BTreeMap::<_, BTreeSet<_>>::new();
        let mut platforms = BTreeSet::new();
        for Self { package, machines, has_source, glibc_platforms } in gaps {
            if let Some(glibc) = glibc_platforms {
                musl_gaps.entry((*has_source, machines)).or_default().insert(package.as_str());
                platforms.extend(glibc.iter().map(String::as_str));
            } else {
                let advice = if *has_source {
                    "also warm the packages that its build needs"
                } else {
                    "if it is not installed there, name only the other platforms with --platform"
                };
                warnings.push(format!(
                    "{}; {advice}",
                    describe_gap(&[package.as_str()], *has_source, machines)
                ));
            }
        }
        let clauses: Vec<_> = musl_gaps
            .into_iter()
            .map(|((has_source, machines), packages)| {
                describe_gap(&Vec::from_iter(packages), has_source, machines)
            })
            .collect();
        if !clauses.is_empty() {
            warnings.push(format!(
                "{}; if no machine has musl, as Alpine does, give --platform {}",
                clauses.join("; "),
                Vec::from_iter(platforms).join(",")
            ));
        }
        warnings
    }
}

fn describe_gap(packages: &[&str], has_source: bool, machines: &str) -> String {
    let verb = match (packages, has_source) {
        ([_], true) => "is built from source on",
        ([_], false) => "has no file for",
        (_, true) => "are built from source on",
        (_, false) => "have no file for",
    };
    let (listed_packages, others) = packages.split_at(packages.len().min(MAX_NAMES_IN_WARNING));
    let suffix = (!others.is_empty()).then(|| format!(" and {} more", others.len()));
    format!("{}{} {verb} {machines}", listed_packages.join(", "), suffix.unwrap_or_default())
}
