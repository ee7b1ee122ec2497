//! Which certificates of origins are trusted.
use std::sync::Arc;

use rustls::crypto::ring;
use rustls::{ClientConfig, RootCertStore};
use rustls_platform_verifier::BuilderVerifierExt;
use thiserror::Error;

use crate::route::{OriginAddress, RouteSettings};

/// Why the certificates of origins cannot be checked.
#[derive(Debug, Error)]
#[error(
    "an origin or the members of the cluster use TLS, but the system's certificates cannot be read; install the package ca-certificates, \
     or name a PEM file in SSL_CERT_FILE"
)]
pub struct CertificatesError(#[source] rustls::Error);

/// The TLS settings for the origins of these routes: the system's certificates, and HTTP/1.1.
///
/// Members of a cluster ask each other for responses behind routes, with TLS if they are `encrypted_members`. The certificates are
/// read only if they are needed for this or for an https origin, so other nodes start on a system that has none.
pub fn tls_config(
    routes: &[RouteSettings],
    encrypted_members: bool,
) -> Result<Arc<ClientConfig>, CertificatesError> {
    let builder = ClientConfig::builder_with_provider(Arc::new(ring::default_provider()))
        .with_safe_default_protocol_versions()
        .map_err(CertificatesError)?;
    let has_encrypted_origin = routes.iter().flat_map(|route| &route.origins).any(
        |origin| matches!(origin, OriginAddress::Server { scheme, .. } if *scheme == http::uri::Scheme::HTTPS),
    );
    let builder = if has_encrypted_origin || encrypted_members && !routes.is_empty() {
        builder.with_platform_verifier().map_err(CertificatesError)?
    } else {
        builder.with_root_certificates(RootCertStore::empty())
    };
    Ok(Arc::new(builder.with_no_client_auth()))
}
