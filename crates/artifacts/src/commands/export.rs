//! Selects the stored artifacts for an export.
mod kept;
mod needed;
mod salvage;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};
use straightway_mirrors::bundle::{EarlierFile, MAX_BUNDLE_FILES};
use straightway_mirrors::lock::LockedPackage;
use straightway_mirrors::record::RecordKind;
use straightway_mirrors::{ArtifactName, Family};
use straightway_proxy::Proxy;
use straightway_proxy::transfer::{BundleOperator, TransferError};

use super::locked;
use crate::bundle::{ArtifactReader, BundleExport, ExportBuilder};
use crate::error::KeepError;
use crate::image::attestations;
use crate::keep::{KeepStatus, Keeps};
use crate::ledger::{LOST_LEDGER_ADVICE, SiteLedger};
use crate::package::rows::unlisted_warning;
use crate::search::{Finder, no_match_text};
use crate::stored::reader::StoredReader;
use crate::stored::{Artifact, MissingMember};

const KEEP_ADVICE: &str = "warm or import with --keep first, or export names without --kept";

/// The body of `POST /api/export`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[expect(clippy::struct_excessive_bools, reason = "each is a flag of the command")]
pub struct ExportRequest {
    /// The artifact names or name prefixes to export.
    #[serde(default)]
    pub names: Vec<String>,
    /// Whether to export only kept versions and files. If the request names nothing, all kept versions are exported. Omitted from the JSON
    /// if false, because older nodes reject the field.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub kept: bool,
    /// The packages to export, as read from lock files.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub locked: Vec<LockedPackage>,
    /// Whether to allow an incomplete export. If set, partly stored artifacts are exported as they are. Artifacts that are not kept are
    /// exported even while a member that may store parts of them is unreachable. One that cannot be exported is left out.
    #[serde(default)]
    pub partial: bool,
    /// Whether to also export the repositories that the selected models depend on. Omitted from the JSON if false, because older nodes
    /// reject the field.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub with_needed: bool,
    /// Whether to hash verified files too, instead of relying on their checksums. Omitted from the JSON if false, because older nodes
    /// reject the field.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub verify: bool,
    /// The host name that clients use for the node. Needed to match routes that are restricted to a host.
    #[serde(default)]
    pub host: Option<String>,
    /// The files that the importing site already has, which the bundle omits. Not serialized if empty, because older nodes reject the
    /// field.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub since: BTreeSet<EarlierFile>,
}

/// An export whose bundle is yet to be written.
#[derive(Debug)]
pub struct PreparedExport {
    /// The bundle, ready to be streamed to the client.
    pub bundle: BundleExport,
    /// The names of the artifacts and signatures that were omitted because they cannot be exported.
    pub left_out: Vec<String>,
    /// The ids of the members that have not answered.
    pub missing_members: BTreeSet<u64>,
    /// Warnings about content that the importing site may need but the bundle lacks.
    pub warnings: Vec<String>,
}

/// The artifacts selected for an export, and the names of the artifacts left out.
#[derive(Default)]
struct ExportSelection {
    artifacts: Vec<Artifact>,
    omitted_names: Vec<String>,
    missing_members: BTreeSet<u64>,
    warnings: Vec<String>,
}

/// Runs `export`. It changes nothing.
#[derive(Debug)]
pub struct Exporter {
    ledger: Arc<SiteLedger>,
    status: Arc<KeepStatus>,
    finder: Arc<Finder>,
}

impl Exporter {
    pub(crate) fn new(keeps: &Keeps, finder: &Arc<Finder>) -> Self {
        Self { ledger: keeps.ledger.clone(), status: keeps.status.clone(), finder: finder.clone() }
    }

