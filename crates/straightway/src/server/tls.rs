//! TLS for the data listeners and for `--admin-tls`.
//!
//! Encryption reads every byte in user space, where a truncated memory-mapped file would cause SIGBUS. TLS connections therefore read
//! objects with `pread` into pooled buffers, so that damage and truncation are ordinary errors. These copies are included in the copy
//! statistics.
use std::error::Error;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use parking_lot::Mutex;
use rustls::ServerConfig;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use straightway_mirrors::Sha256;
use tokio::net::TcpStream;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use super::transport::MAX_ENCRYPTED_BYTES;
use crate::certificate::ServedCertificate;
use crate::config::pem;
use crate::config::settings::TlsPaths;
use crate::crypto::crypto_provider;

/// The name of HTTP/2 in a handshake (ALPN, RFC 7301).
pub(super) const ALPN_HTTP2: &[u8] = b"h2";

/// Why TLS could not be set up.
#[derive(Debug)]
pub enum TlsError {
    /// A file could not be read as PEM.
    Pem {
        /// What the file should contain: "certificate" or "private key".
        what: &'static str,
        /// The path of the unusable file.
        path: PathBuf,
        /// The error from reading or parsing the file.
        source: rustls_pki_types::pem::Error,
    },
    /// Certificate and key do not make a working pair.
    Pair(rustls::Error),
}

impl fmt::Display for TlsError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Pem { what, path, .. } => {
                let path = path.display();
                write!(f, "{path} holds no usable {what}; give a PEM file that the node may read")
            }
            Self::Pair(_) => f.write_str(
                "the certificate and the key cannot be used together; check that they belong to each other",
            ),
        }
    }
}

impl Error for TlsError {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        Some(match self {
            // Return the inner error directly, because the PEM library's wrapper only adds the words "I/O error".
            Self::Pem { source: rustls_pki_types::pem::Error::Io(error), .. } => error,
            Self::Pem { source, .. } => source,
            Self::Pair(error) => error,
        })
    }
}

/// The certificate that new connections get. It can be replaced while the node runs.
#[derive(Debug)]
pub(crate) struct RenewableCertificate {
    current: ServedCertificate,
    files: Mutex<CertificateFiles>,
}

/// The paths of the certificate and key files, with their digests as of the last read.
#[derive(Debug, Clone, PartialEq, Eq)]
struct CertificateFiles {
    paths: TlsPaths,
    /// The digests of the certificate file and the key file, each `None` if unreadable. Comparing mtime and size instead would miss a
    /// permission fix, or a copy that preserves the mtime.
    seen: [Option<[u8; 32]>; 2],
}

impl CertificateFiles {
    fn from_paths(paths: &TlsPaths) -> Self {
        let digest_file = |path: &Path| -> Option<[u8; 32]> {
            // Hash only regular files. Reading a pipe here would consume its content before the certificate is loaded.
            let content = path.is_file().then(|| std::fs::read(path))?.ok()?;
            Some(Sha256::digest(content))
        };
        Self { seen: [digest_file(&paths.cert), digest_file(&paths.key)], paths: paths.clone() }
    }
}

/// A certificate that has been read and is not in use yet.
pub(crate) struct LoadedCertificate(Arc<CertifiedKey>, CertificateFiles);

impl LoadedCertificate {
    /// Reads certificate and key, and checks that they belong together.
    pub(crate) fn read(paths: &TlsPaths) -> Result<Self, TlsError> {
        // Hash the files before loading them, so that a change in between is detected by the next check.
        let files = CertificateFiles::from_paths(paths);
        Ok(Self(Arc::new(read(paths)?), files))
    }
}

impl RenewableCertificate {
    pub(crate) fn new(LoadedCertificate(key, files): LoadedCertificate) -> Arc<Self> {
        Arc::new(Self { current: ServedCertificate::new(key), files: Mutex::new(files) })
    }

    /// Returns a handle that always refers to the current certificate, even after it is replaced.
    pub(crate) fn served(&self) -> ServedCertificate {
        self.current.clone()
    }

    /// Uses another certificate for new connections.
    pub(crate) fn replace(&self, LoadedCertificate(key, files): LoadedCertificate) {
        self.current.store(key);
        *self.files.lock() = files;
    }

    /// Reloads the certificate and key files, even if they have not changed.
    pub(crate) fn reload(&self) -> Result<(), TlsError> {
        let paths = self.files.lock().paths.clone();
        LoadedCertificate::read(&paths).map(|new_certificate| self.replace(new_certificate))
    }

    /// Reloads the certificate if its files have changed. Returns `None` if they are unchanged.
    pub(crate) fn reload_if_changed(&self) -> Option<Result<(), TlsError>> {
        let previous_files = self.files.lock().clone();
        let files = CertificateFiles::from_paths(&previous_files.paths);
        if files == previous_files {
            return None;
        }
        let read = read(&files.paths);
        // Record the new digests even if loading failed, so that the error is reported only once per change.
        *self.files.lock() = files;
        Some(read.map(|key| self.current.store(Arc::new(key))))
    }

