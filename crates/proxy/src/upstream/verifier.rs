//! The verifier of server certificates, for origins and for the client commands.
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};

/// A certificate verifier that accepts explicitly listed server certificates, and delegates all others to an inner verifier.
///
/// The list is needed because `openssl req -x509` marks self-signed certificates as CAs, and standard verifiers reject a CA certificate as
/// a server certificate.
#[derive(Debug)]
pub struct AllowlistCertVerifier {
    inner: Arc<dyn ServerCertVerifier>,
    certificates: Vec<CertificateDer<'static>>,
    server_kind: ServerKind,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ServerKind {
    Origin,
    Node,
}

impl AllowlistCertVerifier {
    /// Creates a verifier for origins. A certificate in `certificates` needs no trusted issuer, but must match the host name.
    pub(super) fn for_origins(
        inner: Arc<dyn ServerCertVerifier>,
        certificates: Vec<CertificateDer<'static>>,
    ) -> Self {
        Self { inner, certificates, server_kind: ServerKind::Origin }
    }

    /// Creates a verifier for connections to nodes. A certificate in `certificates` is accepted without a trusted issuer if it is marked as
    /// a CA.
    ///
    /// If such a certificate has no `subjectAltName`, it is accepted for any host name, because the node proves that it holds a trusted
    /// CA's key.
    pub fn for_nodes(
        inner: Arc<dyn ServerCertVerifier>,
        certificates: Vec<CertificateDer<'static>>,
    ) -> Self {
        Self { inner, certificates, server_kind: ServerKind::Node }
    }
}

impl ServerCertVerifier for AllowlistCertVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if self.certificates.iter().any(|listed| listed == end_entity)
            && is_valid_without_issuer(end_entity, self.server_kind, server_name, now)?
        {
            return Ok(ServerCertVerified::assertion());
        }
        self.inner.verify_server_cert(end_entity, intermediates, server_name, ocsp_response, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.inner.verify_tls12_signature(message, cert, dss)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.inner.verify_tls13_signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.inner.supported_verify_schemes()
    }
}

/// Checks the validity period and host name of an explicitly trusted certificate. If the server is a node and the certificate is not a
/// valid CA certificate, returns `false`. Such a certificate still needs a trusted issuer.
fn is_valid_without_issuer(
    certificate: &CertificateDer<'_>,
    server_kind: ServerKind,
    name: &ServerName<'_>,
    now: UnixTime,
) -> Result<bool, Error> {
    let parsed = ParsedCertificate::try_from(certificate)?;
    // Verify against an empty root store to check the validity dates, which rustls checks only as part of a chain. It checks dates before
    // it reports `CaUsedAsEndEntity` or `UnknownIssuer`, so either error means that they are valid. The first error has no rustls variant,
    // hence the downcast.
    match verify_server_cert_signed_by_trust_anchor(&parsed, &RootCertStore::empty(), &[], now, &[])
    {
        Err(Error::InvalidCertificate(CertificateError::Other(other)))
            if other.0.downcast_ref() == Some(&webpki::Error::CaUsedAsEndEntity) => {}
        _ if server_kind == ServerKind::Node => return Ok(false),
        Err(Error::InvalidCertificate(CertificateError::UnknownIssuer)) => {}
        result => result?,
    }
    match verify_server_name(&parsed, name) {
        Err(Error::InvalidCertificate(CertificateError::NotValidForNameContext {
            presented,
            ..
        })) if server_kind == ServerKind::Node && presented.is_empty() => {}
        result => result?,
    }
    Ok(true)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rustls_pki_types::pem::PemObject as _;

    use super::*;

    #[test]
    fn a_listed_certificate_holds_for_its_hosts_and_its_time() {
        let authority = &include_bytes!("tests/tls-self-signed.pem")[..];
        for pem in [authority, include_bytes!("tests/tls-cert.pem")] {
            let certificate = CertificateDer::from_pem_slice(pem).expect("a certificate");
            for (host, year, is_valid) in [
                ("localhost", 2030, true),
                ("127.0.0.1", 2030, true),
                ("other.example", 2030, false),
                ("localhost", 2020, false),
                ("localhost", 2200, false),
            ] {
                let now =
                    UnixTime::since_unix_epoch(Duration::from_hours((year - 1970) * 365 * 24));
                let name = host.try_into().expect("a name");
                let result = is_valid_without_issuer(&certificate, ServerKind::Origin, &name, now);
                assert_eq!(result == Ok(true), is_valid, "{host} {year}: {result:?}");
            }
        }
    }

    #[test]
    fn an_origin_needs_a_name_and_a_node_the_mark_of_an_authority() {
        let in_2033 = UnixTime::since_unix_epoch(Duration::from_secs(2_000_000_000));
        let nameless = &include_bytes!("tests/tls-nameless.pem")[..];
        let unmarked = &include_bytes!("tests/tls-cert.pem")[..];
        for (pem, server, expected) in [
            (nameless, ServerKind::Origin, None),
            (nameless, ServerKind::Node, Some(true)),
            (unmarked, ServerKind::Origin, Some(true)),
            (unmarked, ServerKind::Node, Some(false)),
        ] {
            let certificate = CertificateDer::from_pem_slice(pem).expect("a certificate");
            let name = "localhost".try_into().expect("a name");
            assert_eq!(
                is_valid_without_issuer(&certificate, server, &name, in_2033).ok(),
                expected,
                "{server:?}"
            );
        }
    }
}
