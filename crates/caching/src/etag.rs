//! Entity tags (RFC 9110 §8.8.3): parsed, and compared strongly or weakly.

/// An entity tag, borrowed from a header value.
///
/// ```
/// use straightway_caching::etag::{Comparison, EntityTag};
///
/// let strong = EntityTag::parse(br#""v1""#).ok_or("a tag")?;
/// let weak = EntityTag::parse(br#"W/"v1""#).ok_or("a tag")?;
/// assert!(strong.matches(&weak, Comparison::Weak));
/// assert!(!strong.matches(&weak, Comparison::Strong));
/// # Ok::<(), &str>(())
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EntityTag<'a> {
    /// Whether the tag is marked `W/`.
    pub weak: bool,
    /// The text between the quotes.
    pub opaque: &'a [u8],
}

impl<'a> EntityTag<'a> {
    /// Parses exactly one tag.
    pub fn parse(text: &'a [u8]) -> Option<Self> {
        let (tag, rest) = split_tag(text.trim_ascii())?;
        rest.is_empty().then_some(tag)
    }

    /// Whether the two tags match under the strong or weak comparison that `how` selects.
    pub fn matches(&self, other: &EntityTag<'_>, how: Comparison) -> bool {
        self.opaque == other.opaque && (how == Comparison::Weak || !self.weak && !other.weak)
    }
}

/// How tags are compared (RFC 9110 §8.8.3.2).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Comparison {
    /// Tags match if their text is equal and neither is weak. A match means that the bodies are identical.
    Strong,
    /// Tags match if their quoted text is equal, ignoring `W/`. A match means that the bodies are equivalent.
    Weak,
}

/// The tags of a list such as `"a", W/"b"`. Ends at the first text that is not a tag.
pub fn list(text: &[u8]) -> impl Iterator<Item = EntityTag<'_>> {
    let mut rest = text;
    std::iter::from_fn(move || {
        while let [b' ' | b'\t' | b',', tail @ ..] = rest {
            rest = tail;
        }
        let (tag, tail) = split_tag(rest)?;
        rest = tail;
        Some(tag)
    })
}

fn split_tag(text: &[u8]) -> Option<(EntityTag<'_>, &[u8])> {
    let (weak, quoted) = match text.strip_prefix(b"W/") {
        Some(quoted) => (true, quoted),
        None => (false, text),
    };
    let inside = quoted.strip_prefix(b"\"")?;
    let end = inside.iter().position(|byte| *byte == b'"')?;
    let opaque = &inside[..end];
    // An entity tag may contain any byte except spaces, control characters and `"` (`etagc` in RFC 9110 §8.8.3).
    opaque
        .iter()
        .all(|byte| *byte >= 0x21 && *byte != 0x7f)
        .then_some((EntityTag { weak, opaque }, &inside[end + 1..]))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::tests::seeded;

    #[test]
    fn lists_are_read_to_the_first_text_that_is_not_a_tag() {
        let read = |text: &'static str| {
            list(text.as_bytes()).map(|tag| (tag.weak, tag.opaque.to_vec())).collect::<Vec<_>>()
        };
        assert_eq!(
            read(r#""a", W/"b",,"""#),
            [(false, b"a".to_vec()), (true, b"b".to_vec()), (false, vec![])]
        );
        assert_eq!(read(r#""a", b, "c""#), [(false, b"a".to_vec())]);
        assert_eq!(read(r#""a b""#), [], "a space is not allowed inside a tag");
        assert_eq!(read(r#"w/"a""#), [], "W/ is case-sensitive");
        assert_eq!(EntityTag::parse(br#""a" x"#), None);
    }

    #[test]
    fn a_weak_tag_matches_only_weakly() {
        let strong = EntityTag { weak: false, opaque: b"x" };
        let weak = EntityTag { weak: true, opaque: b"x" };
        for (left, right, strongly) in [
            (strong, strong, true),
            (strong, weak, false),
            (weak, strong, false),
            (weak, weak, false),
        ] {
            assert!(left.matches(&right, Comparison::Weak));
            assert_eq!(left.matches(&right, Comparison::Strong), strongly, "{left:?} {right:?}");
        }
    }

    proptest! {
        #![proptest_config(seeded())]

        #[test]
        fn written_lists_are_read_back(
            tags in prop::collection::vec((any::<bool>(), "[!#-~]{0,9}"), 0..6),
        ) {
            let text: Vec<_> = tags
                .iter()
                .map(|(weak, opaque)| format!("{}\"{opaque}\"", if *weak { "W/" } else { "" }))
                .collect();
            let text = text.join(" ,");
            let read: Vec<_> = list(text.as_bytes())
                .map(|tag| (tag.weak, String::from_utf8_lossy(tag.opaque).into_owned()))
                .collect();
            prop_assert_eq!(read, tags);
        }
    }
}
