//! Ends connections whose client does not read.
use std::sync::atomic::{AtomicU64, Ordering};

/// Counts the pieces of an event stream that a connection has taken.
#[derive(Debug, Default)]
pub(super) struct Pulse(AtomicU64);

impl Pulse {
    pub(super) fn beat(&self) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }
}

/// Returns after the first lifetime in which the client took no piece.
pub(super) async fn outlived<F: Future>(pulse: &Pulse, mut lifetime: impl FnMut() -> F) {
    loop {
        let before = pulse.0.load(Ordering::Relaxed);
        lifetime().await;
        if pulse.0.load(Ordering::Relaxed) == before {
            return;
        }
    }
}

/// Keeps the connection of a request open for as long as `work` takes. All its waits have limits of their own.
pub(super) async fn with_pulse<T>(request: &http::Extensions, work: impl Future<Output = T>) -> T {
    /// Far below the lifetime of a connection.
    const BEAT: std::time::Duration = std::time::Duration::from_secs(30);
    let mut work = Box::pin(work);
    loop {
        if let Ok(done) = tokio::time::timeout(BEAT, work.as_mut()).await {
            return done;
        }
        if let Some(pulse) = request.get::<std::sync::Arc<Pulse>>() {
            pulse.beat();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_connection_lives_on_while_its_event_stream_is_taken() {
        let (pulse, mut lifetimes) = (Pulse::default(), 0);
        let lifetime = || {
            lifetimes += 1;
            if lifetimes <= 3 {
                pulse.beat();
            }
            std::future::ready(())
        };
        outlived(&pulse, lifetime).await;
        assert_eq!(lifetimes, 4);
    }
}
