//! HAProxy's PROXY protocol, in which a load balancer sends the client's address at the start of a connection.
//!
//! The header is expected only from peers listed in `--proxy-protocol`. It is never auto-detected, because any client could then spoof its
//! address.
use std::io;
use std::net::SocketAddr;

use ppp::{HeaderResult, v1, v2};
use tokio::io::AsyncReadExt as _;
use tokio::net::TcpStream;

use crate::http::exchange::Exchange;

/// Maximum length of a PROXY protocol v1 header, including the line break.
const MAX_LINE_BYTES: usize = 107;
/// Maximum payload length of a PROXY protocol v2 header. The addresses may be followed by extensions, such as TLS details, which the node
/// skips.
const MAX_BINARY_BYTES: usize = 4096;
/// The length of the fixed part of a PROXY protocol v2 header, before the addresses. The shortest v1 header is one byte shorter.
const BINARY_HEAD_BYTES: usize = 16;

/// Reads the PROXY header if the peer is configured to send one, and records the client address. Fails if that header is missing or
/// invalid.
pub(super) async fn admit(stream: &mut TcpStream, exchange: &Exchange) -> io::Result<()> {
    if !is_expected(stream, exchange) {
        return Ok(());
    }
    // Box the future, so that its size does not add to the memory of connections without a PROXY header.
    Box::pin(read_from(stream, exchange)).await
}

fn is_expected(stream: &TcpStream, exchange: &Exchange) -> bool {
    let peers = &exchange.node().listeners.proxy_protocol;
    if peers.is_empty() {
        return false;
    }
    let (Ok(peer), Ok(local)) = (stream.peer_addr(), stream.local_addr()) else { return false };
    let matches_port = |port: Option<u16>| port.is_none_or(|port| port == local.port());
    peers
        .iter()
        .any(|proxy_peer| proxy_peer.network.contains(peer.ip()) && matches_port(proxy_peer.port))
}

async fn read_from(stream: &mut TcpStream, exchange: &Exchange) -> io::Result<()> {
    let timeout = exchange.node().limits().header_timeout;
    let client = tokio::time::timeout(timeout, read(stream))
        .await
        .map_err(|_| io::Error::new(io::ErrorKind::TimedOut, "it did not come in time"))??;
    if let Some(client) = client {
        exchange.client.set_proxy_protocol_client(client);
    }
    Ok(())
}

/// Logs that a connection is closed because [`admit`] failed.
pub(super) fn log_refusal(stream: &TcpStream, error: &io::Error) {
    // Log no warning, because load balancers check a port by connecting and closing without sending data.
    if error.kind() == io::ErrorKind::UnexpectedEof {
        return;
    }
    let failure = error.to_string();
    let peer = stream.peer_addr().ok();
    tracing::warn!(
        ?peer,
        failure,
        "a connection without a valid PROXY header was closed; have the peer send it, or take it out of --proxy-protocol"
    );
}

/// Reads exactly the PROXY header, and returns the client address. Returns `None` for the load balancer's own connections, or if the client
/// is unknown.
async fn read(stream: &mut TcpStream) -> io::Result<Option<SocketAddr>> {
    let mut header = vec![0; v2::PROTOCOL_PREFIX.len()];
    stream.read_exact(&mut header).await?;
    if header == v2::PROTOCOL_PREFIX {
        header.resize(BINARY_HEAD_BYTES, 0);
        stream.read_exact(&mut header[v2::PROTOCOL_PREFIX.len()..]).await?;
        let len = usize::from(u16::from_be_bytes([header[14], header[15]]));
        if len > MAX_BINARY_BYTES {
            return Err(malformed("it is longer than 4 KiB"));
        }
        header.resize(BINARY_HEAD_BYTES + len, 0);
        stream.read_exact(&mut header[BINARY_HEAD_BYTES..]).await?;
    } else if header.starts_with(v1::PROTOCOL_PREFIX.as_bytes()) {
        read_line(stream, &mut header).await?;
    }
    parse_client_address(&header)
}

/// Appends the rest of the current line to `line`. Later bytes stay in the socket's receive buffer.
async fn read_line(stream: &TcpStream, line: &mut Vec<u8>) -> io::Result<()> {
    let mut peek_buffer = [0; MAX_LINE_BYTES];
    while line.len() < MAX_LINE_BYTES {
        let remaining = MAX_LINE_BYTES - line.len();
        let peeked_len = stream.peek(&mut peek_buffer[..remaining]).await?;
        if peeked_len == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let newline_index = peek_buffer[..peeked_len].iter().position(|byte| *byte == b'\n');
        let taken = newline_index.map_or(peeked_len, |index| index + 1);
        line.extend_from_slice(&peek_buffer[..taken]);
        // Consume exactly the bytes that were just peeked and appended to `line`.
        let mut taken = &mut peek_buffer[..taken];
        while !taken.is_empty() {
            stream.readable().await?;
            match stream.try_read(taken) {
                Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Ok(read) => taken = &mut taken[read..],
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(error) => return Err(error),
            }
        }
        if newline_index.is_some() {
            return Ok(());
        }
    }
    Err(malformed("its first line is too long"))
}

