//! [`CommitPins`]: makes the cluster members agree on which commit a branch resolves to for each client.
//!
//! Every member holds every pin in memory and in a file. Pins are not in the Raft log, which would then grow with reads. A client is served
//! only while a majority of voters holds its pin, and no member replaces a live pin. So a client may get an error, but never two commits. A
//! serve lease could not replace the majority check, because a lease stays valid after a partition begins. A member that does not support
//! the call counts as unreachable.
use std::hash::{BuildHasher as _, RandomState};
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use thiserror::Error;
use tokio::time::Instant;

use super::table::{LIFETIME_MS, PinTable, RENEWAL_MS};
use crate::clock;
use crate::logged::LoggedResult as _;
use crate::origin::error::MemberError;
use crate::origin::membership::{Membership, ProxyCall};
use crate::origin::peers::Peers;
use crate::payloads::commit::Commit;
use crate::payloads::commit_pin::{CommitPinCall, CommitPinKey};
use crate::store::journal_file::JournalFile;

/// Why a branch could not be pinned to a commit for a client.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum PinError {
    /// The limit on pinned branches is reached, in total or for this client's address.
    #[error("too many branches are being read; try again later, or use ORG/MODEL@COMMIT")]
    Full,
    /// This member cannot reach a majority, so other members may have pinned the branch without its knowledge.
    #[error(
        "this member cannot reach most of its cluster to look up the branch; ask another one, or use ORG/MODEL@COMMIT"
    )]
    NoMajority,
    /// Members have pinned the branch to different commits during a network partition.
    #[error(
        "the members have different commits for this client; use ORG/MODEL@COMMIT, or wait 11 minutes"
    )]
    Conflict,
}

/// Pins a branch to one commit per client across the cluster, so that a client's range requests cannot mix bytes from two commits. A
/// request first looks for a pin with [`Self::find`]. If there is none, it calls [`Self::propose`]. In both cases, it must call
/// [`Self::confirm`] before it succeeds.
#[derive(Debug)]
pub struct CommitPins {
    table: Mutex<PinTable>,
    /// The file to which new and renewed pins are appended, so that they survive a restart.
    journal: OnceLock<Arc<JournalFile>>,
    members: Option<Peers>,
    /// This member's random rank. If different commits are proposed concurrently, the reachable member with the lowest rank picks the
    /// winner.
    pub(super) rank: u64,
    started_at: Instant,
    started_ms: u64,
}

/// One member's answer about a pin: the commit that it holds, if any.
#[derive(Serialize, Deserialize)]
struct CommitPinReply {
    rank: u64,
    commit: Option<Commit>,
    /// The ID of the member that answered. `None` for this member.
    #[serde(skip)]
    member: Option<u64>,
}

impl CommitPins {
    /// The interval at which a branch pin in use must be renewed with [`Self::confirm`].
    pub const RENEWAL_INTERVAL: Duration = Duration::from_millis(RENEWAL_MS);

    pub(crate) fn new(cluster: Option<Arc<dyn Membership>>) -> Self {
        Self {
            table: Mutex::default(),
            journal: OnceLock::new(),
            members: cluster.map(Peers::new),
            rank: RandomState::new().hash_one(0_u8),
            started_at: Instant::now(),
            started_ms: clock::now_ms(),
        }
    }

    /// Returns the commit that any member has pinned for `name`, or `None` if there is no pin. Does not extend the pin's lifetime.
    pub async fn find(&self, name: &CommitPinKey) -> Result<Option<Commit>, PinError> {
        if let Some(commit) = self.confirmed_commit(name) {
            return Ok(Some(commit));
        }
        let replies = self.ask_all(name, None).await;
        let now_ms = self.now_ms();
        let is_agreed =
            self.table.lock().get(name, now_ms).is_some_and(|pin| pin.is_agreed(now_ms));
        // Require a majority here, before `confirm` runs. Otherwise the client's retries would keep renewing a pin that only a minority
        // holds.
        if !is_agreed && !self.is_quorum(&replies) {
            return Err(PinError::NoMajority);
        }
        unanimous_commit(&replies)
    }

    /// Proposes a commit for a new pin. Returns this commit, or the one that another request has proposed first.
    pub async fn propose(&self, name: &CommitPinKey, commit: &Commit) -> Result<Commit, PinError> {
        let mut replies = self.ask_all(name, None).await;
        if let Some(pinned_commit) = unanimous_commit(&replies)? {
            return Ok(pinned_commit);
        }
        if !self.is_quorum(&replies) {
            return Err(PinError::NoMajority);
        }
        replies.sort_by_key(|reply| reply.rank);
        for reply in replies {
            let Some(member) = reply.member else { break };
            let result = self.ask(member, name, Some(commit)).await;
            if let Some(decision) = result.ok_or_log("a member does not decide on a commit") {
                return decision.commit.ok_or(PinError::Full);
            }
        }
        self.get_or_pin_locally(name, Some(commit)).commit.ok_or(PinError::Full)
    }

