//! [`PairIndex`] and [`KeyUses`]: from a value to the things that have it.
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::names::{ItemId, LeaseId, Text};
use crate::parallel;
use crate::state::{File, Purge, stems_of};

/// A new index is sorted in this many runs, side by side.
const RUNS: usize = 8;
/// A shorter run is not worth a thread.
const MIN_RUN_LEN: usize = 8192;

/// Pairs that are found by their first half. `None` is never stored, and marks where a search begins.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PairIndex<K, V>(BTreeSet<(K, Option<V>)>);

impl<K, V> Default for PairIndex<K, V> {
    fn default() -> Self {
        Self(BTreeSet::new())
    }
}

/// Sorts once, which is several times as fast as inserting each pair.
impl<K: Ord + Send, V: Ord + Send> FromIterator<(K, V)> for PairIndex<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(pairs: I) -> Self {
        let mut pairs: Vec<_> = pairs.into_iter().map(|(key, value)| (key, Some(value))).collect();
        // The set then only merges the runs.
        let run_len = (pairs.len() / RUNS + 1).max(MIN_RUN_LEN);
        parallel::map(pairs.chunks_mut(run_len).collect(), <[_]>::sort_unstable);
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
        let wanted = key.clone();
        self.from(key).map_while(move |(other, value)| (*other == wanted).then_some(value))
    }

    /// The pairs from a key on, in order.
    pub(crate) fn from<'a>(
        &'a self,
        key: &K,
    ) -> impl Iterator<Item = (&'a K, &'a V)> + use<'a, K, V> {
        self.0.range((key.clone(), None)..).filter_map(|(key, value)| Some((key, value.as_ref()?)))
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
        self.from(prefix).take_while(|(key, _)| key.starts_with(&**prefix))
    }

    /// The values whose keys are stems that a purge of keys may cover.
    pub(crate) fn near<'a>(&'a self, purge: &'a Purge) -> impl Iterator<Item = &'a V> {
        let (key, prefix) = match purge {
            Purge::Key(key) => (Some(key), None),
            Purge::Prefix(prefix) => (Some(prefix), Some(prefix)),
            Purge::Tag(_) => (None, None),
        };
        let above =
            key.into_iter().flat_map(|key| stems_of(key)).flat_map(|stem| self.get(&stem.into()));
        above.chain(
            prefix.into_iter().flat_map(|prefix| self.with_prefix(prefix)).map(|(_, value)| value),
        )
    }
}

/// An item or a lease that needs a key.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum KeyUser {
    /// An item. Its ID is shared, because the index has it once for each key.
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

/// One use of a key. The largest claim on a key sorts first, so that finding it does not depend on the number of users.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct KeyUse {
    /// The bytes to protect. `None`: the user is not held.
    claim: Reverse<Option<u64>>,
    pub(crate) user: KeyUser,
    /// The [`File::generation`] of the key. A blob has none, because its key names its bytes.
    generation: Option<u32>,
}

/// The users of each key in the caches.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct KeyUses {
    pub(crate) index: PairIndex<Text, KeyUse>,
    /// The claims that the caches know, for the keys that the present change has touched.
    earlier_claims: BTreeMap<Text, Option<u64>>,
}

impl KeyUses {
    /// Each use of a key that a file stands for.
    pub(crate) fn of_file<'a>(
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
        for (key, key_use) in Self::of_file(file, user, is_protected) {
            if !self.earlier_claims.contains_key(&key) {
                self.earlier_claims.insert(key.clone(), self.claim(&key));
            }
            self.index.set(key, key_use, is_present);
        }
    }

    pub(crate) fn generation(&self, key: &Text) -> Option<u32> {
        self.index.get(key).find_map(|key_use| key_use.generation)
    }

    /// The users of all stems that cover the key of a response.
    pub(crate) fn users<'a>(&'a self, key: &'a str) -> impl Iterator<Item = &'a KeyUser> {
        stems_of(key).flat_map(|stem| self.index.get(&stem.into())).map(|key_use| &key_use.user)
    }

    /// The bytes that are protected under a key. `None`: the key may be evicted.
    pub(crate) fn claim(&self, key: &Text) -> Option<u64> {
        self.index.get(key).next()?.claim.0
    }

    pub(crate) fn is_held(&self, key: &Text) -> bool {
        let mut protecting = self.index.get(key).take_while(|usage| usage.claim.0.is_some());
        protecting.any(|usage| !matches!(usage.user, KeyUser::Lease(_)))
    }

    /// Each protected key with its bytes.
    pub(crate) fn claims(&self) -> impl Iterator<Item = (&Text, u64)> {
        let mut previous_key = None;
        let uses = self.index.from(&Text::default());
        let first_uses = uses.filter(move |(key, _)| previous_key.replace(*key) != Some(*key));
        first_uses.filter_map(|(key, first)| Some((key, first.claim.0?)))
    }

    /// The claims that differ from those at the last call.
    pub(crate) fn take_changed_claims(&mut self) -> Vec<(Text, Option<u64>)> {
        let touched = std::mem::take(&mut self.earlier_claims).into_iter();
        let changed = touched.filter_map(|(key, earlier)| {
            let claim = self.claim(&key);
            (claim != earlier).then_some((key, claim))
        });
        changed.collect()
    }
}
