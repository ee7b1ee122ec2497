//! The arguments of a [`ProxyCall`](crate::ProxyCall). They lie below the layers that send them, so that the enum can name their types.
//!
//! They travel as JSON, which members of the previous release must understand, so names and the order in tuples do not change.
pub(crate) mod commit;
pub(crate) mod commit_pin;
pub(crate) mod index;
pub(crate) mod range_sums;
pub(crate) mod xet;
pub(crate) mod xet_tokens;
