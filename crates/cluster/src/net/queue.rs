//! The send queue of one connection to a peer (a lane), limited in messages and in bytes. RPCs and Raft messages have separate queues, so
//! that neither displaces the other.
use std::collections::VecDeque;

use bytes::Bytes;
use raft::prelude::{Message, MessageType};
use straightway_wire::{RequestId, RpcReply};

/// The capacity of a connection's send queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct QueueLimits {
    /// Maximum number of queued Raft messages. The same limit applies separately to RPC messages.
    pub messages: usize,
    /// Maximum total size in bytes of the queued Raft messages. The same limit applies separately to RPC messages.
    pub bytes: usize,
}

/// A message that is queued for a peer.
#[derive(Debug)]
pub(crate) enum OutgoingMessage {
    Raft(Box<Message>),
    Request {
        id: RequestId,
        method: Box<str>,
        payload: Bytes,
        deadline_ms: u32,
    },
    Response {
        id: RequestId,
        reply: RpcReply,
    },
    /// Response frames that are already encoded.
    Frames(Bytes),
    /// An encoded ping reply. It replaces any queued reply, because only the latest reply matters.
    Echo(Bytes),
}

impl OutgoingMessage {
    /// Estimates the message's size in memory, in bytes. The estimate is never less than the total size of the payloads.
    fn estimated_bytes(&self) -> usize {
        match self {
            Self::Raft(message) => raft_bytes(message),
            Self::Request { method, payload, .. } => 64 + method.len() + payload.len(),
            Self::Response { reply: RpcReply::Ok(payload), .. } => 64 + payload.len(),
            Self::Response { reply: RpcReply::Err(text), .. } => 64 + text.len(),
            Self::Frames(frames) | Self::Echo(frames) => frames.len(),
        }
    }
}

/// Estimates a Raft message's size in bytes: its payloads plus a fixed overhead per message and per entry.
pub(crate) fn raft_bytes(message: &Message) -> usize {
    let entries = message.get_entries().iter();
    let entries = entries.map(|entry| 32 + entry.data.len() + entry.context.len()).sum::<usize>();
    64 + entries + message.context.len() + message.get_snapshot().data.len()
}

/// The result of [`LaneQueue::enqueue`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum QueueOutcome {
    /// The message was queued.
    Queued,
    /// The message replaced an older heartbeat or ping reply that was still queued.
    Replaced,
    /// The message was dropped, because the queue is full.
    Full,
}

#[derive(Debug)]
struct BoundedQueue {
    items: VecDeque<(usize, OutgoingMessage)>,
    bytes: usize,
    limits: QueueLimits,
}

impl BoundedQueue {
    fn new(limits: QueueLimits) -> Self {
        Self { items: VecDeque::new(), bytes: 0, limits }
    }

    /// Queues a message. Returns `false` if there is no room. A single message may exceed the limit of bytes if it is alone in the queue.
    fn push(&mut self, message: OutgoingMessage) -> bool {
        let weight = message.estimated_bytes();
        let fits = self.bytes.saturating_add(weight) <= self.limits.bytes || self.items.is_empty();
        if !fits || self.items.len() >= self.limits.messages {
            return false;
        }
        self.bytes += weight;
        self.items.push_back((weight, message));
        true
    }

    fn pop(&mut self) -> Option<(usize, OutgoingMessage)> {
        let (weight, message) = self.items.pop_front()?;
        self.bytes -= weight;
        Some((weight, message))
    }
}

/// The send queue of one connection. Raft messages and RPCs have separate limits, so that neither crowds out the other.
#[derive(Debug)]
pub(crate) struct LaneQueue {
    raft: BoundedQueue,
    calls: BoundedQueue,
}

impl LaneQueue {
    pub(crate) fn new(limits: QueueLimits) -> Self {
        Self { raft: BoundedQueue::new(limits), calls: BoundedQueue::new(limits) }
    }

    /// Queues a message. A heartbeat replaces a queued heartbeat that it makes redundant.
    pub(crate) fn enqueue(&mut self, item: OutgoingMessage) -> QueueOutcome {
        let OutgoingMessage::Raft(message) = item else {
            if let OutgoingMessage::Echo(_) = item
                && let Some((_, older)) = self
                    .calls
                    .items
                    .iter_mut()
                    .find(|(_, item)| matches!(item, OutgoingMessage::Echo(_)))
            {
                *older = item;
                return QueueOutcome::Replaced;
            }
            return if self.calls.push(item) { QueueOutcome::Queued } else { QueueOutcome::Full };
        };
        if message.get_msg_type() == MessageType::MsgHeartbeat
            && let Some(older) = self.raft.items.iter_mut().find_map(|(_, item)| match item {
                OutgoingMessage::Raft(older) if supersedes(&message, older) => Some(older),
                _ => None,
            })
        {
            *older = message;
            return QueueOutcome::Replaced;
        }
        if self.raft.push(OutgoingMessage::Raft(message)) {
            QueueOutcome::Queued
        } else {
            QueueOutcome::Full
        }
    }