    /// Prepares an export: selects the requested artifacts and builds their file lists. Changes nothing, and contacts no origin.
    ///
    /// # Errors
    /// A name matches nothing, or the export would be incomplete without being `partial`.
    #[inline(never)]
    pub fn export<'a>(
        &'a self,
        proxy: &'a Arc<Proxy>,
        operator: &'a BundleOperator,
        request: ExportRequest,
    ) -> BoxFuture<'a, Result<PreparedExport, KeepError>> {
        Box::pin(async move {
            if request.kept && !self.ledger.wait_for_catch_up().await {
                self.ledger.require_current().await?;
            }
            let mut selection = self.select_artifacts(&request).await?;
            let reader = StoredReader::new(proxy, operator);
            if request.partial && self.ledger.is_lost() {
                let describing = salvage::describe_tarballs(&reader, &mut selection.artifacts);
                selection.warnings.extend(Box::pin(describing).await);
            }
            let dependency_warnings =
                Box::pin(needed::follow_dependencies(self, &reader, &request, &mut selection))
                    .await?;
            let ExportSelection { mut artifacts, mut omitted_names, missing_members, warnings } =
                selection;
            kept::add_locks(&self.ledger.read(), &mut artifacts);
            // The digests of earlier bundles let the importing site skip versions that it has removed. Omit them when exporting only models
            // by name: the site skips a branch's old commits anyway, and must not skip the other requested models.
            let with_bundle_digests = request.kept
                || artifacts.iter().any(|artifact| artifact.name.kind.family() != Family::Hub);
            let earlier_files =
                force_requested_content(request.since, &request.locked, with_bundle_digests);
            let mut artifacts =
                self.with_withdrawals(self.finder.with_aliases(artifacts).await).await?;
            let content_warnings = content_warnings(&artifacts);
            let unrecorded: Vec<_> =
                artifacts.iter().filter(|it| has_unrecorded_file(it)).collect();
            let rows = Box::pin(self.finder.find_rows(&reader, &unrecorded)).await?;
            let reader = ArtifactReader::with_rows(reader, rows);
            let mut builder = ExportBuilder::new(reader, earlier_files, request.verify);
            let failures = Box::pin(add_all(&mut builder, &artifacts, request.partial)).await?;
            artifacts
                .retain(|artifact| !failures.contains_key(&artifact.versioned_name().to_string()));
            let reader = StoredReader::new(proxy, operator);
            Box::pin(locked::verify_contents(&reader, &request.locked, &artifacts)).await?;
            omitted_names.extend(failures.keys().cloned());
            let bundle = builder.finish().await?;
            let mut lock_warnings =
                locked::verify(&request.locked, &omitted_names, bundle.records())?;
            lock_warnings.extend(unlisted_warning(bundle.records()));
            let failures = failures.into_values().collect();
            let warnings =
                [failures, warnings, dependency_warnings, lock_warnings, content_warnings].concat();
            Ok(PreparedExport { bundle, left_out: omitted_names, missing_members, warnings })
        })
    }

    /// Selects the stored artifacts that `request` asks for.
    async fn select_artifacts(
        &self,
        request: &ExportRequest,
    ) -> Result<ExportSelection, KeepError> {
        let exports_all = request.names.is_empty() && request.locked.is_empty();
        if exports_all && !request.kept {
            return Err(KeepError::Invalid(
                "names is empty; give at least one, or set kept".to_owned(),
            ));
        }
        let mut selection = ExportSelection::default();
        selection.warnings.extend(check_ledger(&self.ledger, request)?);
        let mut first_error = None;
        let mut names = Vec::new();
        for input in &request.names {
            names.push((input.clone(), self.finder.parse_required_name(input, true)?));
        }
        if exports_all {
            let ledger = self.ledger.read();
            selection.warnings.extend(kept::unexportable_warning(&ledger));
            // Include the mirror kinds that have no route, so that their kept versions are not left out silently.
            let kinds = RecordKind::ALL.iter().map(|kind| kind.preset());
            names.extend(kinds.map(ArtifactName::all).map(|name| (name.to_string(), name)));
        }
        for (input, name) in names {
            let kind = name.kind.record_kind().ok_or_else(|| {
                KeepError::Invalid(format!("only {} can be exported", RecordKind::list_prefixes()))
            })?;
            let (mut matches, missing_members) = if request.kept {
                self.select_kept(request, (&input, &name), &mut selection).await?
            } else {
                self.finder.select(&input, Artifact::is_default).await?
            };
            if request.partial && !request.kept {
                selection.warnings.extend(salvage::describe(&self.ledger.read(), &mut matches));
            }
            if request.kept && matches.is_empty() {
                continue;
            }
            // A partial backup goes on, because other kinds may have something.
            let has_nothing =
                !(exports_all && request.partial || matches.iter().any(can_export_partially));
            let may_be_incomplete =
                has_nothing || !request.partial && !matches.iter().all(is_kept_and_complete);
            if let Some(member) = missing_members.first().filter(|_| may_be_incomplete) {
                return Err(member_unreachable_error(member, has_nothing));
            }
            if matches.is_empty() {
                return Err(KeepError::NotFound(no_match_text(&name)));
            }
            selection.missing_members.extend(missing_members.iter().map(|member| member.id));
            let first_incomplete = matches.iter().find(|artifact| !artifact.has_all_parts());
            match first_incomplete.map(|artifact| incomplete_error(&self.status, artifact, kind)) {
                Some(_) if self.ledger.is_lost() && !request.partial => {
                    return Err(KeepError::Conflict(LOST_LEDGER_ADVICE.to_owned()));
                }
                Some(error) if !request.partial => return Err(error),
                error => first_error = first_error.or(error),
            }
            for artifact in matches {
                if can_export_partially(&artifact) {
                    for attachment in
                        artifact.attachments.iter().filter(|attachment| !attachment.is_complete)
                    {
                        let version =
                            Some(attachment.tag.as_ref().unwrap_or(&attachment.digest).clone());
                        selection
                            .omitted_names
                            .push(ArtifactName { version, ..artifact.name.clone() }.to_string());
                    }
                    selection.artifacts.push(artifact);
                } else {
                    selection.omitted_names.push(artifact.versioned_name().to_string());
                }
            }
            check_size(request, &selection.artifacts)?;
        }
        self.select_locked(request, &mut selection).await?;
        if selection.artifacts.is_empty() {
            return Err(first_error.unwrap_or_else(|| {
                KeepError::NotFound(format!("there is no kept artifact to export; {KEEP_ADVICE}"))
            }));
        }
        Ok(selection)
    }

    /// Selects the kept versions that match `name`, which was parsed from the user's `input`. Fails if nothing matches, unless the name
    /// selects a whole mirror kind such as `npm:`.
    async fn select_kept(
        &self,
        request: &ExportRequest,
        (input, name): (&str, &ArtifactName),
        export_selection: &mut ExportSelection,
    ) -> Result<(Vec<Artifact>, Vec<MissingMember>), KeepError> {
        let (selection, missing_members) =
            kept::select(&self.ledger, &self.finder, input, name, request.partial).await?;
        if let Some(absent_name) = selection.absent_names.first().filter(|_| !request.partial) {
            return Err(KeepError::Conflict(format!(
                "{absent_name} is kept, but no mirror has its files; restore its route, warm or import it, or export the others with --partial"
            )));
        }
        if selection.artifacts.is_empty()
            && selection.absent_names.is_empty()
            && !request.names.is_empty()
        {
            let message = format!("nothing that is kept matches {name}");
            if !input.ends_with(':') {
                return Err(KeepError::NotFound(format!("{message}; {KEEP_ADVICE}")));
            }
            export_selection.warnings.push(message);
        }
        export_selection.omitted_names.extend(selection.absent_names);
        export_selection.warnings.extend(selection.warnings);
        Ok((selection.artifacts, missing_members))
    }

    /// Selects the packages of the request's lock files. Scans the cache keys only once per package kind, because a lock file may list
    /// thousands of packages.
    async fn select_locked(
        &self,
        request: &ExportRequest,
        selection: &mut ExportSelection,
    ) -> Result<(), KeepError> {
        let mut stored_artifacts = Vec::new();
        let mut missing_members = Vec::new();
        for kind in RecordKind::ALL {
            if !kind.family().is_package() {
                continue;
            }
            if request.locked.iter().any(|package| package.name.kind == kind.preset()) {
                let kind_prefix =
                    self.finder.parse_required_name(&format!("{}:", kind.name()), true)?;
                let (mut matches, missing) = self.finder.find(&kind_prefix).await?;
                if request.kept {
                    matches = kept::select_from_stored(&self.ledger.read(), &kind_prefix, &matches)
                        .artifacts;
                }
                missing_members.extend(missing);
                stored_artifacts.extend(matches);
            }
        }
        let (matches, missing_packages) =
            locked::select(&request.locked, &stored_artifacts, &mut selection.warnings);
        let may_be_incomplete =
            !missing_packages.is_empty() || !matches.iter().all(is_kept_and_complete);
        if let Some(member) =
            missing_members.first().filter(|_| may_be_incomplete && !request.partial)
        {
            return Err(member_unreachable_error(member, false));
        }
        selection.missing_members.extend(missing_members.iter().map(|member| member.id));
        // If a version was also selected by name, all its files are already included. Only add its lock files and their tags.
        let key = |artifact: &Artifact| {
            (artifact.route.name().to_string(), artifact.versioned_name().to_string())
        };
        let index_by_key: BTreeMap<_, usize> =
            selection.artifacts.iter().map(key).zip(0..).collect();
        for artifact in matches {
            match index_by_key.get(&key(&artifact)) {
                Some(index) => {
                    selection.artifacts[*index].locks.extend(artifact.locks);
                    selection.artifacts[*index].pointers.extend(artifact.pointers);
                }
                None => selection.artifacts.push(artifact),
            }
        }
        selection.warnings.extend(locked::drop_earlier_tags(&mut selection.artifacts));
        if !missing_packages.is_empty() && (!request.partial || selection.artifacts.is_empty()) {
            return Err(locked::missing_packages_error(&missing_packages, request.kept));
        }
        selection
            .omitted_names
            .extend(missing_packages.iter().map(|(package, _)| package.name.to_string()));
        Ok(())
    }

    /// Finds the withdrawn files of the versions that have no record.
    async fn with_withdrawals(
        &self,
        mut artifacts: Vec<Artifact>,
    ) -> Result<Vec<Artifact>, KeepError> {
        if artifacts.iter().all(|artifact| artifact.later_pages.is_none()) {
            return Ok(artifacts);
        }
        let search = self.finder.with_inventory(move |inventory| {
            for artifact in &mut artifacts {
                inventory.find_withdrawals(artifact);
            }
            Ok(artifacts)
        });
        Ok(search.await?.0)
    }
}

