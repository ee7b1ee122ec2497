//! Identifiers, as they are sent and stored.
use std::fmt;
use std::str::FromStr;

use data_encoding::HEXLOWER;

/// A member's ID in Raft. Never given twice in the life of a cluster; 0 stands for no member.
pub type RaftId = u64;

/// A cluster's id: random, made by its first node.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ClusterId(pub [u8; 16]);

/// A random ID that is generated when a Raft log is created. A node that loses its log gets a new ID, and must join as a new member.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct StorageId(pub [u8; 16]);

/// A node's public key (Ed25519), by which its connections are recognised.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct NodeKey(pub [u8; 32]);

/// The id of one version of an object. Given by the member that stored it, and never reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ObjectId {
    /// The member that stored the object first.
    pub node: RaftId,
    /// A serial number that is unique on the creating member. The top 24 bits are the member's boot counter, and the next bit is set if the
    /// object has attributes.
    pub serial: u64,
}

impl ObjectId {
    /// The bit of `serial` that is set if the object has attributes (metadata stored beside the body). Older releases treat the bit as part
    /// of the serial number.
    pub(crate) const HAS_ATTRIBUTES_BIT: u64 = 1 << 39;

    /// Whether the object has attributes (metadata stored beside the body). If so, every copy must include them.
    pub fn has_attributes(self) -> bool {
        self.serial & Self::HAS_ATTRIBUTES_BIT != 0
    }

    /// The id as 16 bytes, little-endian, node first.
    pub fn to_bytes(self) -> [u8; 16] {
        let mut bytes = [0; 16];
        bytes[..8].copy_from_slice(&self.node.to_le_bytes());
        bytes[8..].copy_from_slice(&self.serial.to_le_bytes());
        bytes
    }

    /// Decodes an ID from 16 bytes: `node`, then `serial`, both little-endian.
    pub fn from_bytes(bytes: [u8; 16]) -> Self {
        let mut node = [0; 8];
        let mut serial = [0; 8];
        node.copy_from_slice(&bytes[..8]);
        serial.copy_from_slice(&bytes[8..]);
        Self { node: u64::from_le_bytes(node), serial: u64::from_le_bytes(serial) }
    }
}

/// An error for text that is not the expected id in hexadecimal.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("an id is {expected} hexadecimal digits")]
pub struct BadId {
    /// Expected number of digits.
    pub expected: usize,
}

macro_rules! hexadecimal {
    ($name:ident, $len:literal) => {
        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&HEXLOWER.encode(&self.0))
            }
        }
        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(self, f)
            }
        }
        impl FromStr for $name {
            type Err = BadId;
            fn from_str(text: &str) -> Result<Self, BadId> {
                let bad = BadId { expected: 2 * $len };
                let bytes = HEXLOWER.decode(text.as_bytes()).map_err(|_| bad)?;
                bytes.try_into().map(Self).map_err(|_| bad)
            }
        }
    };
}
hexadecimal!(ClusterId, 16);
hexadecimal!(StorageId, 16);
hexadecimal!(NodeKey, 32);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_round_trip_as_text_and_bytes() {
        let cluster = ClusterId([0xa5; 16]);
        assert_eq!(cluster.to_string().parse(), Ok(cluster));
        assert_eq!("zz".parse::<NodeKey>(), Err(BadId { expected: 64 }));
        let object = ObjectId { node: 3, serial: u64::MAX - 7 };
        assert_eq!(ObjectId::from_bytes(object.to_bytes()), object);
        let first = ObjectId { node: 3, serial: 7 << 40 };
        let with = ObjectId { serial: first.serial | ObjectId::HAS_ATTRIBUTES_BIT, ..first };
        assert!(!first.has_attributes() && with.has_attributes());
    }
}
