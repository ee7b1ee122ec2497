//! Imports and exports of bundles. Neither asks an origin.
//!
//! Both deal in ordinary stored responses, under the keys that a client without a login would cause. Each is stored or read by the
//! member that owns it ([`holder`]).
pub(crate) mod error;
pub(crate) mod export;
mod hashing;
pub(crate) mod holder;
pub(crate) mod import;
pub(crate) mod site;