/// Warns of the versions that the other site should not serve, or that some of its clients cannot pull.
fn content_warnings(artifacts: &[Artifact]) -> Vec<String> {
    // An image is listed once for each tag.
    let unattested: BTreeSet<_> =
        artifacts.iter().filter_map(attestations::export_warning).collect();
    artifacts.iter().filter_map(unwanted_warning).chain(unattested).collect()
}

fn has_unrecorded_file(artifact: &Artifact) -> bool {
    let recorded = artifact.records.iter().flat_map(|record| &record.files);
    let recorded_names: BTreeSet<_> = recorded.map(|file| &file.name).collect();
    artifact.files.iter().any(|file| !recorded_names.contains(&file.name))
}

/// Warns of a denied or withdrawn version. The bundle has it anyway, because it may be the only backup.
fn unwanted_warning(artifact: &Artifact) -> Option<String> {
    let state = match (artifact.denial(), artifact.is_withdrawn()) {
        (Some(_), _) => {
            "is denied here, but a bundle carries no rules; deny it at the other site too, or remove it with rm and export again"
        }
        (None, true) => {
            "is withdrawn by its service; the other site will serve it to clients that pin it"
        }
        (None, false) => return None,
    };
    Some(format!("{} is in the bundle, and {state}", artifact.versioned_name()))
}

