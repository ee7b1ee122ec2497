//! [`PublishingRoom`]: judges how close a node is to refusing a team's next release.
use straightway_artifacts::human_bytes;
use straightway_artifacts::keep::{KeepRoom, Remainder};
use straightway_proxy::Route;

use crate::state::NodeState;
use crate::state::disk_space::{DiskSpace, SPOOL_RESERVE_BYTES};

/// Less space than this counts as none, because it does not hold a small package with its records.
const MIN_BYTES: u64 = 256 << 10;
/// The same for the number of objects.
const MIN_OBJECTS: u64 = 16;
/// A disk with this much room for uploads is not nearly full, because the cache file may well take all the rest of it.
const AMPLE_SPOOL_BYTES: u64 = 1 << 30;

/// How full something is. The discriminants are the values of the metrics.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Fullness {
    NearlyFull = 1,
    Full = 2,
}

/// A limit that stops publishing now or soon.
#[derive(Debug)]
pub(super) struct RoomWarning {
    pub(super) fullness: Fullness,
    /// A message for the operator, with the remedy.
    pub(super) text: String,
}

/// The warnings about the two things that publishing needs. A node has none about a thing that it does not use.
#[derive(Debug, Default)]
pub(super) struct PublishingRoom {
    pub(super) keeps: Option<RoomWarning>,
    pub(super) spool: Option<RoomWarning>,
}

impl PublishingRoom {
    pub(super) fn of(node: &NodeState, keep_room: KeepRoom) -> Self {
        let mut room = Self::default();
        // A model can be published without a reservation.
        if has_route(node, Route::has_own_names) || node.artifacts.own_names.has_own_versions() {
            room.keeps = judge_keeps(keep_room);
        }
        if takes_uploads(node) {
            room.spool = node.data_folder_space.lock().and_then(judge_spool);
        }
        room
    }
}

/// Whether package managers can publish at the node. Their uploads wait in the data directory.
pub(super) fn takes_uploads(node: &NodeState) -> bool {
    has_route(node, |route| {
        route.has_own_names() && route.family().is_some_and(|family| family.uploads().is_some())
    })
}

fn has_route(node: &NodeState, is_wanted: fn(&Route) -> bool) -> bool {
    node.proxy().is_some_and(|proxy| proxy.routes.load().iter().any(|route| is_wanted(route)))
}

fn judge_keeps(KeepRoom { bytes, objects }: KeepRoom) -> Option<RoomWarning> {
    let judge = |Remainder { free, limit }, min: u64| fullness(free, min.min(limit), limit / 5);
    let by_bytes = judge(bytes, MIN_BYTES);
    let by_objects = judge(objects, MIN_OBJECTS);
    let (rest, remedy) = if by_bytes >= by_objects {
        let rest = format!("{} of {}", human_bytes(bytes.free), human_bytes(bytes.limit));
        (rest, "or restart with a larger --size, or add a cache file or a voter")
    } else {
        let rest = format!("{} of {} objects", objects.free, objects.limit);
        (rest, "or raise --index-memory if it is set")
    };
    let advice =
        format!("remove old versions with straightway prune or rm, release other keeps, {remedy}");
    Some(warning(by_bytes.max(by_objects)?, "the room for keeps", &rest, &advice))
}

fn judge_spool(space: DiskSpace) -> Option<RoomWarning> {
    let [free_bytes, limit_bytes] =
        [space.free_bytes, space.total_bytes].map(|len| len.saturating_sub(SPOOL_RESERVE_BYTES));
    let fullness = fullness(free_bytes, MIN_BYTES, AMPLE_SPOOL_BYTES.min(limit_bytes / 4))?;
    let rest = format!("{} for uploads", human_bytes(free_bytes));
    let advice = "make room on that disk without deleting the files in --data-dir";
    Some(warning(fullness, "the disk of the data directory", &rest, advice))
}

fn fullness(free: u64, full_below: u64, nearly_full_below: u64) -> Option<Fullness> {
    if free < full_below {
        Some(Fullness::Full)
    } else {
        (free < nearly_full_below).then_some(Fullness::NearlyFull)
    }
}

fn warning(fullness: Fullness, what: &str, rest: &str, advice: &str) -> RoomWarning {
    let state = match fullness {
        Fullness::NearlyFull => "nearly full, so publishing will stop soon",
        Fullness::Full => "full, so publishing fails",
    };
    RoomWarning { fullness, text: format!("{what} is {state} ({rest} left); {advice}") }
}

#[cfg(test)]
mod tests {
    use super::Fullness::{Full, NearlyFull};
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn the_tighter_limit_on_keeps_decides() {
        for ((free_bytes, limit_bytes), free_objects, expected) in [
            ((21 * MIB, 100 * MIB), 200, None),
            ((0, 0), 1000, None),
            ((9 * MIB, 100 * MIB), 99, Some((NearlyFull, "--size"))),
            ((40_000, 100 * MIB), 99, Some((Full, "--size"))),
            ((50 * MIB, 100 * MIB), 99, Some((NearlyFull, "99 of 1000 objects"))),
            ((9 * MIB, 100 * MIB), 2, Some((Full, "2 of 1000 objects"))),
        ] {
            let warning = judge_keeps(KeepRoom {
                bytes: Remainder { free: free_bytes, limit: limit_bytes },
                objects: Remainder { free: free_objects, limit: 1000 },
            });
            assert_eq!(warning.as_ref().map(|it| it.fullness), expected.map(|it| it.0));
            if let Some((warning, (_, word))) = warning.zip(expected) {
                assert!(warning.text.contains(word), "{warning:?}");
            }
        }
    }

    #[test]
    fn a_disk_that_the_cache_file_nearly_fills_is_not_short_of_room() {
        for (free_mib, total_mib, expected) in [
            (2000, 1_000_000, None),
            (1000, 1_000_000, Some(NearlyFull)),
            (64, 1_000_000, Some(Full)),
            (100, 100, None),
            (70, 100, Some(NearlyFull)),
            (50, 50, Some(Full)),
        ] {
            let space = DiskSpace { free_bytes: free_mib * MIB, total_bytes: total_mib * MIB };
            assert_eq!(judge_spool(space).map(|it| it.fullness), expected, "{space:?}");
        }
    }
}
