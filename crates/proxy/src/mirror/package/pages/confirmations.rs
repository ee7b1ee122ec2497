//! [`Confirmations`]: the requests with which the service confirms that a page contradicts the records.
//!
//! Each is a background task, because a slow service may need longer than a client waits.
use std::hash::Hash;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use crate::bounded_table::BoundedTable;
use crate::shared::background::BackgroundTasks;

/// For how long after the start of a confirmation the clients of its page wait for it.
const CLIENT_WAIT: Duration = Duration::from_secs(3);

/// The last confirmation of each page.
#[derive(Debug, Default)]
pub(super) struct Confirmations(BoundedTable<Arc<OnceLock<Confirmation>>, 8192>);

/// What has raised a doubt. A doubt may stay, so only a new answer of the service repeats a confirmation.
pub(super) struct Occasion<T> {
    /// The version of the page, and the doubt.
    pub(super) id: T,
    /// Whether the service has just answered, which `id` need not show. Only a confirmation that still runs is then enough.
    pub(super) is_new_answer: bool,
}

#[derive(Debug)]
struct Confirmation {
    occasion_hash: u64,
    client_deadline: Instant,
    /// Set if the task succeeds, and closed when the task ends.
    is_settled: watch::Receiver<bool>,
}

impl Confirmations {
    /// Starts `confirm` unless the last confirmation is enough for `occasion`, and waits a while for either. The task yields whether it
    /// has settled the doubt. Returns whether this call has started a task that has done so in time.
    pub(super) async fn run_once<F: Future<Output = bool> + Send + 'static>(
        &self,
        tasks: &BackgroundTasks,
        page_key: &str,
        occasion: Occasion<impl Hash>,
        confirm: impl FnOnce() -> F,
    ) -> bool {
        let occasion_hash = self.0.hash_of(occasion.id);
        let is_enough = |last: &Confirmation| {
            last.occasion_hash == occasion_hash && !(occasion.is_new_answer && last.has_ended())
        };
        let shared = self.0.get_or_renew(page_key, |shared, _| shared.get().is_none_or(is_enough));
        let mut is_own = false;
        let confirmation = shared.get_or_init(|| {
            is_own = true;
            Confirmation::start(tasks, occasion_hash, confirm())
        });
        confirmation.wait().await && is_own
    }
}

impl Confirmation {
    fn start(
        tasks: &BackgroundTasks,
        occasion_hash: u64,
        confirm: impl Future<Output = bool> + Send + 'static,
    ) -> Self {
        let (sender, is_settled) = watch::channel(false);
        tasks.spawn(async move {
            if confirm.await {
                sender.send_replace(true);
            }
        });
        Self { occasion_hash, client_deadline: Instant::now() + CLIENT_WAIT, is_settled }
    }

    fn has_ended(&self) -> bool {
        self.is_settled.has_changed().is_err()
    }

    /// Returns whether the task has succeeded in time.
    async fn wait(&self) -> bool {
        let mut is_settled = self.is_settled.clone();
        let outcome = timeout_at(self.client_deadline, is_settled.wait_for(|it| *it));
        matches!(outcome.await, Ok(Ok(_)))
    }
}
