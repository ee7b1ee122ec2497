//! [`InstallItem`]: a document or a file that an installing client downloads.

/// Maximum length of a name, a version or a range in a guess.
pub(crate) const MAX_WORD_BYTES: usize = 100;

/// Something that an installing client downloads.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct InstallItem {
    pub(crate) package: String,
    pub(crate) part: Part,
    pub(crate) path: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Part {
    /// The list of a package's versions.
    Document {
        accept: &'static str,
    },
    /// A small file with the dependencies of one version.
    Metadata,
    Archive,
}

impl InstallItem {
    /// The path below the mirror, as the client spells it.
    pub fn path(&self) -> &str {
        &self.path
    }

    /// The `Accept` value of a document. `None` for a file.
    pub fn accept(&self) -> Option<&'static str> {
        match self.part {
            Part::Document { accept } => Some(accept),
            Part::Metadata | Part::Archive => None,
        }
    }
}

/// Whether `text` is short, and has only letters, digits and `marks`. Anybody may publish a name, and it becomes part of a path.
pub(crate) fn is_word(text: &str, marks: &[u8]) -> bool {
    text.len() <= MAX_WORD_BYTES
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || marks.contains(&byte))
}
