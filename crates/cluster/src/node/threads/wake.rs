//! Wakes a thread that waits on a channel, without ever blocking or queueing more than one wake-up.
use crossbeam_channel::{Receiver, Sender, bounded};

/// The sending side of a channel that wakes a thread.
#[derive(Debug, Clone)]
pub(crate) struct ThreadWaker(Sender<()>);

impl ThreadWaker {
    /// Creates a waker and the channel on which the thread waits.
    pub(crate) fn new() -> (Self, Receiver<()>) {
        let (sender, receiver) = bounded(1);
        (Self(sender), receiver)
    }

    /// Wakes the thread. Does nothing if a wake-up is already pending.
    pub(crate) fn wake(&self) {
        let _ = self.0.try_send(());
    }
}
