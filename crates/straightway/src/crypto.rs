//! The algorithms of the program's own TLS servers and clients.
use rustls::crypto::{CryptoProvider, ring};

#[expect(
    deprecated,
    reason = "ring has no post-quantum key exchange, but the program links it anyway for its digests"
)]
pub(crate) fn crypto_provider() -> CryptoProvider {
    ring::default_provider()
}
