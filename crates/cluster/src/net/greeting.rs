//! A handshake in which two nodes that share the cluster secret learn each other's public keys. It uses TCP, because the QUIC library can
//! dial only a node whose key is known.
//!
//! Both sides send the protocol name and a nonce. The client then sends its message, and the server answers if that message is authentic.
//! Each message consists of a length (16 bits, big-endian), JSON, and a MAC that covers the sender's role, both nonces and the JSON. The
//! secret is never sent, and a message can be neither replayed nor reflected. Messages are not encrypted.
use std::{fmt, io};

use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use super::identity::random_bytes;
use super::ticket::TicketSecret;
use crate::error::ClusterError;

const PROTOCOL: [u8; 20] = *b"straightway/greet/1\n";
const MAX_MESSAGE_BYTES: u16 = 4096;
/// Minimum length of the cluster secret in bytes. A short secret could be brute-forced offline from a recorded handshake.
const MIN_SECRET_BYTES: usize = 32;
/// The unauthenticated response that a member sends to a client with the wrong cluster secret. A node that has not joined yet sends an
/// empty response instead.
const REFUSED_BY_MEMBER: &[u8] = b"member";

/// The secret that all nodes of a cluster are given. `Debug` hides it.
#[derive(Clone)]
pub struct ClusterSecret([u8; 32]);

impl ClusterSecret {
    /// Derives the cluster secret from the passphrase that the operator configured.
    ///
    /// # Errors
    /// [`ClusterError::Config`] if it has fewer than 32 bytes.
    pub fn new(passphrase: &str) -> Result<Self, ClusterError> {
        if passphrase.len() < MIN_SECRET_BYTES {
            let message = format!(
                "the cluster secret has fewer than {MIN_SECRET_BYTES} characters; make one with `openssl rand -hex 32`"
            );
            return Err(ClusterError::Config { what: message });
        }
        Ok(Self(blake3::derive_key("straightway cluster secret 1", passphrase.as_bytes())))
    }

    /// Derives a join ticket's secret from the cluster secret, so that any node with the cluster secret can build its own ticket.
    pub(crate) fn ticket_secret(&self) -> TicketSecret {
        TicketSecret(blake3::derive_key("straightway cluster secret 1: ticket", &self.0))
    }
}

impl fmt::Debug for ClusterSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ClusterSecret(..)")
    }
}

/// The result of a discovery handshake, in which two nodes prove that they know the cluster secret.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum GreetingOutcome<T> {
    /// The peer has proved that it knows the cluster secret, and sent this message.
    Proved(T),
    /// The other side has another secret. `is_member` is its unverified claim to be a member of a cluster.
    OtherSecret { is_member: bool },
}

/// Runs the client side of the discovery handshake. The caller must apply a timeout.
pub(crate) async fn greet<T: Serialize + DeserializeOwned>(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    secret: &ClusterSecret,
    local_message: &T,
) -> io::Result<GreetingOutcome<T>> {
    let (client_nonce, server_nonce) = exchange_nonces(&mut stream).await?;
    let keys = GreetingKeys::new(secret, &client_nonce, &server_nonce);
    send(&mut stream, &keys.client, &serde_json::to_vec(local_message)?).await?;
    receive(&mut stream, &keys.server).await
}

/// Runs the server side of the discovery handshake. Sends `local_message` only to a client that knows the cluster secret. Other clients
/// learn only whether this node belongs to a cluster (`is_member`). The caller must apply a timeout.
pub(crate) async fn accept_greeting<T: Serialize + DeserializeOwned>(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    secret: &ClusterSecret,
    local_message: &T,
    is_member: bool,
) -> io::Result<GreetingOutcome<T>> {
    let (server_nonce, client_nonce) = exchange_nonces(&mut stream).await?;
    let keys = GreetingKeys::new(secret, &client_nonce, &server_nonce);
    let outcome = receive(&mut stream, &keys.client).await?;
    if matches!(outcome, GreetingOutcome::Proved(_)) {
        send(&mut stream, &keys.server, &serde_json::to_vec(local_message)?).await?;
    } else {
        // Use an all-zero key for the refusal. A MAC made with the real key would let any client brute-force the secret offline.
        send(&mut stream, &[0; 32], if is_member { REFUSED_BY_MEMBER } else { b"" }).await?;
    }
    Ok(outcome)
}

type Nonce = [u8; 32];

/// The keys that authenticate one discovery handshake: one for the client's messages, and one for the server's.
struct GreetingKeys {
    client: [u8; 32],
    server: [u8; 32],
}

