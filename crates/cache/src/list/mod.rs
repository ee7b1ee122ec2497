//! Lists of objects: all of them, or those with a prefix or a tag.
pub(crate) mod iter;
pub(crate) mod measure;
pub(crate) mod names;
pub(crate) mod walk;

use std::sync::Arc;

use crate::durable::DurableState;
use crate::keys::KeyIndex;
use crate::read::ReadContext;
use crate::state::catalog::Catalog;

use crate::write::WriteContext;

/// The state needed to list objects: the sorted key index, and the cache components that store and rebuild that index.
#[derive(Debug)]
pub(crate) struct ListContext {
    pub(crate) key_index: Arc<KeyIndex>,

    pub(crate) catalog: Arc<Catalog>,
    pub(crate) reads: Arc<ReadContext>,
    pub(crate) writes: Arc<WriteContext>,
    pub(crate) durable: Arc<DurableState>,
}