/// Adds `artifacts` to a bundle. If `is_partial`, some may fail, but not all. Returns the message for each of those, by its name.
async fn add_all(
    builder: &mut ExportBuilder,
    artifacts: &[Artifact],
    is_partial: bool,
) -> Result<BTreeMap<String, String>, KeepError> {
    let mut failures = BTreeMap::new();
    let mut candidate_count = artifacts.len();
    let mut batch = Vec::new().into_iter();
    for (index, artifact) in artifacts.iter().enumerate() {
        // A batch ends before its artifacts are added, so that no read is left unpolled meanwhile.
        if batch.as_slice().is_empty() {
            batch = builder.describe_next(&artifacts[index..]).await.into_iter();
        }
        let outcome = match batch.next().ok_or(TransferError::Interrupted)? {
            Ok(described) => builder.add(artifact, described, is_partial).await,
            Err(error) => Err(error),
        };
        let Err(error) = outcome else { continue };
        let name = artifact.versioned_name().to_string();
        let reason = match &error {
            TransferError::Interrupted => return Err(error.into()),
            TransferError::Unreadable(path) => {
                format!("{path:?} is not stored or cannot be read; warm or import it")
            }
            error => error.to_string(),
        };
        let message = format!("{name} cannot be exported: {reason}");
        candidate_count -= 1;
        if is_partial && candidate_count > 0 {
            failures.insert(name, message);
            continue;
        }
        let message = message + if is_partial { "" } else { ", or export the rest with --partial" };
        return Err(match error.status().as_u16() {
            400 => KeepError::Invalid(message),
            500.. => KeepError::MemberUnreachable(message),
            _ => KeepError::Conflict(message),
        });
    }
    Ok(failures)
}

