//! Pushes of images, charts and other OCI artifacts under reserved names. `docs/internals/pushes.md` has the design.
//!
//! Each request stands alone, so any member can take it. The caller has checked that the client may make it.
mod manifests;
mod retention;
mod target;
mod uploads;

use std::sync::Arc;

use straightway_mirrors::record::RecordKind;
use straightway_proxy::Proxy;
use straightway_proxy::transfer::BundleOperator;

pub use self::manifests::{Manifests, PushedManifest};
use self::retention::Retainer;
use self::target::BlobAccess;
pub use self::target::PushTarget;
pub use self::uploads::{PushedBytes, Uploads};
use super::commit::KeepCommitter;
use super::prune::Pruner;
use super::remove::Remover;
use crate::bundle::ImportAccess;
use crate::error::KeepError;
use crate::keep::{Keeps, PushLease};
use crate::ledger::Requester;

/// Takes the requests of pushes.
#[derive(Debug)]
pub struct Pusher {
    blobs: BlobAccess,
    committer: Arc<KeepCommitter>,
    remover: Arc<Remover>,
    retainer: Arc<Retainer>,
}

impl Pusher {
    pub(crate) fn new(
        keeps: &Keeps,
        committer: &Arc<KeepCommitter>,
        remover: &Arc<Remover>,
        pruner: &Arc<Pruner>,
    ) -> Self {
        Self {
            blobs: BlobAccess {
                import: ImportAccess::new(keeps),
                leases: keeps.leases.clone(),
                leftovers: keeps.leftovers.clone(),
                push_lease: PushLease::new(keeps.leases.clone()),
            },
            committer: committer.clone(),
            remover: remover.clone(),
            retainer: Arc::new(Retainer::new(pruner.clone())),
        }
    }

    /// Opens `repository`, which is the mirror's name for a reserved image, for one request.
    ///
    /// # Errors
    /// `operator` reaches no mirror of images.
    pub fn open<'a>(
        &'a self,
        proxy: &'a Proxy,
        (operator, requester): (&'a BundleOperator, &'a Requester),
        repository: &'a str,
    ) -> Result<PushTarget<'a>, KeepError> {
        Ok(PushTarget {
            access: &self.blobs,
            proxy,
            site: Arc::new(proxy.select_mirror(operator, RecordKind::Docker, None)?),
            holders: proxy.holders(),
            operator,
            requester,
            repository,
        })
    }

    /// The requests about the manifests of `target`.
    pub fn manifests<'a>(&'a self, target: &'a PushTarget<'a>) -> Manifests<'a> {
        let Self { committer, remover, retainer, .. } = self;
        Manifests { target, committer, remover, retainer }
    }

    /// Tends the lease of the blobs, until the future is dropped.
    pub(crate) async fn run(&self) {
        self.blobs.push_lease.run().await;
    }
}
