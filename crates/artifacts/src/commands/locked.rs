//! Finds the stored files to export for the packages listed in a lock file.
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use futures_util::TryStreamExt as _;
use percent_encoding::percent_decode_str;
use straightway_mirrors::Preset;
use straightway_mirrors::lock::{LockHash, LockedPackage, OfferedFile, WheelGap, describe_index};
use straightway_mirrors::record::{ArtifactRecord, RecordKind};

use crate::client::error::WarmError;
use crate::client::hash_check::HashCheck;
use crate::error::KeepError;
use crate::stored::reader::StoredReader;
use crate::stored::{Artifact, ArtifactFile};

/// Maximum number of packages listed in an error message.
const MAX_NAMES_IN_ERROR: usize = 10;

/// Matches lock file packages against the `stored_artifacts` versions. Returns the matching versions, reduced to the needed files, and the
/// unmatched packages, each with a reason. Adds a warning for each index in whose place another mirror supplies a package.
pub(super) fn select<'a>(
    packages: &'a [LockedPackage],
    stored_artifacts: &[Artifact],
    warnings: &mut Vec<String>,
) -> (Vec<Artifact>, Vec<(&'a LockedPackage, String)>) {
    let mut by_name = HashMap::<_, Vec<_>>::new();
    // Accept a version that has a record but no index page. A client with a lock file needs no index page, and the importing site generates
    // one from the record.
    let is_described = |artifact: &Artifact| artifact.is_listed || !artifact.records.is_empty();
    for (index, artifact) in
        stored_artifacts.iter().enumerate().filter(|(_, artifact)| is_described(artifact))
    {
        let version = artifact.revision.as_deref().unwrap_or_default();
        // Another list may have moved the tag to a version of which only other files are stored.
        let tag = artifact.tagged_ms.and(artifact.name.kind.family().recorded_tag());
        by_name
            .entry(group_of(artifact.name.kind, &artifact.name.repository))
            .or_default()
            .extend([version].into_iter().chain(tag).map(|version| (version, index)));
    }
    for versions in by_name.values_mut() {
        versions.sort_by_key(|(_, index)| Reverse(stored_artifacts[*index].tagged_ms));
    }
    let mut needed_tags = BTreeMap::new();
    let mut needed_files = BTreeMap::<usize, BTreeSet<usize>>::new();
    let mut locks = BTreeMap::<usize, BTreeSet<String>>::new();
    let mut missing_packages = Vec::new();
    let mut substitutions = BTreeMap::<_, BTreeSet<_>>::new();
    for package in packages {
        let candidates = by_name.get(&group_of(package.name.kind, &package.name.repository));
        let candidates =
            in_named_folder(package, candidates.map_or(&[], Vec::as_slice), stored_artifacts);
        let mut failure = Some("is not stored".to_owned());
        let (candidates, replaced_index) = in_named_mirror(package, &candidates, stored_artifacts);
        for version in package.versions_among(candidates.iter().map(|(version, _)| *version)) {
            for (_, index) in
                candidates.iter().filter(|(stored_version, _)| *stored_version == version)
            {
                match needed_file_indices(package, &stored_artifacts[*index]) {
                    Ok(files) => {
                        needed_files.entry(*index).or_default().extend(files);
                        locks.entry(*index).or_default().insert(package.lock.clone());
                        if let Some(url) = replaced_index {
                            let mirror_path = &*stored_artifacts[*index].route.settings.path;
                            let entry = substitutions.entry((url, package.has_hashes()));
                            entry.or_default().insert(mirror_path);
                        }
                        failure = None;
                        if stored_artifacts[*index].revision.as_deref() != Some(version) {
                            needed_tags.insert(*index, version.to_owned());
                            break;
                        }
                    }
                    Err(reason) => failure = failure.and(Some(reason)),
                }
            }
            if failure.is_none() {
                break;
            }
        }
        missing_packages.extend(failure.map(|reason| (package, reason)));
    }
    warnings.extend(substitutions.into_iter().map(|((url, has_hashes), paths)| {
        let risk = if has_hashes { "with the lock's hashes" } else { "of the same names, which may be a stranger's" };
        format!(
            "the lock names {}, but the bundle has packages from {} {risk}; to choose the mirror, add a route with that origin and warm the lock",
            describe_index(url),
            Vec::from_iter(paths).join(" and "),
        )
    }));
    let selected_artifacts = needed_files.into_iter().map(|(index, files)| {
        let mut artifact = stored_artifacts[index].clone();
        artifact.files =
            files.into_iter().map(|file| stored_artifacts[index].files[file].clone()).collect();
        artifact.pointers.extend(needed_tags.remove(&index));
        artifact.locks = locks.remove(&index).unwrap_or_default();
        artifact
    });
    (selected_artifacts.collect(), missing_packages)
}

/// Leaves the recorded tag of each repository to the version that got it last, because a bundle cannot tell the order of several. Returns a
/// warning for each other version.
pub(super) fn drop_earlier_tags(artifacts: &mut [Artifact]) -> Vec<String> {
    let mut tagged: Vec<_> = artifacts
        .iter_mut()
        .filter(|it| it.tagged_ms.is_some() && !it.pointers.is_empty())
        .collect();
    tagged.sort_by_key(|artifact| Reverse(artifact.tagged_ms));
    let mut repositories = HashSet::new();
    let mut warnings = Vec::new();
    for artifact in tagged {
        if !repositories.insert((artifact.route.root(), artifact.name.to_string()))
            && let Some(tag) = std::mem::take(&mut artifact.pointers).pop()
        {
            warnings.push(format!(
                "{} travels without the tag {tag}, which has moved to another version in the bundle; name its files by their version, or warm the list again with --keep",
                artifact.versioned_name()
            ));
        }
    }
    warnings
}

/// What a lock's name of a package has in common with that at the mirror, which may begin with a channel or a folder.
fn group_of(kind: &dyn Preset, repository: &str) -> (&'static str, String) {
    let name = if kind.record_kind().is_none_or(RecordKind::is_warmed_by_name) {
        repository.to_owned()
    } else {
        repository.rsplit(['/', ':']).next().unwrap_or_default().to_ascii_lowercase()
    };
    (kind.about().name, name)
}

/// Narrows the stored `versions` in the group of `package` to those with its name, and if the node knows its folder, to that.
fn in_named_folder<'v>(
    package: &LockedPackage,
    versions: &[(&'v str, usize)],
    stored_artifacts: &[Artifact],
) -> Vec<(&'v str, usize)> {
    let repository_at = |index: usize| &stored_artifacts[index].name.repository;
    let mut versions = versions.to_vec();
    versions.retain(|(_, index)| {
        package.name.ends(repository_at(*index))
            && stored_artifacts[*index].files.iter().any(|file| is_in_folder(package, file))
    });
    if versions.iter().any(|(_, index)| *repository_at(*index) == package.name.repository) {
        versions.retain(|(_, index)| *repository_at(*index) == package.name.repository);
    }
    versions
}

/// Whether `file` lies where a lock of plain files says. Two channels or labels may have other bytes under one name.
fn is_in_folder(package: &LockedPackage, file: &ArtifactFile) -> bool {
    let known_folder = package.locations.first().and_then(|location| {
        package.name.kind.family().plain_files()?;
        let folder = location.path.as_ref()?.strip_prefix(location.route_path.as_ref()?)?;
        (!location.is_guess && !package.has_unnamed_files).then_some(folder)
    });
    let Some(folder) = known_folder else { return true };
    let decode = |path| percent_decode_str(path).decode_utf8_lossy();
    let below = decode(&file.path).strip_prefix(&*decode(folder)).map(str::to_owned);
    // `package.folder` is not compared, because it may have a tag in place of the version.
    below.is_some_and(|below| !package.folder.is_empty() || below == file.name)
}

/// Narrows a package's stored versions, each with its position in `stored_artifacts`, to those of the first mirror that its lock names and
/// that has it. Otherwise all mirrors count, because the node does not know which one the clients use. Also returns the lock's index, if
/// the result may be from another one.
fn in_named_mirror<'a, 'v>(
    package: &'a LockedPackage,
    versions: &[(&'v str, usize)],
    stored_artifacts: &[Artifact],
) -> (Vec<(&'v str, usize)>, Option<&'a str>) {
    let pinned = package.versions_among(versions.iter().map(|(version, _)| *version));
    let indexes = || package.indexes.iter().zip(&package.locations);
    for (url, location) in indexes() {
        let mut in_mirror = versions.to_vec();
        in_mirror.retain(|(version, index)| {
            let artifact = &stored_artifacts[*index];
            pinned.contains(version)
                && location.mirrors.contains(artifact.route.name())
                && (!package.has_hashes() || needed_file_indices(package, artifact).is_ok())
        });
        if !in_mirror.is_empty() {
            return (in_mirror, location.is_guess.then_some(url));
        }
    }
    // The default index may be any mirror, and `warm --index` may have put one in the place of the main or an unknown index.
    let has_default = package.indexes.iter().any(String::is_empty);
    let named = || indexes().filter(|(url, _)| !url.is_empty() && !package.is_index_inferred);
    let unknown = named().find(|(_, location)| location.mirrors.is_empty() || location.is_guess);
    let replaced = unknown.or_else(|| named().next().filter(|_| !has_default));
    let is_bound = replaced.is_some()
        && unknown.is_none()
        && !package.has_hashes()
        && named().all(|(_, location)| !location.is_main);
    (if is_bound { Vec::new() } else { versions.to_vec() }, replaced.map(|(url, _)| &**url))
}

pub(super) fn missing_packages_error(
    missing_packages: &[(&LockedPackage, String)],
    needs_keeps: bool,
) -> KeepError {
    let (verb, command) =
        if needs_keeps { ("lacks or does not keep", "warm --keep") } else { ("lacks", "warm") };
    let descriptions = missing_packages
        .iter()
        .take(MAX_NAMES_IN_ERROR)
        .map(|(package, reason)| format!("{} {reason}", package.name));
    let detail = format!(
        "the node {verb} {} of the lock's packages: {}. Run {command} with the same --file, --platform and --python, or export the others with --partial",
        missing_packages.len(),
        descriptions.collect::<Vec<_>>().join(", "),
    );
    KeepError::Conflict(detail)
}

/// Checks that the files in the bundle's `records` match the hashes in the lock files. Some hashes are first computed when the records are
/// built, so they cannot be checked during selection. Returns warnings about target platforms that get no wheel.
pub(super) fn verify(
    packages: &[LockedPackage],
    omitted_names: &[String],
    records: &[ArtifactRecord],
) -> Result<Vec<String>, KeepError> {
    let mut wheel_gaps = Vec::new();
    let mut by_name = HashMap::<_, Vec<_>>::new();
    for record in records {
        by_name.entry(group_of(record.kind.preset(), &record.repository)).or_default().push(record);
    }
    let omitted_names: BTreeSet<_> = omitted_names.iter().collect();
    for package in
        packages.iter().filter(|package| !omitted_names.contains(&package.name.to_string()))
    {
        let package_records = by_name.get(&group_of(package.name.kind, &package.name.repository));
        let package_records = || package_records.into_iter().flatten();
        let versions = package.versions_among(package_records().map(|record| &*record.version));
        // The selection has checked the names, and the lock has no hash for a file that it names by a tag.
        if versions.is_empty() && package.name.kind.family().recorded_tag().is_some() {
            continue;
        }
        let files = package_records()
            .filter(|record| versions.contains(&&*record.version))
            .flat_map(|record| &record.files);
        let files: Vec<OfferedFile<'_>> =
            files.map(|file| (&*file.name, Some(&file.digest))).collect();
        package
            .select_files(&files)
            .map_err(|reason| KeepError::Conflict(format!("{} {reason}", package.name)))?;
        let names: Vec<_> = files.iter().map(|(name, _)| *name).collect();
        wheel_gaps.extend(package.find_wheel_gap(&names));
    }
    Ok(WheelGap::warnings(&wheel_gaps))
}

/// Checks the selected `artifacts` against those hashes of plain files that no record has, such as an MD5. That takes a read of each file.
pub(super) async fn verify_contents(
    reader: &StoredReader,
    packages: &[LockedPackage],
    artifacts: &[Artifact],
) -> Result<(), KeepError> {
    let mut by_name = HashMap::<_, Vec<_>>::new();
    for artifact in artifacts.iter().filter(|it| it.name.kind.family().plain_files().is_some()) {
        let group = group_of(artifact.name.kind, &artifact.name.repository);
        by_name.entry((group, &artifact.revision)).or_default().push(artifact);
    }
    for package in packages {
        let key = (group_of(package.name.kind, &package.name.repository), &package.name.version);
        // Several mirrors may have the file, and one of them must have the lock's bytes.
        let mut outcomes = BTreeMap::new();
        for artifact in by_name.get(&key).into_iter().flatten() {
            for file in &artifact.files {
                let hashes = package.lock_hashes_of(&file.name);
                if hashes.iter().any(|hash| !matches!(hash, LockHash::Digest(_)))
                    && file.missing.is_none()
                    && package.name.ends(&artifact.name.repository)
                    && is_in_folder(package, file)
                    && !matches!(outcomes.get(&file.name), Some(Ok(())))
                {
                    outcomes
                        .insert(&file.name, check_content(reader, artifact, file, &hashes).await);
                }
            }
        }
        if let Some(error) = outcomes.into_values().find_map(Result::err) {
            return Err(KeepError::Conflict(format!(
                "{} cannot be exported: {error}",
                package.name
            )));
        }
    }
    Ok(())
}

async fn check_content(
    reader: &StoredReader,
    artifact: &Artifact,
    file: &ArtifactFile,
    hashes: &[LockHash],
) -> Result<(), WarmError> {
    let unreadable = |error| {
        WarmError::unusable(
            &file.path,
            format!("cannot be read to check its hash ({error}); warm or import it"),
        )
    };
    let (_, mut body) = reader.open_file(artifact, file).await.map_err(unreadable)?;
    let mut check = HashCheck::new(&file.path, hashes);
    while let Some(bytes) = body.try_next().await.map_err(unreadable)? {
        check.update(&bytes)?;
        tokio::task::consume_budget().await;
    }
    check.finish().await
}

/// Returns the indices in `artifact.files` of the files that `package` needs. Fails if a required file is not stored.
fn needed_file_indices(package: &LockedPackage, artifact: &Artifact) -> Result<Vec<usize>, String> {
    let files = &artifact.files;
    let mut indices: Vec<_> = (0..files.len()).collect();
    indices.retain(|index| is_in_folder(package, &files[*index]));
    if package.has_unnamed_files {
        indices.retain(|index| files[*index].missing.is_none());
    }
    let offered_files: Vec<_> =
        indices.iter().map(|index| (&*files[*index].name, files[*index].digest.as_ref())).collect();
    let is_stored = |position: usize| files[indices[position]].missing.is_none();
    let positions = stored_positions(package, &offered_files, is_stored)?;
    Ok(positions.into_iter().map(|position| indices[position]).collect())
}

fn stored_positions(
    package: &LockedPackage,
    offered_files: &[OfferedFile<'_>],
    is_stored: impl Fn(usize) -> bool,
) -> Result<Vec<usize>, String> {
    let is_chosen = package.select_files(offered_files)?;
    let chosen_indices = (0..offered_files.len()).filter(|index| is_chosen[*index]);
    let names: Vec<_> = chosen_indices.clone().map(|index| offered_files[index].0).collect();
    let mut stored_indices = Vec::new();
    for (index, name) in chosen_indices.zip(&names) {
        if is_stored(index) {
            stored_indices.push(index);
        } else if !package.is_optional(name, &names) {
            return Err(format!("lacks {name}"));
        }
    }
    Ok(stored_indices)
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use straightway_mirrors::lock::{LockFormat, TargetMachine};

    use super::*;

    #[test]
    fn an_export_may_lack_only_the_source_for_a_second_c_library() {
        let wheel = "fast-2-cp310-abi3-manylinux1_x86_64.whl";
        let source = "fast-2.tar.gz";
        let text = "fast==2";
        for (libc, is_stored, expected) in [
            (None, [true, true], Ok(vec![0, 1])),
            (None, [true, false], Ok(vec![0])),
            (None, [false, true], Err(format!("lacks {wheel}"))),
            (Some("musl"), [true, false], Err(format!("lacks {source}"))),
        ] {
            let machines = [TargetMachine::new("linux", "amd64", libc, None).unwrap()];
            let load = |_: &Path| Ok(String::new());
            let format = LockFormat::of(text).unwrap();
            let lock = format.read(Path::new("lock"), text, &machines, &load).unwrap();
            let offered = [(wheel, None), (source, None)];
            assert_eq!(stored_positions(&lock.packages[0], &offered, |at| is_stored[at]), expected);
        }
    }
}
