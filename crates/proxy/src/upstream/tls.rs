//! Which certificates of origins are trusted.
use std::sync::Arc;

use data_encoding::HEXLOWER;
use rustls::crypto::{CryptoProvider, ring};
use rustls::{ClientConfig, RootCertStore};
use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls_platform_verifier::Verifier;
use straightway_mirrors::Sha256;
use thiserror::Error;

use super::verifier::AllowlistCertVerifier;
use crate::route::{OriginAddress, RouteSettings, RouteTls};

/// Why the certificates of origins cannot be checked.
#[derive(Debug, Error)]
#[error(
    "an origin uses TLS, but the system's certificates cannot be read; install the package ca-certificates, \
     or name a PEM file in SSL_CERT_FILE"
)]
pub struct CertificatesError(#[source] rustls::Error);

/// Builds the default TLS configuration for origins, which trusts the system's CA certificates or those in `SSL_CERT_FILE`.
///
/// If a route has an HTTPS origin and no TLS settings of its own, missing CA certificates are an error. Otherwise they are optional. If
/// available, they are still loaded for mirrors, for routes that follow redirects, and for TLS between members (`members_use_tls`). In
/// the last case, they verify members whose certificate cannot be pinned.
pub fn tls_config(
    routes: &[RouteSettings],
    members_use_tls: bool,
) -> Result<Arc<ClientConfig>, CertificatesError> {
    let provider = crypto_provider();
    let builder = ClientConfig::builder_with_provider(provider.clone())
        .with_safe_default_protocol_versions()
        .map_err(CertificatesError)?;
    let has_https_origin = routes.iter().filter(|route| route.tls.is_none()).flat_map(|route| &route.origins).any(
        |origin| matches!(origin, OriginAddress::Server { scheme, .. } if *scheme == http::uri::Scheme::HTTPS),
    );
    let verifier = if has_https_origin {
        Some(build_verifier(&[], provider).map_err(CertificatesError)?)
    } else if routes.iter().any(|route| route.follow_redirects || route.mirror.is_some()) {
        let warn_missing = |error: &rustls::Error| {
            tracing::warn!(%error, "redirects to https servers will fail; install the package ca-certificates");
        };
        build_verifier(&[], provider).inspect_err(warn_missing).ok()
    } else if members_use_tls && !routes.is_empty() {
        build_verifier(&[], provider).ok()
    } else {
        None
    };
    let builder = if let Some(verifier) = verifier {
        builder.dangerous().with_custom_certificate_verifier(Arc::new(verifier))
    } else {
        builder.with_root_certificates(RootCertStore::empty())
    };
    Ok(Arc::new(builder.with_no_client_auth()))
}

/// Builds a route's TLS settings. `authorities` are additional trusted CAs. The client certificate `identity` and the server `name` apply
/// only to the route's origins.
///
/// # Errors
/// A message for the operator.
pub fn route_tls(
    authorities: &[CertificateDer<'static>],
    identity: Option<(Vec<CertificateDer<'static>>, PrivateKeyDer<'static>)>,
    name: Option<ServerName<'static>>,
) -> Result<RouteTls, String> {
    let digest = |certificates: &[CertificateDer<'_>]| {
        HEXLOWER.encode(&certificates.iter().fold(Sha256::new(), Sha256::chain_update).finalize())
    };
    let provider = crypto_provider();
    let verifier = build_verifier(authorities, provider.clone()).map_err(|error| {
        format!("the trusted certificates cannot be read ({error}); check ca_file, or install the package ca-certificates")
    })?;
    let builder = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(|error| error.to_string())?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier));
    let for_others = Arc::new(builder.clone().with_no_client_auth());
    let identity_digest = identity.as_ref().map(|(chain, _)| digest(chain));
    let for_origins = match identity {
        Some((chain, key)) => builder.with_client_auth_cert(chain, key).map_err(|error| {
            format!("client_cert cannot be used with client_key ({error}); name the key of this certificate")
        })?,
        None => builder.with_no_client_auth(),
    };
    let fingerprint = format!("{} {identity_digest:?} {name:?}", digest(authorities));
    Ok(RouteTls {
        has_custom_ca: !authorities.is_empty(),
        origin_config: Arc::new(for_origins),
        non_origin_config: for_others,
        server_name: name,
        identity: identity_digest,
        fingerprint,
    })
}

/// Reads the certificates in `SSL_CERT_FILE`. Errors are ignored, because the system's verifier reads the same file and reports them.
fn read_ssl_cert_file() -> Vec<CertificateDer<'static>> {
    let file = std::env::var_os("SSL_CERT_FILE");
    let certificates = file.and_then(|file| CertificateDer::pem_file_iter(file).ok());
    certificates.into_iter().flatten().map_while(Result::ok).collect()
}

/// Builds a verifier that trusts the system's certificates, those in `SSL_CERT_FILE`, and those in `extra_roots`.
fn build_verifier(
    extra_roots: &[CertificateDer<'static>],
    provider: Arc<CryptoProvider>,
) -> Result<AllowlistCertVerifier, rustls::Error> {
    let system_verifier = match extra_roots {
        [] => Verifier::new(provider)?,
        _ => Verifier::new_with_extra_roots(extra_roots.to_vec(), provider)?,
    };
    let listed_certificates = [read_ssl_cert_file().as_slice(), extra_roots].concat();
    Ok(AllowlistCertVerifier::for_origins(Arc::new(system_verifier), listed_certificates))
}

/// The algorithms of all connections to origins.
#[expect(
    deprecated,
    reason = "ring has no post-quantum key exchange, but the program links it anyway for its digests"
)]
pub(super) fn crypto_provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}
