//! [`VerifyReport`]: what `verify` has found. It does no I/O.
use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::keep::StemCheck;
use crate::ledger::LOST_LEDGER_ADVICE;
use crate::stored::MissingMember;

/// The result of `verify`.
#[derive(Debug, Serialize, Deserialize)]
pub struct VerifyReport {
    /// Whether all artifacts are intact after any repairs.
    pub sound: bool,
    /// The checked versions, in the order of their names.
    pub artifacts: Vec<VerifiedArtifact>,
    /// The members that do not answer. Their replicas are not checked.
    pub missing_members: Vec<MissingMember>,
    /// What was wrong with the stored ledger, if anything.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ledger: Option<LedgerFinding>,
}

/// The result of `verify` for a ledger that was not sound.
#[derive(Debug, Serialize, Deserialize)]
pub struct LedgerFinding {
    /// The state of its copies now.
    pub state: CheckState,
    /// A message that says what was wrong and what to do.
    pub advice: String,
}

/// The result of `verify` for one version.
#[derive(Debug, Serialize, Deserialize)]
pub struct VerifiedArtifact {
    /// The name, with its commit, digest or version.
    pub name: String,
    /// The worst state among the version's files, file lists and manifests.
    pub state: CheckState,
    /// A message that says what is wrong and what to do, or `None` if the version is now intact.
    pub advice: Option<String>,
    /// The results for the version's files, excluding deliberately omitted files.
    pub files: Vec<VerifiedFile>,
}

/// The result of `verify` for one file.
#[derive(Debug, Serialize, Deserialize)]
pub struct VerifiedFile {
    /// The file's path in the repository, or the digest of an image layer.
    pub name: String,
    /// The length of the file in bytes.
    pub bytes: Option<u64>,
    /// The file's digest according to the origin.
    pub digest: Option<String>,
    /// The file's state after verification and repair.
    pub state: CheckState,
    /// The IDs of the members whose replicas were damaged. A single node has the ID 0.
    pub damaged_on: BTreeSet<u64>,
}

/// The state of a file or a version after `verify`, ordered from best to worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CheckState {
    /// All replicas were intact.
    Sound,
    /// Some replicas were damaged or missing, and all have been repaired.
    Mended,
    /// A replica could not be read.
    Unchecked,
    /// A damaged or missing replica could not be restored.
    Degraded,
    /// The file does not match its digest, and the corrupt slices cannot be identified.
    Damaged,
    /// The file or version is not fully stored on the reachable members.
    Missing,
}

/// The verification results for one stem (key prefix), before and after repair.
#[derive(Debug, Clone)]
pub(super) struct StemHistory {
    pub(super) first: StemCheck,
    /// The result of the check after the repair. Equal to `first` if there was only one check.
    pub(super) last: StemCheck,
}

impl CheckState {
    /// Whether the data is intact now, either from the start or after a repair.
    pub fn is_intact(self) -> bool {
        self <= Self::Mended
    }

    /// Returns the state's name as it appears in JSON.
    pub fn name(self) -> &'static str {
        match self {
            Self::Sound => "sound",
            Self::Mended => "mended",
            Self::Unchecked => "unchecked",
            Self::Degraded => "degraded",
            Self::Damaged => "damaged",
            Self::Missing => "missing",
        }
    }

    /// Derives a state from whether a file or version was fully stored before (`was_complete`) and after (`is_complete`) the checks.
    pub(super) fn from_presence(was_complete: bool, is_complete: bool) -> Self {
        match (was_complete, is_complete) {
            (_, false) => Self::Missing,
            (false, true) => Self::Mended,
            (true, true) => Self::Sound,
        }
    }
}

impl LedgerFinding {
    pub(super) fn of(check: &StemCheck, is_lost: bool) -> Option<Self> {
        if is_lost {
            return Some(Self {
                state: CheckState::Missing,
                advice: LOST_LEDGER_ADVICE.to_owned(),
            });
        }
        let name = |id: &u64| if *id == 0 { "the node".to_owned() } else { format!("member {id}") };
        if let Some((id, reason)) = check.failures.first_key_value() {
            let advice = format!("{} cannot check or mend its ledger: {reason}", name(id));
            return Some(Self { state: CheckState::Unchecked, advice });
        }
        let names = check.damaged_members.iter().map(name).collect::<Vec<_>>().join(" and ");
        let advice =
            format!("the stored ledger was damaged, and is mended; check the disks of {names}");
        (!names.is_empty()).then_some(Self { state: CheckState::Mended, advice })
    }
}

impl StemHistory {
    /// Derives the reported state from the checks before and after repair. Never returns `Missing`, because a file that is absent under
    /// this key may be stored under another. The caller checks completeness separately.
    pub(super) fn state(&self) -> CheckState {
        let is_degraded =
            |check: &StemCheck| !check.damaged_members.is_empty() || check.lacks_replicas;
        match () {
            () if self.last.has_digest_mismatch => CheckState::Damaged,
            () if is_degraded(&self.last) => CheckState::Degraded,
            () if !self.last.failures.is_empty() => CheckState::Unchecked,
            () if is_degraded(&self.first) => CheckState::Mended,
            () => CheckState::Sound,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_clean_last_check_is_sound() {
        let clean = StemCheck::default();
        let damaged = StemCheck { damaged_members: [1].into(), ..clean.clone() };
        let short = StemCheck { lacks_replicas: true, ..clean.clone() };
        let failed = StemCheck { failures: [(1, "its disk fails".into())].into(), ..clean.clone() };
        for (first, last, state) in [
            (&failed, &clean, CheckState::Sound),
            (&damaged, &clean, CheckState::Mended),
            (&short, &clean, CheckState::Mended),
            (&damaged, &failed, CheckState::Unchecked),
            (&damaged, &short, CheckState::Degraded),
            (&damaged, &damaged, CheckState::Degraded),
        ] {
            let history = StemHistory { first: first.clone(), last: last.clone() };
            assert_eq!(history.state(), state, "{history:?}");
        }
    }
}
