//! The certificate that the data listeners serve. Metrics and other members read it, and `server::tls` replaces it.
use std::net::{Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

use arc_swap::ArcSwap;
use bytes::Bytes;
use der::asn1::{AnyRef, GeneralizedTime, UtcTime};
use der::{Decode as _, Tag, Tagged as _};
use rustls::sign::CertifiedKey;

/// The TLS certificate chain and private key used for new connections. Clones share the same state.
#[derive(Debug, Clone)]
pub(crate) struct ServedCertificate(Arc<ArcSwap<CertifiedKey>>);

impl ServedCertificate {
    pub(crate) fn new(certified_key: Arc<CertifiedKey>) -> Self {
        Self(Arc::new(ArcSwap::new(certified_key)))
    }

    pub(crate) fn store(&self, certified_key: Arc<CertifiedKey>) {
        self.0.store(certified_key);
    }

    pub(crate) fn load(&self) -> Arc<CertifiedKey> {
        self.0.load_full()
    }

    /// The node's own certificate in DER, without its issuers.
    pub(crate) fn leaf(&self) -> Option<Bytes> {
        self.load().cert.first().map(|leaf| Bytes::from(leaf.to_vec()))
    }

    /// Returns the hosts that the certificate is valid for, in URL syntax. A wildcard begins with `*.`.
    pub(crate) fn names(&self) -> Vec<String> {
        self.load().cert.first().and_then(|leaf| alternative_names(leaf)).unwrap_or_default()
    }

    /// Returns the earliest expiry in the certificate chain, as a Unix time. The whole chain counts, because clients also reject an expired
    /// issuer.
    pub(crate) fn expires_s(&self) -> Option<u64> {
        self.load().cert.iter().filter_map(|certificate| not_after_s(certificate)).min()
    }
}

/// Whether a certificate in DER names itself as its issuer.
pub(crate) fn is_self_issued(certificate: &[u8]) -> bool {
    let tbs_certificate = AnyRef::from_der(certificate).ok().and_then(|whole| fields(whole).next());
    let sequences = tbs_certificate.into_iter().flat_map(fields);
    let sequences: Vec<_> = sequences.filter(|field| field.tag() == Tag::Sequence).collect();
    matches!(&sequences[..], [_algorithm, issuer, _validity, subject, ..] if issuer == subject)
}

/// Reads `tbsCertificate.validity.notAfter` (RFC 5280 §4.1).
fn not_after_s(certificate: &[u8]) -> Option<u64> {
    let tbs_certificate = fields(AnyRef::from_der(certificate).ok()?).next()?;
    // `validity` is the third sequence, after the signature algorithm and the issuer.
    let validity = fields(tbs_certificate).filter(|field| field.tag() == Tag::Sequence).nth(2)?;
    let not_after = fields(validity).nth(1)?;
    let since_epoch = match not_after.tag() {
        Tag::UtcTime => not_after.decode_as::<UtcTime>().ok()?.to_unix_duration(),
        _ => not_after.decode_as::<GeneralizedTime>().ok()?.to_unix_duration(),
    };
    Some(since_epoch.as_secs())
}

/// Reads the DNS names and IP addresses in the extension `subjectAltName` (RFC 5280, 4.2.1.6).
fn alternative_names(certificate: &[u8]) -> Option<Vec<String>> {
    /// The object identifier of the `subjectAltName` extension (2.5.29.17).
    const SUBJECT_ALT_NAME: &[u8] = &[0x55, 0x1d, 0x11];
    const DNS_NAME: u32 = 2;
    const IP_ADDRESS: u32 = 7;
    let tbs_certificate = fields(AnyRef::from_der(certificate).ok()?).next()?;
    let extensions = AnyRef::from_der(fields(tbs_certificate).last()?.value()).ok()?;
    let extension = fields(extensions).find(|extension| {
        fields(*extension).next().is_some_and(|id| id.value() == SUBJECT_ALT_NAME)
    })?;
    let names = AnyRef::from_der(fields(extension).last()?.value()).ok()?;
    let hosts =
        fields(names).filter_map(|name| match (name.tag().number().value(), name.value()) {
            (DNS_NAME, text) => std::str::from_utf8(text).ok().map(str::to_ascii_lowercase),
            (IP_ADDRESS, &[a, b, c, d]) => Some(Ipv4Addr::new(a, b, c, d).to_string()),
            (IP_ADDRESS, bytes) => {
                Some(format!("[{}]", Ipv6Addr::from(<[u8; 16]>::try_from(bytes).ok()?)))
            }
            _ => None,
        });
    Some(hosts.collect())
}

/// Iterates over the fields of a DER sequence. Yields nothing if the value is not a sequence.
fn fields(sequence: AnyRef<'_>) -> impl Iterator<Item = AnyRef<'_>> {
    sequence.decode_as::<Vec<AnyRef<'_>>>().unwrap_or_default().into_iter()
}

#[cfg(test)]
mod tests {
    use rustls_pki_types::CertificateDer;
    use rustls_pki_types::pem::PemObject as _;

    use super::alternative_names;

    #[test]
    fn the_names_and_addresses_of_a_certificate_are_read() {
        let names =
            |pem: &str| alternative_names(&CertificateDer::from_pem_slice(pem.as_bytes()).unwrap());
        assert_eq!(
            names(include_str!("../tests/fixtures/tls-cert.pem")).unwrap(),
            ["localhost", "127.0.0.1"]
        );
        assert_eq!(names(include_str!("../tests/fixtures/tls-nameless.pem")), None);
    }
}
