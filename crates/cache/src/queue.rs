//! A bounded queue whose receiving threads sleep while it is empty.
//!
//! A crossbeam channel's receiver yields the CPU several times before it sleeps, which pays off if the next item arrives at once. Here a
//! sender usually waits for one item's result before it sends the next, so the yields would cost more than the work.
use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;
use std::time::Instant;

use parking_lot::{Condvar, Mutex, MutexGuard};

/// The sending end. Dropping it closes the queue.
pub(crate) struct Sender<T>(Arc<Queue<T>>);

/// The receiving end, which several threads may share. Dropping it closes the queue and drops the queued items.
pub(crate) struct Receiver<T>(Arc<Queue<T>>);

struct Queue<T> {
    state: Mutex<QueueState<T>>,
    not_empty: Condvar,
    not_full: Condvar,
    capacity: usize,
}

struct QueueState<T> {
    items: VecDeque<T>,
    /// Whether [`Receiver::wait_for_batch`] must return immediately instead of waiting for a larger batch.
    is_urgent: bool,
    /// Whether a receiver waits in [`Receiver::wait_for_batch`] for more items.
    awaits_batch: bool,
    is_closed: bool,
}

/// The number of queued items at which [`Receiver::wait_for_batch`] stops waiting.
const FULL_BATCH_ITEMS: usize = 64;

/// Creates a queue that holds at most `capacity` items.
pub(crate) fn bounded<T>(capacity: usize) -> (Sender<T>, Receiver<T>) {
    let state = Mutex::new(QueueState {
        items: VecDeque::new(),
        is_urgent: false,
        awaits_batch: false,
        is_closed: false,
    });
    let queue =
        Arc::new(Queue { state, not_empty: Condvar::new(), not_full: Condvar::new(), capacity });
    (Sender(queue.clone()), Receiver(queue))
}

impl<T> Queue<T> {
    fn close(&self) -> MutexGuard<'_, QueueState<T>> {
        let mut state = self.state.lock();
        state.is_closed = true;
        self.not_empty.notify_all();
        self.not_full.notify_all();
        state
    }

    fn add(
        &self,
        mut state: MutexGuard<'_, QueueState<T>>,
        item: T,
        is_urgent: bool,
    ) -> Result<(), T> {
        if state.is_closed || state.items.len() >= self.capacity {
            return Err(item);
        }
        state.items.push_back(item);
        state.is_urgent |= is_urgent;
        let skip_wakeup =
            state.awaits_batch && !state.is_urgent && state.items.len() < FULL_BATCH_ITEMS;
        drop(state);
        if !skip_wakeup {
            self.not_empty.notify_one();
        }
        Ok(())
    }
}

impl<T> Sender<T> {
    /// Enqueues `item`, blocking while the queue is full. Returns the item as an error if the queue is closed.
    pub(crate) fn send(&self, item: T) -> Result<(), T> {
        self.send_with_urgency(item, true)
    }

    /// Enqueues `item`, blocking while the queue is full. If `is_urgent`, the receiver stops waiting for a larger batch in
    /// [`Receiver::wait_for_batch`]. Returns the item as an error if the queue is closed.
    pub(crate) fn send_with_urgency(&self, item: T, is_urgent: bool) -> Result<(), T> {
        let mut state = self.0.state.lock();
        while state.items.len() >= self.0.capacity && !state.is_closed {
            self.0.not_full.wait(&mut state);
        }
        self.0.add(state, item, is_urgent)
    }

    /// Enqueues `items`, as one batch if they fit. Blocks while the queue is full, and drops the remaining items if the queue is closed.
    pub(crate) fn send_all(&self, items: Vec<T>) {
        let mut state = self.0.state.lock();
        for item in items {
            while state.items.len() >= self.0.capacity && !state.is_closed {
                self.0.not_empty.notify_one();
                self.0.not_full.wait(&mut state);
            }
            if state.is_closed {
                return drop(state);
            }
            state.items.push_back(item);
        }
        state.is_urgent = true;
        drop(state);
        self.0.not_empty.notify_one();
    }

    /// Enqueues `item` without blocking. Returns the item as an error if the queue is full or closed.
    pub(crate) fn try_send(&self, item: T) -> Result<(), T> {
        self.0.add(self.0.state.lock(), item, true)
    }

    /// Makes the current or next [`Receiver::wait_for_batch`] call return immediately instead of waiting for a larger batch.
    pub(crate) fn end_batch_wait(&self) {
        let mut state = self.0.state.lock();
        state.is_urgent = true;
        if state.awaits_batch {
            self.0.not_empty.notify_one();
        }
    }

