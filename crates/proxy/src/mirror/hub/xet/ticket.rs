//! [`XetTicket`]: the payload of a Xet access token or download URL.
//!
//! Clients send no hub credentials with Xet requests, but the node needs them to fetch a gated file. So the ticket carries the credentials,
//! and is encrypted.
use data_encoding::BASE64URL_NOPAD;
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use serde::{Deserialize, Serialize};
use straightway_mirrors::Sha256;
use thiserror::Error;

use crate::clock::now_ms;
use crate::payloads::xet_tokens::TokenId;

/// How long a Xet token or download URL is valid. This matches the lifetime of the hub's own tokens. Clients renew both on expiry.
const LIFETIME_SECONDS: u64 = 3600;
/// Maximum length of an encrypted ticket. It is limited because every download URL in a reconstruction response contains a copy.
const MAX_TICKET_BYTES: usize = 8 * 1024;

/// The decrypted content of a Xet token or download URL. It says what the client may read, and holds the client's credentials.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct XetTicket {
    /// The path and query, relative to the mirror's route, against which access is checked.
    pub(super) target: String,
    pub(super) scope: TicketScope,
    pub(super) login: TicketCredentials,
    /// When the ticket expires, in seconds since the Unix epoch.
    pub(super) expires: u64,
    /// The token's ID, which links the requests of one download. `None` in tickets issued by earlier releases.
    pub(super) id: Option<TokenId>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum TicketScope {
    /// Allows listing the terms (byte ranges) of the file at the ticket's `target`.
    File,
    /// Allows listing the terms (byte ranges) of any file in a revision. The ticket's `target` is that revision's token endpoint.
    Revision,
    /// Allows downloading byte ranges of one version of a file. `tag` is that version's `ETag`, and `len` is its length. `check` is the ID
    /// of the checksum list against which the node verifies the ranges. If the node discards that list, the download fails.
    Terms { tag: String, len: u64, check: u64 },
}

/// The client's `Authorization` values, for the hub and for the node.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct TicketCredentials {
    pub(super) at_hub: Option<String>,
    pub(super) at_node: Option<String>,
}

/// The key that encrypts and decrypts the Xet tickets of one route.
pub(super) struct TicketKey(LessSafeKey);

/// Why a Xet ticket cannot be encrypted.
#[derive(Debug, Error)]
pub(super) enum SealError {
    #[error("the ticket cannot be serialized")]
    Json(#[from] serde_json::Error),
    #[error("the system provides no random nonce")]
    Random(#[from] getrandom::Error),
    #[error("the cipher refuses the ticket")]
    Encryption,
    #[error("the ticket is too long, with {0} bytes")]
    TooLong(usize),
}

impl XetTicket {
    pub(super) fn new(target: String, scope: TicketScope, login: TicketCredentials) -> Self {
        let issued_ms = now_ms();
        Self {
            target,
            scope,
            login,
            expires: issued_ms / 1000 + LIFETIME_SECONDS,
            id: Some(TokenId::new(issued_ms, getrandom::u32().unwrap_or_default())),
        }
    }

    pub(super) fn has_expired(&self) -> bool {
        self.expires <= now_ms() / 1000
    }
}

impl TicketKey {
    pub(super) fn new(secret: [u8; 16], route: &str) -> Option<Self> {
        let key =
            Sha256::new().chain_update("xet ticket 1").chain_update(secret).chain_update(route);
        UnboundKey::new(&CHACHA20_POLY1305, &key.finalize()).ok().map(LessSafeKey::new).map(Self)
    }

    /// Encrypts a ticket into URL-safe text.
    pub(super) fn seal(&self, ticket: &XetTicket) -> Result<String, SealError> {
        let mut nonce = [0; NONCE_LEN];
        let mut bytes = serde_json::to_vec(ticket)?;
        getrandom::fill(&mut nonce)?;
        let unique_nonce = Nonce::assume_unique_for_key(nonce);
        self.0
            .seal_in_place_append_tag(unique_nonce, Aad::empty(), &mut bytes)
            .map_err(|_| SealError::Encryption)?;
        bytes.extend(nonce);
        let text = BASE64URL_NOPAD.encode(&bytes);
        if text.len() > MAX_TICKET_BYTES {
            return Err(SealError::TooLong(text.len()));
        }
        Ok(text)
    }

    /// Decrypts a ticket. Returns `None` if `text` is malformed or was not encrypted with this key.
    pub(super) fn open(&self, text: &str) -> Option<XetTicket> {
        let text = Some(text).filter(|text| text.len() <= MAX_TICKET_BYTES)?;
        let mut bytes = BASE64URL_NOPAD.decode(text.as_bytes()).ok()?;
        let (ciphertext, nonce) = bytes.split_last_chunk_mut::<NONCE_LEN>()?;
        let nonce = Nonce::assume_unique_for_key(*nonce);
        serde_json::from_slice(self.0.open_in_place(nonce, Aad::empty(), ciphertext).ok()?).ok()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn key(secret: u8, route: &str) -> TicketKey {
        TicketKey::new([secret; 16], route).expect("a key")
    }

    proptest! {
        #[test]
        fn only_the_unchanged_text_opens_and_only_with_its_key(
            target in ".{0,40}",
            (at, other) in (any::<prop::sample::Index>(), "[ -~]"),
        ) {
            let login = TicketCredentials { at_hub: Some("Bearer hf_secret".into()), at_node: None };
            let ticket = XetTicket::new(target.clone(), TicketScope::File, login);
            let text = key(1, "/a/").seal(&ticket).expect("a text");
            prop_assert!(key(1, "/a/").open(&text) == Some(ticket));
            prop_assert!(key(2, "/a/").open(&text).is_none() && key(1, "/b/").open(&text).is_none());
            let mut changed = text.clone();
            let at = at.index(text.len());
            changed.replace_range(at..=at, &other);
            for wrong in [&*changed, &text[..at], &*target] {
                prop_assert!(wrong == text || key(1, "/a/").open(wrong).is_none());
            }
        }
    }

    #[test]
    fn a_ticket_expires() {
        let mut ticket =
            XetTicket::new(String::new(), TicketScope::File, TicketCredentials::default());
        assert!(!ticket.has_expired());
        ticket.expires -= LIFETIME_SECONDS;
        assert!(ticket.has_expired());
    }
}