impl GreetingKeys {
    fn new(secret: &ClusterSecret, client_nonce: &Nonce, server_nonce: &Nonce) -> Self {
        let material = [secret.0, *client_nonce, *server_nonce].concat();
        Self {
            client: blake3::derive_key("straightway greeting 1: client", &material),
            server: blake3::derive_key("straightway greeting 1: server", &material),
        }
    }
}

/// Exchanges the protocol name and a random nonce with the peer. Returns `(local nonce, peer's nonce)`.
async fn exchange_nonces(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
) -> io::Result<(Nonce, Nonce)> {
    let nonce: Nonce = random_bytes().map_err(io::Error::other)?;
    stream.write_all(&[&PROTOCOL[..], &nonce].concat()).await?;
    let mut protocol = [0; PROTOCOL.len()];
    let mut peer_nonce = Nonce::default();
    stream.read_exact(&mut protocol).await?;
    if protocol != PROTOCOL {
        return Err(io::Error::other("it is not the cluster listener of a node"));
    }
    stream.read_exact(&mut peer_nonce).await?;
    Ok((nonce, peer_nonce))
}

async fn send(
    stream: &mut (impl AsyncWrite + Unpin),
    key: &[u8; 32],
    message: &[u8],
) -> io::Result<()> {
    let len = u16::try_from(message.len()).map_err(io::Error::other)?.to_be_bytes();
    stream.write_all(&[&len, message, blake3::keyed_hash(key, message).as_bytes()].concat()).await
}

async fn receive<T: DeserializeOwned>(
    stream: &mut (impl AsyncRead + Unpin),
    key: &[u8; 32],
) -> io::Result<GreetingOutcome<T>> {
    let len = stream.read_u16().await?;
    if len > MAX_MESSAGE_BYTES {
        return Err(io::Error::other("its greeting is too long"));
    }
    let mut message = vec![0; len.into()];
    let mut mac = [0; 32];
    stream.read_exact(&mut message).await?;
    stream.read_exact(&mut mac).await?;
    // `blake3::Hash` compares in constant time, so this check does not leak the expected MAC.
    if blake3::keyed_hash(key, &message) == mac {
        Ok(GreetingOutcome::Proved(serde_json::from_slice(&message)?))
    } else {
        Ok(GreetingOutcome::OtherSecret { is_member: message == REFUSED_BY_MEMBER })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use tokio::io::{copy, duplex, join, sink, split};

    use super::*;

    const STRANGER: GreetingOutcome<u8> = GreetingOutcome::OtherSecret { is_member: false };

    fn secret(letter: &str) -> ClusterSecret {
        ClusterSecret::new(&letter.repeat(32)).unwrap()
    }

    async fn meet(
        client: &ClusterSecret,
        server: &ClusterSecret,
    ) -> (GreetingOutcome<u8>, GreetingOutcome<u8>) {
        let (near, far) = duplex(1024);
        tokio::try_join!(greet(near, client, &1), accept_greeting(far, server, &2, true)).unwrap()
    }

    #[tokio::test]
    async fn both_sides_need_the_secret() {
        assert_eq!(
            meet(&secret("a"), &secret("a")).await,
            (GreetingOutcome::Proved(2), GreetingOutcome::Proved(1))
        );
        assert_eq!(
            meet(&secret("a"), &secret("b")).await,
            (GreetingOutcome::OtherSecret { is_member: true }, STRANGER)
        );
    }

    #[tokio::test]
    async fn a_recorded_greeting_holds_no_secret_and_cannot_be_replayed() {
        let secret = secret("a");
        let opening = [&PROTOCOL[..], &[7; 32]].concat();
        let mut recorded = Vec::new();
        greet(join(&opening[..], &mut recorded), &secret, &1).await.unwrap_err();
        for hidden in [[b'a'; 32], secret.0, secret.ticket_secret().0] {
            assert!(!recorded.windows(32).any(|sent| sent == hidden));
        }
        assert_eq!(
            accept_greeting(join(&recorded[..], sink()), &secret, &2, true).await.unwrap(),
            STRANGER
        );
    }

    #[tokio::test]
    async fn an_echo_proves_nothing() {
        let (near, far) = duplex(1024);
        let (mut from, mut to) = split(far);
        tokio::spawn(async move { copy(&mut from, &mut to).await });
        assert_eq!(greet(near, &secret("a"), &1).await.unwrap(), STRANGER);
    }

    proptest! {
        #[test]
        fn random_bytes_prove_nothing(len in prop_oneof![0..64_u16, any::<u16>()], rest: Vec<u8>) {
            let sent = [&PROTOCOL[..], &[7; 32], &len.to_be_bytes(), &rest].concat();
            let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
            let greeted = runtime.block_on(accept_greeting(join(&sent[..], sink()), &secret("a"), &2, true));
            prop_assert!(!matches!(greeted, Ok(GreetingOutcome::Proved(_))));
        }
    }
}
