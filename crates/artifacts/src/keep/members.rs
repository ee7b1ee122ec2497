//! What a request for keeps asks of the cache of each member. A node outside a cluster asks itself.
//!
//! A member that does not answer is left out: it owns nothing meanwhile, and follows the catalogue when it returns.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use straightway_cache::{CacheError, Keep, KeepStem};
use straightway_cluster::Cluster;
use straightway_proxy::Proxy;
use straightway_proxy::clock::now_ms;
use straightway_proxy::keep::{StemContent, StoredPart};
use tokio::time::timeout;

use super::agreed::AgreedKeeps;
use super::losses::KnownLosses;
use super::messages::{KeepError, KeepLoss};
use crate::units::human_bytes;

/// How a member's question about keeps begins. Earlier versions refuse it, because it is no JSON.
pub const KEEP_QUESTION: &[u8] = b"keep ";
/// How long a member may take.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(20);
/// How long it waits for a majority, and for responses that are being stored.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(2);
/// Most bytes of keys in a question or an answer, which has 64 KiB.
const KEYS_BYTES: usize = 24 << 10;
/// Most stems in one question.
const STEMS_AT_ONCE: usize = 100;
/// The name and the stem of a keep that only finds out whether there is room.
const PROBE: &str = "\u{1}room";

/// The keeps and the cache of this node, and the way to those of the other members.
#[derive(Debug)]
pub(super) struct KeepMembers {
    pub(super) agreed: AgreedKeeps,
    /// Set once the node has routes.
    pub(super) proxy: OnceLock<Arc<Proxy>>,
    pub(super) losses: KnownLosses,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum KeepQuestion {
    /// Whether it can keep this much more. Only members of earlier versions ask that.
    Room {
        bytes: u64,
    },
    /// Has it follow the catalogue. These keeps must be wholly in force.
    Follow {
        names: Vec<String>,
    },
    /// Has it wait for the responses that are being stored.
    Stores,
    Content {
        stems: Vec<String>,
    },
    /// The kept files that it owns and lacks.
    Losses,
    /// Its kept keys that have a tag.
    Tagged {
        tag: String,
        cursor: u64,
    },
}

/// Each question uses some of the fields.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct KeepAnswer {
    /// Why it cannot keep that much.
    refusal: Option<String>,
    contents: Vec<StemContent>,
    keys: Vec<String>,
    losses: Vec<KeepLoss>,
    /// Where further keys begin.
    cursor: Option<u64>,
}

impl KeepMembers {
    /// Returns once the members follow the catalogue, with the first refusal of one of these keeps.
    pub(super) async fn settle(&self, names: &[String]) -> Option<String> {
        self.agreed.table.cluster.as_ref()?;
        for names in batches(names).into_iter().chain(names.is_empty().then_some(names)) {
            let answers = self.ask_all(KeepQuestion::Follow { names: names.to_vec() }).await;
            if let Some(refusal) = answers.into_iter().find_map(|answer| answer.refusal) {
                return Some(refusal);
            }
        }
        None
    }

    /// Returns once the responses that clients have received are stored. One slow download makes this take [`SETTLE_TIMEOUT`], so a
    /// request does it only once.
    pub(super) async fn wait_for_stores(&self) {
        self.ask_all(KeepQuestion::Stores).await;
    }

    /// Returns once this member follows the catalogue. It waits for no other member, unless it lacks a record.
    pub(super) async fn catch_up(&self) {
        self.follow(&[]).await;
    }

    /// What any member has under each stem.
    pub(super) async fn contents(&self, stems: &[String]) -> Vec<StemContent> {
        let mut all = Vec::new();
        for stems in batches(stems) {
            let mut merged = vec![StemContent::default(); stems.len()];
            for answer in self.ask_all(KeepQuestion::Content { stems: stems.to_vec() }).await {
                for (known, own) in merged.iter_mut().zip(answer.contents) {
                    *known = std::mem::take(known).merged(own);
                }
            }
            // Which slices each member has would not fit into an answer. The search for losses asks for that.
            for content in merged.iter_mut().filter(|content| content.is_striped) {
                content.part = StoredPart::Body;
            }
            all.extend(merged);
        }
        all
    }

    /// The losses of the other members.
    pub(super) async fn losses_of_others(&self) -> Vec<KeepLoss> {
        let others = self.everyone().into_iter().flatten();
        let asked: Vec<_> =
            others.map(|member| self.ask(Some(member), KeepQuestion::Losses)).collect();
        join_all(asked).await.into_iter().flatten().flat_map(|answer| answer.losses).collect()
    }

    /// The kept keys with a tag.
    pub(super) async fn tagged(&self, tag: &str) -> Vec<String> {
        let of_member = |member| async move {
            let (mut keys, mut next) = (Vec::new(), Some(0));
            while let Some(cursor) = next
                && let Some(answer) =
                    self.ask(member, KeepQuestion::Tagged { tag: tag.to_owned(), cursor }).await
            {
                keys.extend(answer.keys);
                next = answer.cursor;
            }
            keys
        };
        join_all(self.everyone().into_iter().map(of_member)).await.concat()
    }

