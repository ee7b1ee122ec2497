//! A sorted set whose clones share their memory: a B+ tree that copies a node when it changes.
use std::sync::Arc;

/// Maximum number of items in a tree node. There is no minimum: a node's memory shrinks with its length, so underfull nodes need no
/// merging.
const MAX_ITEMS: usize = 64;

/// A sorted set with O(1) clones and O(log n) changes.
#[derive(Debug, Clone)]
pub(crate) struct CowSet<T>(Arc<Node<T>>);

#[derive(Debug, Clone)]
struct Node<T> {
    /// In a leaf, the sorted items. In an inner node, the first item of each child. Only the root may be empty.
    items: Vec<T>,
    /// The subtrees of a branch. Empty in a leaf.
    children: Vec<CowSet<T>>,
}

impl<T> Default for CowSet<T> {
    fn default() -> Self {
        Self(Arc::new(Node { items: Vec::new(), children: Vec::new() }))
    }
}

impl<T: Ord + Clone> CowSet<T> {
    /// Builds a set from sorted, distinct items. Much faster than inserting them one by one.
    pub(crate) fn from_sorted(items: &[T]) -> Self {
        let leaf =
            |items: &[T]| Self(Arc::new(Node { items: items.to_vec(), children: Vec::new() }));
        let mut level: Vec<_> = items.chunks(MAX_ITEMS).map(leaf).collect();
        while level.len() > 1 {
            level =
                level.chunks(MAX_ITEMS).map(|children| Self::branch(children.to_vec())).collect();
        }
        level.pop().unwrap_or_default()
    }

    pub(crate) fn first(&self) -> Option<&T> {
        self.0.items.first()
    }

    /// Returns the last item for which `predicate` is true. As with [`slice::partition_point`], all such items must precede the others.
    pub(crate) fn last_where(&self, predicate: impl Fn(&T) -> bool) -> Option<&T> {
        let index = self.0.items.partition_point(&predicate).checked_sub(1)?;
        match self.0.children.get(index) {
            Some(child) => child.last_where(predicate),
            None => self.0.items.get(index),
        }
    }

    /// Visits all items in order.
    pub(crate) fn for_each(&self, visit: &mut impl FnMut(&T)) {
        self.for_each_unshared(&Self::default(), visit);
    }

    /// Visits every item that is not in `other`, by skipping the nodes that both trees share. May also visit some items that are in
    /// `other`.
    pub(crate) fn for_each_unshared(&self, other: &Self, visit: &mut impl FnMut(&T)) {
        if other.has_node(self) {
            return;
        }
        if self.0.children.is_empty() {
            self.0.items.iter().for_each(visit);
        } else {
            self.0.children.iter().for_each(|child| child.for_each_unshared(other, visit));
        }
    }

    /// Inserts `item`, which must not be in the set yet.
    pub(crate) fn insert(&mut self, item: T) {
        if let Some(upper_half) = self.insert_and_split(item) {
            *self = Self::branch(vec![std::mem::take(self), upper_half]);
        }
    }

    pub(crate) fn remove(&mut self, item: &T) {
        let index = self.position(item);
        let Node { items, children } = Arc::make_mut(&mut self.0);
        if let Some(child) = children.get_mut(index) {
            child.remove(item);
            if let Some(first) = child.first() {
                items[index].clone_from(first);
                return;
            }
            children.remove(index);
        }
        if items.get(index) == Some(item) {
            items.remove(index);
            if items.len() < items.capacity() / 2 {
                items.shrink_to_fit();
            }
        }
    }

    fn branch(children: Vec<Self>) -> Self {
        let items = children.iter().filter_map(Self::first).cloned().collect();
        Self(Arc::new(Node { items, children }))
    }

    /// Inserts `item` into this subtree. If the node overflows, splits it and returns the upper half.
    fn insert_and_split(&mut self, item: T) -> Option<Self> {
        let index = self.position(&item);
        let Node { items, children } = Arc::make_mut(&mut self.0);
        if let Some(child) = children.get_mut(index) {
            let upper_half = child.insert_and_split(item);
            items[index].clone_from(child.first()?);
            let upper_half = upper_half?;
            items.insert(index + 1, upper_half.first()?.clone());
            children.insert(index + 1, upper_half);
        } else {
            if items.len() == items.capacity() {
                // Grow in small steps, because the default doubling would waste a third of the memory.
                items.reserve_exact(MAX_ITEMS / 8);
            }
            items.insert(items.partition_point(|existing| *existing < item), item);
        }
        (items.len() > MAX_ITEMS).then(|| {
            let upper_half = items.split_off(items.len() / 2);
            items.shrink_to_fit();
            Self(Arc::new(Node {
                items: upper_half,
                children: children.split_off(children.len() / 2),
            }))
        })
    }

    /// Returns the index of this node's last item that is `<= item`, or 0 if there is none. In an inner node, this selects the child to
    /// search.
    fn position(&self, item: &T) -> usize {
        self.0.items.partition_point(|existing| existing <= item).saturating_sub(1)
    }

    fn has_node(&self, node: &Self) -> bool {
        let child = node.first().and_then(|first| self.0.children.get(self.position(first)));
        Arc::ptr_eq(&self.0, &node.0) || child.is_some_and(|child| child.has_node(node))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn unshared(set: &CowSet<u32>, other: &CowSet<u32>) -> Vec<u32> {
        let mut items = Vec::new();
        set.for_each_unshared(other, &mut |item| items.push(*item));
        items
    }

    #[test]
    fn a_set_from_sorted_items_finds_and_changes_as_any_other() {
        for count in [0, 1, 64, 65, 5000] {
            let even: Vec<u32> = (0..count).map(|item| 2 * item).collect();
            let mut set = CowSet::from_sorted(&even);
            for item in &even {
                assert_eq!(set.last_where(|other| *other <= item + 1), Some(item));
                set.insert(item + 1);
                set.remove(item);
            }
            let odd = even.iter().map(|item| item + 1);
            assert!(unshared(&set, &CowSet::default()).into_iter().eq(odd));
        }
    }

    #[test]
    fn a_change_copies_one_leaf_and_leaves_clones_as_they_are() {
        const COUNT: u32 = 6007;
        let mut set = CowSet::default();
        let mut model = BTreeSet::new();
        // Each stride toggles every item, so the set fills and empties twice.
        for stride in [2311, 1, COUNT - 1, 977] {
            let snapshot = set.clone();
            let expected = model.clone();
            for item in (1..=COUNT).map(|step| step * stride % COUNT) {
                let before = set.clone();
                set.remove(&item);
                let changed = if model.remove(&item) {
                    unshared(&before, &set)
                } else {
                    model.insert(item);
                    set.insert(item);
                    unshared(&set, &before)
                };
                assert!(changed.contains(&item) && changed.len() <= MAX_ITEMS + 1);
                assert_eq!(set.first(), model.first());
                assert_eq!(
                    set.last_where(|present| *present <= item),
                    model.range(..=item).next_back()
                );
            }
            assert!(unshared(&snapshot, &CowSet::default()).iter().eq(&expected));
        }
    }
}
