//! A short list without an allocation, because states are copied and compared millions of times.
use std::ops::{Deref, DerefMut};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct InlineVec<T, const N: usize> {
    len: u8,
    /// The items. Those beyond `len` are always the default, so that equal lists compare equal.
    items: [T; N],
}

impl<T: Copy + Default + Ord, const N: usize> InlineVec<T, N> {
    pub(super) fn new() -> Self {
        Self { len: 0, items: [T::default(); N] }
    }

    /// Adds an item. More than `N` do not occur within the explored limits.
    pub(super) fn push(&mut self, item: T) {
        self.items[usize::from(self.len)] = item;
        self.len += 1;
    }

    /// Keeps the items for which `which` holds, sorted and without duplicates.
    pub(super) fn keep(&mut self, mut which: impl FnMut(&T) -> bool) {
        if self.is_empty() {
            return;
        }
        let mut before = *self;
        before.sort_unstable();
        *self = Self::new();
        for item in before.iter() {
            if which(item) && self.last() != Some(item) {
                self.push(*item);
            }
        }
    }
}

impl<T, const N: usize> Deref for InlineVec<T, N> {
    type Target = [T];

    fn deref(&self) -> &[T] {
        &self.items[..usize::from(self.len)]
    }
}

impl<T, const N: usize> DerefMut for InlineVec<T, N> {
    fn deref_mut(&mut self) -> &mut [T] {
        &mut self.items[..usize::from(self.len)]
    }
}
