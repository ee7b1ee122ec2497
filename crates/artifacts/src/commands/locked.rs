//! Finds the stored files to export for the packages listed in a lock file.
use std::collections::{BTreeMap, BTreeSet, HashMap};

use straightway_mirrors::record::ArtifactRecord;

use crate::error::KeepError;
use crate::inventory::Artifact;
use crate::lock::{LockedPackage, OfferedFile, WheelGap};

/// Maximum number of packages listed in an error message.
const MAX_NAMES_IN_ERROR: usize = 10;

/// Matches lock file packages against the `stored` versions. Returns the matching versions, reduced to the needed files, and the unmatched
/// packages, each with a reason.
pub(super) fn select<'a>(
    packages: &'a [LockedPackage],
    stored: &[Artifact],
) -> (Vec<Artifact>, Vec<(&'a LockedPackage, String)>) {
    let mut by_name = HashMap::<_, Vec<_>>::new();
    // Accept a version that has a record but no index page. A client with a lock file needs no index page, and the importing site generates
    // one from the record.
    let is_described = |artifact: &Artifact| artifact.is_listed || !artifact.records.is_empty();
    for (at, artifact) in stored.iter().enumerate().filter(|(_, artifact)| is_described(artifact)) {
        let version = artifact.revision.as_deref().unwrap_or_default();
        by_name
            .entry((artifact.name.kind.about().name, &artifact.name.repository))
            .or_default()
            .push((version, at));
    }
    let mut needed = BTreeMap::<usize, BTreeSet<usize>>::new();
    let mut locks = BTreeMap::<usize, BTreeSet<String>>::new();
    let mut lacking = Vec::new();
    for package in packages {
        let found = by_name.get(&(package.name.kind.about().name, &package.name.repository));
        let found = found.map_or(&[][..], Vec::as_slice);
        let mut fault = Some("is not stored".to_owned());
        for version in package.versions_among(found.iter().map(|(version, _)| *version)) {
            // Export the version from every mirror that has it, because the node does not know which mirror the clients use.
            for (_, at) in found.iter().filter(|(stored_version, _)| *stored_version == version) {
                match needed_file_indices(package, &stored[*at]) {
                    Ok(files) => {
                        needed.entry(*at).or_default().extend(files);
                        locks.entry(*at).or_default().insert(package.lock.clone());
                        fault = None;
                    }
                    Err(why) => fault = fault.and(Some(why)),
                }
            }
            if fault.is_none() {
                break;
            }
        }
        lacking.extend(fault.map(|why| (package, why)));
    }
    let narrowed = needed.into_iter().map(|(at, files)| {
        let mut artifact = stored[at].clone();
        artifact.files = files.into_iter().map(|file| stored[at].files[file].clone()).collect();
        artifact.locks = locks.remove(&at).unwrap_or_default();
        artifact
    });
    (narrowed.collect(), lacking)
}

pub(super) fn missing_packages_error(
    lacking: &[(&LockedPackage, String)],
    needs_keeps: bool,
) -> KeepError {
    let (lacks, warm) =
        if needs_keeps { ("lacks or does not keep", "warm --keep") } else { ("lacks", "warm") };
    let named = lacking
        .iter()
        .take(MAX_NAMES_IN_ERROR)
        .map(|(package, why)| format!("{} {why}", package.name));
    let detail = format!(
        "the node {lacks} {} of the lock's packages: {}. Run {warm} with the same --file, --platform and --python, or export the others with --partial",
        lacking.len(),
        named.collect::<Vec<_>>().join(", "),
    );
    KeepError::Conflict(detail)
}

/// Checks that the files in the bundle's `records` match the hashes in the lock files. Some hashes are first computed when the records are
/// built, so they cannot be checked during selection. Returns warnings about target platforms that get no wheel.
pub(super) fn verify(
    packages: &[LockedPackage],
    left_out: &[String],
    records: &[ArtifactRecord],
) -> Result<Vec<String>, KeepError> {
    let mut gaps = Vec::new();
    let mut by_name = HashMap::<_, Vec<_>>::new();
    for record in records {
        by_name.entry((record.kind.name(), &record.repository)).or_default().push(record);
    }
    let left_out: BTreeSet<_> = left_out.iter().collect();
    for package in packages.iter().filter(|package| !left_out.contains(&package.name.to_string())) {
        let found = by_name.get(&(package.name.kind.about().name, &package.name.repository));
        let found = || found.into_iter().flatten();
        let versions = package.versions_among(found().map(|record| &*record.version));
        let files = found()
            .filter(|record| versions.contains(&&*record.version))
            .flat_map(|record| &record.files);
        let files: Vec<OfferedFile<'_>> =
            files.map(|file| (&*file.name, Some(&file.digest))).collect();
        package
            .choose(&files)
            .map_err(|why| KeepError::Conflict(format!("{} {why}", package.name)))?;
        let names: Vec<_> = files.iter().map(|(name, _)| *name).collect();
        gaps.extend(package.find_wheel_gap(&names));
    }
    Ok(WheelGap::warnings(&gaps))
}

/// Returns the indices in `stored.files` of the files that `package` needs. Fails if a required file is not stored.
fn needed_file_indices(package: &LockedPackage, stored: &Artifact) -> Result<Vec<usize>, String> {
    let offered: Vec<_> =
        stored.files.iter().map(|file| (&*file.name, file.digest.as_ref())).collect();
    stored_positions(package, &offered, |at| stored.files[at].missing.is_none())
}

fn stored_positions(
    package: &LockedPackage,
    offered: &[OfferedFile<'_>],
    is_stored: impl Fn(usize) -> bool,
) -> Result<Vec<usize>, String> {
    let is_chosen = package.choose(offered)?;
    let chosen = (0..offered.len()).filter(|at| is_chosen[*at]);
    let names: Vec<_> = chosen.clone().map(|at| offered[at].0).collect();
    let mut positions = Vec::new();
    for (at, name) in chosen.zip(&names) {
        if is_stored(at) {
            positions.push(at);
        } else if !package.is_optional(name, &names) {
            return Err(format!("lacks {name}"));
        }
    }
    Ok(positions)
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::lock::{LockFormat, Machine};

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
            let machines = [Machine::new("linux", "amd64", libc, None).unwrap()];
            let load = |_: &Path| Ok(String::new());
            let format = LockFormat::of(text).unwrap();
            let lock = format.read(Path::new("lock"), text, &machines, &load).unwrap();
            let offered = [(wheel, None), (source, None)];
            assert_eq!(stored_positions(&lock.packages[0], &offered, |at| is_stored[at]), expected);
        }
    }
}
