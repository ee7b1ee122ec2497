//! The control messages of a transfer: the request, the response and the trailer.
use bytes::Bytes;
use rkyv::rancor::Failure;
use straightway_wire::{MessageHeader, MessageType, Segments, encode_frame};

use super::SnapshotMark;
use crate::error::ClusterError;
use crate::ids::ObjectId;
use crate::store::{ObjectInfo, StoreError};

/// Maximum payload size in bytes of a request, response or trailer frame.
pub(crate) const MAX_CONTROL_BYTES: usize = 64 << 10;
/// Maximum length of an error message.
const MAX_ERROR_LEN: usize = 512;

/// The first frame on a stream: which transfer the peer requests.
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub(crate) enum TransferRequest {
    /// Sends an object.
    Push { id: [u8; 16], info: ObjectInfo },
    /// Fetches an object from `offset` on, `len` bytes at most.
    Pull { id: [u8; 16], offset: u64, len: Option<u64> },
    /// Fetches the snapshot at the log index `index`, or the newest snapshot if `index` is 0.
    PullSnapshot { index: u64 },
    /// Fetches application data that is stored outside the Raft log. Older releases do not know this request and close the stream.
    PullUnlogged { question: Vec<u8> },
}

/// The answer to a request.
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub(crate) enum TransferAnswer {
    /// The object was stored. `digest` is its SHA-256.
    Stored { digest: [u8; 32] },
    /// The object was found, and its body follows on the stream.
    Found { info: ObjectInfo },
    /// The snapshot was found, and its data follows on the stream.
    FoundSnapshot { mark: SnapshotMark },
    /// The responding member does not have the requested data.
    Missing,
    /// The responding member has no space to store the object.
    Full { len: Option<u64> },
    /// The received body does not match its declared length or digest.
    Digest,
    /// The request failed. `words` is the error message.
    Failed { words: String },
}

/// The frame that follows a transfer's body, with the length and digest that the receiver checks.
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub(crate) struct Trailer {
    /// The length of the sent body in bytes.
    pub(crate) len: u64,
    /// The SHA-256 of the sent bytes; `None` for a part of an object.
    pub(crate) digest: Option<[u8; 32]>,
}

impl From<StoreError> for TransferAnswer {
    fn from(error: StoreError) -> Self {
        match error {
            StoreError::Full { len } => Self::Full { len },
            StoreError::Digest => Self::Digest,
            StoreError::Failed { what, source } => Self::failed(&format_args!("{what}: {source}")),
        }
    }
}

impl TransferAnswer {
    pub(crate) fn failed(reason: &dyn std::fmt::Display) -> Self {
        let mut message = reason.to_string();
        message.truncate(message.floor_char_boundary(MAX_ERROR_LEN));
        Self::Failed { words: message }
    }

    /// Converts a failure response, or an unexpected response, to an error.
    pub(crate) fn into_error(self) -> ClusterError {
        match self {
            Self::Full { len } => StoreError::Full { len }.into(),
            Self::Digest => StoreError::Digest.into(),
            Self::Missing => ClusterError::Refused { reason: "it is not there".to_owned() },
            Self::Failed { words } => ClusterError::Refused { reason: words },
            other => invalid(&format_args!("{other:?} where it answers nothing")),
        }
    }
}

pub(crate) fn invalid(reason: &dyn std::fmt::Display) -> ClusterError {
    ClusterError::Invalid { what: "a transfer", reason: reason.to_string() }
}

pub(crate) fn decode_object_id(id: [u8; 16]) -> ObjectId {
    ObjectId::from_bytes(id)
}

macro_rules! talk {
    ($($type:ty, $encode:ident, $decode:ident, $kind:ident;)*) => {$(
        /// Writes the message as a frame.
        pub(crate) fn $encode(out: &mut Segments, value: &$type) -> Result<(), ClusterError> {
            let bytes = rkyv::to_bytes::<rkyv::rancor::Error>(value).map_err(|error| invalid(&error))?;
            if bytes.len() > MAX_CONTROL_BYTES {
                return Err(invalid(&"its description is too long"));
            }
            let payload = Bytes::from(bytes.into_vec());
            Ok(encode_frame(out, &MessageHeader::new(MessageType::$kind), payload)?)
        }

        /// Reads a frame's payload.
        pub(crate) fn $decode(payload: &[u8]) -> Result<$type, ClusterError> {
            rkyv::from_bytes::<$type, Failure>(payload)
                .map_err(|_| invalid(&"a description that makes no sense"))
        }
    )*};
}
talk! {
    TransferRequest, encode_opening, decode_opening, Request;
    TransferAnswer, encode_answer, decode_answer, Response;
    Trailer, encode_trailer, decode_trailer, Request;
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use straightway_wire::{MIN_HEADER_SIZE, QUIC_CUT};

    fn info() -> ObjectInfo {
        ObjectInfo {
            key: "a/b".to_owned(),
            len: Some(7),
            digest: Some([1; 32]),
            content_type: "text/plain".to_owned(),
            tags: vec!["x".to_owned(), "y".to_owned()],
            expires_ms: 9,
            ..ObjectInfo::default()
        }
    }

    #[test]
    fn transfer_messages_round_trip() {
        let mark = SnapshotMark { index: 3, term: 2, len: None };
        for opening in [
            TransferRequest::Push { id: [1; 16], info: info() },
            TransferRequest::Pull { id: [2; 16], offset: 77, len: Some(3) },
            TransferRequest::PullSnapshot { index: 0 },
        ] {
            let mut out = Segments::new(QUIC_CUT);
            encode_opening(&mut out, &opening).expect("encoded");
            let frame = out.finish().concat();
            assert_eq!(decode_opening(&frame[MIN_HEADER_SIZE..]).expect("valid"), opening);
        }
        for answer in [
            TransferAnswer::Stored { digest: [1; 32] },
            TransferAnswer::Found { info: info() },
            TransferAnswer::FoundSnapshot { mark },
            TransferAnswer::Missing,
            TransferAnswer::Full { len: Some(1) },
            TransferAnswer::failed(&"x".repeat(10_000)),
        ] {
            let mut out = Segments::new(QUIC_CUT);
            encode_answer(&mut out, &answer).expect("encoded");
            let frame = out.finish().concat();
            assert_eq!(decode_answer(&frame[MIN_HEADER_SIZE..]).expect("valid"), answer);
        }
    }

    proptest! {
        #[test]
        fn descriptions_of_anything_are_refused_or_read(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            // Decoding must terminate without a panic.
            let _ = (decode_opening(&bytes), decode_answer(&bytes), decode_trailer(&bytes));
        }
    }
}