    /// Moves messages into `batch`, Raft messages first, until their total size reaches `max_bytes` or the queue is empty.
    pub(crate) fn drain_into(&mut self, batch: &mut Vec<OutgoingMessage>, max_bytes: usize) {
        let mut batch_bytes = 0_usize;
        while batch_bytes < max_bytes
            && let Some((weight, message)) = self.raft.pop().or_else(|| self.calls.pop())
        {
            batch_bytes = batch_bytes.saturating_add(weight);
            batch.push(message);
        }
    }

    /// Fills `batch` with messages that may overtake a partly sent large message, up to a total size of about `max_bytes`. Only Raft's
    /// append responses and non-Raft messages may overtake.
    pub(crate) fn drain_overtaking(&mut self, batch: &mut Vec<OutgoingMessage>, max_bytes: usize) {
        let mut batch_bytes = 0_usize;
        let mut index = 0;
        while let Some((weight, item)) = self.raft.items.get(index) {
            let may_overtake = matches!(item, OutgoingMessage::Raft(message)
                if message.get_msg_type() == MessageType::MsgAppendResponse);
            if !may_overtake || batch_bytes.saturating_add(*weight) > max_bytes {
                index += 1;
                continue;
            }
            if let Some((weight, item)) = self.raft.items.remove(index) {
                self.raft.bytes -= weight;
                batch_bytes += weight;
                batch.push(item);
            }
        }
        while batch_bytes < max_bytes
            && let Some((weight, item)) = self.calls.pop()
        {
            batch_bytes = batch_bytes.saturating_add(weight);
            batch.push(item);
        }
    }

    /// Empties the queue and returns the number of dropped messages.
    pub(crate) fn clear(&mut self) -> usize {
        let dropped_count = self.messages();
        let raft_limits = self.raft.limits;
        let call_limits = self.calls.limits;
        self.raft = BoundedQueue::new(raft_limits);
        self.calls = BoundedQueue::new(call_limits);
        dropped_count
    }

    pub(crate) fn messages(&self) -> usize {
        self.raft.items.len() + self.calls.items.len()
    }

    pub(crate) fn bytes(&self) -> usize {
        self.raft.bytes + self.calls.bytes
    }
}

