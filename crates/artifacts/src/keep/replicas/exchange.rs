//! The lists and bytes of replicas, on the lane that carries the copies of the cluster's objects. Each answer is a line of JSON, which the
//! bytes of an object may follow.
use bytes::Bytes;
use futures_util::future::{BoxFuture, join_all};
use futures_util::stream::BoxStream;
use futures_util::{StreamExt as _, stream};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use straightway_cluster::StoreError;
use straightway_cluster::transfer::ChunkSource;
use straightway_proxy::keep::{ReplicaObject, ReplicaSource, ReplicaStream};

use super::census::{StemCensus, StemHolding};
use super::replicator::Replicator;

/// Longest line.
const MAX_LINE_BYTES: usize = 256 << 20;

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum BulkQuestion {
    Holdings(Vec<String>),
    Object(ReplicaObject),
}

/// Each chunk has a checksum on the wire, as it has on the disks.
struct UnhashedChunks(BoxStream<'static, Bytes>);

impl ChunkSource for UnhashedChunks {
    fn next(&mut self) -> BoxFuture<'_, Result<Option<Bytes>, StoreError>> {
        Box::pin(async { Ok(self.0.next().await) })
    }

    fn knows_digest(&self) -> bool {
        true
    }
}

impl Replicator {
    /// Answers another member.
    pub(in crate::keep) async fn open_bulk(&self, question: &[u8]) -> Option<Box<dyn ChunkSource>> {
        let applied = self.cluster.catalogue().applied().index;
        self.store().doubt().is_none().then_some(())?;
        let (line, bytes) = match serde_json::from_slice(question).ok()? {
            BulkQuestion::Holdings(stems) => {
                (serde_json::to_string(&self.holdings(&stems).await?), stream::empty().boxed())
            }
            BulkQuestion::Object(wanted) => {
                let (header, bytes) = self.store().send_replica(&wanted, applied).await?;
                (serde_json::to_string(&header), bytes)
            }
        };
        Some(Box::new(UnhashedChunks(
            stream::iter([Bytes::from(line.ok()? + "\n")]).chain(bytes).boxed(),
        )))
    }

    /// Whether a striped body lacks slices on all members together. `false` also if one of them cannot tell.
    pub(in crate::keep) async fn lacks_slices(&self, stem: &str) -> bool {
        let mut others = self.others();
        let (asked, census) =
            (others.len() + 1, self.census(&mut others, &[stem.to_owned()]).await);
        census.iter().any(|own| own.0.len() == asked && !own.has_body())
    }

    /// What this member and `others` hold under each stem of a batch. Those that do not answer are taken out of `others`.
    pub(super) async fn census(&self, others: &mut Vec<u64>, stems: &[String]) -> Vec<StemCensus> {
        let question = &BulkQuestion::Holdings(stems.to_vec());
        let asked = others.drain(..).map(|id| async move {
            let (all, rest) = self.ask_bulk(id, question).await?;
            rest.count().await;
            Some((id, all))
        });
        let (answers, own) = tokio::join!(join_all(asked), self.holdings(stems));
        others.extend(answers.iter().flatten().map(|(id, _)| *id));
        let mut all: Vec<_> = stems.iter().map(|_| StemCensus::default()).collect();
        for (id, holdings) in
            answers.into_iter().flatten().chain(own.map(|own| (self.cluster.id(), own)))
        {
            for (census, holding) in all.iter_mut().zip(holdings) {
                census.0.insert(id, holding);
            }
        }
        all
    }

    pub(super) async fn holding(&self, stem: &str) -> Option<StemHolding> {
        self.holdings(&[stem.to_owned()]).await?.pop()
    }

    async fn holdings(&self, stems: &[String]) -> Option<Vec<StemHolding>> {
        let placement = self.table().claims.read().placement.clone();
        let holding = |(stem, replicas): (&String, _)| StemHolding {
            duties: placement.duties(stem, self.cluster.id()),
            is_kept: self.store().is_kept(stem),
            replicas,
        };
        Some(stems.iter().zip(self.store().replicas(stems).await?).map(holding).collect())
    }

    async fn ask_bulk<T: DeserializeOwned>(
        &self,
        member: u64,
        question: &BulkQuestion,
    ) -> Option<(T, BoxStream<'static, Bytes>)> {
        self.cluster.answers(member).then_some(())?;
        let failed =
            |error: &_| tracing::debug!(member, %error, "a member does not send its replicas");
        let mut pull = self
            .cluster
            .pull_unlogged(member, serde_json::to_vec(question).ok()?)
            .await
            .inspect_err(failed)
            .ok()?;
        // The line ends with a chunk.
        let mut line = Vec::new();
        while !line.ends_with(b"\n") && line.len() < MAX_LINE_BYTES {
            line.extend_from_slice(&pull.next_chunk().await.inspect_err(failed).ok()??);
        }
        let rest =
            stream::unfold(pull, |mut pull| async { Some((pull.next_chunk().await.ok()??, pull)) });
        Some((serde_json::from_slice(&line).ok()?, rest.boxed()))
    }
}

impl ReplicaSource for Replicator {
    fn pull(&self, member: u64, object: ReplicaObject) -> BoxFuture<'_, Option<ReplicaStream>> {
        Box::pin(async move {
            let turn = self.pulls.clone().acquire_owned().await;
            let (header, bytes) = self.ask_bulk(member, &BulkQuestion::Object(object)).await?;
            Some((
                header,
                bytes
                    .inspect(move |_| {
                        let _held = &turn;
                    })
                    .boxed(),
            ))
        })
    }

    /// A member without routes does not follow the purges, so it takes nothing.
    fn last_purge(&self) -> u64 {
        self.members.proxy.get().map_or(u64::MAX, |proxy| proxy.last_purge())
    }
}
