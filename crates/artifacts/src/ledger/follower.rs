//! [`LogFollower`]: applies the entries of the cluster's log to a member's copy, for as long as that has missed none.
//!
//! ```text
//!   Unswitched --- its own founding -----------------------> Current
//!       |  another member's founding                         ^  |
//!       v                                                    |  |  a snapshot, an unreadable entry, an older cache
//!   Switching ---- a change -------> Behind --- catch_up ----/  v
//! ```
use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use straightway_ledger::{Change, Content, Effects, Ledger, LedgerId};
use straightway_proxy::{ChangeCounter, MissedPurges};
use tokio::sync::{oneshot, watch};

use super::age::{AgeFile, CopyAge, MemberFolder};
use super::copy::{LedgerCopy, WriteTurn, note_failure};
use super::entry::{EntryReader, LogEntry};
use super::found::LedgerSource;
use super::legacy::{LegacyNotes, LegacyRecords};
use super::store::LogPlace;
use crate::cluster::{ClusterLink, RecordEntry, Standing};
use crate::error::KeepError;

/// Most changes that wait for a copy. After more, the copy has to include them.
const MAX_SKIPPED: usize = 1024;

const UNSTORED: KeepError = KeepError::Busy(
    "this member cannot write the ledger to its cache, so the command may not last; check its disk, or repeat the command at another member",
);

type ChangeOutcome = Result<Effects, KeepError>;

#[derive(Debug)]
pub(super) struct LogFollower {
    pub(super) standing: watch::Sender<Standing>,
    /// The value of [`Self::is_behind`].
    is_behind: AtomicBool,
    /// The change counter of the [`LedgerCopy`].
    revision: ChangeCounter,
    /// The value of [`Self::is_at_stake`].
    is_at_stake: AtomicBool,
    /// The follower's state. Lock it before taking the [`WriteTurn`].
    pub(super) state: tokio::sync::Mutex<FollowerState>,
    /// The keeps of an earlier release. The running attempt to catch up holds this lock.
    pub(super) legacy: tokio::sync::Mutex<LegacyRecords>,
    /// Why the last attempt has failed, if that has been logged.
    pub(super) last_failure: Mutex<Option<String>>,
    /// The commands of this member, by the numbers of their changes.
    waiting: Mutex<HashMap<u64, oneshot::Sender<ChangeOutcome>>>,
}

#[derive(Debug)]
pub(super) struct FollowerState {
    file: AgeFile,
    /// How far the cluster's ledger has come. While the member is not current, its index is that of the last change that it has missed.
    pub(super) age: CopyAge,
    entries: EntryReader,
    /// The index up to which a copy must have the changes, so that `skipped` can complete it.
    pub(super) gap: u64,
    /// The changes after the gap, each with its index and its number.
    skipped: Vec<(u64, u64, Box<Change>)>,
    /// This member's last attempt to found the cluster's ledger.
    pub(super) founding: Option<FoundingAttempt>,
    /// The ledger that the member has to bring into the cluster, while its copy is provisional.
    pub(super) own_ledger: Option<Ledger>,
}

/// An attempt to make this member's copy the cluster's ledger.
#[derive(Debug)]
pub(super) struct FoundingAttempt {
    pub(super) number: u64,
    /// The keeps of an earlier release that the copy has. It is void if a purge has changed them since.
    pub(super) records: Vec<RecordEntry>,
}

/// The outcome of a change, once this member has applied it.
pub(super) struct AwaitedChange<'a> {
    follower: &'a LogFollower,
    number: u64,
    outcome: oneshot::Receiver<ChangeOutcome>,
}