/// Whether the heartbeat `newer` makes `older` redundant. A heartbeat with a `context` also confirms pending linearizable reads. It can be
/// replaced only by another heartbeat with a context, whose response confirms the earlier reads too.
fn supersedes(newer: &Message, older: &Message) -> bool {
    older.get_msg_type() == MessageType::MsgHeartbeat
        && older.term <= newer.term
        && older.commit <= newer.commit
        && (older.context.is_empty() || !newer.context.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;
    use raft::prelude::Entry;

    const LIMITS: QueueLimits = QueueLimits { messages: 4, bytes: 10_000 };

    fn message(
        kind: MessageType,
        term: u64,
        commit: u64,
        context: &'static [u8],
    ) -> OutgoingMessage {
        let mut message = Message { term, commit, ..Message::default() };
        message.set_msg_type(kind);
        message.context = Bytes::from_static(context);
        OutgoingMessage::Raft(Box::new(message))
    }

    fn append(bytes: usize) -> OutgoingMessage {
        let mut message = Message::default();
        message.set_msg_type(MessageType::MsgAppend);
        let entry = Entry { data: vec![0; bytes].into(), ..Entry::default() };
        message.set_entries(vec![entry].into());
        OutgoingMessage::Raft(Box::new(message))
    }

    fn call(bytes: usize) -> OutgoingMessage {
        OutgoingMessage::Response { id: [0; 16], reply: RpcReply::Ok(vec![0; bytes].into()) }
    }

    fn drained(queue: &mut LaneQueue, bytes: usize) -> Vec<OutgoingMessage> {
        let mut batch = Vec::new();
        queue.drain_into(&mut batch, bytes);
        batch
    }

    #[test]
    fn a_newer_heartbeat_takes_the_place_of_an_older_one() {
        let mut queue = LaneQueue::new(LIMITS);
        let heartbeat = MessageType::MsgHeartbeat;
        assert_eq!(queue.enqueue(message(heartbeat, 3, 7, b"")), QueueOutcome::Queued);
        assert_eq!(
            queue.enqueue(message(MessageType::MsgRequestVote, 3, 0, b"")),
            QueueOutcome::Queued
        );
        assert_eq!(queue.enqueue(message(heartbeat, 3, 9, b"read")), QueueOutcome::Replaced);
        assert_eq!(
            queue.enqueue(message(heartbeat, 3, 9, b"")),
            QueueOutcome::Queued,
            "it confirms no read"
        );
        assert_eq!(queue.enqueue(message(heartbeat, 3, 9, b"later")), QueueOutcome::Replaced);
        let commits = drained(&mut queue, usize::MAX)
            .into_iter()
            .map(|item| match item {
                OutgoingMessage::Raft(message) => (message.commit, message.context),
                other => panic!("{other:?}"),
            })
            .collect::<Vec<_>>();
        let expected = [(9, &b"later"[..]), (0, b""), (9, b"")];
        assert_eq!(commits, expected.map(|(commit, mark)| (commit, Bytes::from_static(mark))));
    }

    #[test]
    fn messages_and_bytes_are_bounded_and_calls_have_room_of_their_own() {
        let mut queue = LaneQueue::new(LIMITS);
        assert_eq!(queue.enqueue(append(20_000)), QueueOutcome::Queued, "alone, whatever its size");
        assert_eq!(queue.enqueue(append(1)), QueueOutcome::Full);
        assert_eq!(queue.enqueue(call(5000)), QueueOutcome::Queued);
        assert_eq!(queue.enqueue(call(6000)), QueueOutcome::Full);
        assert_eq!(drained(&mut queue, usize::MAX).len(), 2);
        assert_eq!((queue.messages(), queue.bytes()), (0, 0));
        for _ in 0..4 {
            assert_eq!(queue.enqueue(append(1)), QueueOutcome::Queued);
        }
        assert_eq!(queue.enqueue(append(1)), QueueOutcome::Full);
        assert_eq!(queue.clear(), 4);
        assert_eq!((queue.messages(), queue.bytes()), (0, 0));
    }

    #[test]
    fn acknowledgements_and_calls_pass_entries_and_entries_pass_nothing() {
        let mut queue = LaneQueue::new(QueueLimits { messages: 8, bytes: 10_000 });
        let acknowledgement = |index| {
            let mut message = Message { index, ..Message::default() };
            message.set_msg_type(MessageType::MsgAppendResponse);
            OutgoingMessage::Raft(Box::new(message))
        };
        for item in [append(1), acknowledgement(1), append(2), acknowledgement(2), call(3)] {
            assert_eq!(queue.enqueue(item), QueueOutcome::Queued);
        }
        let mut passing = Vec::new();
        queue.drain_overtaking(&mut passing, usize::MAX);
        let indices: Vec<_> = passing
            .iter()
            .map(|item| match item {
                OutgoingMessage::Raft(message) => message.index,
                _ => 0,
            })
            .collect();
        assert_eq!(indices, [1, 2, 0], "in order");
        let rest = drained(&mut queue, usize::MAX);
        assert!(
            matches!(rest[..], [OutgoingMessage::Raft(_), OutgoingMessage::Raft(_)]),
            "{rest:?}"
        );
        assert_eq!((queue.messages(), queue.bytes()), (0, 0));
    }

    #[test]
    fn an_echo_takes_the_place_of_one_that_waits() {
        let mut queue = LaneQueue::new(LIMITS);
        assert_eq!(queue.enqueue(call(1)), QueueOutcome::Queued);
        assert_eq!(
            queue.enqueue(OutgoingMessage::Echo(Bytes::from_static(b"1"))),
            QueueOutcome::Queued
        );
        for _ in 0..1000 {
            assert_eq!(
                queue.enqueue(OutgoingMessage::Echo(Bytes::from_static(b"2"))),
                QueueOutcome::Replaced
            );
        }
        let batch = drained(&mut queue, usize::MAX);
        assert!(matches!(&batch[..], [_, OutgoingMessage::Echo(last)] if last == "2"), "{batch:?}");
    }

    #[test]
    fn a_batch_is_bounded_and_raft_goes_first() {
        let mut queue = LaneQueue::new(LIMITS);
        assert_eq!(queue.enqueue(call(10)), QueueOutcome::Queued);
        assert_eq!(queue.enqueue(append(3000)), QueueOutcome::Queued);
        assert_eq!(queue.enqueue(append(3000)), QueueOutcome::Queued);
        let first = drained(&mut queue, 3000);
        assert!(matches!(first[..], [OutgoingMessage::Raft(_)]), "{first:?}");
        let rest = drained(&mut queue, usize::MAX);
        assert!(
            matches!(rest[..], [OutgoingMessage::Raft(_), OutgoingMessage::Response { .. }]),
            "{rest:?}"
        );
    }
}
