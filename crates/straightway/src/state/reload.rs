//! Lets callers request a configuration reload. A single task handles the requests, so reloads never overlap.
use std::collections::BTreeMap;
use std::error::Error;
use std::sync::Arc;

use http::HeaderMap;
use http::header::AUTHORIZATION;
use serde::{Deserialize, Serialize};
use thiserror::Error;
use tokio::sync::{Mutex, mpsc, oneshot};

use crate::auth::{GuardedAction, TokenChange, Tokens};
use crate::config::groups::AccessSettings;
use crate::config::sources::ConfigSources;

/// Maximum number of reload requests queued behind the running reload.
const MAX_QUEUED_RELOADS: usize = 8;

/// The result of a successful reload. Settings are named as in the configuration file.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ReloadReport {
    /// Settings that have changed since they were last read, and are in force now.
    pub(crate) changed: Vec<String>,
    /// Changed settings that take effect only after a restart.
    pub(crate) needs_restart: Vec<String>,
    /// The tokens that were added or withdrawn.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) tokens: Vec<TokenChange>,
    /// The files whose changed content was applied.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) files: Vec<String>,
    /// How many rules are in force, by the name of each route that has or had any.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) rules: BTreeMap<String, usize>,
    /// The stored versions that the new rules deny, and the old ones did not.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) denied: Vec<String>,
    /// Warnings about the new settings, with the same text as in the log.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) warnings: Vec<String>,
}

/// The reason why a reload failed. The previous settings stay active.
#[derive(Debug, Error)]
pub(crate) enum ReloadError {
    /// The new settings are not usable.
    #[error("the new settings cannot be used; the node keeps the old ones")]
    Refused(#[source] Box<dyn Error + Send + Sync>),
    /// The node is stopping, or too many reloads are queued.
    #[error("the node is stopping or is reading its settings already; try again")]
    Busy,
}

/// The outcome of a reload.
pub(crate) type ReloadOutcome = Result<ReloadReport, ReloadError>;

/// The handle for requesting reloads.
#[derive(Debug)]
pub(crate) struct ReloadHandle {
    sender: mpsc::Sender<oneshot::Sender<ReloadOutcome>>,
    /// The sources of the settings. [`Self::is_admin_token_on_disk`] rereads them to check a token that is not loaded yet, so an unauthenticated
    /// client can trigger a read. The lock allows one read at a time, so such clients occupy at most one thread.
    sources: Option<Arc<Mutex<ConfigSources>>>,
}

impl ReloadHandle {
    /// Creates the handle and the receiver of its requests.
    pub(crate) fn new(
        sources: Option<ConfigSources>,
    ) -> (Self, mpsc::Receiver<oneshot::Sender<ReloadOutcome>>) {
        let (sender, requests) = mpsc::channel(MAX_QUEUED_RELOADS);
        (Self { sender, sources: sources.map(Mutex::new).map(Arc::new) }, requests)
    }

    /// Whether the request's token is an admin token in the configuration on disk, which may not have been loaded yet.
    pub(crate) async fn is_admin_token_on_disk(&self, headers: &HeaderMap) -> bool {
        let Some(sources) = self.sources.clone().filter(|_| headers.contains_key(AUTHORIZATION))
        else {
            return false;
        };
        let sources = sources.lock_owned().await;
        let admin_tokens = tokio::task::spawn_blocking(move || sources.admin_tokens()).await;
        let tokens = Tokens::new(&AccessSettings {
            tokens: admin_tokens.unwrap_or_default(),
            ..AccessSettings::default()
        });
        tokens.has_any() && tokens.authorize(headers, GuardedAction::Manage).is_ok()
    }

    /// Requests a reload of the settings, and waits for the result.
    pub(crate) async fn request_reload(&self) -> ReloadOutcome {
        let (reply_tx, reply_rx) = oneshot::channel();
        self.sender.try_send(reply_tx).map_err(|_| ReloadError::Busy)?;
        reply_rx.await.unwrap_or(Err(ReloadError::Busy))
    }
}
