//! Opens a set of disks, adds one, and closes them.
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join, join_all};
use tokio::time::timeout;

use super::purges::Purges;
use super::roster::Roster;
use super::set::{Disks, MAX_DISKS, Rank, Slot, side_by_side};
use crate::config::CacheBuilder;
use crate::error::CacheError;

/// How long a disk may take for a write of the roster.
const RECORD_TIMEOUT: Duration = Duration::from_secs(30);
/// How long the set waits for what it can do without: the witness, and the end of a disk that was given up.
const SHORT_WAIT: Duration = Duration::from_secs(2);

/// A disk that is open and not in use yet.
struct Found {
    slot: Slot,
    roster: Option<Roster>,
    builder: CacheBuilder,
}

/// The disks that cannot be used, with their errors.
type Faults = Vec<(PathBuf, CacheError)>;

impl Disks {
    /// Opens the disks, and empties those that have missed changes. A disk that is missing or fails is left out, unless all are.
    ///
    /// `witness` is a file for a further copy of the roster. It tells that a disk was away even if no other disk is there to say so.
    /// Also returns whether the first disk is the one that was first before.
    ///
    /// # Errors
    /// Those of [`CacheBuilder::open`] that other settings would avoid, and [`CacheError::OtherCache`].
    pub async fn open(
        builders: Vec<CacheBuilder>,
        witness: PathBuf,
        rank: Rank,
    ) -> Result<(Self, bool), CacheError> {
        check_count(builders.len())?;
        let (purges, is_several) = (Arc::<Purges>::default(), builders.len() > 1);
        let paths: Vec<PathBuf> = builders.iter().map(|builder| builder.path.clone()).collect();
        // Files on one file system would each take their share of the same free space.
        let is_in_turn = builders.iter().any(|builder| builder.size_share.is_some());
        let work: Vec<_> = builders.into_iter().map(|it| open(it, &purges, is_several)).collect();
        let mut results = Vec::new();
        if is_in_turn {
            for one in work {
                results.push(one.await);
            }
        } else {
            results = join_all(work).await;
        }
        let (mut found, mut faults) = (Vec::new(), Faults::new());
        for (path, opened) in paths.iter().zip(results) {
            match opened {
                Ok(one) => found.push(one),
                Err(error) if is_failure(path, &error) => faults.push((path.clone(), error)),
                Err(error) => return Err(error),
            }
        }
        let (mut known, path) = (Roster::default(), witness.clone());
        for roster in found.iter().filter_map(|one| one.roster.as_ref()) {
            known.merge(roster);
        }
        let witnessed = tokio::task::spawn_blocking(move || Roster::read_file(&path)).await;
        let witnessed = witnessed.ok().flatten().unwrap_or_default();
        known.merge(&witnessed);
        let (unusable, anchor) = judge(&found, &known, &witnessed)?;
        let mut first_before = None;
        if let Some(anchor) = anchor.map(|at| &found[at]) {
            let own = anchor.roster.as_ref();
            first_before = own.map_or(Some(anchor.slot.id), |it| it.members.first().copied());
            known.secret = own.map_or_else(|| anchor.slot.cache.secret(), |it| it.secret);
        } else {
            getrandom::fill(&mut known.secret).map_err(|_| CacheError::Closed)?;
        }
        let is_alone = !is_several && known.members.is_empty() && known.departed.is_empty();
        let mut slots = empty_some(found, &unusable, &known, &purges, &mut faults).await;
        let roster = if is_alone {
            let secret = slots.first().map_or(known.secret, |only| only.cache.secret());
            Roster { secret, members: slots.iter().map(|it| it.id).collect(), ..known }
        } else {
            agree(&mut slots, known, &mut faults).await
        };
        let mut slots = slots.into_iter();
        let Some(first) = slots.next() else {
            return Err(faults.into_iter().next().map_or(CacheError::Closed, |(_, error)| error));
        };
        let is_same_first = paths.first().is_some_and(|path| path == first.path())
            && first_before.is_none_or(|id| id == first.id);
        let disks = Self::new(first, roster.clone(), purges, Some(witness), rank);
        slots.for_each(|slot| disks.join(slot));
        for (path, error) in faults {
            disks.note_absent(path, &describe(&error));
        }
        if !is_alone {
            disks.tell_witness(roster).await;
        }
        Ok((disks, is_same_first))
    }

    /// Begins to use a further disk, unless it is in use. It is emptied if it has belonged to the set before.
    ///
    /// # Errors
    /// As for [`Self::open`]. One that was known to be absent and still fails is no error.
    pub async fn add(&self, builder: CacheBuilder) -> Result<(), CacheError> {
        let mut roster = self.0.roster.lock().await;
        let path = builder.path.clone();
        if self.active().any(|slot| slot.path() == path) {
            return Ok(());
        }
        let was_absent = self.0.absent.lock().iter().any(|(absent, _)| *absent == path);
        match self.admit(builder, &roster).await {
            Ok(next) => *roster = next,
            Err(error) if was_absent => {
                tracing::warn!(path = %path.display(), why = describe(&error), "a disk is still not usable");
                return Ok(());
            }
            Err(error) => return Err(error),
        }
        self.retain_absent(|absent| absent != path);
        self.divide_memory();
        tracing::info!(path = %path.display(), "a further disk is in use");
        Ok(())
    }

