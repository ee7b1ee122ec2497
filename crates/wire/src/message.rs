//! Payloads to be written, borrowed or shared.
use bytes::Bytes;

/// The payload of an outgoing message, either borrowed or shared. Creating it copies no bytes.
#[derive(Debug, Clone)]
pub enum Payload<'a> {
    /// Borrowed bytes, which are copied when the message is encoded.
    Borrowed(&'a [u8]),
    /// Reference-counted bytes, which can be written without a copy.
    Shared(Bytes),
}

impl Payload<'_> {
    /// The payload's length in bytes.
    pub fn len(&self) -> usize {
        match self {
            Self::Borrowed(bytes) => bytes.len(),
            Self::Shared(bytes) => bytes.len(),
        }
    }

    /// Whether the payload has no bytes.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Converts the payload into [`Bytes`]. A borrowed payload is copied, which is recorded in the copy statistics.
    pub(crate) fn into_bytes(self) -> Bytes {
        match self {
            Self::Borrowed(bytes) => {
                straightway_buffer::count_copied(bytes.len(), straightway_buffer::Reason::Gather);
                Bytes::copy_from_slice(bytes)
            }
            Self::Shared(bytes) => bytes,
        }
    }
}

impl From<Bytes> for Payload<'_> {
    fn from(bytes: Bytes) -> Self {
        Self::Shared(bytes)
    }
}

impl<'a> From<&'a [u8]> for Payload<'a> {
    fn from(bytes: &'a [u8]) -> Self {
        Self::Borrowed(bytes)
    }
}