impl LogFollower {
    /// Compares the copy that a start has found with what the data folder knows.
    pub(super) async fn open(
        copy: &LedgerCopy,
        source: LedgerSource,
        folder: &MemberFolder,
        legacy: LegacyNotes,
    ) -> Self {
        let file = AgeFile::new(&folder.path);
        let known = file.read().await;
        let mut age = known.unwrap_or_else(CopyAge::unknown);
        let stored = copy
            .turn()
            .await
            .stored_place()
            .filter(|place| place.folder == age.place.folder && place.index >= age.place.index);
        let standing = match known {
            None => Standing::Unswitched,
            Some(_) if stored.is_some() || age.is_blank && source == LedgerSource::Nothing => {
                Standing::Current
            }
            Some(_) => Standing::Behind,
        };
        age.place = stored.unwrap_or(age.place);
        age.is_blank &= source == LedgerSource::Nothing;
        if standing == Standing::Behind {
            tracing::warn!(
                "the cache lacks changes of the cluster's ledger, and gets them from another member"
            );
            copy.storage.responses.skip_purges(MissedPurges::OtherCache).await;
        }
        let state = FollowerState {
            file,
            age,
            entries: EntryReader::default(),
            gap: age.place.index,
            skipped: Vec::new(),
            founding: None,
            // No other member knows what the damaged ledger of a joining node has kept.
            own_ledger: (source == LedgerSource::Salvage && known.is_none())
                .then(|| copy.read().clone()),
        };
        Self {
            standing: watch::Sender::new(standing),
            is_behind: (standing == Standing::Behind).into(),
            revision: copy.revision.clone(),
            is_at_stake: (age.has_holds
                && source == LedgerSource::Nothing
                && !folder.is_cache_given_up)
                .into(),
            state: state.into(),
            legacy: LegacyRecords::new(legacy).into(),
            last_failure: Mutex::default(),
            waiting: Mutex::default(),
        }
    }

    pub(super) fn standing(&self) -> Standing {
        *self.standing.borrow()
    }

    /// Whether this member's standing is [`Standing::Behind`]. Takes no lock.
    pub(super) fn is_behind(&self) -> bool {
        self.is_behind.load(Ordering::Acquire)
    }

    /// Whether this member's cache has had holds, and has no ledger now. Its disk may only be unmounted.
    pub(super) fn is_at_stake(&self) -> bool {
        self.is_at_stake.load(Ordering::Acquire)
    }

