//! [`PairIndex`] and [`KeyUses`]: the ledger's reverse indexes.
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::names::{ItemId, LeaseId, Text};
use crate::parallel;
use crate::state::{File, Purge, stems_of};

/// Number of chunks that are sorted in parallel when an index is built.
const SORT_CHUNKS: usize = 8;
/// Minimum number of pairs in a chunk that is sorted in parallel. A smaller chunk is not worth a thread.
const MIN_SORT_CHUNK_LEN: usize = 8192;

/// A sorted multimap, stored as a set of `(key, Some(value))` pairs. `(key, None)` serves only as the lower bound of range queries.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PairIndex<K, V>(BTreeSet<(K, Option<V>)>);

impl<K, V> Default for PairIndex<K, V> {
    fn default() -> Self {
        Self(BTreeSet::new())
    }
}

/// Builds the index by sorting all pairs at once, which is several times faster than inserting them one by one.
impl<K: Ord + Send, V: Ord + Send> FromIterator<(K, V)> for PairIndex<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(pairs: I) -> Self {
        let mut pairs: Vec<_> = pairs.into_iter().map(|(key, value)| (key, Some(value))).collect();
        // Sort chunks in parallel first, so that the sort in `BTreeSet::from_iter` only has to merge sorted runs.
        let chunk_len = (pairs.len() / SORT_CHUNKS + 1).max(MIN_SORT_CHUNK_LEN);
        parallel::map(pairs.chunks_mut(chunk_len).collect(), <[_]>::sort_unstable);
        Self(pairs.into_iter().collect())
    }
}

impl<K: Ord + Clone, V: Ord> PairIndex<K, V> {
    pub(crate) fn set(&mut self, key: K, value: V, is_present: bool) {
        let pair = (key, Some(value));
        if is_present {
            self.0.insert(pair);
        } else {
            self.0.remove(&pair);
        }
    }

    pub(crate) fn get<'a>(&'a self, key: &K) -> impl Iterator<Item = &'a V> + use<'a, K, V> {
        let target_key = key.clone();
        self.iter_from(key)
            .map_while(move |(entry_key, value)| (*entry_key == target_key).then_some(value))
    }

    /// Iterates in order over the pairs whose key is greater than or equal to `key`.
    pub(crate) fn iter_from<'a>(
        &'a self,
        key: &K,
    ) -> impl Iterator<Item = (&'a K, &'a V)> + use<'a, K, V> {
        self.0.range((key.clone(), None)..).filter_map(|(key, value)| Some((key, value.as_ref()?)))
    }

    /// Iterates in order over the key of each pair.
    pub(crate) fn keys(&self) -> impl Iterator<Item = &K> {
        self.0.iter().map(|(key, _)| key)
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }
}

impl<V: Ord> PairIndex<Text, V> {
    pub(crate) fn with_prefix<'a>(
        &'a self,
        prefix: &'a Text,
    ) -> impl Iterator<Item = (&'a Text, &'a V)> {
        self.iter_from(prefix).take_while(|(key, _)| key.starts_with(&**prefix))
    }

    /// Returns the values whose cache key prefix may match `purge`. Returns nothing for a purge by tag.
    pub(crate) fn purge_candidates<'a>(&'a self, purge: &'a Purge) -> impl Iterator<Item = &'a V> {
        let (key, prefix) = match purge {
            Purge::Key(key) => (Some(key), None),
            Purge::Prefix(prefix) => (Some(prefix), Some(prefix)),
            Purge::Tag(_) => (None, None),
        };
        let stem_matches =
            key.into_iter().flat_map(|key| stems_of(key)).flat_map(|stem| self.get(&stem.into()));
        stem_matches.chain(
            prefix.into_iter().flat_map(|prefix| self.with_prefix(prefix)).map(|(_, value)| value),
        )
    }
}

/// A ledger item or lease that uses a cache key.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum KeyUser {
    /// A ledger item. The ID is in an `Arc`, because the index repeats it for each of the item's cache keys.
    Item(Arc<ItemId>),
    Lease(LeaseId),
}

