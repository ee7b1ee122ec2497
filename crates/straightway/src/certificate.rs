//! The certificate that the data listeners serve. Metrics and other members read it, and `server::tls` replaces it.
use std::sync::Arc;

use arc_swap::ArcSwap;
use bytes::Bytes;
use der::asn1::{AnyRef, GeneralizedTime, UtcTime};
use der::{Decode as _, Tag, Tagged as _};
use rustls::sign::CertifiedKey;

/// The chain and the key that new connections get. Clones share them.
#[derive(Debug, Clone)]
pub(crate) struct ServedCertificate(Arc<ArcSwap<CertifiedKey>>);

impl ServedCertificate {
    pub(crate) fn new(pair: Arc<CertifiedKey>) -> Self {
        Self(Arc::new(ArcSwap::new(pair)))
    }

    pub(crate) fn store(&self, pair: Arc<CertifiedKey>) {
        self.0.store(pair);
    }

    pub(crate) fn load(&self) -> Arc<CertifiedKey> {
        self.0.load_full()
    }

    /// The node's own certificate in DER, without its issuers.
    pub(crate) fn leaf(&self) -> Option<Bytes> {
        self.load().cert.first().map(|leaf| Bytes::from(leaf.to_vec()))
    }

    /// The earliest expiry in the chain as a Unix time, because clients also refuse an expired issuer.
    pub(crate) fn expires_s(&self) -> Option<u64> {
        self.load().cert.iter().filter_map(|certificate| not_after_s(certificate)).min()
    }
}

/// Reads `tbsCertificate.validity.notAfter` (RFC 5280 §4.1).
fn not_after_s(certificate: &[u8]) -> Option<u64> {
    let signed = fields(AnyRef::from_der(certificate).ok()?).next()?;
    // The signature's algorithm and the issuer are the sequences before it.
    let validity = fields(signed).filter(|field| field.tag() == Tag::Sequence).nth(2)?;
    let not_after = fields(validity).nth(1)?;
    let since_epoch = match not_after.tag() {
        Tag::UtcTime => not_after.decode_as::<UtcTime>().ok()?.to_unix_duration(),
        _ => not_after.decode_as::<GeneralizedTime>().ok()?.to_unix_duration(),
    };
    Some(since_epoch.as_secs())
}

/// The fields of a sequence. Any other value has none.
fn fields(sequence: AnyRef<'_>) -> impl Iterator<Item = AnyRef<'_>> {
    sequence.decode_as::<Vec<AnyRef<'_>>>().unwrap_or_default().into_iter()
}
