//! Certificate pinning: trusts the certificate in a node's settings, regardless of its host names and issuer.
use std::path::Path;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{self, WebPkiSupportedAlgorithms};
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, Error, SignatureScheme};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};
use rustls_platform_verifier::Verifier;

use crate::config::pem;
use crate::crypto::crypto_provider;

/// Builds a TLS configuration that accepts a server if it has the private key of a certificate in `file`, or if the system trusts it.
pub(super) fn pinned_tls_config(file: &Path) -> Result<ClientConfig, String> {
    let chain = pem::read_chain(file).map_err(|error| format!("{}: {error}", file.display()))?;
    let provider = Arc::new(crypto_provider());
    let verifier =
        PinnedCertVerifier { chain, algorithms: provider.signature_verification_algorithms };
    Ok(ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(|error| error.to_string())?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier))
        .with_no_client_auth())
}

#[derive(Debug)]
struct PinnedCertVerifier {
    chain: Vec<CertificateDer<'static>>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for PinnedCertVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if self.chain.iter().any(|pinned_cert| pinned_cert[..] == end_entity[..]) {
            return Ok(ServerCertVerified::assertion());
        }
        // Fall back to the system's trust store. The node may be serving another certificate because the file was just renewed, or because
        // a command-line flag gave the node a different file.
        let system_verifier = Verifier::new(Arc::new(crypto_provider()))
            .map_err(|_| CertificateError::UnknownIssuer)?;
        system_verifier.verify_server_cert(
            end_entity,
            intermediates,
            server_name,
            ocsp_response,
            now,
        )
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        crypto::verify_tls12_signature(message, cert, dss, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        crypto::verify_tls13_signature(message, cert, dss, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
