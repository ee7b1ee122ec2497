//! The certificates that the client trusts.
use std::path::Path;
use std::sync::Arc;

use rustls::client::WebPkiServerVerifier;
use rustls::{ClientConfig, RootCertStore};
use rustls_platform_verifier::BuilderVerifierExt;
use straightway_proxy::AllowlistCertVerifier;

use crate::config::pem;
use crate::crypto::crypto_provider;

/// Builds a TLS configuration that trusts the certificates in `ca_file`, or the system's root certificates if `ca_file` is `None`.
pub(super) fn build_tls_config(ca_file: Option<&Path>) -> Result<ClientConfig, String> {
    let provider = Arc::new(crypto_provider());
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
    let error_message = |error: &dyn std::fmt::Display| format!("{}: {error}", path.display());
    let certificates = pem::read_certificates(path).map_err(|error| error_message(&error))?;
    let mut roots = RootCertStore::empty();
    for certificate in &certificates {
        roots.add(certificate.clone()).map_err(|error| error_message(&error))?;
    }
    let ca_verifier = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider)
        .build()
        .map_err(|error| error_message(&error))?;
    Ok(builder
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(AllowlistCertVerifier::for_nodes(
            ca_verifier,
            certificates,
        )))
        .with_no_client_auth())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rustls::Error;
    use rustls::client::danger::{ServerCertVerified, ServerCertVerifier as _};
    use rustls_pki_types::{ServerName, UnixTime};

    use super::*;

    /// Made by `openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 36500 -subj /CN=localhost -addext
    /// subjectAltName=DNS:localhost,IP:127.0.0.1`.
    const SELF_SIGNED: &str = "tests/fixtures/tls-self-signed.pem";
    /// A certificate made like [`SELF_SIGNED`], but without `-addext`.
    const NAMELESS: &str = "tests/fixtures/tls-nameless.pem";

    fn verify(
        shown: &str,
        name: &'static str,
        at: UnixTime,
        trusted: &str,
    ) -> Result<ServerCertVerified, Error> {
        let folder = Path::new(env!("CARGO_MANIFEST_DIR"));
        let shown = pem::read_certificates(&folder.join(shown)).expect("a certificate");
        let listed = pem::read_certificates(&folder.join(trusted)).expect("a certificate");
        let mut roots = RootCertStore::empty();
        roots.add(listed[0].clone()).expect("a root");
        let provider = Arc::new(crypto_provider());
        let authorities = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider);
        let verifier =
            AllowlistCertVerifier::for_nodes(authorities.build().expect("a verifier"), listed);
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
