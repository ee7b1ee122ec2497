//! The lease messages between a member and the leader, in a fixed-length, little-endian encoding.
use std::time::Duration;

use crate::error::ClusterError;

/// A member's request to the leader for a lease to serve objects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Ask {
    /// The request's number. The member never reuses it, not even after a restart.
    pub seq: u64,
    /// The member's applied index.
    pub applied: u64,
}

/// The leader's response to a lease request, which allows the member to serve objects for a limited time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Grant {
    /// The sequence number of the lease request that this grant answers.
    pub seq: u64,
    /// The lease's length in milliseconds, counted from the request.
    pub length_ms: u32,
    /// The index that the member must have applied before it may serve.
    pub min_applied: u64,
    /// The leader's term.
    pub term: u64,
}

impl Ask {
    /// Length of an encoded request in bytes.
    pub const BYTES: usize = 16;

    /// Encodes the request.
    pub fn encode(&self) -> [u8; Self::BYTES] {
        let mut bytes = [0; Self::BYTES];
        bytes[..8].copy_from_slice(&self.seq.to_le_bytes());
        bytes[8..].copy_from_slice(&self.applied.to_le_bytes());
        bytes
    }

    /// Decodes a lease request of exactly [`Ask::BYTES`] bytes.
    ///
    /// # Errors
    /// [`ClusterError::Invalid`] for any other length.
    pub fn decode(bytes: &[u8]) -> Result<Self, ClusterError> {
        match bytes.as_chunks() {
            ([seq, applied], []) => {
                Ok(Self { seq: u64::from_le_bytes(*seq), applied: u64::from_le_bytes(*applied) })
            }
            _ => Err(wrong_length("ask for a lease", bytes, Self::BYTES)),
        }
    }
}

impl Grant {
    /// Length of an encoded grant in bytes.
    pub const BYTES: usize = 28;

    /// How long the lease lasts.
    pub fn length(&self) -> Duration {
        Duration::from_millis(self.length_ms.into())
    }

    /// Encodes the grant.
    pub fn encode(&self) -> [u8; Self::BYTES] {
        let mut bytes = [0; Self::BYTES];
        bytes[..8].copy_from_slice(&self.seq.to_le_bytes());
        bytes[8..16].copy_from_slice(&self.min_applied.to_le_bytes());
        bytes[16..24].copy_from_slice(&self.term.to_le_bytes());
        bytes[24..].copy_from_slice(&self.length_ms.to_le_bytes());
        bytes
    }

    /// Decodes a lease grant of exactly [`Grant::BYTES`] bytes.
    ///
    /// # Errors
    /// [`ClusterError::Invalid`] for any other length.
    pub fn decode(bytes: &[u8]) -> Result<Self, ClusterError> {
        let length_error = || wrong_length("grant of a lease", bytes, Self::BYTES);
        let (numbers, rest) = bytes.as_chunks();
        let ([seq, min_applied, term], Ok(length)) = (numbers, rest.try_into()) else {
            return Err(length_error());
        };
        Ok(Self {
            seq: u64::from_le_bytes(*seq),
            length_ms: u32::from_le_bytes(length),
            min_applied: u64::from_le_bytes(*min_applied),
            term: u64::from_le_bytes(*term),
        })
    }
}

fn wrong_length(message_kind: &'static str, bytes: &[u8], expected_len: usize) -> ClusterError {
    ClusterError::Invalid {
        what: message_kind,
        reason: format!("{} bytes instead of {expected_len}", bytes.len()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn messages_round_trip_and_other_lengths_are_refused(
            numbers: [u64; 3], length_ms: u32, other in prop::collection::vec(any::<u8>(), 0..64),
        ) {
            let [seq, applied, term] = numbers;
            let ask = Ask { seq, applied };
            let grant = Grant { seq, length_ms, min_applied: applied, term };
            prop_assert_eq!(Ask::decode(&ask.encode()).unwrap(), ask);
            prop_assert_eq!(Grant::decode(&grant.encode()).unwrap(), grant);
            prop_assert_eq!(Ask::decode(&other).is_ok(), other.len() == Ask::BYTES);
            prop_assert_eq!(Grant::decode(&other).is_ok(), other.len() == Grant::BYTES);
        }
    }

    #[test]
    fn bytes_are_as_written_down() {
        let grant = Grant { seq: 1, length_ms: 2000, min_applied: 3, term: 4 };
        let expected = [
            &[1, 0, 0, 0, 0, 0, 0, 0][..],
            &[3, 0, 0, 0, 0, 0, 0, 0],
            &[4, 0, 0, 0, 0, 0, 0, 0],
            &[0xd0, 7, 0, 0],
        ];
        assert_eq!(grant.encode()[..], expected.concat());
    }
}