impl KeyUser {
    pub(crate) fn item(id: &ItemId) -> Self {
        Self::Item(Arc::new(id.clone()))
    }

    pub(crate) fn lease(&self) -> Option<LeaseId> {
        match self {
            Self::Item(_) => None,
            Self::Lease(id) => Some(*id),
        }
    }
}

/// Records that a ledger item or lease uses a cache key. The entries for one key are sorted by the bytes that they reserve, largest first.
/// The first entry therefore gives the key's largest reservation.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct KeyUse {
    /// The bytes reserved for the key. `None` if this item or lease does not protect the key from eviction.
    claim: Reverse<Option<u64>>,
    pub(crate) user: KeyUser,
    /// A number that changes if the key is removed and added again (see [`File::generation`]). `None` for a content-addressed blob.
    generation: Option<u32>,
}

/// An index from each cache key to the items and leases that use it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct KeyUses {
    pub(crate) index: PairIndex<Text, KeyUse>,
    /// For each key touched by the current change, the bytes that were reserved before the change.
    old_claims: BTreeMap<Text, Option<u64>>,
}

impl KeyUses {
    /// Returns the index entries for a file, one for each of its cache keys.
    pub(crate) fn entries_for_file<'a>(
        file: &'a File,
        user: &'a KeyUser,
        is_protected: bool,
    ) -> impl Iterator<Item = (Text, KeyUse)> + 'a {
        file.keys().map(move |(key, bytes)| {
            let claim = Reverse(is_protected.then_some(bytes));
            let generation = file.generation.filter(|_| *key == file.key);
            (key.clone(), KeyUse { claim, user: user.clone(), generation })
        })
    }

    pub(crate) fn set(
        &mut self,
        file: &File,
        user: &KeyUser,
        is_protected: bool,
        is_present: bool,
    ) {
        for (key, key_use) in Self::entries_for_file(file, user, is_protected) {
            if !self.old_claims.contains_key(&key) {
                self.old_claims.insert(key.clone(), self.claim(&key));
            }
            self.index.set(key, key_use, is_present);
        }
    }

    pub(crate) fn generation(&self, key: &Text) -> Option<u32> {
        self.index.get(key).find_map(|key_use| key_use.generation)
    }

    /// Returns the ledger items and leases that cover `key`. For the key `a#b#c`, these are the ones that list `a`, `a#b` or `a#b#c`.
    pub(crate) fn users<'a>(&'a self, key: &'a str) -> impl Iterator<Item = &'a KeyUser> {
        stems_of(key).flat_map(|stem| self.index.get(&stem.into())).map(|key_use| &key_use.user)
    }

    /// Returns the number of bytes reserved for `key`, or `None` if the key is not protected from eviction.
    pub(crate) fn claim(&self, key: &Text) -> Option<u64> {
        self.index.get(key).next()?.claim.0
    }

    pub(crate) fn is_held(&self, key: &Text) -> bool {
        let mut protecting_uses =
            self.index.get(key).take_while(|key_use| key_use.claim.0.is_some());
        protecting_uses.any(|key_use| !matches!(key_use.user, KeyUser::Lease(_)))
    }

    /// Iterates over the cache keys that are protected from eviction, each with its reserved bytes.
    pub(crate) fn claims(&self) -> impl Iterator<Item = (&Text, u64)> {
        let mut previous_key = None;
        let uses = self.index.iter_from(&Text::default());
        let first_uses = uses.filter(move |(key, _)| previous_key.replace(*key) != Some(*key));
        first_uses.filter_map(|(key, first_use)| Some((key, first_use.claim.0?)))
    }

    /// Returns the keys whose reserved bytes have changed since the last call, with the new value. `None` means no longer protected.
    pub(crate) fn take_changed_claims(&mut self) -> Vec<(Text, Option<u64>)> {
        let old_claims = std::mem::take(&mut self.old_claims).into_iter();
        let changed_claims = old_claims.filter_map(|(key, old_claim)| {
            let claim = self.claim(&key);
            (claim != old_claim).then_some((key, claim))
        });
        changed_claims.collect()
    }
}
