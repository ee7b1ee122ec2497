//! [`HotTable`]: a set-associative cache with a limit on the bytes of its values.

/// The table's associativity: each hash maps to a set of this many slots.
const WAYS: usize = 8;
/// The table has about one slot for this many bytes of its memory limit. A typical value is several times larger, so the table usually runs
/// out of bytes before it runs out of slots.
const BYTES_PER_SLOT: usize = 1024;
/// A full table accepts only one in this many insertions. A popular value is offered often, so it soon gets in. Most values that are used
/// only once are rejected, which saves the cost of building them.
const ADMIT_EVERY: usize = 8;

/// A set-associative cache with a byte limit. The hash need not be keyed, because colliding values only evict each other.
pub(crate) struct HotTable<T> {
    /// The slots, in sets of [`WAYS`]. The number of sets is a power of two.
    slots: Box<[Option<HotSlot<T>>]>,
    max_bytes: usize,
    used_bytes: usize,
    /// The hand of the CLOCK eviction algorithm: the slot examined last.
    clock_hand: usize,
    /// The number of insertions that found no room.
    inserts_while_full: usize,
}

struct HotSlot<T> {
    hash: u16,
    /// Whether the value was looked up since the clock hand last passed it.
    is_used: bool,
    bytes: u32,
    value: Box<T>,
}

impl<T> HotTable<T> {
    pub(super) fn new(max_bytes: usize) -> Self {
        let len = 1 << (max_bytes / BYTES_PER_SLOT).max(WAYS).ilog2();
        let slots = (0..len).map(|_| None).collect();
        Self { slots, max_bytes, used_bytes: 0, clock_hand: 0, inserts_while_full: 0 }
    }

    /// Returns the first value with this `hash` for which `is_match` is true, and marks it as used.
    pub(crate) fn find(&mut self, hash: u64, is_match: impl Fn(&T) -> bool) -> Option<&mut T> {
        let index = self.position(hash, is_match)?;
        let slot = self.slots[index].as_mut()?;
        slot.is_used = true;
        Some(&mut slot.value)
    }

    /// Inserts the value built by `make_value`, whose size is `value_bytes`. First removes any old value that has this `hash` and satisfies
    /// the predicate `is_match`. A full table skips most insertions (see [`ADMIT_EVERY`]).
    pub(crate) fn replace(
        &mut self,
        hash: u64,
        is_match: impl Fn(&T) -> bool,
        value_bytes: u32,
        make_value: impl FnOnce() -> T,
    ) {
        if let Some(index) = self.position(hash, is_match) {
            self.remove(index);
        }
        let Some(max_used_bytes) = self.max_bytes.checked_sub(value_bytes as usize) else { return };
        let set_start = self.first_of_set(hash);
        let free_slot = (set_start..set_start + WAYS).find(|index| self.slots[*index].is_none());
        if free_slot.is_none() || self.used_bytes > max_used_bytes {
            self.inserts_while_full = self.inserts_while_full.wrapping_add(1);
            if !self.inserts_while_full.is_multiple_of(ADMIT_EVERY) {
                return;
            }
        }
        let index = free_slot.unwrap_or(set_start + self.inserts_while_full / ADMIT_EVERY % WAYS);
        self.remove(index);
        while self.used_bytes > max_used_bytes {
            self.advance_hand();
        }
        self.used_bytes += value_bytes as usize;
        let value = Box::new(make_value());
        self.slots[index] =
            Some(HotSlot { hash: short_hash(hash), is_used: false, bytes: value_bytes, value });
    }

    fn position(&self, hash: u64, is_match: impl Fn(&T) -> bool) -> Option<usize> {
        let set_start = self.first_of_set(hash);
        let slot_matches =
            |slot: &HotSlot<T>| slot.hash == short_hash(hash) && is_match(&slot.value);
        let set = &self.slots[set_start..set_start + WAYS];
        Some(set_start + set.iter().position(|slot| slot.as_ref().is_some_and(slot_matches))?)
    }

    fn first_of_set(&self, hash: u64) -> usize {
        ((hash >> 32) as usize).wrapping_mul(WAYS) & (self.slots.len() - 1)
    }

    /// Runs one step of CLOCK eviction: clears the next slot's `is_used` flag, or evicts its value if the flag was already clear.
    fn advance_hand(&mut self) {
        self.clock_hand = (self.clock_hand + 1) & (self.slots.len() - 1);
        match &mut self.slots[self.clock_hand] {
            Some(slot) if slot.is_used => slot.is_used = false,
            _ => self.remove(self.clock_hand),
        }
    }

    fn remove(&mut self, index: usize) {
        if let Some(slot) = self.slots[index].take() {
            self.used_bytes -= slot.bytes as usize;
        }
    }
}

/// Returns the top 16 bits of `hash`, which each slot stores for a quick comparison.
fn short_hash(hash: u64) -> u16 {
    (hash >> 48) as u16
}

#[cfg(test)]
mod tests {
    use super::*;

    const BYTES: u32 = 4096;

    /// Whether the table has the number. If not, it is offered.
    fn ask(table: &mut HotTable<u64>, number: u64) -> bool {
        let hash = number.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let fits = |entry: &u64| *entry == number;
        let is_found = table.find(hash, fits).is_some();
        if !is_found {
            table.replace(hash, fits, BYTES, || number);
        }
        is_found
    }

    #[test]
    fn as_many_values_stay_as_the_bytes_allow() {
        let mut table = HotTable::new(100 * BYTES as usize);
        assert!((0..100).all(|number| !ask(&mut table, number)));
        assert!((0..100).all(|number| ask(&mut table, number)));
        for number in 100..10_000 {
            ask(&mut table, number);
            assert_eq!(table.slots.iter().flatten().count(), 100);
        }
        table.replace(0, |_| false, 101 * BYTES, || 0);
        assert_eq!(
            table.used_bytes,
            100 * BYTES as usize,
            "a value above the limit evicts nothing"
        );
    }

    #[test]
    fn hot_values_enter_a_full_table_and_outlast_a_scan() {
        let mut table = HotTable::new(100 * BYTES as usize);
        let mut scan = 1000..;
        for round in 0..400 {
            let found = (0..20).filter(|number| round >= 10 && ask(&mut table, *number)).count();
            assert!(round < 200 || found == 20, "{found} in round {round}");
            for number in scan.by_ref().take(41) {
                ask(&mut table, number);
            }
        }
    }

    #[test]
    fn values_with_one_hash_share_a_set_and_a_newer_one_replaces_its_own() {
        let mut table = HotTable::new(1 << 20);
        for number in 0..100 {
            table.replace(7, |entry| *entry == number, BYTES, || number);
        }
        assert_eq!(table.used_bytes, WAYS * BYTES as usize);
        let first = *table.find(7, |_| true).expect("a value");
        table.replace(7, |entry| *entry == first, BYTES, || 1000);
        assert_eq!(table.find(7, |entry| *entry == first || *entry == 1000), Some(&mut 1000));
        assert_eq!(table.used_bytes, WAYS * BYTES as usize);
    }
}
