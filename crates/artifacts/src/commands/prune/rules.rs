//! Decides which versions of one repository are old. It does no I/O, and has no clock.
use super::messages::PruneReason;

#[derive(Debug, Clone, Copy)]
pub(super) struct PruneRules {
    pub(super) keep_last: Option<usize>,
    /// The cutoff time of the age rule. A version is unused if both its addition and its last pull are older. `None` if the request has no
    /// age rule. If usage is unknown, `Err` gives the reason.
    pub(super) cutoff_ms: Option<Result<u64, PruneReason>>,
    /// The start of the recent-use period, `now - unused_for_ms`. A version added or pulled at or after this time is retained.
    pub(super) recent_since_ms: u64,
}

/// How a version came to be stored, from lowest to highest priority. Under the `keep_last` rule, a version can be displaced only by newer
/// versions of the same or higher priority.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum VersionPriority {
    PartlyPulled,
    Pulled,
    Imported,
    Kept,
}

/// The facts about one version from which the prune rules decide whether to remove it.
#[derive(Debug, Clone, Copy)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub(super) struct VersionFacts {
    /// A reason to retain the version regardless of the rules, such as a tag that points to it.
    pub(super) retain_reason: Option<PruneReason>,
    /// Set if removal is unsafe because information is missing, for example when a member is unreachable. The version is then retained.
    /// This reason is reported only if there is no other reason to retain it.
    pub(super) uncertainty: Option<PruneReason>,
    pub(super) priority: VersionPriority,
    pub(super) is_complete: bool,
    /// Whether it takes one of the places of `keep_last`. Otherwise it stays or goes like a version of its age.
    pub(super) counts: bool,
    pub(super) is_own: bool,
    pub(super) is_highest: bool,
    /// The sequence number of the ledger change that added the version or last moved a tag to it.
    pub(super) change_number: u64,
    /// When the version was added to the ledger or last received a tag, in milliseconds since the Unix epoch. Falls back to the time when
    /// its first response was cached.
    pub(super) time_ms: Option<u64>,
    /// A tie-breaker that orders versions which were added at the same time.
    pub(super) tie_breaker: usize,
    pub(super) last_pulled_ms: Option<u64>,
}

impl VersionFacts {
    /// Returns a key that sorts versions from oldest to newest. `min_priority` is the lowest priority among the versions being compared.
    ///
    /// If they are all imported or kept, they sort by their sequence number in the ledger. Otherwise some may have no such number, so they
    /// sort by wall-clock time.
    fn age_key(&self, min_priority: VersionPriority) -> (u64, usize) {
        let is_in_ledger = min_priority >= VersionPriority::Imported;
        (
            if is_in_ledger { self.change_number } else { self.time_ms.unwrap_or_default() },
            self.tie_breaker,
        )
    }
}

impl PruneRules {
    /// Decides for each version whether to remove or retain it, and returns the reasons in the same order.
    pub(super) fn evaluate(self, versions: &[VersionFacts]) -> Vec<PruneReason> {
        let priorities = [
            VersionPriority::PartlyPulled,
            VersionPriority::Pulled,
            VersionPriority::Imported,
            VersionPriority::Kept,
        ];
        let competing_keys = priorities.map(|priority| competing_age_keys(priority, versions));
        let judge_one = |version: &VersionFacts| {
            version
                .retain_reason
                .or_else(|| {
                    self.spared_by_count(version, &competing_keys[version.priority as usize])
                })
                .or_else(|| self.spared_by_time(version))
                .or(version.uncertainty)
                .unwrap_or(PruneReason::Old)
        };
        let mut reasons: Vec<_> = versions.iter().map(judge_one).collect();
        let own_versions = || (0..versions.len()).filter(|index| versions[*index].is_own);
        if own_versions().all(|index| reasons[index] == PruneReason::Old)
            && let Some(newest) = own_versions().max_by_key(|index| versions[*index].change_number)
        {
            reasons[newest] = PruneReason::LastOwn;
        }
        reasons
    }

    fn spared_by_count(
        self,
        version: &VersionFacts,
        competing_keys: &[(u64, usize)],
    ) -> Option<PruneReason> {
        let keep_last = self.keep_last.filter(|keep_last| *keep_last > 0)?;
        let age_key = version.age_key(version.priority);
        let newer_count =
            competing_keys.len() - competing_keys.partition_point(|key| *key <= age_key);
        if newer_count < keep_last {
            return Some(PruneReason::Newest);
        }
        version.is_highest.then_some(PruneReason::Highest)
    }

