//! Selects the stored artifacts for an export.
mod kept;
mod needed;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};
use straightway_mirrors::ArtifactName;
use straightway_mirrors::bundle::EarlierFile;
use straightway_mirrors::record::{ArtifactShape, RecordKind};
use straightway_proxy::Proxy;
use straightway_proxy::transfer::BundleOperator;

use super::locked;
use super::names::no_match_text;
use crate::bundle::{self, ArtifactReader, BundleExport};
use crate::error::KeepError;
use crate::inventory::{Artifact, MissingMember};
use crate::lock::LockedPackage;
use crate::service::Artifacts;

/// Maximum number of files in an export, which matches the limit of the bundle format.
const MAX_FILES: usize = 200_000;
const KEEP_ADVICE: &str = "warm or import with --keep first, or export names without --kept";

/// The body of `POST /api/export`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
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
    /// exported even while a member that may store parts of them is unreachable.
    #[serde(default)]
    pub partial: bool,
    /// Whether to also export the repositories that the selected models depend on. Omitted from the JSON if false, because older nodes
    /// reject the field.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub with_needed: bool,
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
    /// The bundle.
    pub bundle: BundleExport,
    /// The names of the artifacts and signatures that were omitted because they are too incomplete.
    pub left_out: Vec<String>,
    /// The ids of the members that have not answered.
    pub missing_members: BTreeSet<u64>,
    /// Warnings about content that the importing site may need but the bundle lacks.
    pub warnings: Vec<String>,
}

/// The artifacts selected for an export, and the names of the artifacts left out.
#[derive(Default)]
struct ExportChoice {
    sources: Vec<Artifact>,
    left_out: Vec<String>,
    missing_members: BTreeSet<u64>,
    warnings: Vec<String>,
}

impl Artifacts {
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
            let mut choice = choose(self, &request).await?;
            let reader = ArtifactReader::new(proxy, operator);
            let needs =
                Box::pin(needed::follow_dependencies(self, &reader, &request, &mut choice)).await?;
            let ExportChoice { mut sources, left_out, missing_members, warnings } = choice;
            kept::add_locks(&self.ledger.read(), &mut sources);
            // The digests of earlier bundles let the importing site skip versions that it has removed. Omit them when exporting only models
            // by name: the site skips a branch's old commits anyway, and must not skip the other requested models.
            let names_bundles =
                request.kept || sources.iter().any(|artifact| !artifact.name.kind.is_hub());
            let since = force_requested_content(request.since, &request.locked, names_bundles);
            let sources = self.with_aliases(sources).await;
            let bundle = bundle::prepare(proxy, operator, sources, since).await?;
            let gaps = locked::verify(&request.locked, &left_out, bundle.records())?;
            let warnings = [warnings, needs, gaps].concat();
            Ok(PreparedExport { bundle, left_out, missing_members, warnings })
        })
    }
}

/// Makes the importing site accept explicitly requested content, even if that site removed the content earlier.
///
/// `since` lists the files that earlier bundles delivered, each with the digests of its lock files and its bundle. The importing site uses
/// these digests to skip content that it has removed. To prevent that, this function strips the digests of the lock files in `locked`. If
/// `names_bundles` is `false`, it also strips all bundle digests.
fn force_requested_content(
    since: BTreeSet<EarlierFile>,
    locked: &[LockedPackage],
    names_bundles: bool,
) -> BTreeSet<EarlierFile> {
    let named: BTreeSet<_> = locked.iter().map(|package| &package.lock).collect();
    let files = since.into_iter().map(|mut file| {
        file.locks.retain(|lock| !named.contains(lock));
        if !names_bundles {
            file.bundle = None;
        }
        file
    });
    files.collect()
}