    /// Asks all members to store the pin or extend its lifetime. Does nothing if the pin was confirmed within [`Self::RENEWAL_INTERVAL`].
    pub async fn confirm(&self, name: &CommitPinKey, commit: &Commit) -> Result<(), PinError> {
        if self.confirmed_commit(name).is_some_and(|pinned_commit| pinned_commit.id == commit.id) {
            return Ok(());
        }
        let started_ms = self.now_ms();
        let mut replies = self.ask_all(name, Some(commit)).await;
        if unanimous_commit(&replies)?.is_some_and(|pinned_commit| pinned_commit.id != commit.id) {
            return Err(PinError::Conflict);
        }
        if let Some(journal) = self.journal.get() {
            journal.wait_until_written().await;
        }
        replies.retain(|reply| reply.commit.is_some());
        let is_agreed = self.is_quorum(&replies);
        let mut table = self.table.lock();
        let pin = table.get(name, started_ms).ok_or(PinError::Full)?;
        if is_agreed {
            pin.agreed_until_ms = pin.agreed_until_ms.max(started_ms + LIFETIME_MS);
        }
        if !pin.is_agreed(started_ms) {
            return Err(PinError::NoMajority);
        }
        pin.confirmed_until_ms = started_ms + RENEWAL_MS;
        Ok(())
    }

    /// Loads saved pins from the file at `path`, and appends future pins to that file. Blocks.
    pub(crate) fn open_journal(&self, path: PathBuf) {
        let now_ms = self.now_ms();
        let replay = |(name, commit): (CommitPinKey, Commit), age: Duration| {
            let age_ms = u64::try_from(age.as_millis()).unwrap_or_default();
            self.table.lock().insert_or_renew(&name, &commit, now_ms.saturating_sub(age_ms));
        };
        self.journal
            .get_or_init(|| JournalFile::open(path, Duration::from_millis(LIFETIME_MS), replay));
    }

    /// Handles another member's [`ProxyCall::CommitPin`] and returns the locally pinned commit.
    pub(crate) fn handle_member_call(&self, call: CommitPinCall) -> serde_json::Result<Value> {
        let CommitPinCall(name, proposed_commit) = call;
        serde_json::to_value(self.get_or_pin_locally(&name, proposed_commit.as_ref()))
    }

    /// Whether the members that sent these replies form a quorum. Always true outside a cluster.
    fn is_quorum(&self, replies: &[CommitPinReply]) -> bool {
        let ids = replies.iter().map(|reply| reply.member);
        self.members.as_ref().is_none_or(|members| members.is_quorum(ids))
    }

    fn confirmed_commit(&self, name: &CommitPinKey) -> Option<Commit> {
        let now_ms = self.now_ms();
        let mut table = self.table.lock();
        let pin = table.get(name, now_ms)?;
        (pin.confirmed_until_ms > now_ms).then(|| pin.commit.clone())
    }

    fn get_or_pin_locally(
        &self,
        name: &CommitPinKey,
        proposed_commit: Option<&Commit>,
    ) -> CommitPinReply {
        let now_ms = self.now_ms();
        let mut table = self.table.lock();
        if let Some(commit) = proposed_commit
            && table.insert_or_renew(name, commit, now_ms)
            && let Some(journal) = self.journal.get()
        {
            journal.append(&(name, commit));
        }
        let commit = table.get(name, now_ms).map(|pin| pin.commit.clone());
        CommitPinReply { rank: self.rank, commit, member: None }
    }

    async fn ask(
        &self,
        member: u64,
        name: &CommitPinKey,
        proposed_commit: Option<&Commit>,
    ) -> Result<CommitPinReply, MemberError> {
        let call = ProxyCall::CommitPin(CommitPinCall(*name, proposed_commit.cloned()));
        let members = self.members.as_ref().ok_or(MemberError::NoMember)?;
        let payload = members.call_member(member, call).await.ok_or(MemberError::Unanswered)?;
        let reply: CommitPinReply = serde_json::from_value(payload)?;
        Ok(CommitPinReply { member: Some(member), ..reply })
    }

    /// Asks every member, including this one, which commit it has pinned for `name`. A member without a pin stores `proposed_commit`.
    /// Returns the replies that arrived.
    async fn ask_all(
        &self,
        name: &CommitPinKey,
        proposed_commit: Option<&Commit>,
    ) -> Vec<CommitPinReply> {
        let peer_ids = self.members.as_ref().map_or_default(Peers::other_ids);
        let calls =
            join_all(peer_ids.into_iter().map(|member| self.ask(member, name, proposed_commit)));
        let replies = calls.await;
        replies
            .into_iter()
            .filter_map(|reply| reply.ok_or_log("a member does not name its pinned commit"))
            .chain([self.get_or_pin_locally(name, proposed_commit)])
            .collect()
    }

    /// The current time in Unix milliseconds, unaffected by system clock changes since startup.
    fn now_ms(&self) -> u64 {
        self.started_ms + u64::try_from(self.started_at.elapsed().as_millis()).unwrap_or_default()
    }
}

fn unanimous_commit(replies: &[CommitPinReply]) -> Result<Option<Commit>, PinError> {
    let mut commits = replies.iter().filter_map(|reply| reply.commit.as_ref());
    let Some(first) = commits.next() else { return Ok(None) };
    if commits.all(|other| other.id == first.id) {
        Ok(Some(first.clone()))
    } else {
        Err(PinError::Conflict)
    }
}
