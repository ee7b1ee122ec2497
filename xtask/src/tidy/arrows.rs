//! Which crate may depend on which: arrows point down only, so that a lower crate can be used and tested alone.
use std::path::Path;
use std::process::Command;

use serde_json::Value;

/// The crate with the helpers for tests. Every other crate may depend on it, and it on none of them.
const TESTING: &str = "straightway-testing";
/// The workspace crates that each crate may depend on, including dev and build dependencies.
const ARROWS: &[(&str, &[&str])] = &[
    ("straightway-arrival", &[]),
    ("straightway-buffer", &[]),
    ("straightway-cache", &["straightway-buffer"]),
    ("straightway-cache-bench", &["straightway-cache"]),
    ("straightway-caching", &[]),
    ("straightway-codec", &["straightway-buffer"]),
    ("straightway-ledger", &["straightway-mirrors"]),
    ("straightway-mirrors", &[]),
    ("straightway-packet", &["straightway-buffer"]),
    ("straightway-s3", &[]),
    ("straightway-wire", &["straightway-buffer"]),
    (
        "straightway-cluster",
        &["straightway-arrival", "straightway-buffer", "straightway-packet", "straightway-wire"],
    ),
    (
        "straightway-proxy",
        &[
            "straightway-arrival",
            "straightway-buffer",
            "straightway-cache",
            "straightway-caching",
            "straightway-mirrors",
        ],
    ),
    (
        "straightway-artifacts",
        &[
            "straightway-buffer",
            "straightway-cache",
            "straightway-caching",
            "straightway-cluster",
            "straightway-ledger",
            "straightway-mirrors",
            "straightway-proxy",
        ],
    ),
    (TESTING, &[]),
    (
        "straightway",
        &[
            "straightway-arrival",
            "straightway-artifacts",
            "straightway-buffer",
            "straightway-cache",
            "straightway-caching",
            "straightway-cluster",
            "straightway-codec",
            "straightway-mirrors",
            "straightway-packet",
            "straightway-proxy",
            "straightway-s3",
            "straightway-wire",
        ],
    ),
];

pub(super) fn check(top: &Path) -> Vec<String> {
    match metadata(top) {
        Ok(metadata) => {
            let crates: Vec<_> = our_crates(&metadata).collect();
            wrong_arrows(&crates)
        }
        Err(error) => vec![format!("cargo metadata failed: {error}")],
    }
}

fn metadata(top: &Path) -> Result<Value, String> {
    let mut cargo = Command::new("cargo");
    cargo.current_dir(top).args(["metadata", "--no-deps", "--format-version", "1"]);
    let output = cargo.output().map_err(|error| error.to_string())?;
    if !output.status.success() {
        return Err(String::from_utf8_lossy(&output.stderr).trim().to_owned());
    }
    serde_json::from_slice(&output.stdout).map_err(|error| error.to_string())
}

/// The packages in `crates/`, each with the names of its dependencies.
fn our_crates(metadata: &Value) -> impl Iterator<Item = (&str, Vec<&str>)> {
    let packages = metadata["packages"].as_array().into_iter().flatten();
    let ours = packages.filter(|package| {
        let manifest = Path::new(package["manifest_path"].as_str().unwrap_or_default());
        manifest.parent().and_then(Path::parent).is_some_and(|folder| folder.ends_with("crates"))
    });
    ours.map(|package| {
        let dependencies = package["dependencies"].as_array().into_iter().flatten();
        let names = dependencies.filter_map(|dependency| dependency["name"].as_str());
        (package["name"].as_str().unwrap_or_default(), names.collect())
    })
}

fn wrong_arrows(crates: &[(&str, Vec<&str>)]) -> Vec<String> {
    let mut found = Vec::new();
    for (name, dependencies) in crates {
        let Some((_, allowed)) = ARROWS.iter().find(|(known, _)| known == name) else {
            found.push(format!(
                "{name} has no place among the crates; give it its row in xtask/src/tidy/arrows.rs"
            ));
            continue;
        };
        let ours = dependencies.iter().filter(|d| crates.iter().any(|(other, _)| other == *d));
        found.extend(ours.filter(|d| !allowed.contains(d) && **d != TESTING).map(|dependency| {
            format!("{name} depends on {dependency}; arrows point down only: move what it needs into a lower crate")
        }));
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_crates_are_found() {
        let top = Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the repository");
        let metadata = metadata(top).expect("of this repository");
        assert_eq!(our_crates(&metadata).count(), ARROWS.len());
    }

    #[test]
    fn only_arrows_that_point_down_pass() {
        let good = [
            ("straightway-buffer", vec!["bytes"]),
            ("straightway-cache", vec!["straightway-buffer"]),
            ("straightway", vec!["straightway-cache", "straightway-buffer"]),
        ];
        assert_eq!(wrong_arrows(&good), Vec::<String>::new());
        let mut upward = good.to_vec();
        upward[0].1.push("straightway-cache");
        upward[1].1.push("straightway");
        let found = wrong_arrows(&upward);
        assert_eq!(found.len(), 2, "{found:?}");
        assert!(found[0].starts_with("straightway-buffer depends on straightway-cache"));
        let found = wrong_arrows(&[("straightway-new", vec![])]);
        assert!(found[0].contains("no place"), "{found:?}");
    }
}