    /// Closes the queue, so that further sends fail. Items already queued can still be received.
    pub(crate) fn close(&self) {
        drop(self.0.close());
    }

    /// Items in the queue.
    pub(crate) fn len(&self) -> usize {
        self.0.state.lock().items.len()
    }
}

impl<T> Receiver<T> {
    /// Dequeues the next item, blocking while the queue is empty. Returns `None` once the queue is closed and empty.
    pub(crate) fn recv(&self) -> Option<T> {
        let mut state = self.0.state.lock();
        while state.items.is_empty() && !state.is_closed {
            self.0.not_empty.wait(&mut state);
        }
        self.take(state)
    }

    /// Takes the next item if there is one.
    pub(crate) fn try_recv(&self) -> Option<T> {
        self.take(self.0.state.lock())
    }

    /// Waits for a batch to build up: until `deadline`, an urgent item, or [`FULL_BATCH_ITEMS`] items. Requires a single receiver.
    pub(crate) fn wait_for_batch(&self, deadline: Instant) {
        let mut state = self.0.state.lock();
        state.awaits_batch = true;
        while !state.is_urgent && !state.is_closed && state.items.len() < FULL_BATCH_ITEMS {
            if self.0.not_empty.wait_until(&mut state, deadline).timed_out() {
                break;
            }
        }
        state.awaits_batch = false;
        // Leave `is_urgent` set while items are queued, because the receiver may leave an urgent item for its next batch.
        state.is_urgent &= !state.items.is_empty();
    }

    fn take(&self, mut state: MutexGuard<'_, QueueState<T>>) -> Option<T> {
        let item = state.items.pop_front();
        drop(state);
        self.0.not_full.notify_one();
        item
    }
}

impl<T> fmt::Debug for Sender<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Sender").field("items", &self.len()).finish_non_exhaustive()
    }
}

impl<T> fmt::Debug for Receiver<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Receiver").finish_non_exhaustive()
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        self.close();
    }
}

impl<T> Drop for Receiver<T> {
    fn drop(&mut self) {
        let items = std::mem::take(&mut self.0.close().items);
        // Drop the items after releasing the lock, because an item's destructor may send to this queue.
        drop(items);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn everything_sent_is_received_in_order_and_senders_wait_for_room() {
        let (sender, receiver) = bounded(2);
        std::thread::scope(|scope| {
            scope.spawn(move || {
                (0..500).for_each(|item| sender.send(item).expect("open"));
                sender.send_all((500..1000).collect());
            });
            for expected in 0..1000 {
                assert_eq!(receiver.recv(), Some(expected));
            }
            assert_eq!(receiver.recv(), None, "the sender is gone");
        });
    }

    #[test]
    fn a_receiver_waits_for_more_unless_something_is_urgent() {
        let (sender, receiver) = bounded(FULL_BATCH_ITEMS);
        let hour = || Instant::now() + std::time::Duration::from_hours(1);
        sender.send_with_urgency(1, false).expect("open");
        sender.send(2).expect("open");
        receiver.wait_for_batch(hour());
        assert_eq!((receiver.recv(), receiver.recv()), (Some(1), Some(2)));
        sender.end_batch_wait();
        receiver.wait_for_batch(hour());
        std::thread::scope(|scope| {
            scope.spawn(|| {
                (0..FULL_BATCH_ITEMS)
                    .for_each(|item| sender.send_with_urgency(item, false).expect("open"));
            });
            receiver.wait_for_batch(hour());
            assert_eq!(sender.len(), FULL_BATCH_ITEMS);
        });
        receiver.wait_for_batch(Instant::now());
        sender.close();
        receiver.wait_for_batch(hour());
    }

    #[test]
    fn a_closed_queue_rejects_new_items_and_delivers_queued_ones() {
        let (sender, receiver) = bounded(1);
        assert_eq!((sender.try_send(1), sender.try_send(2)), (Ok(()), Err(2)));
        sender.close();
        assert_eq!((sender.send(3), sender.len()), (Err(3), 1));
        assert_eq!((receiver.try_recv(), receiver.recv()), (Some(1), None));
        let (sender, receiver) = bounded(1);
        let item = Arc::new(());
        sender.send(item.clone()).expect("open");
        drop(receiver);
        assert_eq!(Arc::strong_count(&item), 1);
        assert!(sender.send(item).is_err(), "no thread receives it");
    }
}