    /// Answers for this node.
    pub(super) async fn answer(&self, question: KeepQuestion) -> Result<KeepAnswer, KeepError> {
        let (table, mut answer) = (&self.agreed.table, KeepAnswer::default());
        match question {
            KeepQuestion::Room { bytes } => answer.refusal = self.lack_of_room(bytes).await,
            KeepQuestion::Follow { names } => answer.refusal = self.follow(&names).await,
            KeepQuestion::Losses => {
                let (own, mut bytes) = (self.losses.own.borrow(), 0);
                let fitting = own.iter().flatten().take_while(|loss| {
                    bytes += loss.name.len() + size_of::<KeepLoss>();
                    bytes <= KEYS_BYTES
                });
                answer.losses = fitting.cloned().collect();
            }
            KeepQuestion::Stores => {
                if let Some(proxy) = self.proxy.get() {
                    drop(timeout(SETTLE_TIMEOUT, proxy.stores_finished()).await);
                }
            }
            KeepQuestion::Content { stems } => {
                for stem in stems {
                    let content = table.storage.responses.content_of(&stem).await;
                    answer.contents.push(
                        content
                            .unwrap_or(StemContent { is_unknown: true, ..StemContent::default() }),
                    );
                }
            }
            KeepQuestion::Tagged { tag, cursor } => {
                let (mut walk, mut bytes) = (table.storage.disks.walk_tag(&tag, cursor).await, 0);
                while let Some(meta) = walk.next().await.transpose()? {
                    if meta.tags.contains(&tag) && table.storage.responses.is_kept(&meta.key) {
                        bytes += meta.key.len();
                        answer.keys.push(meta.key);
                    }
                    if bytes > KEYS_BYTES {
                        answer.cursor = Some(walk.cursor());
                        break;
                    }
                    tokio::task::consume_budget().await;
                }
            }
        }
        Ok(answer)
    }

    /// The message for the operator, if the cache has refused a keep for its size.
    pub(super) fn refusal(&self, error: &CacheError) -> Option<String> {
        let member =
            self.agreed.table.cluster.as_ref().and_then(|own| own.catalogue().member(own.id()));
        let cache =
            member.map_or("the cache".to_owned(), |own| format!("the cache of {}", own.name));
        match error {
            CacheError::KeepTooLarge { needed, allowed, size } => {
                // The parts of the file that hold no bodies grow with it.
                let size = size.saturating_add(size / 16);
                let (unit, bits) = if size > 4 << 30 { ("GiB", 30) } else { ("MiB", 20) };
                Some(format!(
                    "{cache} would keep {}, but may keep only {}, which is three quarters of it; release other keeps, or restart the node without --format and with --size {}{unit}",
                    human_bytes(*needed),
                    human_bytes(*allowed),
                    size.div_ceil(1 << bits),
                ))
            }
            CacheError::KeepOverLimit { .. } => Some(format!("{cache} cannot keep this: {error}")),
            _ => None,
        }
    }

    /// The error of a change, with such a message.
    pub(super) fn explained(&self, error: KeepError) -> KeepError {
        let KeepError::Cache(own) = &error else { return error };
        self.refusal(own).map_or(error, KeepError::NoRoom)
    }

    /// The refusal, if this node cannot keep that much more.
    pub(super) async fn lack_of_room(&self, bytes: u64) -> Option<String> {
        let storage = &self.agreed.table.storage;
        if bytes == 0
            || storage.disks.kept_bytes().saturating_add(bytes) <= storage.disks.keep_limit()
        {
            return None;
        }
        // Only the cache knows which size would do, and says so when it refuses.
        let stems = vec![KeepStem { stem: PROBE.to_owned(), bytes }];
        let probe =
            Keep { name: PROBE.to_owned(), until_ms: now_ms() + 1000, stems, note: Bytes::new() };
        self.refusal(&storage.keep(probe).await.err()?)
    }

    async fn follow(&self, names: &[String]) -> Option<String> {
        let table = &self.agreed.table;
        if table.cluster.as_ref()?.ready(SETTLE_TIMEOUT).await
            && let Err(error) = self.agreed.follow().await
        {
            tracing::debug!(%error, "the keeps do not follow the catalogue yet");
        }
        names.iter().find(|name| table.get(name).is_some_and(|held| held.is_refused()))?;
        let refusals = self.agreed.place().await;
        refusals
            .iter()
            .filter(|(name, _)| names.contains(name))
            .find_map(|(_, error)| self.refusal(error))
    }

    /// `None` stands for this node.
    fn everyone(&self) -> Vec<Option<u64>> {
        let Some(cluster) = &self.agreed.table.cluster else { return vec![None] };
        let members = cluster.catalogue().members().into_iter();
        members.map(|member| Some(member.id).filter(|id| *id != cluster.id())).collect()
    }

    async fn ask_all(&self, question: KeepQuestion) -> Vec<KeepAnswer> {
        let asked = self.everyone().into_iter().map(|member| self.ask(member, question.clone()));
        join_all(asked).await.into_iter().flatten().collect()
    }

    async fn ask(&self, member: Option<u64>, question: KeepQuestion) -> Option<KeepAnswer> {
        let Some((cluster, member)) = self.agreed.table.cluster.as_ref().zip(member) else {
            return self.answer(question).await.ok();
        };
        call(cluster, member, &question).await
    }
}

/// Asks another member.
pub(super) async fn call<A: DeserializeOwned>(
    cluster: &Cluster,
    member: u64,
    question: &(impl Serialize + Sync),
) -> Option<A> {
    let question = [KEEP_QUESTION, &serde_json::to_vec(question).ok()?].concat();
    let answer = cluster.ask(member, question.into(), ANSWER_TIMEOUT).await;
    let silent =
        |error: &_| tracing::debug!(member, %error, "a member does not answer about keeps");
    serde_json::from_slice(&answer.inspect_err(silent).ok()?).ok()
}

/// Runs of keys that fit into a question.
pub(super) fn batches(keys: &[String]) -> Vec<&[String]> {
    let longest = keys.iter().map(String::len).max().unwrap_or_default();
    keys.chunks((KEYS_BYTES / longest.max(1)).clamp(1, STEMS_AT_ONCE)).collect()
}
