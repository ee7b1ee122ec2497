//! [`PackageSearch`]: a client's search, in which own packages come before those of the service.
use serde_json::Value;

use crate::record::StoredRecord;

/// One request for a page of results.
pub trait PackageSearch: Send + Sync {
    /// Returns the result for the package with these own `versions`, if it matches.
    fn result_for(&self, versions: &[&StoredRecord]) -> Option<Value>;

    /// The query with which the service fills the page after `own_count` own results. `None` if those fill it.
    fn query_for_rest(&self, own_count: usize) -> Option<String>;

    /// Makes the page from all `own_results` and the service's `answer` to [that query](Self::query_for_rest), if it has sent one.
    /// Leaves out a stranger's package with an own name, which cannot be installed here.
    fn page(
        &self,
        own_results: Vec<Value>,
        answer: &[u8],
        is_own_name: &dyn Fn(&str) -> bool,
    ) -> Value;
}
