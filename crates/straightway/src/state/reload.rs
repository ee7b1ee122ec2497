//! Asking a running node to read its settings again. One task answers, so reloads never overlap.
use std::error::Error;

use serde::Serialize;
use thiserror::Error;
use tokio::sync::{mpsc, oneshot};

/// Reloads that may wait for the one that is under way.
const WAITING: usize = 8;

/// The result of a successful reload. The names are those of the configuration file.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub(crate) struct Reloaded {
    /// Settings that have changed since they were last read, and are in force now.
    pub(crate) changed: Vec<String>,
    /// Settings that differ from those of the start and need a restart.
    pub(crate) needs_restart: Vec<String>,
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
pub(crate) type Outcome = Result<Reloaded, ReloadError>;

/// The handle for requesting reloads.
#[derive(Debug)]
pub(crate) struct Reloads(mpsc::Sender<oneshot::Sender<Outcome>>);

impl Reloads {
    /// Creates the handle and the receiver of its requests.
    pub(crate) fn new() -> (Self, mpsc::Receiver<oneshot::Sender<Outcome>>) {
        let (sender, requests) = mpsc::channel(WAITING);
        (Self(sender), requests)
    }

    /// Has the settings read again, and waits until they are in force.
    pub(crate) async fn ask(&self) -> Outcome {
        let (answer, answered) = oneshot::channel();
        self.0.try_send(answer).map_err(|_| ReloadError::Busy)?;
        answered.await.unwrap_or(Err(ReloadError::Busy))
    }
}
