//! A node as a process: it serves until a signal ends it.
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::Fuse;

use super::error::NodeError;
use super::notify;
use super::start::{LaunchOptions, Node, Ready};
use crate::config::groups::Settings;
use crate::config::settings::{MoreSettings, NodeSettings};
use crate::config::sources::{ConfigSources, LoadedConfig};
use crate::server::drain::{SignalAction, SignalHandlers};
use crate::server::inherited::InheritedSockets;

/// During shutdown, a connection stays open until it has been idle for this long, because its client may be about to send another request.
const REUSE_GRACE: Duration = Duration::from_secs(2);

/// Runs a node until SIGTERM or SIGINT, then shuts it down gracefully. Calls `on_ready` once the node accepts requests. SIGHUP reloads the
/// TLS certificate.
pub async fn run(settings: NodeSettings, on_ready: impl FnOnce(&Ready)) -> Result<(), NodeError> {
    run_with(settings, MoreSettings::default(), on_ready).await
}

/// Runs a node until SIGTERM or SIGINT. Unlike [`run`], also takes `extra_settings`.
pub async fn run_with(
    settings: NodeSettings,
    extra_settings: MoreSettings,
    on_ready: impl FnOnce(&Ready),
) -> Result<(), NodeError> {
    run_until_stopped(Settings::new(settings, extra_settings), LaunchOptions::default(), on_ready)
        .await
}

/// Runs a node until SIGTERM or SIGINT, using any sockets `inherited` from a service manager. SIGHUP reloads the configuration from
/// `sources`.
pub(crate) async fn run_from(
    config: LoadedConfig,
    sources: ConfigSources,
    inherited: InheritedSockets,
    on_ready: impl FnOnce(&Ready),
) -> Result<(), NodeError> {
    let sources = Some((sources, config.to_table()));
    run_until_stopped(
        config.settings,
        LaunchOptions { sources, inherited_sockets: inherited },
        on_ready,
    )
    .await
}

async fn run_until_stopped(
    settings: Settings,
    launch: LaunchOptions,
    on_ready: impl FnOnce(&Ready),
) -> Result<(), NodeError> {
    let system_error = |source| NodeError::System { what: "a signal handler", source };
    lock_executable_in_memory();
    // Install the signal handlers before the node reports readiness, because a signal may follow immediately.
    let mut signals = SignalHandlers::install().map_err(system_error)?;
    let node = {
        let start_future = notify::extend_timeout_during(Node::start_from(settings, launch));
        let mut start_future = std::pin::pin!(start_future);
        loop {
            tokio::select! {
                node = &mut start_future => break node?,
                action = signals.next() => match action {
                    // Aborting startup is safe, because no client has been served yet. The next start resumes the work, as it would after a
                    // crash.
                    SignalAction::Stop(signal) => {
                        tracing::info!(signal, "the node was stopped while it was starting");
                        return Ok(());
                    }
                    SignalAction::Reload => tracing::info!("SIGHUP is ignored while the node starts"),
                },
            }
        }
    };
    on_ready(node.ready());
    notify::ready();
    let reason = wait_for_end(&node, &mut signals).await;
    notify::stopping();
    notify::extend_timeout_during(node.stop_with(REUSE_GRACE)).await?;
    reason.map_or(Ok(()), |reason| Err(NodeError::Expelled { reason }))
}

/// Serves until a stop signal arrives, and returns `None`. If the node's cluster membership fails first, returns the reason.
async fn wait_for_end(node: &Node, signals: &mut SignalHandlers) -> Option<String> {
    let membership_failure = async {
        match node.state().cluster() {
            Some(cluster) => cluster.failed().await,
            None => std::future::pending().await,
        }
    };
    let mut membership_failure = std::pin::pin!(membership_failure);
    let mut watchdog = notify::Watchdog::new();
    let mut last_clocks = node.data_server.thread_clocks();
    // Poll the reload alongside the other events, so that slow file reads do not delay signals or the watchdog.
    let mut reload = std::pin::pin!(Fuse::terminated());
    loop {
        tokio::select! {
            action = signals.next() => match action {
                SignalAction::Stop(signal) => {
                    tracing::info!(signal, "draining");
                    return None;
                }
                SignalAction::Reload => {
                    notify::reloading();
                    reload.set(node.state().reload_handle.request_reload().fuse());
                }
            },
            // Discard the reload's outcome, which has already been logged.
            _ = &mut reload => notify::ready(),
            reason = &mut membership_failure => return Some(reason),
            () = watchdog.tick() => {
                let now = node.data_server.thread_clocks();
                if now.iter().zip(&last_clocks).all(|(now, before)| now != before) {
                    notify::alive();
                } else {
                    tracing::error!("a network thread does not answer; the service manager may restart the node");
                }
                last_clocks = now;
            }
        }
    }
}

/// Locks the executable in memory, if the system allows it. Runs on a separate thread, because pages may first have to be read from disk.
fn lock_executable_in_memory() {
    let lock = || match straightway_cache::lock_program() {
        Ok(bytes) => tracing::debug!(bytes, "the program is locked in memory"),
        Err(error) => tracing::debug!(%error, "the program is not locked in memory"),
    };
    if let Err(error) = std::thread::Builder::new().name("lock-program".to_owned()).spawn(lock) {
        tracing::debug!(%error, "the program is not locked in memory");
    }
}