    fn spared_by_time(self, version: &VersionFacts) -> Option<PruneReason> {
        match self.cutoff_ms? {
            _ if version.last_pulled_ms >= Some(self.recent_since_ms) => Some(PruneReason::Pulled),
            _ if version.time_ms >= Some(self.recent_since_ms) => Some(PruneReason::Arrived),
            Err(reason) => Some(reason),
            Ok(cutoff_ms) => {
                let is_old = version.time_ms.is_some()
                    && version.time_ms.max(version.last_pulled_ms) < Some(cutoff_ms);
                (!is_old).then_some(PruneReason::UnknownPulls)
            }
        }
    }
}

/// Returns the sorted age keys of the versions that count towards `keep_last` when a version of the given `priority` is judged. Only
/// versions of the same or a higher priority count. Incomplete versions count only if `priority` is `PartlyPulled`.
fn competing_age_keys(priority: VersionPriority, versions: &[VersionFacts]) -> Vec<(u64, usize)> {
    let competitors = versions.iter().filter(|version| {
        version.counts
            && version.priority >= priority
            && (version.is_complete || priority == VersionPriority::PartlyPulled)
    });
    let mut age_keys: Vec<_> = competitors.map(|version| version.age_key(priority)).collect();
    age_keys.sort_unstable();
    age_keys
}

#[cfg(test)]
mod tests {
    use super::PruneReason::{
        Arrived, Highest, LastOwn, Lock, MemberAway, Newest, Old, Pulled, UnknownPulls,
    };
    use super::{PruneReason, PruneRules, VersionFacts, VersionPriority};

    fn kept(number: u64) -> VersionFacts {
        VersionFacts {
            retain_reason: None,
            uncertainty: None,
            priority: VersionPriority::Kept,
            is_complete: true,
            counts: true,
            is_own: false,
            is_highest: false,
            change_number: number,
            time_ms: Some(number * 10),
            tie_breaker: 0,
            last_pulled_ms: None,
        }
    }

    #[test]
    fn a_version_goes_only_if_nothing_spares_it() {
        type Edit = fn(&mut [VersionFacts; 3]);
        let last =
            |count| PruneRules { keep_last: Some(count), cutoff_ms: None, recent_since_ms: 0 };
        let since =
            |cutoff| PruneRules { keep_last: None, cutoff_ms: Some(cutoff), recent_since_ms: 25 };
        let both = PruneRules { keep_last: Some(1), cutoff_ms: Some(Ok(15)), recent_since_ms: 15 };
        let table: &[(PruneRules, Edit, [PruneReason; 3])] = &[
            (last(2), |_| {}, [Old, Newest, Newest]),
            (last(9), |_| {}, [Newest; 3]),
            (last(0), |all| all[0].retain_reason = Some(Lock), [Lock, Old, Old]),
            (last(0), |all| all[1].is_own = true, [Old, LastOwn, Old]),
            (last(1), |all| all[0].is_highest = true, [Highest, Old, Newest]),
            (last(1), |all| all[0].uncertainty = Some(MemberAway), [MemberAway, Old, Newest]),
            (last(1), |all| all[0].time_ms = Some(99), [Old, Old, Newest]),
            (last(1), |all| all[1].change_number = 3, [Old, Newest, Newest]),
            (last(1), |all| all[2].is_complete = false, [Old, Newest, Newest]),
            (last(1), |all| all[2].counts = false, [Old, Newest, Newest]),
            (last(1), |all| all[1].counts = false, [Old, Old, Newest]),
            (last(1), |all| all[2].priority = VersionPriority::Pulled, [Old, Newest, Newest]),
            (last(1), |all| all[1].priority = VersionPriority::Pulled, [Old, Old, Newest]),
            (since(Ok(25)), |all| all[0].last_pulled_ms = Some(25), [Pulled, Old, Arrived]),
            (since(Ok(25)), |all| all[0].last_pulled_ms = Some(24), [Old, Old, Arrived]),
            (since(Ok(25)), |all| all[0].time_ms = None, [UnknownPulls, Old, Arrived]),
            (since(Ok(15)), |_| {}, [Old, UnknownPulls, Arrived]),
            (since(Err(MemberAway)), |_| {}, [MemberAway, MemberAway, Arrived]),
            (both, |_| {}, [Old, Arrived, Newest]),
        ];
        for (row, (rules, edit, expected)) in table.iter().enumerate() {
            let mut versions = [1, 2, 3].map(kept);
            edit(&mut versions);
            assert_eq!(rules.evaluate(&versions), *expected, "row {row}");
        }
    }
}
