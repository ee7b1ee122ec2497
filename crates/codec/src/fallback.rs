//! Agrees on an encoding with each peer, and falls back to JSON when archives cannot be read.
//!
//! The encoding follows from the WebSocket subprotocol, the HTTP content type or the opcode of a frame. It is never guessed
//! from the bytes. A peer that sends an invalid archive gets JSON until it sends a valid one.
use std::sync::atomic::{AtomicU64, Ordering};

use crate::encoding::Encoding;

/// Subprotocol of the rkyv feed.
pub const RKYV_SUBPROTOCOL: &str = "straightway.v1.rkyv";
/// Subprotocol of the rkyv feed with messages compressed against the bundled dictionary.
pub const RKYV_ZSTD_SUBPROTOCOL: &str = "straightway.v1.rkyv+zstd";
/// Subprotocol of the JSON feed.
pub const JSON_SUBPROTOCOL: &str = "straightway.v1.json";

/// Why a peer is sent JSON instead of rkyv archives.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FallbackReason {
    /// The peer offered no encoding.
    NoOffer,
    /// The peer does not offer rkyv.
    PeerLacksRkyv,
    /// An archive could not be written, did not validate, or was of an unknown type or version.
    InvalidPayload,
}

/// The number of fallbacks from rkyv to JSON, by reason.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct FallbackStats {
    /// Number of fallbacks to JSON because the peer offered no encoding.
    pub no_offer: u64,
    /// Number of fallbacks to JSON because the peer does not offer rkyv.
    pub peer_lacks_rkyv: u64,
    /// Number of fallbacks to JSON because an archive could not be written, was invalid, or had an unknown type or version.
    pub invalid_payload: u64,
    /// Number of times that a peer switched back to rkyv after a fallback to JSON.
    pub recovered: u64,
}

/// Negotiates an encoding with each peer, and counts fallbacks to JSON. Shared by all connections.
///
/// [`FallbackManager::default`] knows the subprotocols of Straightway's feed. A program with subprotocols of its own passes
/// them to [`FallbackManager::with_subprotocols`].
#[derive(Debug)]
pub struct FallbackManager {
    /// The supported subprotocols, in order of preference.
    known: Vec<Agreed>,
    reasons: [AtomicU64; 3],
    recovered: AtomicU64,
    serialization_failures: AtomicU64,
}

impl Default for FallbackManager {
    fn default() -> Self {
        let ours = |name, encoding, zstd| Agreed { subprotocol: Some(name), encoding, zstd };
        let all = [
            ours(RKYV_ZSTD_SUBPROTOCOL, Encoding::Rkyv, true),
            ours(RKYV_SUBPROTOCOL, Encoding::Rkyv, false),
            ours(JSON_SUBPROTOCOL, Encoding::Json, false),
        ];
        let usable = all.into_iter().filter(|agreed| cfg!(feature = "zstd") || !agreed.zstd);
        Self::with_subprotocols(usable.collect::<Vec<_>>())
    }
}

/// A WebSocket subprotocol, with the encoding and compression that it selects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Agreed {
    /// The subprotocol to name in the answer. `None` if the peer offered none.
    pub subprotocol: Option<&'static str>,
    /// The payload encoding that the subprotocol selects.
    pub encoding: Encoding,
    /// Whether messages may be compressed with the bundled dictionary.
    pub zstd: bool,
}

impl FallbackManager {
    /// Creates a manager that knows these subprotocols, in order of preference.
    ///
    /// ```
    /// use straightway_codec::{Agreed, Encoding, FallbackManager};
    ///
    /// let game = Agreed { subprotocol: Some("game.v1.rkyv"), encoding: Encoding::Rkyv, zstd: false };
    /// let manager = FallbackManager::with_subprotocols([game]);
    /// assert_eq!(manager.negotiate(["chat", "game.v1.rkyv"].into_iter()), Some(game));
    /// ```
    pub fn with_subprotocols(known: impl Into<Vec<Agreed>>) -> Self {
        Self {
            known: known.into(),
            reasons: Default::default(),
            recovered: AtomicU64::new(0),
            serialization_failures: AtomicU64::new(0),
        }
    }

