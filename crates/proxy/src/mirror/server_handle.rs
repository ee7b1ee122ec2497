//! [`ServerHandle`]: lets a part ask the mirror for a path as a client would, without depending on the code that serves clients.
use std::fmt::Debug;
use std::sync::{Arc, Weak};

use futures_util::future::BoxFuture;
use straightway_mirrors::Preset;

use super::entries::{MirrorResult, StepSource, stopped_error};
use crate::request::ProxyRequest;
use crate::route::LocatedResource;

/// Where a request enters the way of a client's request. Each stage leads to the next one.
#[expect(
    clippy::large_enum_variant,
    reason = "it is only passed as an argument, and a box would cost an allocation"
)]
pub(super) enum Stage {
    /// The start. The response gets the links and the coding for its client.
    Client,
    /// The rules for names and versions.
    Rules(StepSource),
    /// Own names, and the paths that the mirror does not cache.
    Routing(StepSource),
    /// The cache's entries for this resource, and their substitutes.
    Lookup(LocatedResource),
}

/// Serves the requests of a mirror's clients.
pub(super) trait MirrorServer: Debug + Send + Sync {
    fn serve_from<'a>(
        &'a self,
        stage: Stage,
        request: &'a Arc<ProxyRequest>,
        preset: &'static dyn Preset,
    ) -> BoxFuture<'a, MirrorResult>;
}

/// A reference to the [`MirrorServer`]. It is weak, because the server owns the parts that hold it.
#[derive(Debug, Clone)]
pub(crate) struct ServerHandle(pub(super) Weak<dyn MirrorServer>);

impl ServerHandle {
    pub(super) async fn serve_from(
        &self,
        stage: Stage,
        request: &Arc<ProxyRequest>,
        preset: &'static dyn Preset,
    ) -> MirrorResult {
        let server = self.0.upgrade().ok_or_else(stopped_error)?;
        server.serve_from(stage, request, preset).await
    }
}
