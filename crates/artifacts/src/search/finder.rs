//! Parses the artifact names given to commands, and finds the matching stored artifacts.
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use straightway_mirrors::lock::LockedPackage;
use straightway_mirrors::{ArtifactName, NameError, PRESETS, PlainFiles, is_commit};
use straightway_proxy::probe::InventoryError;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::scanner::{InventoryScanner, MAX_CONCURRENT_SCANS};
use crate::client::target::WarmTarget;
use crate::error::KeepError;
use crate::hub::aliases::AliasSearch;
use crate::inventory::{Inventory, PathRights, ReaderView};
use crate::keep::Keeps;
use crate::ledger::{SiteLedger, time_allowance};
use crate::package::rows::{FoundRows, SharedIndexes};
use crate::proxy_slot::ProxySlot;
use crate::stored::reader::StoredReader;
use crate::stored::{Artifact, MissingMember};

/// Timeout for an operator's inventory scan, including the wait for earlier scans.
const OPERATOR_TIMEOUT: Duration = Duration::from_mins(2);
/// The allowed number of hex digits in an abbreviated commit or digest. The minimum follows git.
const ABBREVIATION_DIGITS: std::ops::Range<usize> = 7..64;

/// The artifacts that a name selects, and the members that have not answered.
type FoundArtifacts = (Vec<Artifact>, Vec<MissingMember>);

/// Finds stored artifacts for operators, or [for one reader](Self::for_reader). It changes nothing.
#[derive(Debug, Clone)]
pub struct Finder {
    ledger: Arc<SiteLedger>,
    proxy: ProxySlot,
    scanner: Arc<InventoryScanner>,
    permits: Arc<Semaphore>,
    /// Readers have their own, so that a whole team cannot hold up an operator.
    reader_permits: Arc<Semaphore>,
    view: Option<Arc<ReaderView>>,
}

impl Finder {
    pub(crate) fn new(keeps: &Keeps, scanner: &Arc<InventoryScanner>) -> Self {
        Self {
            ledger: keeps.ledger.clone(),
            proxy: keeps.proxy.clone(),
            scanner: scanner.clone(),
            permits: Arc::new(Semaphore::new(MAX_CONCURRENT_SCANS)),
            reader_permits: Arc::new(Semaphore::new(MAX_CONCURRENT_SCANS)),
            view: None,
        }
    }

    /// Returns a finder that knows only the artifacts which a client with these `rights` can read without a login for their service.
    pub fn for_reader(&self, rights: Arc<dyn PathRights>) -> Arc<Self> {
        let view = Arc::new(ReaderView::new(rights, self.proxy.get(), self.ledger.clone()));
        Arc::new(Self { permits: self.reader_permits.clone(), view: Some(view), ..self.clone() })
    }

    /// Runs `work` with an [`Inventory`] on a blocking thread. Returns the result, and the members that did not respond.
    ///
    /// # Errors
    /// A cache cannot be read in time, or the node has no routes.
    ///
    /// # Cancel safety
    /// The work goes on if the future is dropped.
    pub async fn with_inventory<T: Send + 'static>(
        &self,
        work: impl FnOnce(Inventory<'_>) -> Result<T, InventoryError> + Send + 'static,
    ) -> Result<(T, Vec<MissingMember>), InventoryError> {
        let timeout_message =
            "reading the stored lists takes too long; give a longer name, or check the disk";
        let limit = OPERATOR_TIMEOUT + time_allowance(&self.ledger.copy);
        let view = self.view.clone();
        let scan = move |inventory: Inventory<'_>| work(inventory.seen_through(view.as_deref()));
        let (result, mut missing_members) =
            timeout(limit, self.scanner.run(&self.permits, true, scan))
                .await
                .map_err(|_| InventoryError::Refused(timeout_message.into()))??;
        if self.view.is_some() {
            for member in &mut missing_members {
                "ask an admin".clone_into(&mut member.reason);
            }
        }
        Ok((result, missing_members))
    }