/// Makes the importing site accept explicitly requested content, even if that site removed the content earlier.
///
/// `earlier_files` lists the files that earlier bundles delivered, each with the digests of its lock files and its bundle. The importing
/// site uses these digests to skip content that it has removed. To prevent that, this function strips the digests of the lock files in
/// `locked_packages`. If `with_bundle_digests` is `false`, it also strips all bundle digests.
fn force_requested_content(
    earlier_files: BTreeSet<EarlierFile>,
    locked_packages: &[LockedPackage],
    with_bundle_digests: bool,
) -> BTreeSet<EarlierFile> {
    let requested_locks: BTreeSet<_> =
        locked_packages.iter().map(|package| &package.lock).collect();
    let files = earlier_files.into_iter().map(|mut file| {
        file.locks.retain(|lock| !requested_locks.contains(lock));
        if !with_bundle_digests {
            file.bundle = None;
        }
        file
    });
    files.collect()
}

/// Refuses a backup from a ledger that may lack keeps, because it would replace a complete one. A partial export gets a warning.
fn check_ledger(ledger: &SiteLedger, request: &ExportRequest) -> Result<Option<String>, KeepError> {
    let (warning, refusal) = if ledger.is_lost() {
        (salvage::LOST_RECORDS_WARNING.to_owned(), LOST_LEDGER_ADVICE.to_owned())
    } else if let Some(finding) = ledger.unexpected() {
        (finding.to_string(), format!("{finding}, and export --kept needs --partial"))
    } else {
        return Ok(None);
    };
    if request.kept && !request.partial {
        return Err(KeepError::Conflict(refusal));
    }
    Ok(request.partial.then_some(warning))
}

/// Refuses too many files before any is read. A partial export instead takes the artifacts that fit.
fn check_size(request: &ExportRequest, artifacts: &[Artifact]) -> Result<(), KeepError> {
    let count: usize = artifacts.iter().map(|artifact| artifact.files.len()).sum();
    match artifacts.iter().max_by_key(|artifact| artifact.files.len()) {
        Some(largest) if count > MAX_BUNDLE_FILES && !request.partial => {
            Err(KeepError::Invalid(format!(
                "a bundle lists at most {MAX_BUNDLE_FILES} files, and {} alone has {}; export fewer artifacts at a time, or those that fit with --partial",
                largest.versioned_name(),
                largest.files.len()
            )))
        }
        _ => Ok(()),
    }
}

/// Whether the artifact is kept and complete, which makes it safe to export while a member is unreachable. An artifact that is not kept can
/// falsely look complete, because the unreachable member may store additional platforms, signatures or wheels.
fn is_kept_and_complete(artifact: &Artifact) -> bool {
    artifact.files.iter().any(|file| file.is_kept) && artifact.has_all_parts()
}

fn member_unreachable_error(
    MissingMember { id, name, reason }: &MissingMember,
    has_nothing: bool,
) -> KeepError {
    let alternative =
        if has_nothing { "" } else { ", or export what the others have with --partial" };
    KeepError::MemberUnreachable(format!(
        "member {id} ({name}) does not answer, and may have a part of the export: {reason}; try again when it is back{alternative}"
    ))
}

/// Whether enough of an artifact is stored for a partial export. A model or image needs its file list or manifests, or else the importing
/// site would consider it complete. A package needs no index page, because the importing site generates one.
fn can_export_partially(artifact: &Artifact) -> bool {
    let is_package = artifact.name.kind.family().is_package();
    let has_file = artifact.files.iter().any(|file| file.missing.is_none());
    artifact.has_all_parts() || has_file && (artifact.is_listed || is_package)
}

fn incomplete_error(status: &KeepStatus, artifact: &Artifact, kind: RecordKind) -> KeepError {
    let missing_file =
        artifact.files.iter().find_map(|file| Some((&file.name, file.incomplete_reason()?)));
    let missing_part = match (missing_file.filter(|_| artifact.is_listed), kind.family()) {
        (Some((name, reason)), _) => format!("{name}, which {}", reason.cause()),
        (None, Family::Hub) => "the list of its files".to_owned(),
        (None, Family::Image) => "a manifest".to_owned(),
        (None, Family::Package(_)) => "its index page".to_owned(),
    };
    let alternative = if can_export_partially(artifact) {
        ", or export what is stored with --partial"
    } else {
        ""
    };
    let name = artifact.versioned_name();
    let command =
        if artifact.route.settings.offline || artifact.is_own() { "import" } else { "warm" };
    let hint = if artifact.files.iter().any(|file| file.is_kept) {
        ""
    } else if status.versions().until_ms(artifact).is_some() {
        ". It is kept only by its path, so --kept leaves it out"
    } else {
        ". It is not kept, so --kept leaves it out"
    };
    KeepError::Conflict(format!("{name} lacks {missing_part}; {command} it{alternative}{hint}"))
}
