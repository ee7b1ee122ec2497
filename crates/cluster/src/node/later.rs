//! A reference that is set after the parts that need it were built.
use std::fmt;
use std::sync::{Arc, OnceLock, Weak};

/// A weak reference that is set after construction, for a component that is built later than its users.
pub(crate) struct DeferredWeak<T>(Arc<OnceLock<Weak<T>>>);

impl<T> DeferredWeak<T> {
    /// Sets the reference; only the first call counts.
    pub(crate) fn set(&self, component: &Arc<T>) {
        let _ = self.0.set(Arc::downgrade(component));
    }

    /// Returns the component, or `None` if it is not built yet or the node is stopping.
    pub(crate) fn upgrade(&self) -> Option<Arc<T>> {
        self.0.get().and_then(Weak::upgrade)
    }
}

impl<T> Clone for DeferredWeak<T> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<T> Default for DeferredWeak<T> {
    fn default() -> Self {
        Self(Arc::default())
    }
}

impl<T> fmt::Debug for DeferredWeak<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("DeferredWeak")
    }
}
