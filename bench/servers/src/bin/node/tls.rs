//! The client's TLS: version 1.3 with AES-128-GCM. rustls makes the handshake. Records are read here, so that those of a discarded body
//! need no decryption, which would cost the client as much as the encryption costs the server.
use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::sync::Arc;

use ring::aead::{AES_128_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use rustls::crypto::CryptoProvider;
use rustls::crypto::cipher::{self, Iv};
use rustls::crypto::ring::cipher_suite::TLS13_AES_128_GCM_SHA256;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, ClientConnection, ConnectionTrafficSecrets, RootCertStore};

const HEADER_BYTES: usize = 5;
/// The length of a record's content type and tag. None of the servers pads its records.
const TRAILER_BYTES: usize = 17;
const APPLICATION_DATA: u8 = 23;
const BUFFER_BYTES: usize = 256 << 10;

/// The settings for servers with this certificate.
#[allow(deprecated, reason = "the node uses ring too, and the key exchange is not measured")]
pub fn config(certificate: &Path) -> io::Result<Arc<ClientConfig>> {
    let mut roots = RootCertStore::empty();
    roots
        .add(CertificateDer::from_pem_file(certificate).map_err(io::Error::other)?)
        .map_err(io::Error::other)?;
    let provider = CryptoProvider {
        cipher_suites: vec![TLS13_AES_128_GCM_SHA256],
        ..rustls::crypto::ring::default_provider()
    };
    let builder =
        ClientConfig::builder_with_provider(provider.into()).with_safe_default_protocol_versions();
    let mut config =
        builder.map_err(io::Error::other)?.with_root_certificates(roots).with_no_client_auth();
    config.enable_secret_extraction = true;
    config.resumption = rustls::client::Resumption::disabled();
    Ok(config.into())
}

/// The content of a record.
pub enum TlsRecord<'a> {
    Plain(&'a [u8]),
    /// The length in bytes of content that was not decrypted.
    Skipped(usize),
}

pub struct TlsSession {
    sending: Direction,
    receiving: Direction,
    buffer: Vec<u8>,
    /// The offset of the first unconsumed byte in `buffer`.
    start: usize,
    end: usize,
}

impl TlsSession {
    /// Makes the handshake on a blocking socket.
    pub fn open(config: &Arc<ClientConfig>, socket: &mut TcpStream) -> io::Result<Self> {
        let name = ServerName::try_from("bench").map_err(io::Error::other)?;
        let mut handshake =
            ClientConnection::new(config.clone(), name).map_err(io::Error::other)?;
        handshake.complete_io(socket)?;
        let secrets = handshake.dangerous_extract_secrets().map_err(io::Error::other)?;
        let sending = Direction::new(secrets.tx)?;
        let receiving = Direction::new(secrets.rx)?;
        Ok(Self { sending, receiving, buffer: vec![0; BUFFER_BYTES], start: 0, end: 0 })
    }

    /// Sends one record.
    pub fn send(&mut self, socket: &mut TcpStream, bytes: &[u8]) -> io::Result<()> {
        let [high, low] = ((bytes.len() + TRAILER_BYTES) as u16).to_be_bytes();
        let header = [APPLICATION_DATA, 3, 3, high, low];
        let mut content = [bytes, &[APPLICATION_DATA]].concat();
        let nonce = self.sending.next_nonce();
        self.sending
            .key
            .seal_in_place_append_tag(nonce, Aad::from(header), &mut content)
            .map_err(|_| failed())?;
        socket.write_all(&[&header[..], &content].concat())
    }

    /// Reads once from the socket, and returns the number of bytes.
    pub fn receive(&mut self, socket: &mut TcpStream) -> io::Result<usize> {
        self.buffer.copy_within(self.start..self.end, 0);
        self.end -= self.start;
        self.start = 0;
        let len = socket.read(&mut self.buffer[self.end..])?;
        self.end += len;
        Ok(len)
    }

    /// The next record, if all of it has been received. Decrypted records of other types than data, such as tickets, are empty.
    pub fn next_record(&mut self, skips: bool) -> io::Result<Option<TlsRecord<'_>>> {
        let Some((header, rest)) =
            self.buffer[self.start..self.end].split_first_chunk_mut::<HEADER_BYTES>()
        else {
            return Ok(None);
        };
        let Some(content) = rest.get_mut(..u16::from_be_bytes([header[3], header[4]]).into())
        else {
            return Ok(None);
        };
        self.start += HEADER_BYTES + content.len();
        let nonce = self.receiving.next_nonce();
        if skips {
            return Ok(Some(TlsRecord::Skipped(
                content.len().checked_sub(TRAILER_BYTES).ok_or_else(failed)?,
            )));
        }
        let plain = self
            .receiving
            .key
            .open_in_place(nonce, Aad::from(*header), content)
            .map_err(|_| failed())?;
        Ok(Some(TlsRecord::Plain(plain.strip_suffix(&[APPLICATION_DATA]).unwrap_or_default())))
    }
}

struct Direction {
    key: LessSafeKey,
    iv: Iv,
    records: u64,
}

impl Direction {
    fn new((records, secrets): (u64, ConnectionTrafficSecrets)) -> io::Result<Self> {
        let ConnectionTrafficSecrets::Aes128Gcm { key, iv } = secrets else { return Err(failed()) };
        Ok(Self {
            key: LessSafeKey::new(
                UnboundKey::new(&AES_128_GCM, key.as_ref()).map_err(|_| failed())?,
            ),
            iv,
            records,
        })
    }

    fn next_nonce(&mut self) -> Nonce {
        self.records += 1;
        Nonce::assume_unique_for_key(cipher::Nonce::new(&self.iv, self.records - 1).0)
    }
}

fn failed() -> io::Error {
    io::Error::other("a TLS record or key is not as expected")
}