    /// Picks a subprotocol from a peer's offers (RFC 6455 §4.2.2), in this manager's order of preference. A peer that
    /// offers none gets JSON. Returns `None` if the peer offers only unknown ones.
    ///
    /// ```
    /// use straightway_codec::{Encoding, FallbackManager};
    ///
    /// let manager = FallbackManager::default();
    /// let agreed = manager.negotiate(["chat", "straightway.v1.json"].into_iter()).unwrap();
    /// assert_eq!((agreed.encoding, agreed.subprotocol), (Encoding::Json, Some("straightway.v1.json")));
    /// assert_eq!(manager.stats().peer_lacks_rkyv, 1);
    /// assert!(manager.negotiate(["chat"].into_iter()).is_none());
    /// ```
    pub fn negotiate<'a>(&self, offers: impl Iterator<Item = &'a str> + Clone) -> Option<Agreed> {
        self.negotiate_among(&self.known, offers)
    }

    /// Picks the first subprotocol in `known` that the peer offers, ignoring the manager's configured list. A peer without offers gets
    /// JSON. Returns `None` if no offer is in `known`.
    pub fn negotiate_among<'a>(
        &self,
        known: &[Agreed],
        mut offers: impl Iterator<Item = &'a str> + Clone,
    ) -> Option<Agreed> {
        let all = offers.clone();
        if offers.next().is_none() {
            self.count(FallbackReason::NoOffer);
            return Some(Agreed { subprotocol: None, encoding: Encoding::Json, zstd: false });
        }
        let offered = |agreed: &&Agreed| all.clone().any(|offer| agreed.subprotocol == Some(offer));
        let agreed = *known.iter().find(offered)?;
        if agreed.encoding == Encoding::Json {
            self.count(FallbackReason::PeerLacksRkyv);
        }
        Some(agreed)
    }

    /// Picks an encoding from an HTTP `Accept` header. rkyv is used only if the header names it.
    pub fn negotiate_accept(&self, accept: Option<&str>) -> Encoding {
        let mut types = accept.unwrap_or_default().split(',');
        let refuses = |parameters: &str| {
            parameters.split(';').map(str::trim).any(|parameter| {
                parameter.strip_prefix("q=").and_then(|q| q.parse::<f32>().ok()) == Some(0.0)
            })
        };
        let named = types.any(|range| {
            let (name, parameters) = range.split_once(';').unwrap_or((range, ""));
            name.trim().eq_ignore_ascii_case(Encoding::Rkyv.content_type()) && !refuses(parameters)
        });
        if named { Encoding::Rkyv } else { Encoding::Json }
    }

    /// Counts one fallback to JSON for the given reason.
    pub fn count(&self, reason: FallbackReason) {
        self.reasons[reason as usize].fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn count_serialization_failure(&self) {
        self.count(FallbackReason::InvalidPayload);
        self.serialization_failures.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns how many of [`FallbackStats::invalid_payload`] were this side's own values, which rkyv could not serialise.
    pub fn serialization_failures(&self) -> u64 {
        self.serialization_failures.load(Ordering::Relaxed)
    }

    /// Returns the number of fallbacks from rkyv to JSON, by reason.
    pub fn stats(&self) -> FallbackStats {
        let [no_offer, peer_lacks_rkyv, invalid_payload] =
            self.reasons.each_ref().map(|count| count.load(Ordering::Relaxed));
        let recovered = self.recovered.load(Ordering::Relaxed);
        FallbackStats { no_offer, peer_lacks_rkyv, invalid_payload, recovered }
    }
}

/// The current encoding of one peer. After a fallback to JSON, one valid archive from the peer is enough to return to rkyv.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Peer {
    agreed: Encoding,
    fallen: bool,
}

impl Peer {
    /// Creates the state for a peer whose negotiated encoding is `agreed`.
    pub fn new(agreed: Encoding) -> Self {
        Self { agreed, fallen: false }
    }

    /// The encoding for the next message to the peer.
    pub fn encoding(&self) -> Encoding {
        if self.fallen { Encoding::Json } else { self.agreed }
    }

    /// Records that the peer sent an unreadable archive. The peer gets JSON until it sends a valid archive.
    pub fn failed(&mut self, manager: &FallbackManager, reason: FallbackReason) {
        if self.agreed == Encoding::Rkyv {
            manager.count(reason);
            self.fallen = true;
        }
    }

    /// Records that the peer sent a valid archive, which ends a fallback to JSON.
    pub fn succeeded(&mut self, manager: &FallbackManager) {
        if std::mem::take(&mut self.fallen) {
            manager.recovered.fetch_add(1, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn our_preference_overrides_the_order_of_the_offers() {
        let manager = FallbackManager::default();
        let agreed = manager.negotiate([JSON_SUBPROTOCOL, RKYV_SUBPROTOCOL].into_iter());
        assert_eq!(agreed.and_then(|agreed| agreed.subprotocol), Some(RKYV_SUBPROTOCOL));
        let none = manager.negotiate([].into_iter()).expect("JSON");
        assert_eq!((none.subprotocol, none.encoding), (None, Encoding::Json));
        assert_eq!(manager.stats(), FallbackStats { no_offer: 1, ..FallbackStats::default() });
    }

    #[test]
    fn a_program_s_own_subprotocols_replace_ours() {
        let protocol = |name, encoding| Agreed { subprotocol: Some(name), encoding, zstd: false };
        let [rkyv, json] =
            [protocol("game.v1.rkyv", Encoding::Rkyv), protocol("game.v1.json", Encoding::Json)];
        let manager = FallbackManager::with_subprotocols([rkyv, json]);
        assert_eq!(manager.negotiate(["game.v1.json", "game.v1.rkyv"].into_iter()), Some(rkyv));
        assert_eq!(manager.negotiate(["game.v1.json"].into_iter()), Some(json));
        assert_eq!(manager.stats().peer_lacks_rkyv, 1);
        assert_eq!(manager.negotiate([RKYV_SUBPROTOCOL].into_iter()), None);
    }

    #[test]
    fn content_types_are_negotiated_by_name() {
        let manager = FallbackManager::default();
        for (accept, expected) in [
            (None, Encoding::Json),
            (Some("*/*"), Encoding::Json),
            (Some("application/json, Application/RKYV;q=0.5"), Encoding::Rkyv),
            (Some("application/rkyv;q=0"), Encoding::Json),
        ] {
            assert_eq!(manager.negotiate_accept(accept), expected, "{accept:?}");
        }
    }

    #[test]
    fn a_peer_falls_back_and_recovers_and_both_are_counted() {
        let manager = FallbackManager::default();
        let mut peer = Peer::new(Encoding::Rkyv);
        peer.failed(&manager, FallbackReason::InvalidPayload);
        assert_eq!(peer.encoding(), Encoding::Json);
        peer.succeeded(&manager);
        assert_eq!((peer.encoding(), manager.stats().recovered), (Encoding::Rkyv, 1));
        let mut browser = Peer::new(Encoding::Json);
        browser.failed(&manager, FallbackReason::InvalidPayload);
        browser.succeeded(&manager);
        assert_eq!((manager.stats().invalid_payload, manager.stats().recovered), (1, 1));
    }
}
