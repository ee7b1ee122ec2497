//! Gives a record to each keep that lacks one, as those of earlier versions do, and drops the records of which nothing is left.
use std::sync::Arc;
use std::time::Duration;

use straightway_mirrors::ArtifactName;
use straightway_mirrors::record::{RecordReason, StoredRecord};
use straightway_proxy::clock::now_ms;
use straightway_proxy::transfer::BundleOperator;
use tokio::time::sleep;

use super::Artifacts;
use crate::keep;
use crate::keep::messages::KeepError;

const INTERVAL: Duration = Duration::from_hours(1);
/// How often a member looks whether the chores have become its own.
const TICK: Duration = Duration::from_secs(5);

impl Artifacts {
    /// Follows the cluster, reports and repairs losses, and tidies the records, until it is dropped.
    pub async fn maintain(self: Arc<Self>) {
        let tidying = async {
            let note = |error: KeepError| tracing::debug!(%error, "the records are not tidied yet");
            loop {
                while !self.keeps.has_chore("records") {
                    sleep(TICK).await;
                }
                self.record_keeps().await.unwrap_or_else(note);
                sleep(INTERVAL).await;
                if self.keeps.has_chore("records") {
                    self.drop_empty_records().await.unwrap_or_else(note);
                }
            }
        };
        tokio::join!(keep::maintain(self.keeps.clone()), Box::pin(tidying));
    }

    async fn record_keeps(&self) -> Result<(), KeepError> {
        let mut names = Vec::new();
        for keep in self.keeps.list().keeps {
            let Ok(name) = keep.name.parse::<ArtifactName>() else { continue };
            let records = self.keeps.shelves.get(&name).await.unwrap_or_default();
            if records
                .versions
                .iter()
                .all(|own| Some(&own.artifact.version) != name.version.as_ref())
            {
                names.push(name);
            }
            tokio::task::consume_budget().await;
        }
        self.record(&BundleOperator::default(), names, RecordReason::Kept).await
    }

    /// A record stays while its version is kept, while a member is away, and while no route leads to its origin.
    pub(super) async fn drop_empty_records(&self) -> Result<(), KeepError> {
        let (began_ms, routes) =
            (now_ms(), self.keeps.proxy().map(|own| own.routes.load_full()).unwrap_or_default());
        for kind in routes.kinds() {
            let repositories = self.keeps.shelves.repositories(&ArtifactName::all(kind));
            if repositories.is_empty() {
                continue;
            }
            let listing = self.with_inventory(move |inventory| inventory.unused_records(kind));
            let (unused, missing) = listing.await?;
            let edits = unused.into_iter().filter(|_| missing.is_empty()).map(|own| {
                let (root, versions) = (own.root, own.versions);
                // An import may have brought it back meanwhile.
                (own.name, move |it: &mut StoredRecord| {
                    it.root != root
                        || it.stored_ms >= began_ms
                        || !versions.contains(&it.artifact.version)
                })
            });
            self.keeps.shelves.retain(edits.collect()).await?;
        }
        Ok(())
    }
}
