//! AWS Signature Version 4, and the keys for it. It knows neither routes nor connections.
mod flaws;
mod key_cache;
mod signer;
mod sources;

pub use flaws::key_flaw;
pub(crate) use key_cache::KeyCache;
pub(crate) use signer::RequestSignature;
pub(crate) use sources::key_of_environment;
