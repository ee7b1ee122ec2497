//! Reads the names that commands take, and finds their artifacts.
use straightway_mirrors::{ArtifactName, NameError};

use crate::error::KeepError;
use crate::inventory::{AliasSearch, Artifact, MissingMember};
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

    /// Gives models the former names by which clients have asked for them.
    pub(super) async fn with_aliases(&self, mut artifacts: Vec<Artifact>) -> Vec<Artifact> {
        let Some(search) = AliasSearch::of(&artifacts) else { return artifacts };
        match self.with_inventory(move |inventory| search.run(inventory)).await {
            Ok((found, _)) => found.add_to(&mut artifacts),
            Err(error) => {
                tracing::warn!(%error, "the export lacks the former names of its models; export them by those names too");
            }
        }
        artifacts
    }

    /// As [`Self::find`]. A text is only read as a beginning if no repository has that name, so `org/model` does not bring
    /// `org/model-large` along. Of a repository without a version, it takes only the preferred versions, if there are any.
    pub(super) async fn select(
        &self,
        typed: &str,
        is_preferred: fn(&Artifact) -> bool,
    ) -> Result<(Vec<Artifact>, Vec<MissingMember>), KeepError> {
        let beginning = self.required_name(typed, true)?;
        let whole = typed.parse::<ArtifactName>().ok().filter(|_| !typed.ends_with(['/', '-']));
        let (mut found, mut missing) = match &whole {
            Some(name) => self.find(name).await?,
            None => Default::default(),
        };
        if beginning.version.is_none() && found.iter().any(is_preferred) {
            found.retain(is_preferred);
        }
        // A member that is away may have that repository.
        if found.is_empty() && missing.is_empty() && beginning.is_beginning {
            (found, missing) = self.find(&beginning).await?;
        }
        Ok((found, missing))
    }
}

/// The message for a name that selects nothing.
pub fn no_match_text(name: &ArtifactName) -> String {
    format!(
        "nothing that is stored matches {name}; ls {}: shows what is there",
        name.kind.about().name
    )
}
