//! Purge rules: the objects with a prefix or a tag that are no longer served.
//!
//! ```text
//! generation u64 | kind u8 (1 prefix, 2 tag) | length u16 | text
//! ```
//! The empty prefix covers all objects.
use crate::format::{FieldReader, FieldWriter, FormatError};

/// The key prefix or tag that a purge rule matches.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum RuleScope {
    Prefix(Box<str>),
    Tag(Box<str>),
}

impl RuleScope {
    /// Whether an object with this key and these tags is in the scope.
    pub(crate) fn covers(
        &self,
        key: &str,
        mut tags: impl Iterator<Item = impl AsRef<str>>,
    ) -> bool {
        match self {
            Self::Prefix(prefix) => key.starts_with(&**prefix),
            Self::Tag(tag) => tags.any(|object_tag| object_tag.as_ref() == &**tag),
        }
    }
}

/// A purge of all objects that match `scope` and predate the purge, meaning that their generation number is below `generation`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PurgeRule {
    pub(crate) generation: u64,
    pub(crate) scope: RuleScope,
}

const FIXED_BYTES: usize = 8 + 1 + 2;

impl PurgeRule {
    /// The number of bytes that [`Self::encode`] writes. The prefix or tag is no longer than a key, so a rule always fits into one block.
    pub(crate) fn encoded_len(&self) -> usize {
        FIXED_BYTES + self.text().len()
    }

    pub(crate) fn encode(&self, w: &mut FieldWriter<'_>) {
        let kind = match self.scope {
            RuleScope::Prefix(_) => 1,
            RuleScope::Tag(_) => 2,
        };
        w.u64(self.generation);
        w.u8(kind);
        w.u16(u16::try_from(self.text().len()).unwrap_or(u16::MAX));
        w.put(self.text().as_bytes());
    }

    pub(crate) fn decode(r: &mut FieldReader<'_>) -> Result<Self, FormatError> {
        let generation = r.u64()?;
        let kind = r.u8()?;
        let len = usize::from(r.u16()?);
        let field_error = |what, value, reason| FormatError::Field { what, value, reason };
        let text = std::str::from_utf8(r.take(len)?)
            .map_err(|_| field_error("a purge rule's text", len as u64, "not UTF-8"))?;
        let scope = match kind {
            1 => RuleScope::Prefix(text.into()),
            2 => RuleScope::Tag(text.into()),
            other => return Err(field_error("purge rule kind", u64::from(other), "unknown")),
        };
        Ok(Self { generation, scope })
    }

    /// Whether this rule purges an object: the object's `generation` (purge counter) predates the rule, and its key or a tag matches.
    pub(crate) fn covers(
        &self,
        generation: u64,
        key: &str,
        tags: impl Iterator<Item = impl AsRef<str>>,
    ) -> bool {
        generation < self.generation && self.scope.covers(key, tags)
    }

    fn text(&self) -> &str {
        match &self.scope {
            RuleScope::Prefix(text) | RuleScope::Tag(text) => text,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn covers_only_older_objects_in_its_scope() {
        let tags = ["red", "reddish"];
        let covers = |scope, generation| {
            let rule = PurgeRule { generation: 5, scope };
            rule.covers(generation, "a/b", tags.iter())
        };
        assert!(
            covers(RuleScope::Prefix("a/".into()), 4) && covers(RuleScope::Prefix("".into()), 0)
        );
        assert!(!covers(RuleScope::Prefix("a/".into()), 5), "stored after the purge");
        assert!(
            !covers(RuleScope::Prefix("b".into()), 4)
                && !covers(RuleScope::Prefix("a/b/".into()), 4)
        );
        assert!(covers(RuleScope::Tag("red".into()), 4) && !covers(RuleScope::Tag("re".into()), 4));
    }
}
