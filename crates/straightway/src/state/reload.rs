//! Asking a running node to read its settings again. One task answers, so reloads never overlap.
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

/// Reloads that may wait for the one that is under way.
const WAITING: usize = 8;

/// The result of a successful reload. The names are those of the configuration file.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ReloadReport {
    /// Settings that have changed since they were last read, and are in force now.
    pub(crate) changed: Vec<String>,
    /// Settings that differ from those of the start and need a restart.
    pub(crate) needs_restart: Vec<String>,
    /// The tokens that were added or withdrawn.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) tokens: Vec<TokenChange>,
    /// The files whose new content is in force.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) files: Vec<String>,
    /// The warnings about the settings, as the log has them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) warnings: Vec<String>,
}

/// Why the settings stay as they were.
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
    /// The sources of the settings. Locked while they are read, so that clients without a valid token occupy at most one thread.
    sources: Option<Arc<Mutex<ConfigSources>>>,
}

impl ReloadHandle {
    /// Creates the handle and the receiver of its requests.
    pub(crate) fn new(
        sources: Option<ConfigSources>,
    ) -> (Self, mpsc::Receiver<oneshot::Sender<ReloadOutcome>>) {
        let (sender, requests) = mpsc::channel(WAITING);
        (Self { sender, sources: sources.map(Mutex::new).map(Arc::new) }, requests)
    }

    /// Whether a request has an admin token that a reload would put in force.
    pub(crate) async fn would_admit(&self, headers: &HeaderMap) -> bool {
        let Some(sources) = self.sources.clone().filter(|_| headers.contains_key(AUTHORIZATION))
        else {
            return false;
        };
        let sources = sources.lock_owned().await;
        let read = tokio::task::spawn_blocking(move || sources.admin_tokens()).await;
        let tokens = Tokens::new(&AccessSettings {
            tokens: read.unwrap_or_default(),
            ..AccessSettings::default()
        });
        tokens.exist() && tokens.judge(headers, GuardedAction::Manage).is_ok()
    }

    /// Has the settings read again, and waits until they are in force.
    pub(crate) async fn ask(&self) -> ReloadOutcome {
        let (answer, answered) = oneshot::channel();
        self.sender.try_send(answer).map_err(|_| ReloadError::Busy)?;
        answered.await.unwrap_or(Err(ReloadError::Busy))
    }
}
