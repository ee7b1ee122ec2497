//! [`LedgerContent`] and [`Snapshot`]: a ledger as it is stored and sent.
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::discard::Revocation;
use super::facts::OrSet;
use super::history::History;
use super::item::Item;
use super::lease::Lease;
use super::mirror::MirrorAddress;
use super::position::VersionVector;
use super::tag::TagHistory;
use crate::names::{ItemId, LeaseId, LedgerId, MirrorId, RepositoryId, TagId, Text};

/// The part of a ledger's state that is [merged](crate::Command::Merge) when a node joins a cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LedgerContent {
    pub(crate) position: VersionVector,
    #[serde(with = "as_pairs")]
    pub(crate) mirrors: BTreeMap<MirrorId, OrSet<MirrorAddress>>,
    #[serde(with = "as_pairs")]
    pub(crate) items: BTreeMap<ItemId, Item>,
    #[serde(with = "as_pairs")]
    pub(crate) tags: BTreeMap<TagId, TagHistory>,
    /// Recent credential revocations, retained so that a cache that missed them can apply them later.
    pub(crate) revocations: OrSet<Revocation>,
    #[serde(default)]
    pub(crate) history: History,
}

/// The complete persistent state of a [`Ledger`](crate::Ledger).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Snapshot {
    pub(crate) id: LedgerId,
    pub(crate) content: LedgerContent,
    pub(crate) leases: BTreeMap<LeaseId, Lease>,
}

impl LedgerContent {
    /// The version vector that says which changes this content includes.
    pub fn position(&self) -> &VersionVector {
        &self.position
    }

    pub(crate) fn versions<'a>(
        &'a self,
        repository: &'a RepositoryId,
    ) -> impl Iterator<Item = (&'a ItemId, &'a Item)> {
        let items = self.items.range(repository.version("")..);
        items.take_while(move |(id, _)| id.repository() == Some(repository))
    }

    pub(crate) fn tag_names<'a>(
        &'a self,
        repository: &'a RepositoryId,
    ) -> impl Iterator<Item = &'a Text> {
        let tags = self.tags.range((repository.clone(), Text::default())..);
        tags.map_while(move |((tag_repository, name), _)| {
            (tag_repository == repository).then_some(name)
        })
    }

    /// Returns the ledger items that belong to `mirror`, by scanning all items. An item is an artifact version or a group of
    /// eviction-protected paths. A group belongs to the mirror if one of its keys starts with the mirror's cache key prefix.
    pub(crate) fn items_at<'a>(&'a self, mirror: &'a MirrorId) -> impl Iterator<Item = &'a Item> {
        let is_at_mirror = move |(id, item): &(&ItemId, &Item)| match id.repository() {
            Some(repository) => repository.mirror == *mirror,
            None => item.keys().any(|key| key.starts_with(&*mirror.root)),
        };
        self.items.iter().filter(is_at_mirror).map(|(_, item)| item)
    }

    pub(crate) fn addresses(&self, mirror: &MirrorId) -> impl Iterator<Item = &MirrorAddress> {
        self.mirrors.get(mirror).into_iter().flat_map(OrSet::values)
    }
}

/// Serializes a map as a list of pairs, because JSON allows only strings as keys.
mod as_pairs {
    use std::collections::BTreeMap;

    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    pub(super) fn serialize<S: Serializer>(
        map: &BTreeMap<impl Serialize, impl Serialize>,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(map)
    }

    pub(super) fn deserialize<'de, D, K, V>(deserializer: D) -> Result<BTreeMap<K, V>, D::Error>
    where
        D: Deserializer<'de>,
        K: Deserialize<'de> + Ord,
        V: Deserialize<'de>,
    {
        Ok(Vec::deserialize(deserializer)?.into_iter().collect())
    }
}