    /// Builds a TLS acceptor that serves this certificate. It offers HTTP/2 unless `http1_only` is set.
    pub(crate) fn acceptor(self: &Arc<Self>, http1_only: bool) -> Result<TlsAcceptor, TlsError> {
        let mut config = ServerConfig::builder_with_provider(Arc::new(crypto_provider()))
            .with_safe_default_protocol_versions()
            .map_err(TlsError::Pair)?
            .with_no_client_auth()
            .with_cert_resolver(self.clone());
        let protocols = [ALPN_HTTP2, b"http/1.1"].into_iter().skip(usize::from(http1_only));
        config.alpn_protocols = protocols.map(<[u8]>::to_vec).collect();
        Ok(TlsAcceptor::from(Arc::new(config)))
    }
}

impl ResolvesServerCert for RenewableCertificate {
    fn resolve(&self, _client: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.current.load())
    }
}

/// Runs the TLS handshake, for at most `timeout`.
pub(crate) async fn handshake(
    acceptor: &TlsAcceptor,
    stream: TcpStream,
    timeout: Duration,
) -> io::Result<Box<TlsStream<TcpStream>>> {
    let accept_future =
        acceptor.accept_with(stream, |tls| tls.set_buffer_limit(Some(MAX_ENCRYPTED_BYTES)));
    tokio::time::timeout(timeout, accept_future).await?.map(Box::new)
}

fn read(paths: &TlsPaths) -> Result<CertifiedKey, TlsError> {
    let pem_error = |what, path: &PathBuf| {
        let path = path.clone();
        move |source| TlsError::Pem { what, path, source }
    };
    let mut chain = pem::read_chain(&paths.cert).map_err(pem_error("certificate", &paths.cert))?;
    let key = pem::read_private_key(&paths.key).map_err(pem_error("private key", &paths.key))?;
    let pair = |chain| CertifiedKey::from_der(chain, key.clone_key(), &crypto_provider());
    let pair = match pair(chain.clone()) {
        // Retry with the chain reversed, because some files list the CA first. Clients expect the leaf certificate first.
        Err(rustls::Error::InconsistentKeys(_)) if chain.len() > 1 => {
            chain.reverse();
            pair(chain)
        }
        pair => pair,
    };
    pair.map_err(TlsError::Pair)
}

#[cfg(test)]
#[cfg(unix)]
mod tests {
    use std::fs::{self, File};
    use std::os::unix::fs::symlink;
    use std::time::UNIX_EPOCH;

    use super::*;

    const FIRST: &str = include_str!("../../tests/fixtures/tls-cert.pem");
    const FIRST_KEY: &str = include_str!("../../tests/fixtures/tls-key.pem");
    const RENEWED: &str = include_str!("../../tests/fixtures/tls-renewed-cert.pem");
    const RENEWED_KEY: &str = include_str!("../../tests/fixtures/tls-renewed-key.pem");
    /// A certificate that expires before 2050, so its date has the shorter of the two encodings.
    const ISSUER: &str = include_str!("../../tests/fixtures/tls-issuer.pem");

    /// Replaces the certificate and key files by swapping a symlink, the way Kubernetes updates a mounted Secret. The new files have the
    /// same modification times and lengths as the old ones.
    fn mount(volume: &Path, cert: &str, key: &str) {
        let version = tempfile::tempdir_in(volume).expect("a folder").keep();
        for (name, text) in [("tls.crt", cert), ("tls.key", key)] {
            let path = version.join(name);
            fs::write(&path, format!("{text:4096}")).expect("a file");
            File::open(path).and_then(|file| file.set_modified(UNIX_EPOCH)).expect("a time");
        }
        symlink(version, volume.join("..next")).expect("a link");
        fs::rename(volume.join("..next"), volume.join("..data")).expect("a swap");
    }

    #[test]
    fn a_swapped_secret_is_served_with_its_expiry_once_it_is_usable() {
        let volume = tempfile::tempdir().expect("a folder");
        let volume = volume.path();
        mount(volume, FIRST, FIRST_KEY);
        let [cert, key] = ["tls.crt", "tls.key"].map(|name| {
            symlink(format!("..data/{name}"), volume.join(name)).expect("a link");
            volume.join(name)
        });
        let certificate = RenewableCertificate::new(
            LoadedCertificate::read(&TlsPaths { cert, key }).expect("a pair"),
        );
        let served = certificate.served();
        // The certificates' expiry times from `openssl x509 -enddate`, as Unix seconds.
        let first = 4_948_817_390;
        let renewed = 4_951_588_219;
        let issuer = 2_113_937_300;
        let chain = format!("{RENEWED}{ISSUER}");
        for (what, cert, key, is_taken, expires_s) in [
            ("the same", FIRST, FIRST_KEY, None, first),
            ("another key", RENEWED, FIRST_KEY, Some(false), first),
            ("empty", "", "", Some(false), first),
            ("renewed", RENEWED, RENEWED_KEY, Some(true), renewed),
            ("a chain that is cut", &chain[..chain.len() - 99], RENEWED_KEY, Some(false), renewed),
            ("an issuer that expires first", chain.as_str(), RENEWED_KEY, Some(true), issuer),
        ] {
            mount(volume, cert, key);
            assert_eq!(
                certificate.reload_if_changed().map(|read| read.is_ok()),
                is_taken,
                "{what}"
            );
            assert!(certificate.reload_if_changed().is_none(), "{what} is reported once");
            assert_eq!(served.expires_s(), Some(expires_s), "{what}");
        }
    }
}
