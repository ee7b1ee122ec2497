//! Finds the version that `go get` would take for a module's name, a prefix such as `v1.2`, a branch or a commit.
use std::borrow::Cow;
use std::ops::RangeInclusive;

use serde::Deserialize;

use super::paths::{file_path, folder_of, latest_path};
use super::versions::{self, is_exact, is_pseudo, rank};
use crate::preset::{ArtifactName, ReadDocuments};

/// Why there is no version yet.
pub(super) enum Unresolved {
    /// The document at this path must be read first.
    Needs(String),
    /// The document at this path names no exact version.
    Malformed(String),
}

#[derive(Deserialize)]
struct Info {
    #[serde(rename = "Version")]
    version: String,
}

pub(super) fn resolve(
    name: &ArtifactName,
    documents: &ReadDocuments,
) -> Result<String, Unresolved> {
    let module = &name.repository;
    let (prefix, info_path) = match name.version.as_deref() {
        Some(version) if is_exact(version) => return Ok(version.to_owned()),
        None | Some("latest") => (Some(String::new()), latest_path(module)),
        Some(query) => {
            let is_prefix = [".0", ".0.0"].iter().any(|rest| is_release(&format!("{query}{rest}")));
            (is_prefix.then(|| format!("{query}.")), file_path(module, query, "info"))
        }
    };
    // The list comes first, because a proxy need not answer for `@latest` or a prefix.
    if let Some(prefix) = prefix
        && let Some(version) = best_listed(module, &prefix, documents)?
    {
        return Ok(version);
    }
    match serde_json::from_str(&read(documents, &info_path)?) {
        Ok(Info { version }) if is_exact(&version) => Ok(version),
        _ => Err(Unresolved::Malformed(info_path)),
    }
}

fn is_release(version: &str) -> bool {
    is_exact(version) && !version.contains(['-', '+'])
}

fn read<'a>(documents: &'a ReadDocuments, path: &str) -> Result<Cow<'a, str>, Unresolved> {
    let document = documents.get(path).ok_or_else(|| Unresolved::Needs(path.to_owned()))?;
    Ok(String::from_utf8_lossy(document))
}

/// Returns the highest tagged version that begins with `prefix`, except for those that the module's latest `go.mod` rules out.
fn best_listed(
    module: &str,
    prefix: &str,
    documents: &ReadDocuments,
) -> Result<Option<String>, Unresolved> {
    let list = read(documents, &(folder_of(module) + "list"))?;
    let listed = list.lines().filter_map(|line| line.split_whitespace().next());
    let mut candidates: Vec<_> = listed.filter(|it| is_exact(it) && !is_pseudo(it)).collect();
    candidates.sort_by_cached_key(|version| rank(version));
    let is_compatible = |version: &&str| !version.ends_with("+incompatible");
    let mut retracted = Vec::new();
    if let Some(latest) = candidates.iter().copied().rfind(is_compatible) {
        let manifest = read(documents, &file_path(module, latest, "mod"))?;
        // A proxy makes up this line for a version without `go.mod`. A module that has one has left its incompatible versions behind.
        if prefix.is_empty() && manifest != format!("module {module}\n") {
            candidates.retain(is_compatible);
        }
        retracted = retracted_ranges(&manifest);
    }
    let is_retracted = |version: &str| {
        versions::parse(version).is_some_and(|it| retracted.iter().any(|range| range.contains(&it)))
    };
    let best = candidates.into_iter().rfind(|it| it.starts_with(prefix) && !is_retracted(it));
    Ok(best.map(str::to_owned))
}

/// Reads the directives `retract VERSION` and `retract [LOWEST, HIGHEST]` of a `go.mod`, which may also be grouped in parentheses.
fn retracted_ranges(manifest: &str) -> Vec<RangeInclusive<semver::Version>> {
    let mut ranges = Vec::new();
    let mut is_in_group = false;
    for line in manifest.lines() {
        let line = line.split("//").next().unwrap_or_default().trim();
        let arguments = match line.strip_prefix("retract") {
            Some(arguments) => arguments.trim_start(),
            None if is_in_group => line,
            None => continue,
        };
        is_in_group = (is_in_group || arguments == "(") && arguments != ")";
        let bounds = arguments.trim_matches(['[', ']']);
        let (lowest, highest) = bounds.split_once(',').unwrap_or((bounds, bounds));
        let parse = |bound: &str| versions::parse(bound.trim().trim_matches('"'));
        ranges.extend(parse(lowest).zip(parse(highest)).map(|(lowest, highest)| lowest..=highest));
    }
    ranges
}
