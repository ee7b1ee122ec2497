//! [`Requester`]: who has asked for a change of the ledger.
use std::net::IpAddr;
use std::sync::Arc;

use straightway_ledger::ChangeStamp;

/// The identity of the user who issued a command, which the ledger records with the change.
#[derive(Debug, Clone, Default)]
pub struct Requester {
    /// The name of the operator's token.
    pub token: Option<Arc<str>>,
    /// The client's IP address. `None` if it is unknown, or if the node itself initiated the change.
    pub client: Option<IpAddr>,
}

impl Requester {
    pub(crate) fn stamp(&self, time_ms: u64) -> ChangeStamp {
        ChangeStamp {
            time_ms,
            token: self.token.as_deref().map(Into::into),
            client: self.client.map(|client| client.to_string().into()),
            member: None,
            note: Some(Box::default()),
        }
    }
}
