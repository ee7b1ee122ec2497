//! [`AccessKeyCache`]: a route's current S3 access key, shared by all network threads.
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use reqsign_aws_v4::Credential;
use reqsign_core::SigningCredential as _;
use reqsign_core::time::Timestamp;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use crate::boxed;

/// Timeout for loading an S3 access key.
const LOAD_TIMEOUT: Duration = Duration::from_secs(10);
/// Minimum delay between two attempts to load the access key.
const MIN_LOAD_INTERVAL: Duration = Duration::from_secs(2);
/// How often an access key without an expiry time is reloaded, because other programs may rotate the keys in AWS profiles.
const REREAD_AFTER: Duration = Duration::from_mins(1);
/// Minimum time after loading an access key before a rejection by the bucket triggers a reload.
const MIN_AGE_TO_RELOAD_REFUSED: Duration = Duration::from_secs(5);
/// An access key is refreshed halfway through its lifetime, but at least this long before it expires.
const RENEW_BEFORE: Duration = Duration::from_mins(5);
/// The minimum remaining lifetime that an access key needs in order to be used.
const MIN_REMAINING_LIFETIME: Duration = Duration::from_secs(15);

/// Caches an S3 access key, and ensures that only one task at a time refreshes it.
#[derive(Debug, Default)]
pub(crate) struct AccessKeyCache(watch::Sender<AccessKeyState>);

#[derive(Debug, Default)]
struct AccessKeyState {
    key: Option<Arc<Credential>>,
    /// The earliest time at which the access key is loaded again. `None` means immediately.
    next_load_at: Option<Instant>,
    is_loading: bool,
    /// When the last attempt to load the access key ended. Starts as `None`, and is reset to `None` when the bucket rejects the key.
    loaded_at: Option<Instant>,
    /// The last warning logged, used to suppress duplicates.
    last_warning: String,
}

impl AccessKeyCache {
    /// Returns the access key to sign with, calling `load` if a refresh is due. An expiring key stays in use while its refresh is running
    /// or failing. Returns `None` if no key is available, in which case the reason is logged.
    pub(crate) async fn get_or_load<F>(&self, load: impl FnOnce() -> F) -> Option<Arc<Credential>>
    where
        F: Future<Output = Result<Credential, String>> + Send + 'static,
    {
        let now = Instant::now();
        let mut state_rx = self.0.subscribe();
        let should_load = self.0.send_if_modified(|state| {
            let is_due = state.next_load_at.is_none_or(|next_load_at| next_load_at <= now);
            if is_due {
                state.is_loading = true;
                state.next_load_at = Some(now + LOAD_TIMEOUT + MIN_LOAD_INTERVAL);
            }
            is_due
        });
        if should_load {
            // Load the key in a separate task, because this request may be cancelled while other requests wait for the key.
            let state = self.0.clone();
            let load_future = timeout(LOAD_TIMEOUT, load());
            boxed::spawn(async move {
                let timeout_message =
                    |_| format!("no key has come within {} s", LOAD_TIMEOUT.as_secs());
                let result = load_future.await.map_err(timeout_message).flatten();
                state.send_modify(|state| state.finish_load(result));
            });
        }
        // If the current key has no expiry time, wait for the reload. The key may have been rotated long ago, and reloading it only reads a
        // file.
        let is_ready = |state: &AccessKeyState| {
            !state.is_loading || state.usable_key().is_some_and(|key| key.expires_in.is_some())
        };
        let state = timeout(LOAD_TIMEOUT + MIN_LOAD_INTERVAL, state_rx.wait_for(is_ready))
            .await
            .ok()?
            .ok()?;
        state.usable_key().cloned()
    }

    /// Schedules an earlier reload after the bucket has rejected the access key, because the key may have been rotated.
    pub(crate) fn note_refusal(&self) {
        self.0.send_modify(|state| {
            if !state.is_loading
                && let Some(loaded_at) = state.loaded_at.take()
            {
                state.next_load_at =
                    state.next_load_at.min(Some(loaded_at + MIN_AGE_TO_RELOAD_REFUSED));
            }
        });
    }

    /// Logs a warning about the access key, unless it repeats the previous warning.
    pub(crate) fn warn(&self, message: &str) {
        self.0.send_modify(|state| state.warn(message));
    }
}

impl AccessKeyState {
    fn usable_key(&self) -> Option<&Arc<Credential>> {
        self.key.as_ref().filter(|key| is_usable(key))
    }

