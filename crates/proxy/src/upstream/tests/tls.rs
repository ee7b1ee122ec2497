//! Origins and members that speak TLS.
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::uri::Scheme;
use http_body_util::BodyExt as _;
use parking_lot::Mutex;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio_rustls::TlsAcceptor;

use super::mock::*;
use crate::route::OriginAddress;
use crate::route::Route;
use crate::upstream::tls::crypto_provider;
use crate::upstream::{MemberIdentity, OriginClient, OriginError, tls_config};

const CERTIFICATE: &[u8] = include_bytes!("tls-cert.pem");
const OTHER_CERTIFICATE: &[u8] = include_bytes!("tls-self-signed.pem");
const KEY: &[u8] = include_bytes!("tls-key.pem");

fn acceptor() -> Result<TlsAcceptor> {
    let config = ServerConfig::builder_with_provider(crypto_provider())
        .with_safe_default_protocol_versions()?
        .with_no_client_auth()
        .with_single_cert(
            vec![CertificateDer::from_pem_slice(CERTIFICATE)?],
            PrivateKeyDer::from_pem_slice(KEY)?,
        )?;
    Ok(TlsAcceptor::from(Arc::new(config)))
}

/// An origin that sends a body without a length, and ends the connection with or without a notice.
async fn encrypted(with_notice: bool) -> Result<Route> {
    let acceptor = acceptor()?;
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let route = https(listener.local_addr()?.port())?;
    tokio::spawn(async move {
        let (stream, _) = listener.accept().await?;
        let mut stream = acceptor.accept(stream).await?;
        stream.write_all(b"HTTP/1.1 200 OK\r\n\r\nbody").await?;
        stream.flush().await?;
        if with_notice {
            stream.shutdown().await?;
        }
        io::Result::Ok(())
    });
    Ok(route)
}

fn https(port: u16) -> Result<Route> {
    let authority = format!("localhost:{port}").parse()?;
    Ok(route(vec![OriginAddress::Server { scheme: Scheme::HTTPS, authority, path: None }]))
}

fn trusting() -> Result<OriginClient> {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(CERTIFICATE)?)?;
    let config = ClientConfig::builder_with_provider(crypto_provider())
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots)
        .with_no_client_auth();
    Ok(OriginClient::new(Arc::new(config)))
}

#[tokio::test]
async fn the_end_of_an_encrypted_connection_ends_a_body() -> Result {
    for with_notice in [true, false] {
        let route = encrypted(with_notice).await?;
        let response = trusting()?.send(&route, get()?).await?;
        assert!(response.body().can_detect_truncation());
        match response.into_body().collect().await {
            Ok(body) => assert!(with_notice && body.to_bytes() == "body"),
            Err(error) => assert!(!with_notice && matches!(error, OriginError::Broken(_))),
        }
    }
    Ok(())
}

#[tokio::test]
async fn long_bodies_share_one_encrypted_connection() -> Result {
    let acceptor = acceptor()?;
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let client = trusting()?;
    let route = https(listener.local_addr()?.port())?;
    let bodies = [200_000, 300_001, 10].map(text);
    let script = bodies.iter().map(|body| ok(body)).collect();
    tokio::spawn(async move {
        let (stream, _) = listener.accept().await?;
        drop(listener);
        play(acceptor.accept(stream).await?, 0, script, mpsc::unbounded_channel().0).await
    });
    for body in &bodies {
        let (found, error) = read(open(&client, &route).await?).await;
        assert!(found == *body && error.is_none(), "{} bytes: {error:?}", body.len());
    }
    Ok(())
}

#[tokio::test]
async fn an_unknown_certificate_is_refused() -> Result {
    let result = client()?.send(&encrypted(true).await?, get()?).await;
    assert!(matches!(result, Err(OriginError::Unreachable(_))), "{result:?}");
    Ok(())
}

#[tokio::test]
async fn a_handshake_has_a_time_limit() -> Result {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let mut route = https(listener.local_addr()?.port())?;
    route.settings.connect_timeout = Duration::from_millis(50);
    let result = trusting()?.send(&route, get()?).await;
    assert!(matches!(result, Err(OriginError::TimedOut)), "{result:?}");
    Ok(())
}

