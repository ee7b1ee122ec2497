//! The signals that ask a node to stop, or to read its settings again.
use std::io;

use rustix::fs::{Mode, OFlags};
use tokio::signal::unix::{Signal, SignalKind, signal};

/// The installed handlers for SIGTERM, SIGINT and SIGHUP.
#[derive(Debug)]
pub(crate) struct SignalHandlers {
    terminate: Signal,
    interrupt: Signal,
    hangup: Signal,
    /// Whether closing the terminal stops the node. True if the node was started in a terminal, without `nohup`.
    follows_terminal: bool,
}

/// The action that a signal requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SignalAction {
    /// Stop the node. Holds the signal's name.
    Stop(&'static str),
    /// Reload the settings.
    Reload,
}

impl SignalHandlers {
    /// Installs the handlers for SIGTERM, SIGINT and SIGHUP.
    pub(crate) fn install() -> io::Result<Self> {
        // Check whether SIGHUP is ignored before installing its handler, which overwrites that disposition.
        let follows_terminal = has_terminal() && !ignores_hangup();
        Ok(Self {
            follows_terminal,
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
            hangup: signal(SignalKind::hangup())?,
        })
    }

    /// Waits for the next signal, and returns the action that it requests.
    pub(crate) async fn next(&mut self) -> SignalAction {
        tokio::select! {
            _ = self.terminate.recv() => SignalAction::Stop("SIGTERM"),
            _ = self.interrupt.recv() => SignalAction::Stop("SIGINT"),
            _ = self.hangup.recv() => {
                if self.follows_terminal && !has_terminal() {
                    SignalAction::Stop("SIGHUP")
                } else {
                    SignalAction::Reload
                }
            }
        }
    }
}

/// Whether the process has a controlling terminal that is still open.
fn has_terminal() -> bool {
    let flags = OFlags::RDONLY | OFlags::NOCTTY | OFlags::NONBLOCK | OFlags::CLOEXEC;
    rustix::fs::open("/dev/tty", flags, Mode::empty()).is_ok()
}

/// Whether the process ignores SIGHUP, as it does under `nohup`. Returns `false` on systems without `/proc`.
fn ignores_hangup() -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let ignored_mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    // SIGHUP is signal 1, which is the lowest bit of the mask.
    ignored_mask
        .and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok())
        .is_some_and(|m| m & 1 == 1)
}
