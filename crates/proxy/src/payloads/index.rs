//! [`IndexNotification`]: tells the other members which version of a package index a client has received.
use serde::{Deserialize, Serialize};

use crate::route::IndexPage;

/// The message by which a member reports that a client has received an index.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct IndexNotification {
    pub(crate) route: String,
    pub(crate) login: Option<Vec<u8>>,
    pub(crate) families: Vec<String>,
    pub(crate) page: IndexPage,
    pub(crate) validator: Option<Vec<u8>>,
    pub(crate) date: Option<Vec<u8>>,
    pub(crate) age_seconds: Option<u64>,
    pub(crate) is_from_origin: bool,
    pub(crate) is_stale: bool,
}