#[tokio::test]
async fn new_authorities_hold_for_a_server_that_was_asked_before() -> Result {
    let acceptor = acceptor()?;
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let client = trusting()?;
    let route = https(listener.local_addr()?.port())?;
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            if let Ok(stream) = acceptor.accept(stream).await {
                tokio::spawn(play(stream, 0, vec![ok("a"); 2], mpsc::unbounded_channel().0));
            }
        }
    });
    assert_eq!(fetch(&client, &route).await?, "a");
    client.reconfigure(std::slice::from_ref(&route.settings), &tls_config(&[], false)?);
    let result = client.send(&route, get()?).await;
    assert!(matches!(result, Err(OriginError::Unreachable(_))), "{result:?}");
    Ok(())
}

/// A member with its number, and its answers in PEM. An empty one stands for no answer.
#[derive(Debug)]
struct Member(u64, Mutex<std::vec::IntoIter<&'static [u8]>>);

impl MemberIdentity for Member {
    fn id(&self) -> u64 {
        self.0
    }

    fn certificate(&self) -> BoxFuture<'_, Option<Bytes>> {
        let answer = self.1.lock().next().and_then(|pem| CertificateDer::from_pem_slice(pem).ok());
        Box::pin(std::future::ready(answer.map(|der| Bytes::from(der.to_vec()))))
    }
}

fn member(id: u64, answers: Vec<&'static [u8]>) -> Arc<Member> {
    Arc::new(Member(id, Mutex::new(answers.into_iter())))
}

/// A server that shows a certificate and signs with [`KEY`]. It answers one request on each connection.
async fn showing(certificate: &[u8]) -> Result<Route> {
    let key = rustls::crypto::ring::sign::any_supported_type(&PrivateKeyDer::from_pem_slice(KEY)?)?;
    let pair = CertifiedKey::new(vec![CertificateDer::from_pem_slice(certificate)?], key);
    let config = ServerConfig::builder_with_provider(crypto_provider())
        .with_safe_default_protocol_versions()?
        .with_no_client_auth()
        .with_cert_resolver(Arc::new(SingleCertAndKey::from(pair)));
    let acceptor = TlsAcceptor::from(Arc::new(config));
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let route = https(listener.local_addr()?.port())?;
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            if let Ok(stream) = acceptor.accept(stream).await {
                tokio::spawn(play(stream, 0, vec![ok("a")], mpsc::unbounded_channel().0));
            }
        }
    });
    Ok(route)
}

#[tokio::test]
async fn a_member_must_prove_the_certificate_that_it_sends_or_a_trusted_one() -> Result {
    let genuine = CERTIFICATE;
    let other = OTHER_CERTIFICATE;
    let silent = &b""[..];
    for (what, client, shown, answers, is_accepted) in [
        ("its own", client()?, genuine, vec![genuine], true),
        ("renewed meanwhile", client()?, genuine, vec![other, genuine], true),
        ("silent at first", client()?, genuine, vec![silent, genuine], true),
        ("another server", client()?, genuine, vec![other, other], false),
        ("without the key", client()?, other, vec![other, other], false),
        ("silent", client()?, genuine, vec![], false),
        ("an earlier version", trusting()?, genuine, vec![], true),
        ("behind a proxy", trusting()?, genuine, vec![other, other], true),
    ] {
        let route = showing(shown).await?;
        let result = fetch(&client.for_member(member(1, answers)), &route).await;
        assert_eq!(result.is_ok(), is_accepted, "{what}: {result:?}");
    }
    Ok(())
}

#[tokio::test]
async fn a_pin_is_reused_for_its_member_only() -> Result {
    let client = client()?;
    let route = showing(CERTIFICATE).await?;
    let first = member(1, vec![CERTIFICATE; 2]);
    let to_first = client.for_member(first.clone());
    let (one, two) = tokio::join!(fetch(&to_first, &route), fetch(&to_first, &route));
    assert_eq!(one?, two?);
    assert_eq!(first.1.lock().len(), 1, "one question for both connections");
    assert!(fetch(&client.for_member(member(2, vec![])), &route).await.is_err());
    assert!(fetch(&client, &route).await.is_err(), "an origin at the same address");
    Ok(())
}
