//! The forms of a module's versions, and their order.
use crate::preset::semantic_rank;

/// The length of the time in a pseudo-version, `YYYYMMDDhhmmss`.
const TIME_DIGITS: usize = 14;

/// Whether `version` is a complete, immutable version such as `v1.2.3-pre`. False for a branch or a prefix such as `v1.2`, which can
/// resolve to different content over time.
pub(super) fn is_canonical(version: &str) -> bool {
    // Reject leading zeros and any build metadata except `+incompatible`. Go resolves such a tag like a branch, so its content can change.
    let version = Some(version.strip_suffix("+incompatible").unwrap_or(version));
    let core = version
        .filter(|version| !version.contains('+'))
        .and_then(|version| version.strip_prefix('v')?.split('-').next());
    let is_number = |text: &str| {
        matches!(text.as_bytes(), b"0" | [b'1'..=b'9', ..])
            && text.bytes().all(|byte| byte.is_ascii_digit())
    };
    core.is_some_and(|core| core.split('.').count() == 3 && core.split('.').all(is_number))
}

/// Whether `version` is canonical and has only the characters of a semantic version, so that it is safe in paths and documents.
pub(super) fn is_exact(version: &str) -> bool {
    is_canonical(version) && parse(version).is_some()
}

/// Whether `version` stands for a commit without a tag, such as `v1.2.4-0.20240101000000-0123456789ab`.
pub(super) fn is_pseudo(version: &str) -> bool {
    let Some(version) = parse(version) else { return false };
    let Some((rest, commit)) = version.pre.rsplit_once('-') else { return false };
    let (base, time) = rest.rsplit_once('.').unwrap_or(("", rest));
    let has_pseudo_base = match base {
        "" => version.minor == 0 && version.patch == 0,
        _ => base == "0" || base.strip_suffix(".0").is_some(),
    };
    has_pseudo_base
        && time.len() == TIME_DIGITS
        && time.bytes().all(|byte| byte.is_ascii_digit())
        && !commit.is_empty()
        && !commit.contains('.')
}

/// Whether the path `module` allows the major number of `version`, which may lack its `v`. True if it has no such number.
pub(super) fn fits_module(version: &str, module: &str) -> bool {
    let number = |text: &str| text.parse::<u64>().ok();
    let major = version.trim_start_matches(['v', 'V']).split('.').next().and_then(number);
    let Some(major) = major else { return true };
    let suffix = |separator| number(module.rsplit_once(separator)?.1);
    match suffix("/v").filter(|suffix| *suffix >= 2) {
        Some(suffix) => suffix == major,
        // A path that ends like `yaml.v3` has rules of its own.
        None => major < 2 || version.ends_with("+incompatible") || suffix(".v").is_some(),
    }
}

/// Parses a semantic version that begins with `v`.
pub(super) fn parse(version: &str) -> Option<semver::Version> {
    version.strip_prefix('v')?.parse().ok()
}

/// The key that orders versions as `go` prefers them: releases above pre-releases, and those above pseudo-versions.
pub(super) fn rank(version: &str) -> (bool, Option<(bool, semver::Version)>) {
    let rank = semantic_rank(version.strip_prefix('v').unwrap_or(version));
    (rank.is_some() && !is_pseudo(version), rank)
}