/// Parses a complete PROXY header and returns the client address, if it has one.
fn parse_client_address(header: &[u8]) -> io::Result<Option<SocketAddr>> {
    match HeaderResult::parse(header) {
        HeaderResult::V1(Ok(header)) => Ok(match header.addresses {
            v1::Addresses::Tcp4(addresses) => {
                Some((addresses.source_address, addresses.source_port).into())
            }
            v1::Addresses::Tcp6(addresses) => {
                Some((addresses.source_address, addresses.source_port).into())
            }
            v1::Addresses::Unknown => None,
        }),
        HeaderResult::V2(Ok(header)) if header.command == v2::Command::Local => Ok(None),
        HeaderResult::V2(Ok(header)) => Ok(match header.addresses {
            v2::Addresses::IPv4(addresses) => {
                Some((addresses.source_address, addresses.source_port).into())
            }
            v2::Addresses::IPv6(addresses) => {
                Some((addresses.source_address, addresses.source_port).into())
            }
            v2::Addresses::Unspecified | v2::Addresses::Unix(_) => None,
        }),
        HeaderResult::V1(Err(error)) => Err(malformed(error)),
        HeaderResult::V2(Err(error)) => Err(malformed(error)),
    }
}

fn malformed(reason: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn binary(command: u8, family: u8, rest: &[u8]) -> Vec<u8> {
        let len = u16::try_from(rest.len()).expect("short").to_be_bytes();
        [v2::PROTOCOL_PREFIX, &[0x20 | command, family], &len, rest].concat()
    }

    proptest! {
        #[test]
        fn clients_are_read_from_both_versions(
            v4 in any::<[u8; 4]>(),
            v6 in any::<[u8; 16]>(),
            port in any::<u16>(),
            extra in proptest::collection::vec(any::<u8>(), 0..40),
        ) {
            let is = |header: &[u8], expected: SocketAddr| {
                parse_client_address(header).is_ok_and(|client| client == Some(expected))
            };
            let short = SocketAddr::from((v4, port));
            let long = SocketAddr::from((v6, port));
            for (client, name) in [(short, "TCP4"), (long, "TCP6")] {
                let ip = client.ip();
                let line = format!("PROXY {name} {ip} {ip} {port} 8080\r\n");
                prop_assert!(line.len() <= MAX_LINE_BYTES && is(line.as_bytes(), client), "{}", line);
            }
            let ports = [port.to_be_bytes(), 8080_u16.to_be_bytes()].concat();
            let rest = [&v4[..], &v4, &ports, &extra].concat();
            prop_assert!(is(&binary(1, 0x11, &rest), short));
            prop_assert!(parse_client_address(&binary(0, 0x11, &rest)).is_ok_and(|client| client.is_none()));
            let rest = [&v6[..], &v6, &ports, &extra].concat();
            prop_assert!(is(&binary(1, 0x21, &rest), long));
        }

        #[test]
        fn any_bytes_are_read_without_a_panic(
            bytes in proptest::collection::vec(any::<u8>(), 0..60),
            text in "[ -~\r\n]{0,60}",
        ) {
            let _ = parse_client_address(&bytes);
            let _ = parse_client_address(&[b"PROXY ", text.as_bytes()].concat());
            let _ = parse_client_address(&[v2::PROTOCOL_PREFIX, &bytes].concat());
        }
    }

    #[test]
    fn a_client_may_be_unknown_but_not_malformed() {
        for unknown in [
            b"PROXY UNKNOWN\r\n".to_vec(),
            b"PROXY UNKNOWN ffff::1 ffff::1 1 2\r\n".to_vec(),
            binary(0, 0, &[]),
            binary(1, 0, &[]),
            binary(1, 0x31, &[0; 216]),
        ] {
            assert!(
                parse_client_address(&unknown).is_ok_and(|client| client.is_none()),
                "{unknown:?}"
            );
        }
        for wrong in [
            &b"PROXY TCP4 192.0.2.1 192.0.2.1 1\r\n"[..],
            b"PROXY TCP4 ::1 ::1 1 2\r\n",
            b"GET / HTTP/1.1\r\n",
            b"",
            &binary(1, 0x11, &[1, 2, 3]),
            &binary(2, 0x11, &[0; 12]),
        ] {
            assert!(parse_client_address(wrong).is_err(), "{wrong:?}");
        }
    }
}