    /// Parses the user's `input` as an artifact name, or as a name prefix if `is_prefix` is set. An artifact name starts with the kind of a
    /// configured mirror, such as `npm:`. Any other input is an ordinary object key, and yields `None`.
    ///
    /// # Errors
    /// [`KeepError::Invalid`] if the name is malformed.
    pub fn parse_name(
        &self,
        input: &str,
        is_prefix: bool,
    ) -> Result<Option<ArtifactName>, KeepError> {
        let kind = input
            .split_once(':')
            .and_then(|(kind, _)| ArtifactName::parse_prefix(&format!("{kind}:")).ok());
        let kinds = self.proxy.get().map_or_default(|proxy| proxy.routes.load().kinds());
        if !kind.is_some_and(|name| kinds.contains(&name.kind)) {
            return Ok(None);
        }
        let name = if is_prefix { ArtifactName::parse_prefix(input) } else { input.parse() };
        name.map(Some).map_err(|error| KeepError::Invalid(error.to_string()))
    }

    /// Parses `input` as an artifact name, or as a name prefix if `is_prefix` is set. Fails if the name is malformed or the node has no
    /// mirror of its kind.
    pub fn parse_required_name(
        &self,
        input: &str,
        is_prefix: bool,
    ) -> Result<ArtifactName, KeepError> {
        self.parse_name(input, is_prefix)?.ok_or_else(|| {
            KeepError::Invalid(match ArtifactName::parse_prefix(input) {
                Ok(name) => format!(
                    "the node has no {0} mirror; start it with --mirror {0}",
                    name.kind.about().name
                ),
                Err(_) => NameError::NoKind.to_string(),
            })
        })
    }

    /// Finds the artifacts that match `name`, with all their files. Also returns the members that did not respond.
    ///
    /// # Errors
    /// As [`Self::with_inventory`].
    #[inline(never)]
    pub fn find<'a>(
        &'a self,
        name: &'a ArtifactName,
    ) -> BoxFuture<'a, Result<FoundArtifacts, KeepError>> {
        Box::pin(async move {
            let name = name.clone();
            let search = self.with_inventory(move |inventory| {
                let mut matches = Vec::new();
                inventory
                    .for_each_artifact(&name, |artifact| matches.push(artifact))
                    .map(|()| matches)
            });
            Ok(search.await?)
        })
    }

    /// Expands an abbreviated commit or digest in `name`, as printed by `ls`. A branch or tag with the same spelling takes precedence.
    ///
    /// # Errors
    /// [`KeepError::Conflict`] if the abbreviation is ambiguous, and the errors of [`Self::find`].
    #[inline(never)]
    pub fn expand_revision<'a>(
        &'a self,
        name: &'a ArtifactName,
    ) -> BoxFuture<'a, Result<ArtifactName, KeepError>> {
        Box::pin(async move {
            let version = name.version.as_deref().unwrap_or_default();
            let hex = digits_of(version);
            let is_abbreviated = ABBREVIATION_DIGITS.contains(&hex.len())
                && !is_commit(hex)
                && hex.bytes().all(|byte| byte.is_ascii_hexdigit());
            if !is_abbreviated || !name.kind.family().has_hashed_versions() {
                return Ok(name.clone());
            }
            let (artifacts, _) = self.find(&ArtifactName { version: None, ..name.clone() }).await?;
            if artifacts.iter().flat_map(|artifact| &artifact.pointers).any(|tag| tag == version) {
                return Ok(name.clone());
            }
            expand_abbreviation(
                name,
                artifacts.iter().filter_map(|artifact| artifact.revision.as_deref()),
            )
        })
    }

    /// Fills in the `aliases` of renamed models: the former names under which clients have requested them.
    pub(crate) async fn with_aliases(&self, mut artifacts: Vec<Artifact>) -> Vec<Artifact> {
        let Some(search) = AliasSearch::for_artifacts(&artifacts) else { return artifacts };
        match self.with_inventory(move |inventory| inventory.find_aliases(&search)).await {
            Ok((aliases, _)) => aliases.add_to(&mut artifacts),
            Err(error) => {
                tracing::warn!(%error, "the export lacks the former names of its models; export them by those names too");
            }
        }
        artifacts
    }

    /// Replaces each version in `targets` whose files only a lock can tell with the files that are stored of it.
    ///
    /// # Errors
    /// As [`Self::find`].
    #[inline(never)]
    pub fn pin_stored(
        &self,
        targets: Vec<WarmTarget>,
    ) -> BoxFuture<'_, Result<Vec<WarmTarget>, KeepError>> {
        Box::pin(async move {
            let mut pinned_targets = Vec::new();
            for target in targets {
                let mut pins = Vec::new();
                if let WarmTarget::Package(name) = &target
                    && name.version.is_some()
                    && name.kind.record_kind().is_some_and(|kind| !kind.is_warmed_by_name())
                {
                    for artifact in self.find(name).await?.0 {
                        pins.extend(artifact.files.iter().filter_map(|file| {
                            let path = format!("{}{}", artifact.route.settings.path, file.path);
                            LockedPackage::for_stored_file(
                                &artifact.versioned_name(),
                                &file.name,
                                &path,
                            )
                        }));
                    }
                }
                if pins.is_empty() {
                    pinned_targets.push(target);
                }
                pinned_targets.extend(pins.into_iter().map(Box::new).map(WarmTarget::Locked));
            }
            Ok(pinned_targets)
        })
    }

    /// Finds the rows that the stored shared indexes have for the files of `artifacts`.
    pub(crate) async fn find_rows(
        &self,
        reader: &StoredReader,
        artifacts: &[&Artifact],
    ) -> Result<FoundRows, KeepError> {
        let mut kinds = PRESETS.to_vec();
        kinds.retain(|kind| {
            kind.family().plain_files().is_some_and(PlainFiles::has_rows)
                && artifacts.iter().any(|artifact| artifact.name.kind == *kind)
        });
        let mut indexes = SharedIndexes::new();
        for kind in kinds {
            let scan = self.with_inventory(move |inventory| inventory.shared_indexes(kind));
            for (root, paths) in scan.await?.0 {
                indexes.entry(root).or_default().extend(paths);
            }
        }
        Ok(FoundRows::search(reader, artifacts, indexes).await?)
    }

    /// Finds the artifacts that match the user's `input`. Also returns the members that did not respond.
    ///
    /// If no repository has exactly the typed name, the input is treated as a prefix. If the input names a repository but no version, the
    /// versions that satisfy `is_preferred` are returned, or all versions if none does.
    pub(crate) async fn select(
        &self,
        input: &str,
        is_preferred: fn(&Artifact) -> bool,
    ) -> Result<(Vec<Artifact>, Vec<MissingMember>), KeepError> {
        let prefix = self.parse_required_name(input, true)?;
        let exact_name =
            input.parse::<ArtifactName>().ok().filter(|_| !input.ends_with(['/', '-']));
        let (mut matches, mut missing_members) = match &exact_name {
            Some(name) => self.find(name).await?,
            None => Default::default(),
        };
        if prefix.version.is_none() && matches.iter().any(is_preferred) {
            matches.retain(is_preferred);
        }
        // Fall back to prefix matching only if all members responded, because an unreachable member may have a repository with the exact
        // name.
        if matches.is_empty() && missing_members.is_empty() && prefix.is_beginning {
            (matches, missing_members) = self.find(&prefix).await?;
        }
        Ok((matches, missing_members))
    }
}

