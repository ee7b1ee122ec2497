//! Striped bodies: the slices of a large body are spread over all members of a cluster. Each slice is stored by its owner, the member that
//! ranks highest for it.
//!
//! The owner of the response decides whether to stripe it (`cache/fetch/striped.rs`), and then sends other members only the head. The
//! member that serves the client requests each slice from the slice's owner, with the client's headers. That owner handles it as an
//! ordinary range request: it applies the sharing rules, stores its own head, and fetches the slice from the origin. No member therefore
//! depends on another member's head, and an ordinary purge, which removes all heads, is enough.
//!
//! ```text
//!   reader --> source --> the owner of a slice: cache/get.rs --> body/fill
//!      |          +----> delegate: a member that passes on a cold slice for an owner with too many
//!      +-----> calls  --> all members: which slices they have; remove them
//!      +-----> verified --> calls: the checksums that stand in for the digest
//!      +-----> check  --> source, calls: verifies a complete body, and has each member store the verdict
//! ```
//!
//! To prefetch, the reader requests one byte of each upcoming slice, which makes the owners fetch those slices in parallel. Prefetched
//! bytes thus wait in the caches, not in memory or sockets. A reader of the whole body hashes it, unless every slice is verified on some
//! member. For a kept body, the members with replicas are asked before a slice's owner may fetch the slice.
mod calls;
mod check;
mod delegate;
pub(super) mod reader;
mod source;
mod verified;
