//! Searches the indexes or registries of a package for its version.
use straightway_mirrors::ArtifactName;
use straightway_mirrors::lock::LockedPackage;

use super::error::WarmError;
use super::listing::TargetLister;
use super::{npm, pypi};
use crate::lock::default_index;

/// Adds the files of a Python or npm package to `lister`, from the first index that has the version. Returns the resolved version.
pub(super) async fn list(
    lister: &mut TargetLister<'_>,
    name: &ArtifactName,
    locked_package: Option<&LockedPackage>,
) -> Result<String, WarmError> {
    let mirror_path = lister.mirror_path;
    let plan = lister.indexes;
    let choice = plan.choose(name.kind, mirror_path, locked_package);
    let has_hashes = locked_package.is_some_and(LockedPackage::has_hashes);
    let mut failures = Vec::new();
    for (position, candidate) in choice.candidates.iter().enumerate() {
        let index = &candidate.path;
        // For any index but the default, allow links to every path on the node, because only the node knows that mirror's root. This is
        // safe because the links are fetched without credentials.
        let is_default = *index == default_index(name.kind, mirror_path);
        lister.mirror_path = if is_default { mirror_path } else { "/" };
        lister.wanted_responses.clear();
        let result = if name.kind.about().name == "pypi" {
            pypi::list(lister, index, name, locked_package).await
        } else {
            npm::list(lister, index, name, locked_package).await
        };
        // Try the next index only if the package is absent, or if the lock file's hashes will verify it. After any other failure, the next
        // index could supply an attacker's package of the same name.
        let priority = match &result {
            Err(WarmError::Refused { status, .. }) if matches!(status.as_u16(), 403 | 404) => {
                Some(0)
            }
            Err(WarmError::NotInIndex(_)) => Some(1),
            Err(WarmError::Unusable { .. }) if has_hashes => Some(2),
            _ => None,
        };
        let is_last = priority.is_none() || position + 1 == choice.candidates.len();
        if let Some(package) = locked_package.filter(|_| is_last) {
            plan.note_use(package, candidate);
        }
        match (priority, result) {
            (Some(priority), Err(error)) => failures.push((priority, error)),
            (_, result) => return result,
        }
    }
    let refusal = choice.ends_at.map(|url| plan.refusal(url, name, 1, mirror_path));
    let failure = failures.into_iter().max_by_key(|(priority, _)| *priority);
    Err(refusal.or(failure.map(|(_, error)| error)).unwrap_or_else(|| {
        WarmError::unusable(&name.to_string(), "has no index; name one with --index")
    }))
}