    pub(super) fn await_change(&self, number: u64) -> AwaitedChange<'_> {
        let (sender, outcome) = oneshot::channel();
        self.waiting.lock().insert(number, sender);
        AwaitedChange { follower: self, number, outcome }
    }

    /// Applies an entry of the log. Returns whether the copy has missed a change that removes responses.
    pub(super) async fn apply(
        &self,
        copy: &LedgerCopy,
        cluster: Option<&dyn ClusterLink>,
        index: u64,
        bytes: &[u8],
    ) -> bool {
        let mut state = self.state.lock().await;
        let Some(entry) = state.entries.read(bytes) else { return false };
        let is_current = self.standing() == Standing::Current;
        if is_current && index <= state.age.place.index {
            return false;
        }
        let is_this = |founding: &FoundingAttempt, number| {
            founding.number == number
                && cluster.is_some_and(|cluster| cluster.records() == founding.records)
        };
        match entry {
            LogEntry::Change(number, change) if is_current => {
                self.follow(&mut state, &mut copy.turn().await, copy, (index, number, change))
                    .await;
                false
            }
            LogEntry::Change(number, change) => {
                let removes_responses = change.action.removes_responses();
                if state.skipped.len() < MAX_SKIPPED {
                    state.skipped.push((index, number, change));
                } else {
                    state.widen_gap(index);
                }
                self.fall_behind(&mut state, index, Standing::Behind).await;
                removes_responses
            }
            LogEntry::Founding(number)
                if state.founding.as_ref().is_some_and(|founding| is_this(founding, number)) =>
            {
                let mut turn = copy.turn().await;
                if copy.read().number() > 0 {
                    turn.branch_to(LedgerId(number))
                        .await
                        .unwrap_or_else(|error| note_failure(&error));
                }
                state.widen_gap(index);
                self.become_current(&mut state, &mut turn, copy, index).await;
                false
            }
            LogEntry::Founding(_) => {
                state.widen_gap(index);
                // Only a copy that was made from the same keeps knows all that the founder has.
                let is_alike =
                    self.standing() != Standing::Behind && copy.turn().await.is_provisional();
                let standing = if is_alike { Standing::Switching } else { Standing::Behind };
                self.fall_behind(&mut state, index, standing).await;
                false
            }
            LogEntry::Unreadable => {
                state.widen_gap(index);
                self.fall_behind(&mut state, index, Standing::Behind).await;
                true
            }
        }
    }

    /// Notes that a snapshot takes the place of the entries up to an index.
    pub(super) async fn skip(&self, index: u64) {
        let mut state = self.state.lock().await;
        state.widen_gap(index);
        self.fall_behind(&mut state, index, Standing::Behind).await;
    }

    /// Stores the copy in memory, which has all changes up to an index, and applies the later changes.
    pub(super) async fn become_current(
        &self,
        state: &mut FollowerState,
        turn: &mut WriteTurn<'_>,
        copy: &LedgerCopy,
        index: u64,
    ) {
        state.age.place.index = index;
        state.own_ledger = None;
        self.is_at_stake.store(false, Ordering::Release);
        // A blank ledger needs no store, unless it has to replace keeps.
        state.age.is_blank =
            copy.read().number() == 0 && copy.storage.disks.keep_names().is_empty();
        if !state.age.is_blank {
            turn.store(Some(state.age.place)).await.unwrap_or_else(|error| note_failure(&error));
        }
        state.age.has_holds = copy.protects_any();
        state.file.write(state.age).await;
        for skipped in
            std::mem::take(&mut state.skipped).into_iter().filter(|(later, ..)| *later > index)
        {
            self.follow(state, turn, copy, skipped).await;
        }
        self.set_standing(Standing::Current);
    }

    /// Sets the standing to [`Standing::Unswitched`]. The cluster has no ledger yet, so the snapshot that this member has installed has
    /// hidden no change of one.
    pub(super) async fn become_unswitched(&self, state: &FollowerState) {
        state.file.remove().await;
        self.set_standing(Standing::Unswitched);
    }

    async fn follow(
        &self,
        state: &mut FollowerState,
        turn: &mut WriteTurn<'_>,
        copy: &LedgerCopy,
        (index, number, change): (u64, u64, Box<Change>),
    ) {
        let place = LogPlace { index, ..state.age.place };
        let outcome = turn.follow(*change, LedgerId(number), place).await;
        if outcome.is_ok() {
            state.age = CopyAge { place, is_blank: false, has_holds: copy.protects_any() };
            state.file.write(state.age).await;
        }
        if let Some(command) = self.waiting.lock().remove(&number) {
            drop(command.send(
                outcome.and_then(|effects| turn.is_stored().then_some(effects).ok_or(UNSTORED)),
            ));
        }
    }

    fn set_standing(&self, standing: Standing) {
        let is_behind = standing == Standing::Behind;
        if self.is_behind.swap(is_behind, Ordering::AcqRel) != is_behind {
            self.revision.bump();
        }
        self.standing.send_replace(standing);
    }

    async fn fall_behind(&self, state: &mut FollowerState, index: u64, standing: Standing) {
        self.set_standing(standing);
        state.age.place.index = state.age.place.index.max(index);
        state.age.is_blank = false;
        state.file.write(state.age).await;
    }
}

impl FollowerState {
    /// This member's content that has to be merged into the cluster's ledger.
    pub(super) fn contribution(&self, turn: &WriteTurn<'_>, copy: &LedgerCopy) -> Option<Content> {
        if turn.is_provisional() {
            return self.own_ledger.as_ref().map(|ledger| ledger.content().clone());
        }
        Some(copy.read().content().clone())
    }

    fn widen_gap(&mut self, index: u64) {
        self.gap = self.gap.max(index);
        self.skipped.clear();
    }
}

impl AwaitedChange<'_> {
    /// The result of the change. `None`: this member has not applied the change, because it is behind.
    pub(super) fn outcome(mut self) -> Option<ChangeOutcome> {
        self.outcome.try_recv().ok()
    }
}

impl Drop for AwaitedChange<'_> {
    fn drop(&mut self) {
        self.follower.waiting.lock().remove(&self.number);
    }
}
