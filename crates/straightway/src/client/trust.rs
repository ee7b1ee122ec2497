//! The certificates that the client trusts.
use std::path::Path;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::crypto::ring;
use rustls::server::ParsedCertificate;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};
use rustls_platform_verifier::BuilderVerifierExt;

use crate::config::pem;

/// Trusts the certificates of `ca_file`, or those of the system.
pub(super) fn trust(ca_file: Option<&Path>) -> Result<ClientConfig, String> {
    let provider = Arc::new(ring::default_provider());
    let builder = ClientConfig::builder_with_provider(provider.clone())
        .with_safe_default_protocol_versions()
        .map_err(|error| error.to_string())?;
    let Some(path) = ca_file else {
        let builder = builder.with_platform_verifier().map_err(|error| {
            format!(
                "the system's certificates cannot be read ({error}); install the package ca-certificates, or give the node's with \
                 --ca-file"
            )
        })?;
        return Ok(builder.with_no_client_auth());
    };
    let refused = |error: &dyn std::fmt::Display| format!("{}: {error}", path.display());
    let listed = pem::certificates(path).map_err(|error| refused(&error))?;
    let mut roots = RootCertStore::empty();
    for certificate in &listed {
        roots.add(certificate.clone()).map_err(|error| refused(&error))?;
    }
    let authorities = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider)
        .build()
        .map_err(|error| refused(&error))?;
    Ok(builder
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(Listed { authorities, listed }))
        .with_no_client_auth())
}

/// Trusts the listed certificates and those that they have signed.
///
/// `openssl req -x509` marks a certificate as an authority, and many nodes use such a certificate themselves. The library does
/// not accept an authority as a server certificate. Without `-addext`, the certificate also has no `subjectAltName`. It is then accepted
/// for any name, because the node proves that it holds the key of a trusted authority.
#[derive(Debug)]
struct Listed {
    authorities: Arc<WebPkiServerVerifier>,
    listed: Vec<CertificateDer<'static>>,
}

impl ServerCertVerifier for Listed {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let verified = self.authorities.verify_server_cert(
            end_entity,
            intermediates,
            server_name,
            ocsp_response,
            now,
        );
        match verified {
            Err(error)
                if is_authority(&error) && self.listed.iter().any(|one| one == end_entity) =>
            {
                // The library has checked the dates before this mark. Only the name is left to check.
                match verify_server_name(&ParsedCertificate::try_from(end_entity)?, server_name) {
                    Err(error) if !has_no_names(&error) => Err(error),
                    _ => Ok(ServerCertVerified::assertion()),
                }
            }
            verified => verified,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.authorities.verify_tls12_signature(message, certificate, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.authorities.verify_tls13_signature(message, certificate, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.authorities.supported_verify_schemes()
    }
}

/// Whether a certificate was refused only because it is marked as an authority. rustls passes on webpki's error as it is.
fn is_authority(error: &Error) -> bool {
    matches!(error, Error::InvalidCertificate(CertificateError::Other(other)) if other.0.to_string() == "CaUsedAsEndEntity")
}

fn has_no_names(error: &Error) -> bool {
    matches!(error, Error::InvalidCertificate(CertificateError::NotValidForNameContext { presented, .. }) if presented.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    /// Made by `openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 36500 -subj /CN=localhost -addext
    /// subjectAltName=DNS:localhost,IP:127.0.0.1`.
    const SELF_SIGNED: &str = "tests/fixtures/tls-self-signed.pem";
    /// The same without `-addext`.
    const NAMELESS: &str = "tests/fixtures/tls-nameless.pem";

    fn verify(
        shown: &str,
        name: &'static str,
        at: UnixTime,
        trusted: &str,
    ) -> Result<ServerCertVerified, Error> {
        let folder = Path::new(env!("CARGO_MANIFEST_DIR"));
        let shown = pem::certificates(&folder.join(shown)).expect("a certificate");
        let listed = pem::certificates(&folder.join(trusted)).expect("a certificate");
        let mut roots = RootCertStore::empty();
        roots.add(listed[0].clone()).expect("a root");
        let provider = Arc::new(ring::default_provider());
        let authorities = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider);
        let verifier = Listed { authorities: authorities.build().expect("a verifier"), listed };
        let name = ServerName::try_from(name).expect("a name");
        verifier.verify_server_cert(&shown[0], &[], &name, &[], at)
    }

    #[test]
    fn a_listed_certificate_is_trusted_for_its_names_and_its_time() {
        let now = UnixTime::now();
        assert!(verify(SELF_SIGNED, "localhost", now, SELF_SIGNED).is_ok());
        assert!(verify(SELF_SIGNED, "127.0.0.1", now, SELF_SIGNED).is_ok());
        assert!(verify(SELF_SIGNED, "other.example", now, SELF_SIGNED).is_err(), "another name");
        let past = UnixTime::since_unix_epoch(Duration::from_secs(1_000_000_000));
        assert!(verify(SELF_SIGNED, "localhost", past, SELF_SIGNED).is_err(), "not valid yet");
        assert!(
            verify(SELF_SIGNED, "localhost", now, "tests/fixtures/tls-cert.pem").is_err(),
            "not listed"
        );
    }

    #[test]
    fn a_certificate_without_names_is_trusted_only_if_it_is_listed() {
        let in_2033 = UnixTime::since_unix_epoch(Duration::from_secs(2_000_000_000));
        assert!(verify(NAMELESS, "localhost", in_2033, NAMELESS).is_ok());
        assert!(verify(NAMELESS, "localhost", in_2033, SELF_SIGNED).is_err());
    }
}