    fn finish_load(&mut self, result: Result<Credential, String>) {
        let mut delay = MIN_LOAD_INTERVAL;
        match result {
            Ok(key) if is_usable(&key) => {
                delay = time_to_renewal(&key);
                let is_same_key =
                    self.key.as_ref().is_some_and(|old| old.access_key_id == key.access_key_id);
                // Keep the last warning if the reload returned the same key that the bucket rejected, so that each attempt does not log it
                // again.
                if !is_same_key || self.loaded_at.is_some() {
                    self.last_warning.clear();
                }
                self.key = Some(Arc::new(key));
            }
            Ok(_) => self.warn("the new key for a bucket is empty or has expired; check the clock"),
            Err(error) => self.warn(&format!("the key for a bucket cannot be loaded: {error}")),
        }
        self.loaded_at = Some(Instant::now());
        self.is_loading = false;
        self.next_load_at = Some(Instant::now() + delay);
    }

    fn warn(&mut self, message: &str) {
        if self.last_warning != message {
            tracing::warn!("{message}");
            message.clone_into(&mut self.last_warning);
        }
    }
}

fn is_usable(key: &Credential) -> bool {
    key.is_valid_at(Timestamp::now().saturating_add(MIN_REMAINING_LIFETIME))
}

fn time_to_renewal(key: &Credential) -> Duration {
    let Some(expires_at) = key.expires_in else { return REREAD_AFTER };
    let remaining =
        expires_at.as_system_time().duration_since(SystemTime::now()).unwrap_or_default();
    (remaining / 2).min(remaining.saturating_sub(RENEW_BEFORE)).max(MIN_LOAD_INTERVAL)
}

#[cfg(test)]
mod tests {
    use std::future::{Ready, pending, ready};

    use tokio::task::yield_now;
    use tokio::time::advance;

    use super::*;

    type Loaded = Result<Credential, String>;

    fn key(id: &str, life: Option<Duration>) -> Ready<Loaded> {
        ready(Ok(Credential {
            access_key_id: id.into(),
            secret_access_key: "secret".into(),
            session_token: None,
            expires_in: life.map(|life| Timestamp::now() + life),
        }))
    }

    fn not_due() -> Ready<Loaded> {
        panic!("no key is due")
    }

    fn id(key: Option<Arc<Credential>>) -> String {
        key.map_or_default(|key| key.access_key_id.clone())
    }

    #[tokio::test(start_paused = true)]
    async fn a_key_stays_in_use_until_its_renewal_has_succeeded() {
        let cache = AccessKeyCache::default();
        let hour = Some(Duration::from_hours(1));
        assert_eq!(id(cache.get_or_load(|| key("a", hour)).await), "a");
        advance(Duration::from_mins(20)).await;
        assert_eq!(id(cache.get_or_load(not_due).await), "a");
        advance(Duration::from_mins(11)).await;
        assert_eq!(id(cache.get_or_load(|| ready(Err("down".to_owned()))).await), "a");
        yield_now().await;
        assert_eq!(id(cache.get_or_load(not_due).await), "a");
        advance(MIN_LOAD_INTERVAL).await;
        assert_eq!(id(cache.get_or_load(|| key("b", hour)).await), "a");
        yield_now().await;
        assert_eq!(id(cache.get_or_load(not_due).await), "b");
    }

    #[tokio::test(start_paused = true)]
    async fn a_key_without_an_end_is_replaced_before_its_next_use() {
        let cache = AccessKeyCache::default();
        assert_eq!(id(cache.get_or_load(|| key("a", None)).await), "a");
        advance(REREAD_AFTER).await;
        assert_eq!(id(cache.get_or_load(|| key("b", None)).await), "b");
    }

    #[tokio::test(start_paused = true)]
    async fn a_refused_key_is_read_again_after_a_pause() {
        let cache = AccessKeyCache::default();
        assert_eq!(id(cache.get_or_load(|| key("a", None)).await), "a");
        cache.note_refusal();
        assert_eq!(id(cache.get_or_load(not_due).await), "a");
        advance(MIN_AGE_TO_RELOAD_REFUSED).await;
        assert_eq!(id(cache.get_or_load(|| key("b", None)).await), "b");
        advance(MIN_AGE_TO_RELOAD_REFUSED).await;
        assert_eq!(id(cache.get_or_load(not_due).await), "b");
    }

    #[tokio::test(start_paused = true)]
    async fn requests_share_one_attempt_that_ends_even_if_the_source_is_silent() {
        let cache = AccessKeyCache::default();
        let both =
            tokio::join!(biased; cache.get_or_load(pending::<Loaded>), cache.get_or_load(not_due));
        assert!(both.0.is_none() && both.1.is_none());
        assert!(cache.get_or_load(not_due).await.is_none());
        advance(MIN_LOAD_INTERVAL).await;
        assert!(cache.get_or_load(|| key("expired", Some(Duration::ZERO))).await.is_none());
        advance(MIN_LOAD_INTERVAL).await;
        assert_eq!(id(cache.get_or_load(|| key("a", None)).await), "a");
    }
}
