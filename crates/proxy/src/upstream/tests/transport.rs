//! TLS settings of a route, tunnels through a proxy, and the age of connections.
use std::sync::Arc;
use std::time::Duration;

use http::{HeaderMap, Method, StatusCode, Uri};
use http_body_util::BodyExt as _;
use rustls::server::WebPkiClientVerifier;
use rustls::{RootCertStore, ServerConfig};
use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio_rustls::TlsAcceptor;

use super::mock::*;
use crate::route::{OutgoingProxy, Route};
use crate::upstream::tls::crypto_provider;
use crate::upstream::{OriginError, route_tls};

fn identity() -> Result<(Vec<CertificateDer<'static>>, PrivateKeyDer<'static>)> {
    let certificate = CertificateDer::from_pem_slice(include_bytes!("tls-cert.pem"))?;
    Ok((vec![certificate], PrivateKeyDer::from_pem_slice(include_bytes!("tls-key.pem"))?))
}

/// Starts an https server that answers with the name that it was asked for, and whether the client has a certificate. With `is_proxy`,
/// each connection begins with `CONNECT`, whose head is added to the answer.
async fn telling(is_proxy: bool) -> Result<u16> {
    let (chain, key) = identity()?;
    let mut roots = RootCertStore::empty();
    roots.add(chain[0].clone())?;
    let provider = crypto_provider();
    let clients = WebPkiClientVerifier::builder_with_provider(roots.into(), provider.clone());
    let config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .with_client_cert_verifier(clients.allow_unauthenticated().build()?)
        .with_single_cert(chain, key)?;
    let acceptor = TlsAcceptor::from(Arc::new(config));
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let port = listener.local_addr()?.port();
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let mut head = String::new();
            if is_proxy {
                while !head.ends_with("\r\n\r\n") {
                    head.push(stream.read_u8().await?.into());
                }
                stream.write_all(b"HTTP/1.0 200 Connection established\r\n\r\n").await?;
            }
            let Ok(stream) = acceptor.accept(stream).await else { continue };
            let tls = stream.get_ref().1;
            let name = tls.server_name().unwrap_or("none");
            let echo = ok(&format!("{head}{name} {}", tls.peer_certificates().is_some()));
            tokio::spawn(play(stream, 0, vec![echo; 9], mpsc::unbounded_channel().0));
        }
        std::io::Result::Ok(())
    });
    Ok(port)
}

fn trusting(origin: &str, has_identity: bool, name: Option<&'static str>) -> Result<Route> {
    let mut route = route(vec![origin.parse()?]);
    let name = name.map(ServerName::try_from).transpose()?;
    let tls = route_tls(&identity()?.0, has_identity.then_some(identity()?), name)?;
    route.settings.tls = Some(Arc::new(tls));
    Ok(route)
}

#[tokio::test]
async fn routes_with_other_tls_settings_share_no_connection() -> Result {
    let client = client()?;
    let origin = format!("https://127.0.0.1:{}", telling(false).await?);
    assert_eq!(fetch(&client, &trusting(&origin, true, None)?).await?, "none true");
    assert_eq!(fetch(&client, &trusting(&origin, false, None)?).await?, "none false");
    let named = trusting(&origin, false, Some("localhost"))?;
    assert_eq!(fetch(&client, &named).await?, "localhost false");
    for refused in [trusting(&origin, false, Some("a.example"))?, route(vec![origin.parse()?])] {
        let result = client.send(&refused, get()?).await;
        assert!(matches!(result, Err(OriginError::Unreachable(_))), "{result:?}");
    }
    Ok(())
}

#[tokio::test]
async fn other_hosts_get_no_client_certificate_and_lend_no_connection() -> Result {
    let client = client()?;
    let other = format!("https://localhost:{}", telling(false).await?);
    let mut route = trusting("https://origin.example", true, Some("a.example"))?;
    route.settings.allow_hosts.push(other.parse()?);
    let url: Uri = format!("{other}/a").parse()?;
    let response = client.send_to(&route, &url, Method::GET, HeaderMap::new(), true).await?;
    assert_eq!(response.into_body().collect().await?.to_bytes(), "localhost false");
    route.settings.allow_hosts.clear();
    let result = client.send_to(&route, &url, Method::GET, HeaderMap::new(), true).await;
    assert!(matches!(result, Err(OriginError::Forbidden(_))), "{result:?}");
    Ok(())
}

#[tokio::test]
async fn https_goes_through_a_tunnel_that_the_proxy_may_refuse() -> Result {
    let mut route = trusting("https://origin.example", false, Some("localhost"))?;
    let proxy =
        |port: u16| format!("http://me:pw@127.0.0.1:{port}").parse::<OutgoingProxy>().map(Arc::new);
    route.settings.proxy = Some(proxy(telling(true).await?)?);
    let expected = "CONNECT origin.example:443 HTTP/1.1\r\nhost: origin.example:443\r\n\
                    proxy-authorization: Basic bWU6cHc=\r\n\r\nlocalhost false";
    let client = client()?;
    assert_eq!(fetch(&client, &route).await?, expected);
    let refusing = MockOrigin::start(vec![vec![answer("HTTP/1.1 403 Forbidden\r\n\r\n")]]).await?;
    route.settings.proxy = Some(proxy(refusing.port)?);
    let result = client.send(&route, get()?).await;
    assert!(matches!(result, Err(OriginError::ProxyRefused(StatusCode::FORBIDDEN))), "{result:?}");
    Ok(())
}

#[tokio::test]
async fn a_busy_connection_is_replaced_when_it_is_old() -> Result {
    // Long enough for the socket to be taken from hyper and given back.
    let body = text(200_000);
    let mut origin = MockOrigin::start(vec![vec![ok(&body); 9]; 2]).await?;
    let client = client()?;
    let route = route(vec![origin.address()]);
    let mut connections = Vec::new();
    for _ in 0..8 {
        assert!(read(open(&client, &route).await?).await.0 == body);
        connections.push(origin.next().await?.0);
        tokio::time::pause();
        tokio::time::advance(Duration::from_secs(45)).await;
        tokio::time::resume();
    }
    assert_eq!(connections, [0, 0, 0, 0, 0, 0, 0, 1]);
    Ok(())
}
