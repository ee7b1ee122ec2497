//! Ends connections whose client does not read.
use std::sync::atomic::{AtomicU64, Ordering};

/// A connection's activity counter. It is incremented for each streamed response chunk, and periodically during long requests. The
/// connection stays open while the count grows.
#[derive(Debug, Default)]
pub(super) struct ActivityCounter(AtomicU64);

impl ActivityCounter {
    pub(super) fn mark_active(&self) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }
}

/// Completes when `pulse` shows no activity for a whole period. Each call of `new_timer` returns a timer for one period.
pub(super) async fn wait_until_idle<F: Future>(
    pulse: &ActivityCounter,
    mut new_timer: impl FnMut() -> F,
) {
    loop {
        let previous_count = pulse.0.load(Ordering::Relaxed);
        new_timer().await;
        if pulse.0.load(Ordering::Relaxed) == previous_count {
            return;
        }
    }
}

/// Runs `work` while periodically marking the request's connection as active, so that it is not closed. `work` must enforce its own
/// timeouts.
pub(super) async fn with_keepalive<T>(
    extensions: &http::Extensions,
    work: impl Future<Output = T>,
) -> T {
    /// Interval at which the connection is marked as active. It is far shorter than the connection's idle timeout.
    const BEAT: std::time::Duration = std::time::Duration::from_secs(30);
    let mut work = Box::pin(work);
    loop {
        // Mark the connection as active before waiting, because the request may have arrived just before the idle timeout expires.
        if let Some(pulse) = extensions.get::<std::sync::Arc<ActivityCounter>>() {
            pulse.mark_active();
        }
        if let Ok(output) = tokio::time::timeout(BEAT, work.as_mut()).await {
            return output;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use tokio::time::sleep;

    use super::*;
    use crate::admin::IDLE_TIMEOUT;

    #[tokio::test]
    async fn a_connection_lives_on_while_its_event_stream_is_taken() {
        let pulse = ActivityCounter::default();
        let mut lifetimes = 0;
        let lifetime = || {
            lifetimes += 1;
            if lifetimes <= 3 {
                pulse.mark_active();
            }
            std::future::ready(())
        };
        wait_until_idle(&pulse, lifetime).await;
        assert_eq!(lifetimes, 4);
    }

    #[tokio::test(start_paused = true)]
    async fn work_that_begins_in_the_last_second_of_a_lifetime_is_not_cut_off() {
        let pulse = Arc::new(ActivityCounter::default());
        let mut request = http::Extensions::new();
        request.insert(pulse.clone());
        let work = async {
            sleep(IDLE_TIMEOUT.saturating_sub(Duration::from_secs(1))).await;
            with_keepalive(&request, sleep(3 * IDLE_TIMEOUT)).await;
        };
        tokio::select! {
            () = wait_until_idle(&pulse, || sleep(IDLE_TIMEOUT)) => panic!("the connection was closed"),
            () = work => {}
        }
    }
}