/// Selects the stored artifacts that `request` asks for.
async fn choose(artifacts: &Artifacts, request: &ExportRequest) -> Result<ExportChoice, KeepError> {
    let is_for_all = request.names.is_empty() && request.locked.is_empty();
    if is_for_all && !request.kept {
        return Err(KeepError::Invalid(
            "names is empty; give at least one, or set kept".to_owned(),
        ));
    }
    let mut choice = ExportChoice::default();
    let mut first_refusal = None;
    let mut names = Vec::new();
    for typed in &request.names {
        names.push((typed.clone(), artifacts.required_name(typed, true)?));
    }
    if is_for_all {
        let ledger = artifacts.keeps.ledger.read();
        choice.warnings.extend(kept::unexportable_warning(&ledger));
        // Include the mirror kinds that have no route, so that their kept versions are not left out silently.
        let kinds =
            RecordKind::ALL.iter().filter_map(|kind| straightway_mirrors::named(kind.name()));
        names.extend(kinds.map(ArtifactName::all).map(|name| (name.to_string(), name)));
    }
    for (typed, name) in names {
        let kind = RecordKind::of(name.kind.about().name).ok_or_else(|| {
            let detail = "only huggingface:, docker:, ollama:, pypi: and npm: can be exported";
            KeepError::Invalid(detail.to_owned())
        })?;
        let (found, missing) = if request.kept {
            choose_kept(artifacts, request, (&typed, &name), &mut choice).await?
        } else {
            artifacts.select(&typed, Artifact::is_default).await?
        };
        if request.kept && found.is_empty() {
            continue;
        }
        let has_nothing = !found.iter().any(can_export_partially);
        let is_doubtful =
            has_nothing || !request.partial && !found.iter().all(is_kept_and_complete);
        if let Some(member) = missing.first().filter(|_| is_doubtful) {
            return Err(member_away_error(member, has_nothing));
        }
        if found.is_empty() {
            return Err(KeepError::NotFound(no_match_text(&name)));
        }
        choice.missing_members.extend(missing.iter().map(|member| member.id));
        let incomplete = found.iter().find(|artifact| !artifact.has_all_parts());
        match incomplete.map(|artifact| incomplete_error(artifact, kind)) {
            Some(refusal) if !request.partial => return Err(refusal),
            refusal => first_refusal = first_refusal.or(refusal),
        }
        for artifact in found {
            if can_export_partially(&artifact) {
                for attachment in
                    artifact.attachments.iter().filter(|attachment| !attachment.is_complete)
                {
                    let version =
                        Some(attachment.tag.as_ref().unwrap_or(&attachment.digest).clone());
                    choice
                        .left_out
                        .push(ArtifactName { version, ..artifact.name.clone() }.to_string());
                }
                choice.sources.push(artifact);
            } else {
                choice.left_out.push(artifact.versioned_name().to_string());
            }
        }
        check_size(&choice.sources)?;
    }
    choose_locked(artifacts, request, &mut choice).await?;
    if choice.sources.is_empty() {
        return Err(first_refusal.unwrap_or_else(|| {
            KeepError::NotFound(format!("there is no kept artifact to export; {KEEP_ADVICE}"))
        }));
    }
    Ok(choice)
}

/// Selects the kept versions that match `name`, which was parsed from the user's input `typed`. Fails if nothing matches, unless the name
/// selects a whole mirror kind such as `npm:`.
async fn choose_kept(
    artifacts: &Artifacts,
    request: &ExportRequest,
    (typed, name): (&str, &ArtifactName),
    choice: &mut ExportChoice,
) -> Result<(Vec<Artifact>, Vec<MissingMember>), KeepError> {
    let (selection, missing) = kept::select(artifacts, typed, name).await?;
    if let Some(absent) = selection.absent.first().filter(|_| !request.partial) {
        return Err(KeepError::Conflict(format!(
            "{absent} is kept, but no mirror has its files; restore its route, warm or import it, or export the others with --partial"
        )));
    }
    if selection.found.is_empty() && selection.absent.is_empty() && !request.names.is_empty() {
        let text = format!("nothing that is kept matches {name}");
        if !typed.ends_with(':') {
            return Err(KeepError::NotFound(format!("{text}; {KEEP_ADVICE}")));
        }
        choice.warnings.push(text);
    }
    choice.left_out.extend(selection.absent);
    choice.warnings.extend(selection.warnings);
    Ok((selection.found, missing))
}

fn check_size(sources: &[Artifact]) -> Result<(), KeepError> {
    if sources.iter().map(|artifact| 1 + artifact.files.len()).sum::<usize>() > MAX_FILES {
        let detail = "a bundle has at most 200,000 files; export fewer artifacts at a time";
        return Err(KeepError::Invalid(detail.to_owned()));
    }
    Ok(())
}

