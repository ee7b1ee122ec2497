//! Authenticates heartbeat datagrams with a trailer that holds a counter, the sender's ID and a message authentication code.
//!
//! ```text
//! 0  46 or 52 message, as `straightway_packet::overlay` has it
//! +0  1 version: 1    +1  8 counter    +9  8 sender    +17  16 BLAKE3 of all before, keyed           big-endian
//! ```
//! Two members derive a separate key for each direction from their shared secret. A datagram therefore fails authentication if it is
//! reflected to its sender or redirected to another member. To prevent replays, the counter increases with each message under a key, and
//! each value is accepted only once.
use super::Datagram;
use crate::ids::RaftId;

/// Length in bytes of the authentication trailer that follows each message.
pub(super) const TRAILER_BYTES: usize = 33;
/// Maximum datagram size in bytes: a heartbeat reply plus its authentication trailer.
pub const MAX_DATAGRAM: usize = 52 + TRAILER_BYTES;

const VERSION: u8 = 1;
const MAC_BYTES: usize = 16;

/// The send and receive keys that authenticate datagrams between this node and one peer, with their replay counters. Both keys are derived
/// from one shared secret.
#[derive(Clone)]
pub(super) struct SealKeys {
    secret: [u8; 32],
    send_key: [u8; 32],
    receive_key: [u8; 32],
    counter: u64,
    replay_window: ReplayWindow,
}

impl SealKeys {
    pub(super) fn new(secret: [u8; 32], local_id: RaftId, peer: RaftId) -> Self {
        let derive_key = |from: RaftId, to: RaftId| {
            let mut hasher = blake3::Hasher::new_keyed(&secret);
            hasher.update(b"straightway mesh 1").update(&from.to_be_bytes());
            *hasher.update(&to.to_be_bytes()).finalize().as_bytes()
        };
        let send_key = derive_key(local_id, peer);
        let receive_key = derive_key(peer, local_id);
        Self { secret, send_key, receive_key, counter: 0, replay_window: ReplayWindow::default() }
    }

    pub(super) fn has_secret(&self, secret: &[u8; 32]) -> bool {
        self.secret == *secret
    }

    /// Appends the authentication trailer to `datagram`. Returns `None` if the buffer is full or the message counter is exhausted.
    pub(super) fn seal(&mut self, datagram: &mut Datagram, local_id: RaftId) -> Option<()> {
        self.counter = self.counter.checked_add(1)?;
        let mut trailer = [0; TRAILER_BYTES];
        trailer[0] = VERSION;
        trailer[1..9].copy_from_slice(&self.counter.to_be_bytes());
        trailer[9..17].copy_from_slice(&local_id.to_be_bytes());
        let mac = mac(&self.send_key, datagram, &trailer[..17]);
        trailer[17..].copy_from_slice(&mac);
        datagram.extend_from(&trailer).ok()
    }

    /// Whether the datagram's authentication code is valid for these keys.
    pub(super) fn verify(&self, datagram: &SealedDatagram<'_>) -> bool {
        let expected_mac = mac(&self.receive_key, datagram.message, &datagram.trailer[..17]);
        // Compare in constant time, so that the timing does not reveal which byte differs first.
        let pairs = expected_mac.iter().zip(&datagram.trailer[17..]);
        pairs.fold(0, |difference, (a, b)| difference | (a ^ b)) == 0
    }

    /// Records a datagram's counter for replay protection. Returns `false` if the counter was already seen or is too old to check.
    pub(super) fn accept_counter(&mut self, counter: u64) -> bool {
        self.replay_window.accept(counter)
    }
}

/// Leaves the secret out of logs.
impl std::fmt::Debug for SealKeys {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SealKeys").field("counter", &self.counter).finish_non_exhaustive()
    }
}

fn mac(key: &[u8; 32], message: &[u8], trailer_prefix: &[u8]) -> [u8; MAC_BYTES] {
    let hash = blake3::Hasher::new_keyed(key).update(message).update(trailer_prefix).finalize();
    let mut mac = [0; MAC_BYTES];
    mac.copy_from_slice(&hash.as_bytes()[..MAC_BYTES]);
    mac
}

