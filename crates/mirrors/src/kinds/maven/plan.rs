//! Finds the files of a component in Gradle's `verification-metadata.xml`, which omits some and has other names for some.
use std::collections::BTreeMap;

use serde::Deserialize;

use super::paths::{extension_of, is_description};
use crate::path::percent_decode;
use crate::preset::locks::package::LockedPackage;
use crate::preset::{FetchPlan, FetchStep, PlannedFile, ReadDocuments, SelectError, WantedVersion};
use crate::record::{encoded_path, is_safe_path, parse_bounded};

/// The parts of a `.module` file that lead to its files.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Module {
    variants: Vec<Variant>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Variant {
    files: Vec<VariantFile>,
}

#[derive(Deserialize)]
struct VariantFile {
    /// The name in Gradle's cache and in `verification-metadata.xml`.
    name: String,
    /// Relative to the `.module` file.
    url: String,
    sha256: Option<String>,
}

pub(super) fn plan(
    wanted: &WantedVersion<'_>,
    documents: &ReadDocuments,
) -> Result<FetchStep, SelectError> {
    let Some(package) = wanted.locked.filter(|package| package.has_unnamed_files) else {
        return FetchPlan::of_lock(wanted).map(FetchStep::Fetch);
    };
    let unusable = |reason| SelectError::Unusable { subject: wanted.name.to_string(), reason };
    let path_of = |name: &str| format!("{}{}", package.folder, encoded_path(name));
    let module_name = package.files.keys().find(|name| extension_of(name) == "module");
    let mut module = Module::default();
    if let Some(name) = module_name
        && !package.files.keys().all(|name| is_description(name))
    {
        let Some(document) = documents.get(&path_of(name)) else {
            return Ok(FetchStep::Read(path_of(name)));
        };
        module = parse_bounded(document).map_err(|error| {
            unusable(format!(
                "has a malformed {name} ({:.200}); check the repository",
                error.to_string()
            ))
        })?;
    }

    let mut files = BTreeMap::new();
    for name in package.files.keys() {
        let path = match module.url_of(name, package) {
            Some(url) if is_safe_path(&url) && !url.contains('/') => path_of(&url),
            Some(_) => {
                return Err(unusable(format!(
                    "has {name} in another folder; take that file out of a copy of the lock, and keep it by its path"
                )));
            }
            None => path_of(name),
        };
        let hashes = package.lock_hashes_of(name);
        files.insert(path.clone(), PlannedFile { path, hashes, is_optional: false });
    }
    // Without a hash, Gradle checks the signature.
    let unhashed_files = files.values().filter(|file| file.hashes.is_empty());
    let mut optional_paths: Vec<_> =
        unhashed_files.map(|file| format!("{}.asc", file.path)).collect();
    // Gradle requests the POM first, but does not list it if it leads to a `.module` file. With `verify-metadata` off, it lists neither.
    let artifact = wanted.name.repository.rsplit(':').next().unwrap_or_default();
    let stem =
        path_of(&format!("{artifact}-{}", wanted.name.version.as_deref().unwrap_or_default()));
    optional_paths.push(format!("{stem}.pom"));
    if !package.files.keys().any(|name| is_description(name)) {
        optional_paths.push(format!("{stem}.module"));
    }
    for path in optional_paths {
        let file = PlannedFile { path: path.clone(), hashes: Vec::new(), is_optional: true };
        files.entry(path).or_insert(file);
    }
    let mut files: Vec<_> = files.into_values().collect();
    files.sort_by_key(|file| file.is_optional);
    Ok(FetchStep::Fetch(FetchPlan { files }))
}

impl Module {
    /// Variants may have different files of the same name, so the lock's hash decides between them.
    fn url_of(&self, name: &str, package: &LockedPackage) -> Option<String> {
        let digests = package.digests_of(name);
        let is_locked = |file: &VariantFile| {
            digests.iter().any(|digest| file.sha256.as_ref() == Some(&digest.hex()))
        };
        let files = self.variants.iter().flat_map(|variant| &variant.files);
        let file = files.filter(|file| file.name == name).min_by_key(|file| !is_locked(file))?;
        Some(percent_decode(file.url.trim_start_matches("./")).into_owned())
    }
}
