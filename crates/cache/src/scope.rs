//! [`Purge`], the public type that selects which objects to purge.
use crate::format::rule::RuleScope;

/// The objects to purge.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Purge {
    /// The object with this key.
    Key(String),
    /// All objects whose keys begin with this prefix.
    Prefix(String),
    /// All objects with this tag.
    Tag(String),
    /// All objects.
    All,
}

impl Purge {
    /// Converts a stored purge rule's scope back to the public type.
    pub(crate) fn from_scope(scope: &RuleScope) -> Self {
        match scope {
            RuleScope::Prefix(prefix) if prefix.is_empty() => Self::All,
            RuleScope::Prefix(prefix) => Self::Prefix(prefix.to_string()),
            RuleScope::Tag(tag) => Self::Tag(tag.to_string()),
        }
    }
}
