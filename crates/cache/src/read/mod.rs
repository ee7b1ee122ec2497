//! Reading objects: from a key to a pinned object, and from there to its bytes.
//!
//! ```text
//! find, known      a key or an earlier handle -> a pinned object, or a miss
//! body, slices     its bytes, wherever they lie
//! framed, window   a body in parts through frames, past the page cache
//! parts, hold      a body in parts; each part is read like an object of its own
//! ahead            a long body in runs, ahead of its reader
//! inline           a body in one extent
//! verify           the way from the disk to a reader through the page cache
//! failure          whether a failed read is repeated, and drops its object
//! bad_sectors      how many kept objects failed reads may drop
//! folios           when the disk is read in large folios
//! lent             the object behind a mapped slice
//! side             what all readers share
//! object, header   the handle, and the description behind it
//! pin, kept        pins without an object; copies of small objects while memory is short
//! ```
mod ahead;
mod bad_sectors;
mod body;
mod failure;
mod find;
mod folios;
pub(crate) mod follow;
mod framed;
mod header;
pub(crate) mod hold;
mod inline;
pub(crate) mod joined;
pub(crate) mod kept;
mod known;
mod last_check;
mod lent;
pub(crate) mod object;
mod parts;
pub(crate) mod pin;
pub(crate) mod pressure;
mod side;
mod slices;
mod verify;
mod window;

pub use known::Known;
pub use object::Object;
pub(crate) use side::ReadContext;
pub use slices::Slices;
