//! Reads the names that commands take, and finds their artifacts.
use straightway_mirrors::{ArtifactName, NameError};

use crate::error::KeepError;
use crate::inventory::{Artifact, MissingMember};
use crate::service::Artifacts;

impl Artifacts {
    /// The name that a text is, if the node has a mirror of its kind. Otherwise it is the key of one of the node's own objects.
    ///
    /// # Errors
    /// [`KeepError::Invalid`] if the name is malformed.
    pub fn name_in(
        &self,
        typed: &str,
        is_beginning: bool,
    ) -> Result<Option<ArtifactName>, KeepError> {
        let kind = typed
            .split_once(':')
            .and_then(|(kind, _)| ArtifactName::beginning(&format!("{kind}:")).ok());
        let kinds = self.keeps.proxy().map(|proxy| proxy.routes.load().kinds()).unwrap_or_default();
        if !kind.is_some_and(|name| kinds.contains(&name.kind)) {
            return Ok(None);
        }
        let name = if is_beginning { ArtifactName::beginning(typed) } else { typed.parse() };
        name.map(Some).map_err(|error| KeepError::Invalid(error.to_string()))
    }

    /// As [`Self::name_in`], where only a name will do.
    pub fn required_name(
        &self,
        typed: &str,
        is_beginning: bool,
    ) -> Result<ArtifactName, KeepError> {
        self.name_in(typed, is_beginning)?.ok_or_else(|| {
            KeepError::Invalid(match ArtifactName::beginning(typed) {
                Ok(name) => format!(
                    "the node has no {0} mirror; start it with --mirror {0}",
                    name.kind.about().name
                ),
                Err(_) => NameError::NoKind.to_string(),
            })
        })
    }

    /// The artifacts that a name selects, with all their files, and the members that have not answered.
    ///
    /// # Errors
    /// As [`Self::with_inventory`].
    pub async fn find(
        &self,
        name: &ArtifactName,
    ) -> Result<(Vec<Artifact>, Vec<MissingMember>), KeepError> {
        let name = name.clone();
        let finding = self.with_inventory(move |inventory| {
            let mut found = Vec::new();
            inventory.each(&name, |artifact| found.push(artifact)).map(|()| found)
        });
        Ok(finding.await?)
    }
}

/// The message for a name that selects nothing.
pub fn no_match_text(name: &ArtifactName) -> String {
    format!(
        "nothing that is stored matches {name}; ls {}: shows what is there",
        name.kind.about().name
    )
}
