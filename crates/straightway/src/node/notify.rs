//! Notifications to the service manager that started the node (`sd_notify`). Without one, nothing is sent.
use std::time::Duration;

use sd_notify::NotifyState;
use tokio::time::{Instant, Interval, MissedTickBehavior, interval, interval_at};

/// Time between notifications during a long start or stop.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);
/// How long the service manager is asked to wait for the next notification, in microseconds.
const TIMEOUT_EXTENSION_US: u32 = 60_000_000;

/// Notifies the service manager that the node is ready.
pub(super) fn ready() {
    send(&[NotifyState::Ready]);
}

/// Notifies the service manager that a configuration reload has begun. Call [`ready`] when it is done.
pub(super) fn reloading() {
    // systemd 253 and later accepts the reload notification only with a monotonic timestamp.
    match NotifyState::monotonic_usec_now() {
        Ok(now) => send(&[NotifyState::Reloading, now]),
        Err(error) => {
            tracing::debug!(%error, "the service manager could not be notified of the reload");
        }
    }
}

/// Notifies the watchdog that the node is alive.
pub(super) fn alive() {
    send(&[NotifyState::Watchdog]);
}

/// Notifies the service manager that the node has begun to shut down.
pub(super) fn stopping() {
    send(&[NotifyState::Stopping]);
}

fn send(message: &[NotifyState<'_>]) {
    if let Err(error) = sd_notify::notify(message) {
        tracing::warn!(%error, "the node's status could not be sent to the service manager");
    }
}

/// Awaits `step`, and meanwhile keeps extending the service manager's timeout, so that a slow startup or shutdown is not killed.
pub(super) async fn extend_timeout_during<F: Future>(step: F) -> F::Output {
    let mut step = std::pin::pin!(step);
    let mut ticks = interval(PROGRESS_INTERVAL);
    loop {
        tokio::select! {
            output = &mut step => return output,
            _ = ticks.tick() => {
                send(&[NotifyState::ExtendTimeoutUsec(TIMEOUT_EXTENSION_US), NotifyState::Watchdog]);
            }
        }
    }
}

/// The watchdog of the service manager, if the unit asks for one (`WatchdogSec=`).
#[derive(Debug)]
pub(super) struct Watchdog(Option<Interval>);

impl Watchdog {
    pub(super) fn new() -> Self {
        Self(sd_notify::watchdog_enabled().map(|timeout| {
            let period = (timeout / 3).max(Duration::from_millis(1));
            // Delay the first tick by one period. Each tick checks that the network threads' clocks have advanced, so an immediate tick
            // would report a stall.
            let mut ticks = interval_at(Instant::now() + period, period);
            ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
            ticks
        }))
    }

    /// Waits until the next watchdog notification is due.
    pub(super) async fn tick(&mut self) {
        match &mut self.0 {
            Some(ticks) => drop(ticks.tick().await),
            None => std::future::pending().await,
        }
    }
}