/// A parsed datagram that is not authenticated yet.
#[derive(Debug, Clone, Copy)]
pub(super) struct SealedDatagram<'a> {
    pub(super) message: &'a [u8],
    trailer: &'a [u8; TRAILER_BYTES],
}

impl<'a> SealedDatagram<'a> {
    pub(super) fn split(datagram: &'a [u8]) -> Option<Self> {
        let (message, trailer) = datagram.split_last_chunk()?;
        matches!(message.len(), 46 | 52).then_some(Self { message, trailer })
    }

    pub(super) fn is_current_version(&self) -> bool {
        self.trailer[0] == VERSION
    }

    pub(super) fn counter(&self) -> u64 {
        self.u64_at(1)
    }

    pub(super) fn sender(&self) -> RaftId {
        self.u64_at(9)
    }

    fn u64_at(&self, offset: usize) -> u64 {
        self.trailer[offset..offset + 8]
            .iter()
            .fold(0, |number, byte| (number << 8) | u64::from(*byte))
    }
}

/// A sliding window for replay protection. Tracks the highest accepted counter and the 63 counters below it.
#[derive(Debug, Clone, Copy, Default)]
struct ReplayWindow {
    highest_counter: u64,
    /// Bit n is set if the counter `highest_counter - n` was accepted.
    seen_bitmap: u64,
}

impl ReplayWindow {
    fn accept(&mut self, counter: u64) -> bool {
        if counter > self.highest_counter {
            let shift = u32::try_from(counter - self.highest_counter).unwrap_or(u32::MAX);
            self.seen_bitmap = self.seen_bitmap.checked_shl(shift).unwrap_or(0) | 1;
            self.highest_counter = counter;
            return true;
        }
        let bit =
            u32::try_from(self.highest_counter - counter).ok().and_then(|n| 1u64.checked_shl(n));
        // Reject counter 0, because senders start counting at 1.
        match bit {
            Some(bit) if counter > 0 && self.seen_bitmap & bit == 0 => {
                self.seen_bitmap |= bit;
                true
            }
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn a_counter_is_taken_once_and_never_when_it_is_64_behind(
            counters in prop::collection::vec(prop_oneof![0..200u64, any::<u64>(), (u64::MAX - 70)..], 1..200),
        ) {
            let mut window = ReplayWindow::default();
            let mut taken = HashSet::new();
            for counter in counters {
                let highest = taken.iter().max().copied().unwrap_or(0);
                let expected = counter > 0 && !taken.contains(&counter)
                    && (counter > highest || highest - counter < 64);
                prop_assert_eq!(window.accept(counter), expected, "{} after {}", counter, highest);
                if expected {
                    taken.insert(counter);
                }
            }
        }

        #[test]
        fn only_correctly_sealed_datagrams_are_authenticated(
            secret: [u8; 32], message: [u8; 52], short: bool, flip in 0..85usize * 8, ids: (u64, u64),
        ) {
            let (me, peer) = ids;
            prop_assume!(me != peer);
            let len = if short { 46 } else { 52 };
            let mut datagram = Datagram::new();
            datagram.extend_from(&message[..len]).unwrap();
            let mut mine = SealKeys::new(secret, me, peer);
            mine.seal(&mut datagram, me).unwrap();
            let total = datagram.len();
            let sealed = SealedDatagram::split(&datagram).unwrap();
            let theirs = SealKeys::new(secret, peer, me);
            prop_assert!(theirs.verify(&sealed) && sealed.is_current_version());
            prop_assert_eq!((sealed.sender(), sealed.counter(), sealed.message), (me, 1, &message[..len]));
            prop_assert!(!mine.verify(&sealed), "sent back");
            prop_assert!(!SealKeys::new(secret, peer, me.wrapping_add(1)).verify(&sealed), "another pair");
            let mut bent = datagram.clone();
            bent[flip % (total * 8) / 8] ^= 1 << (flip % 8);
            prop_assert!(!theirs.verify(&SealedDatagram::split(&bent).unwrap()));
        }

        #[test]
        fn other_lengths_are_refused(len in 0..200usize) {
            let bytes = vec![0; len];
            prop_assert_eq!(SealedDatagram::split(&bytes).is_some(), len == 79 || len == 85);
        }
    }
}
