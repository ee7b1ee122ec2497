//! Orders the versions of one name, beginning with the one that a client gets if it names none.
use std::cmp::Reverse;

use semver::Version;
use straightway_mirrors::PackageKind;

use crate::stored::Artifact;
use crate::stored::artifact::MIN_COMMIT_DIGITS;

/// Sorts the `versions` of one name. The first is the one that a client gets, as far as the stored versions tell. Own versions of a
/// package also get their tags as `pointers`.
pub fn rank_versions(mut versions: Vec<Artifact>) -> Vec<Artifact> {
    let Some(kind) = versions.first().and_then(|first| first.name.kind.family().package()) else {
        versions.sort_by_cached_key(|version| {
            let tag_rank = version.pointers.iter().map(|tag| tag_rank(tag)).max();
            Reverse((version.is_default(), tag_rank, version.revision.is_some(), version.stored_ms))
        });
        return versions;
    };
    add_own_tags(&mut versions);
    let numbers: Vec<_> = versions.iter().map(|it| it.revision.as_deref().unwrap_or("")).collect();
    let order = kind.version_order(&numbers);
    let mut unranked: Vec<_> = versions.into_iter().map(Some).collect();
    let mut ranked: Vec<_> = order.into_iter().rev().filter_map(|at| unranked[at].take()).collect();
    if let Some(position) = default_position(kind, &ranked) {
        ranked[..=position].rotate_right(1);
    }
    ranked
}

/// The word by which users know `version`: the number of a package, or else its best tag if it has one.
pub fn label_of(version: &Artifact) -> Option<&String> {
    if version.name.kind.family().is_package() {
        return version.revision.as_ref();
    }
    let default_tag = version.name.kind.default_version();
    let tags = version.pointers.iter();
    let best_tag = tags.max_by_key(|tag| (Some(tag.as_str()) == default_tag, tag_rank(tag)));
    best_tag.or(version.revision.as_ref())
}

/// Finds the version with the default tag among `ranked`, or else the highest one. Clients pass over denied, withdrawn and yanked ones.
fn default_position(kind: &dyn PackageKind, ranked: &[Artifact]) -> Option<usize> {
    let is_offered = |version: &Artifact| {
        let mut files = version.records.iter().flat_map(|record| &record.files).peekable();
        let is_yanked = files.peek().is_some() && files.all(|file| file.yanked.is_some());
        !is_yanked && !version.is_withdrawn() && version.denial().is_none()
    };
    let is_tagged = |version: &Artifact| {
        version.pointers.iter().any(|tag| Some(tag.as_str()) == kind.default_tag())
    };
    let tagged = ranked.iter().position(|version| is_tagged(version) && is_offered(version));
    tagged.or_else(|| ranked.iter().position(is_offered))
}

/// The tags of other records than those with labels may have moved at their service.
fn add_own_tags(versions: &mut [Artifact]) {
    for version in versions {
        let labelled = version.records.iter().filter(|record| record.has_labels());
        version.pointers.extend(labelled.flat_map(|record| record.tags.clone()));
    }
}

/// Tags follow no rule. Those with numbers rank first, and releases above pre-releases. A commit's hash has no numbers to compare.
fn tag_rank(tag: &str) -> (bool, bool, Vec<u64>) {
    let is_hash = tag.len() >= MIN_COMMIT_DIGITS
        && tag.bytes().all(|byte| byte.is_ascii_hexdigit())
        && tag.bytes().any(|byte| byte.is_ascii_alphabetic());
    if is_hash {
        return Default::default();
    }
    let parts = tag.split(|char: char| !char.is_ascii_digit());
    let numbers: Vec<_> = parts.filter_map(|digits| digits.parse().ok()).collect();
    // Helm writes `_` for `+`.
    let version = Version::parse(&tag.trim_start_matches('v').replace('_', "+"));
    (!numbers.is_empty(), !version.is_ok_and(|version| !version.pre.is_empty()), numbers)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tags_rank_by_their_numbers_and_releases_first() {
        let ascending = ["9f31a07", "edge", "2.0.0-rc.1_b", "v1.9", "1.10.0", "1.11"];
        assert!(ascending.is_sorted_by(|low, high| tag_rank(low) < tag_rank(high)));
    }
}
