//! [`Retention`]: which builds of its own images a mirror leaves in place.
use super::pattern::PathPattern;

/// The settings `keep_last` and `keep_tags`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Retention {
    /// How many builds of each image stay after a push. With `None`, all do.
    pub keep_last: Option<usize>,
    keep_tags: Vec<PathPattern>,
}

impl Retention {
    /// Adds an entry of `keep_tags`, in which `*` matches any text.
    ///
    /// # Errors
    /// No tag could match the entry. The message says what to write.
    pub fn add_kept_tags(&mut self, entry: &str) -> Result<(), String> {
        let is_allowed = |char: char| char.is_ascii_alphanumeric() || "_.-*".contains(char);
        if entry.is_empty() || !entry.chars().all(is_allowed) {
            return Err(format!(
                "{entry:?} matches no tag; write a tag without its image, with * for any text, such as \"v*\""
            ));
        }
        self.keep_tags.push(PathPattern::from_parts(&entry.split('*').collect::<Vec<_>>())?);
        Ok(())
    }

    /// Whether a build with this tag stays, however old it is.
    pub fn keeps(&self, tag: &str) -> bool {
        self.keep_tags.iter().any(|pattern| pattern.fits(tag.as_bytes()))
    }
}
