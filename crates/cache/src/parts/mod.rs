//! Large bodies. They are written and read in parts, and removed as a whole.
//!
//! A part is journaled, copied forward and verified like any other extent. It has a computed key
//! ([`crate::format::part`]), which no client can use. The object's record names the body, and is journaled after all
//! parts. After the record is removed, its parts are removed too ([`remove`]). Before a part is evicted, the record is
//! removed. So an object is whole or a miss.
pub(crate) mod claim;
pub(crate) mod follow;
pub(crate) mod hold;
pub(crate) mod joined;
pub(crate) mod orphans;
pub(crate) mod pending;
pub(crate) mod places;
pub(crate) mod progress;
mod read;
pub(crate) mod remove;
pub(crate) mod tail;
pub(crate) mod write;
