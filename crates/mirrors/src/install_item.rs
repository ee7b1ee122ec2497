//! [`InstallItem`]: a document or a file that an installing client downloads.

/// Something that an installing client downloads.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct InstallItem {
    pub(crate) package: String,
    pub(crate) part: Part,
    pub(crate) path: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) enum Part {
    Document { accept: &'static str },
    Tarball { version: String },
}

impl InstallItem {
    /// The path below the mirror, as the client spells it.
    pub fn path(&self) -> &str {
        &self.path
    }

    /// The `Accept` value of a document. `None` for a tarball.
    pub fn accept(&self) -> Option<&'static str> {
        match self.part {
            Part::Document { accept } => Some(accept),
            Part::Tarball { .. } => None,
        }
    }
}
