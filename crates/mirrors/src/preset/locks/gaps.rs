//! Warnings about target machines for which a package has no compatible wheel. Shared by `warm` and `export`.
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of package names in each list of a warning.
const MAX_NAMES_IN_WARNING: usize = 20;

/// A Python package that has no compatible wheel for some target machines.
pub struct WheelGap {
    pub(crate) package: String,
    pub(crate) machines: String,
    pub(crate) has_source: bool,
    /// If only musl wheels are missing, the `--platform` values that exclude musl, such as `linux/amd64/glibc`. The warning suggests them.
    /// `None` if other wheels are missing too, or if the user asked for musl explicitly.
    pub(crate) glibc_platforms: Option<Vec<String>>,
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
