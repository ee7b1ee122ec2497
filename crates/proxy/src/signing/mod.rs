//! Signs requests with AWS Signature Version 4, and loads the access keys. Independent of routes and connections.
mod flaws;
mod key_cache;
mod signer;
mod sources;

pub use flaws::access_key_error;
pub(crate) use key_cache::AccessKeyCache;
pub(crate) use signer::RequestSignature;
pub(crate) use sources::load_key_from_environment;