/// Selects the packages of the request's lock files. Scans the cache keys only once per package kind, because a lock file may list
/// thousands of packages.
async fn choose_locked(
    artifacts: &Artifacts,
    request: &ExportRequest,
    choice: &mut ExportChoice,
) -> Result<(), KeepError> {
    let mut stored = Vec::new();
    let mut missing_members = Vec::new();
    for kind in RecordKind::ALL {
        if kind.shape() != ArtifactShape::Package {
            continue;
        }
        let kind = kind.name();
        if request.locked.iter().any(|package| package.name.kind.about().name == kind) {
            let all = artifacts.required_name(&format!("{kind}:"), true)?;
            let (mut found, missing) = artifacts.find(&all).await?;
            if request.kept {
                found =
                    kept::select_from_stored(&artifacts.keeps.ledger.read(), &all, &found).found;
            }
            missing_members.extend(missing);
            stored.extend(found);
        }
    }
    let (found, lacking) = locked::select(&request.locked, &stored);
    let is_doubtful = !lacking.is_empty() || !found.iter().all(is_kept_and_complete);
    if let Some(member) = missing_members.first().filter(|_| is_doubtful && !request.partial) {
        return Err(member_away_error(member, false));
    }
    choice.missing_members.extend(missing_members.iter().map(|member| member.id));
    // If a version was also selected by name, all its files are already included. Only add its lock files.
    let key = |artifact: &Artifact| {
        (artifact.route.name().to_string(), artifact.versioned_name().to_string())
    };
    let named: BTreeMap<_, usize> = choice.sources.iter().map(key).zip(0..).collect();
    for artifact in found {
        match named.get(&key(&artifact)) {
            Some(at) => choice.sources[*at].locks.extend(artifact.locks),
            None => choice.sources.push(artifact),
        }
    }
    if !lacking.is_empty() && (!request.partial || choice.sources.is_empty()) {
        return Err(locked::missing_packages_error(&lacking, request.kept));
    }
    choice.left_out.extend(lacking.iter().map(|(package, _)| package.name.to_string()));
    Ok(())
}

/// Whether the artifact is kept and complete, which makes it safe to export while a member is unreachable. An artifact that is not kept can
/// falsely look complete, because the unreachable member may store additional platforms, signatures or wheels.
fn is_kept_and_complete(artifact: &Artifact) -> bool {
    artifact.files.iter().any(|file| file.is_kept) && artifact.has_all_parts()
}

fn member_away_error(
    MissingMember { id, name, reason }: &MissingMember,
    has_nothing: bool,
) -> KeepError {
    let or = if has_nothing { "" } else { ", or export what the others have with --partial" };
    KeepError::MemberAway(format!(
        "member {id} ({name}) does not answer, and may have a part of the export: {reason}; try again when it is back{or}"
    ))
}

/// Whether enough of an artifact is stored for a partial export. A model or image needs its file list or manifests, or else the importing
/// site would consider it complete. A package needs no index page, because the importing site generates one.
fn can_export_partially(artifact: &Artifact) -> bool {
    let is_package = artifact.name.kind.has_index_pages();
    let has_file = artifact.files.iter().any(|file| file.missing.is_none());
    artifact.has_all_parts() || has_file && (artifact.is_listed || is_package)
}

fn incomplete_error(artifact: &Artifact, kind: RecordKind) -> KeepError {
    let missing = artifact.files.iter().find_map(|file| Some((&file.name, file.fault()?)));
    let lacks = match (missing.filter(|_| artifact.is_listed), kind.shape()) {
        (Some((name, why)), _) => format!("{name}, which {}", why.cause()),
        (None, ArtifactShape::Model) => "the list of its files".to_owned(),
        (None, ArtifactShape::Image) => "a manifest".to_owned(),
        (None, ArtifactShape::Package) => "its index page".to_owned(),
    };
    let or = if can_export_partially(artifact) {
        ", or export what is stored with --partial"
    } else {
        ""
    };
    let name = artifact.versioned_name();
    let fetch =
        if artifact.route.settings.offline || artifact.is_own_model() { "import" } else { "warm" };
    let is_kept = artifact.files.iter().any(|file| file.is_kept);
    let hint = if is_kept { "" } else { ". It is not kept, so --kept leaves it out" };
    KeepError::Conflict(format!("{name} lacks {lacks}; {fetch} it{or}{hint}"))
}
