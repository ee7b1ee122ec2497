//! TLS certificate pinning for HTTPS requests to other cluster members.
//!
//! Members connect to each other by IP address, which certificates rarely list. So each member sends its certificate over the cluster's
//! authenticated connection, and its HTTPS listener must prove that it holds the key of exactly that certificate. Checking names, issuers
//! or dates would add no security.
use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use rustls::client::Resumption;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, Error, SignatureScheme};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};
use tokio::sync::Mutex;
use tokio::time::Instant;

/// How long a member's pinned certificate is trusted before it is requested again. This limits how long a leaked key works after being
/// replaced.
pub(super) const PIN_LIFETIME: Duration = Duration::from_mins(1);

/// Provides the ID and TLS certificate of another, authenticated cluster member.
pub(crate) trait MemberIdentity: Debug + Send + Sync {
    /// The member's ID.
    fn id(&self) -> u64;
    /// Requests the member's current TLS certificate, in DER. Returns `None` if the request times out or the member runs an older release.
    fn certificate(&self) -> BoxFuture<'_, Option<Bytes>>;
}

/// Caches a cluster member's TLS certificate, for certificate pinning.
#[derive(Debug)]
pub(super) struct MemberCertificatePin {
    member: Arc<dyn MemberIdentity>,
    /// The last certificate received from the member. The lock is held during a refresh, so that concurrent connections share one request.
    last_response: Mutex<CachedCertificate>,
}

#[derive(Debug, Default)]
struct CachedCertificate {
    requested_at: Option<Instant>,
    certificate: Option<Bytes>,
}

impl MemberCertificatePin {
    pub(super) fn new(member: Arc<dyn MemberIdentity>) -> Self {
        Self { member, last_response: Mutex::default() }
    }

    /// Returns the member's certificate, requesting it again if the last request is older than `max_age`.
    pub(super) async fn certificate(&self, max_age: Duration) -> Option<Bytes> {
        let called_at = Instant::now();
        let mut last_response = self.last_response.lock().await;
        if last_response.requested_at.is_none_or(|requested_at| requested_at + max_age <= called_at)
        {
            let requested_at = Some(Instant::now());
            // Keep the previous certificate if the member does not answer, because it may just be busy.
            let certificate =
                self.member.certificate().await.or_else(|| last_response.certificate.take());
            *last_response = CachedCertificate { requested_at, certificate };
        }
        last_response.certificate.clone()
    }
}

/// Returns a copy of `tls` that trusts only `certificate`.
pub(super) fn pinned_tls_config(tls: &ClientConfig, certificate: Bytes) -> Arc<ClientConfig> {
    let algorithms = tls.crypto_provider().signature_verification_algorithms;
    let mut tls = tls.clone();
    tls.dangerous().set_certificate_verifier(Arc::new(PinVerifier { certificate, algorithms }));
    // Disable session resumption, because a resumed session presents no certificate to compare with the pin.
    tls.resumption = Resumption::disabled();
    Arc::new(tls)
}

#[derive(Debug)]
struct PinVerifier {
    certificate: Bytes,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for PinVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if **end_entity == *self.certificate {
            Ok(ServerCertVerified::assertion())
        } else {
            Err(CertificateError::ApplicationVerificationFailure.into())
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, cert, dss, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, cert, dss, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
