//! Starts a member's threads, and holds the handles needed to stop them.
use std::panic::AssertUnwindSafe;
use std::sync::Weak;
use std::thread::JoinHandle;

use crossbeam_channel::Sender;

use crate::error::ClusterError;
use crate::node::threads::applier::ApplierTask;
use crate::node::threads::log_writer::LogJobSender;
use crate::node::threads::run_state::MemberRunState;

/// A member's thread handles, and the channels used to stop the threads.
pub(crate) struct MemberThreads {
    pub(crate) applier_tasks: Sender<ApplierTask>,
    pub(crate) log_jobs: LogJobSender,
    pub(crate) handles: Vec<JoinHandle<()>>,
}

/// Spawns a thread that calls `run`. If `run` fails or panics, the whole member is stopped.
pub(crate) fn start(
    name: &str,
    run_state: Weak<MemberRunState>,
    run: impl FnOnce() -> Result<(), ClusterError> + Send + 'static,
) -> Result<JoinHandle<()>, ClusterError> {
    std::thread::Builder::new()
        .name(name.to_owned())
        .spawn(move || {
            // Catch panics, so that the member stops instead of running without this thread. `AssertUnwindSafe` is fine, because the
            // thread's state is never used again.
            let result = std::panic::catch_unwind(AssertUnwindSafe(run));
            let reason = match result {
                Ok(Ok(())) => return,
                Ok(Err(ClusterError::Stopped { reason })) => reason,
                Ok(Err(error)) => format!("has stopped: {}", format_error_chain(&error)),
                Err(_) => "has stopped after an internal error, which it printed; report it, and start the node again"
                    .to_owned(),
            };
            if let Some(run_state) = run_state.upgrade() {
                run_state.fail(reason);
            }
        })
        .map_err(|error| ClusterError::Config {
            what: format!("the system refused a thread: {error}"),
        })
}

/// Formats an error and its chain of sources, separated by colons.
fn format_error_chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        text = format!("{text}: {cause}");
        source = cause.source();
    }
    text
}