fn digits_of(revision: &str) -> &str {
    revision.strip_prefix("sha256:").unwrap_or(revision)
}

fn expand_abbreviation<'a>(
    name: &ArtifactName,
    revisions: impl Iterator<Item = &'a str>,
) -> Result<ArtifactName, KeepError> {
    let hex = digits_of(name.version.as_deref().unwrap_or_default());
    let matches: BTreeSet<_> =
        revisions.filter(|revision| digits_of(revision).starts_with(hex)).collect();
    let matches: Vec<_> = matches.into_iter().collect();
    match matches[..] {
        [] => Ok(name.clone()),
        [only_match] => Ok(ArtifactName { version: Some(only_match.to_owned()), ..name.clone() }),
        _ => Err(KeepError::Conflict(format!(
            "{name} is ambiguous; name one of these versions: {}",
            matches.join(", ")
        ))),
    }
}

/// Returns the error message for a name that matches no stored artifact.
pub fn no_match_text(name: &ArtifactName) -> String {
    format!(
        "nothing that is stored matches {name}; ls {}: shows what is there",
        name.kind.about().name
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_short_digest_stands_for_one_version_or_is_refused() {
        let revisions = ["sha256:abcdef012", "sha256:abcdef012", "sha256:abcdef034"];
        let whole =
            |typed: &str| expand_abbreviation(&typed.parse().unwrap(), revisions.into_iter());
        for typed in ["docker:a@abcdef01", "docker:a:abcdef01", "docker:a@sha256:abcdef01"] {
            assert_eq!(whole(typed).unwrap().version.unwrap(), revisions[0]);
        }
        assert!(matches!(whole("docker:a@abcdef0"), Err(KeepError::Conflict(_))));
    }
}
