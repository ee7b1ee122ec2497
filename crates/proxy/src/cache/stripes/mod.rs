//! Striped bodies: the slices of a large body lie on all members of a cluster, each on the one that ranks highest for it.
//!
//! The owner of the response decides that (`cache/fetch/striped.rs`), and then sends other members only the head. The client's member
//! asks the owner of each slice for that range, with the client's fields. To that owner it is a range like any other: it judges the
//! request by the rules of sharing, stores a head of its own, and fetches the slice from the origin. So no member depends on the head of
//! another one, and a purge, which removes all heads, needs nothing new.
//!
//! ```text
//!   reader --> source --> the owner of a slice: cache/get.rs --> body/fill
//!      +-----> calls  --> all members: which slices they have; remove them
//!      +-----> verified --> calls: the checksums that stand in for the digest
//!      +-----> check  --> source, calls: verifies a complete body, and has each member store the verdict
//! ```
//!
//! The reader asks the owners of the next slices for one byte each, which has them fetch these in parallel. So bytes wait in caches,
//! and not in memory or sockets. A reader of the whole body hashes it, unless each slice is verified on some member. A slice of a
//! kept body has replicas, which are asked before its owner may fetch it.
mod calls;
mod check;
pub(super) mod reader;
mod source;
mod verified;
