//! [`ProxySlot`]: the node's proxy, which is created after the parts that use it.
use std::sync::{Arc, OnceLock};

use straightway_proxy::{Proxy, Routes};

/// The node's proxy, set once the node has routes. Clones share it.
#[derive(Debug, Clone, Default)]
pub(crate) struct ProxySlot(Arc<OnceLock<Arc<Proxy>>>);

impl ProxySlot {
    pub(crate) fn set(&self, proxy: &Arc<Proxy>) {
        self.0.get_or_init(|| proxy.clone());
    }

    /// Returns the node's proxy, or `None` if the node has no routes.
    pub(crate) fn get(&self) -> Option<&Arc<Proxy>> {
        self.0.get()
    }

    pub(crate) fn routes(&self) -> Arc<Routes> {
        self.get().map_or_default(|proxy| proxy.routes.load_full())
    }
}