    /// Forgets the disks that are not in use, unless they are still wanted.
    pub fn retain_absent(&self, is_wanted: impl Fn(&Path) -> bool) {
        self.0.absent.lock().retain(|(path, _)| is_wanted(path));
    }

    /// Closes all disks. Only those in use can fail.
    pub async fn close(&self) -> Result<(), CacheError> {
        let active = self.arrangement();
        let [in_use, given_up]: [Vec<_>; 2] =
            [active, !active].map(|mask| self.among(mask).map(|slot| slot.cache.close()).collect());
        join(side_by_side(in_use), timeout(SHORT_WAIT, join_all(given_up))).await.0.map(drop)
    }

    /// Writes a roster to the disks of `mask`, and to the witness.
    pub(super) async fn record(&self, mask: u64, roster: &Roster) -> Result<(), CacheError> {
        let work: Vec<_> = self.among(mask).map(|slot| record(slot, roster)).collect();
        side_by_side(work).await?;
        self.tell_witness(roster.clone()).await;
        Ok(())
    }

    pub(super) fn note_absent(&self, path: PathBuf, why: &str) {
        tracing::error!(path = %path.display(), why, "the node goes on without a disk, whose objects are lost");
        self.0.absent.lock().push((path, why.to_owned()));
    }

    /// Returns the roster with the disk.
    async fn admit(&self, builder: CacheBuilder, roster: &Roster) -> Result<Roster, CacheError> {
        check_count(self.opened().count() + 1)?;
        let mut found = open(builder, &self.0.purges, true).await?;
        let has_left = roster.departed.contains(&found.slot.id);
        let is_stranger = found.has_content() || roster.members.contains(&found.slot.id);
        if is_stranger && !has_left && !found.builder.format {
            return Err(CacheError::OtherCache { path: found.builder.path });
        }
        if has_left || is_stranger {
            found = found.emptied(&self.0.purges).await?;
        }
        let members = roster.members.iter().copied().chain([found.slot.id]).collect();
        let next = roster.with_members(members);
        // The others first. A disk that they do not know would not be missed, and must not take itself for a member.
        self.record(self.arrangement(), &next).await?;
        record(&found.slot, &next).await?;
        found.slot.cache.zero_copy().set_config(self.zero_copy(None).config());
        self.join(found.slot);
        Ok(next)
    }

    async fn tell_witness(&self, roster: Roster) {
        let Some(path) = self.0.witness.clone() else { return };
        let writing = tokio::task::spawn_blocking(move || {
            if let Err(error) = roster.write_file(&path) {
                tracing::warn!(path = %path.display(), %error, "only the disks themselves record which of them were away; check --data-dir");
            }
        });
        drop(timeout(SHORT_WAIT, writing).await);
    }
}

impl Found {
    fn has_content(&self) -> bool {
        self.slot.cache.stats().objects > 0 || !self.slot.cache.keeps().is_empty()
    }

    fn knows(&self, other: &Self) -> bool {
        self.roster.as_ref().is_some_and(|roster| roster.members.contains(&other.slot.id))
    }

    /// Formats the disk, which gives it a new number.
    async fn emptied(self, purges: &Arc<Purges>) -> Result<Self, CacheError> {
        let Self { slot, builder, .. } = self;
        tracing::warn!(path = %builder.path.display(), "the disk is emptied, because the node has run without it");
        let mut builder = builder.size(slot.cache.engine().disk.layout.size);
        builder.erase = true;
        slot.cache.close().await?;
        drop(slot);
        open(builder, purges, true).await
    }
}

fn check_count(count: usize) -> Result<(), CacheError> {
    if count <= MAX_DISKS {
        return Ok(());
    }
    let reason = format!(
        "a node opens at most {MAX_DISKS}; name fewer, or restart it to forget those that have failed"
    );
    Err(CacheError::Geometry { what: "the number of disks", value: count as u64, reason })
}

async fn open(
    builder: CacheBuilder,
    purges: &Arc<Purges>,
    is_one_of_several: bool,
) -> Result<Found, CacheError> {
    let path = builder.path.clone();
    // Otherwise a file in memory would be made in the place of a device that is gone.
    if is_one_of_several
        && path.starts_with("/dev")
        && !path.starts_with("/dev/shm")
        && !path.exists()
    {
        let source = io::ErrorKind::NotFound.into();
        return Err(CacheError::Io { what: "opening the device", path, source });
    }
    let (observer, source) = purges.observe(builder.observer.clone());
    let cache = builder.clone().observer(observer).open().await?;
    let own = cache.clone();
    let read = tokio::task::spawn_blocking(move || Roster::read(&own)).await;
    let roster = read.map_err(|_| CacheError::Closed)??;
    Ok(Found { slot: Slot::new(cache, source), roster, builder })
}

