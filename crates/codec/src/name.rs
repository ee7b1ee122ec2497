//! The names of types: their aliases, and the numbers that stand for them.
use std::collections::HashMap;

/// A map by the name of a type. The program chooses its keys, and SipHash would take as long as encoding a short message.
pub(crate) type NameMap<T> = HashMap<String, T, foldhash::fast::RandomState>;

/// Hashes a type name to the id used in message headers (32-bit FNV-1a). The registry rejects names whose ids collide.
pub const fn type_id(name: &str) -> u32 {
    let bytes = name.as_bytes();
    let mut hash = 0x811c_9dc5_u32;
    let mut at = 0;
    while at < bytes.len() {
        hash = (hash ^ bytes[at] as u32).wrapping_mul(0x0100_0193);
        at += 1;
    }
    hash
}

/// The entries of a registry, by the names of their types.
#[derive(Debug, Clone)]
pub(crate) struct TypeNames<T> {
    pub(crate) types: NameMap<T>,
    pub(crate) aliases: NameMap<String>,
}

impl<T> Default for TypeNames<T> {
    fn default() -> Self {
        Self { types: NameMap::default(), aliases: NameMap::default() }
    }
}

impl<T> TypeNames<T> {
    /// Looks up a name or an alias. A type wins over an alias of the same name.
    #[inline]
    pub(crate) fn find(&self, name: &str) -> Option<&T> {
        self.types.get(name).or_else(|| self.find_alias(name))
    }

    fn find_alias(&self, name: &str) -> Option<&T> {
        let target = |alias: &&str| self.aliases.get(*alias).map(String::as_str);
        let names = std::iter::successors(target(&name), target);
        // Limit the number of lookups, because aliases may form a cycle.
        names.take(self.aliases.len()).find_map(|name| self.types.get(name))
    }
}
