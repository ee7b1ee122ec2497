//! [`MirrorService`]: the top layer of the proxy, which turns a client's request into requests of the cache.
use std::sync::Arc;

use crate::cache::service::HttpCache;
use crate::upstream::Tokens;

/// The mirrors of a node.
#[derive(Debug)]
pub(crate) struct MirrorService {
    pub(crate) cache: Arc<HttpCache>,
    pub(super) tokens: Tokens,
}

impl MirrorService {
    pub(crate) fn new(cache: Arc<HttpCache>) -> Self {
        Self { cache, tokens: Tokens::default() }
    }
}