/// Whether an error is the fault of the disk. Other ones stop the start, because going on would cost the objects of a sound disk.
fn is_failure(path: &Path, error: &CacheError) -> bool {
    match error {
        CacheError::Io { source, .. } => {
            use io::ErrorKind::{OutOfMemory, PermissionDenied, WouldBlock};
            use rustix::io::Errno;
            // These are limits of the process.
            !matches!(source.kind(), PermissionDenied | WouldBlock | OutOfMemory)
                && !matches!(Errno::from_io_error(source), Some(Errno::MFILE | Errno::NFILE))
        }
        CacheError::Damaged { .. } => true,
        // The mount point of a missing disk lies on a smaller one.
        CacheError::DiskFull { .. } => !path.exists(),
        _ => false,
    }
}

/// The error with its cause.
pub(super) fn describe(error: &CacheError) -> String {
    match std::error::Error::source(error) {
        Some(cause) => format!("{error}: {cause}"),
        None => error.to_string(),
    }
}

/// For each disk whether it must be emptied, and a disk whose objects stay: one that the witness knows, or else one of the largest set.
fn judge(
    found: &[Found],
    known: &Roster,
    witnessed: &Roster,
) -> Result<(Vec<bool>, Option<usize>), CacheError> {
    let has_left = |one: &Found| known.departed.contains(&one.slot.id);
    let anchor = (0..found.len())
        .filter(|at| found[*at].has_content() && !has_left(&found[*at]))
        .min_by_key(|at| {
            let (one, others) =
                (&found[*at], found.iter().enumerate().filter(|(other, _)| other != at));
            let related = others.filter(|(_, other)| one.knows(other)).count();
            (!witnessed.members.contains(&one.slot.id), std::cmp::Reverse(related))
        });
    let mut unusable = Vec::new();
    for (at, one) in found.iter().enumerate() {
        let is_copy = found[..at].iter().any(|other| other.slot.id == one.slot.id);
        let is_related = anchor.is_some_and(|it| it == at || found[it].knows(one));
        let is_stranger = !has_left(one) && (is_copy || one.has_content() && !is_related);
        if is_stranger && !one.builder.format {
            return Err(CacheError::OtherCache { path: one.builder.path.clone() });
        }
        unusable.push(is_stranger || has_left(one));
    }
    Ok((unusable, anchor))
}

async fn empty_some(
    found: Vec<Found>,
    unusable: &[bool],
    known: &Roster,
    purges: &Arc<Purges>,
    faults: &mut Faults,
) -> Vec<Slot> {
    let has_left = |one: &&Found| known.departed.contains(&one.slot.id);
    // Only a disk that is about to be emptied may know that another one has left, so each is told first.
    let told = known.with_members(found.iter().map(|it| it.slot.id).collect());
    let work: Vec<_> = found.iter().filter(has_left).map(|it| record(&it.slot, &told)).collect();
    // A disk that fails here is emptied next, or fails again.
    drop(join_all(work).await);
    let mut slots = Vec::new();
    for (at, one) in found.into_iter().enumerate() {
        let path = one.builder.path.clone();
        match if unusable[at] { one.emptied(purges).await } else { Ok(one) } {
            Ok(one) => slots.push(one.slot),
            Err(error) => faults.push((path, error)),
        }
    }
    slots
}

/// Writes the same roster to all disks. Those that fail are left out of it.
async fn agree(slots: &mut Vec<Slot>, mut roster: Roster, faults: &mut Faults) -> Roster {
    // Disks with objects first, for the reason given in `admit`.
    let order = |slots: &[Slot]| {
        let mut order: Vec<usize> = (0..slots.len()).collect();
        order.sort_by_key(|at| slots[*at].cache.stats().objects == 0);
        order
    };
    'again: loop {
        roster = roster.with_members(slots.iter().map(|slot| slot.id).collect());
        for at in order(slots) {
            if let Err(error) = record(&slots[at], &roster).await {
                faults.push((slots.remove(at).path().to_owned(), error));
                continue 'again;
            }
        }
        return roster;
    }
}

async fn record(slot: &Slot, roster: &Roster) -> Result<(), CacheError> {
    let (cache, roster) = (slot.cache.clone(), roster.clone());
    let recording = async {
        let turn = slot.recording.clone().lock_owned().await;
        let writing = tokio::task::spawn_blocking(move || {
            let _turn = turn;
            roster.write(&cache)
        });
        writing.await.map_err(|_| CacheError::Closed)?
    };
    timeout(RECORD_TIMEOUT, recording).await.unwrap_or(Err(CacheError::Stalled))
}
