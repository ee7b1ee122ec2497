//! [`ImportAccess`]: what the import of a bundle can touch, beside the mirrors that store its files.
use std::sync::Arc;

use crate::keep::{Keeps, MemberCaches, ReplicaChecker, StoredFiles};
use crate::ledger::SiteLedger;
use crate::proxy_slot::ProxySlot;

/// Lets an import compare its files with the kept ones, place them, and read them back.
#[derive(Debug, Clone)]
pub(crate) struct ImportAccess {
    pub(crate) ledger: Arc<SiteLedger>,
    pub(crate) proxy: ProxySlot,
    pub(crate) members: Arc<MemberCaches>,
    pub(crate) files: Arc<StoredFiles>,
    pub(crate) checker: Arc<ReplicaChecker>,
}

impl ImportAccess {
    pub(crate) fn new(keeps: &Keeps) -> Self {
        Self {
            ledger: keeps.ledger.clone(),
            proxy: keeps.proxy.clone(),
            members: keeps.members.clone(),
            files: keeps.files.clone(),
            checker: keeps.checker.clone(),
        }
    }
}
