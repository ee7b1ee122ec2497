//! Chooses the stored artifacts that an export takes.
use std::collections::BTreeSet;

use http::StatusCode;
use serde::{Deserialize, Serialize};
use straightway_artifacts::inventory::Artifact;
use straightway_artifacts::lock::LockedPackage;
use straightway_mirrors::ArtifactName;
use straightway_mirrors::bundle::EarlierFile;
use straightway_mirrors::record::RecordKind;

use super::locked;
use super::lookup::{find, nothing_matches, required_name};
use super::row::cause_of;
use crate::http::problem::Problem;
use crate::objects::MissingMember;
use crate::state::NodeState;

/// In the answer of `/api/export`: the number of artifacts in the bundle.
pub(crate) const EXPORTED: &str = "straightway-artifacts";
/// Likewise, the number of those that a partial export has left out.
pub(crate) const LEFT_OUT: &str = "straightway-left-out";
/// One line for each of the first of them, with its percent-encoded name.
pub(crate) const LEFT_OUT_NAME: &str = "straightway-left-out-name";
/// Likewise, the number of members without whose answers a partial export was made.
pub(crate) const MISSING_MEMBERS: &str = "straightway-missing-members";
/// Most files of an export, as in a bundle.
const MAX_FILES: usize = 200_000;

/// The body of `POST /api/export`.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ExportRequest {
    /// Whole names, or their beginnings.
    pub(crate) names: Vec<String>,
    /// The packages of lock files.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) locked: Vec<LockedPackage>,
    /// Whether incomplete artifacts are exported as far as they are stored, and whether members may be missing.
    #[serde(default)]
    pub(crate) partial: bool,
    /// The host by which clients reach the node, for routes that have one.
    #[serde(default)]
    pub(crate) host: Option<String>,
    /// The files that the other site has already. It is not sent if empty, because earlier nodes refuse the field.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) since: BTreeSet<EarlierFile>,
}

/// What an export takes, and what it goes without.
#[derive(Default)]
pub(crate) struct ExportChoice {
    pub(crate) sources: Vec<Artifact>,
    /// The names of the artifacts and signatures of which too little is stored.
    pub(crate) left_out: Vec<String>,
    /// The ids of the members that have not answered.
    pub(crate) missing_members: BTreeSet<u64>,
}

/// The artifacts of a request.
pub(crate) async fn choose(
    node: &NodeState,
    request: &ExportRequest,
) -> Result<ExportChoice, Problem> {
    if request.names.is_empty() && request.locked.is_empty() {
        return Err(Problem::new(StatusCode::BAD_REQUEST, "names is empty; give at least one"));
    }
    let (mut choice, mut files, mut first_refusal) = (ExportChoice::default(), 0, None);
    for typed in &request.names {
        let name = required_name(node, typed, true)?;
        let kind = RecordKind::of(name.kind.about().name).ok_or_else(|| {
            let detail = "only huggingface:, docker:, ollama:, pypi: and npm: can be exported";
            Problem::new(StatusCode::BAD_REQUEST, detail)
        })?;
        let (found, missing) = selected(node, typed, &name).await?;
        let has_nothing = !found.iter().any(can_travel);
        // Whole versions may lie on such a member, so what is found can look complete.
        if let Some(member) = missing.first().filter(|_| has_nothing || !request.partial) {
            return Err(unanswered(member, has_nothing));
        }
        if found.is_empty() {
            return Err(nothing_matches(&name));
        }
        choice.missing_members.extend(missing.iter().map(|member| member.id));
        let incomplete = found.iter().find(|artifact| !artifact.is_complete());
        match incomplete.map(|artifact| refusal(artifact, kind)) {
            Some(refusal) if !request.partial => return Err(refusal),
            refusal => first_refusal = first_refusal.or(refusal),
        }
        for artifact in found {
            if can_travel(&artifact) {
                files += 1 + artifact.files.len();
                for own in artifact.attachments.iter().filter(|own| !own.is_complete) {
                    let version = Some(own.tag.as_ref().unwrap_or(&own.digest).clone());
                    choice
                        .left_out
                        .push(ArtifactName { version, ..artifact.name.clone() }.to_string());
                }
                choice.sources.push(artifact);
            } else {
                choice.left_out.push(artifact.versioned_name().to_string());
            }
        }
        if files > MAX_FILES {
            let detail = "a bundle has at most 200,000 files; export fewer artifacts at a time";
            return Err(Problem::new(StatusCode::BAD_REQUEST, detail));
        }
    }
    choose_locked(node, request, &mut choice).await?;
    first_refusal.filter(|_| choice.sources.is_empty()).map_or(Ok(choice), Err)
}

/// Looks at the keys once for each kind, because a lock may have thousands of packages.
async fn choose_locked(
    node: &NodeState,
    request: &ExportRequest,
    choice: &mut ExportChoice,
) -> Result<(), Problem> {
    let mut stored = Vec::new();
    for kind in ["pypi", "npm"] {
        if request.locked.iter().any(|own| own.name.kind.about().name == kind) {
            let (found, missing) =
                find(node, &required_name(node, &format!("{kind}:"), true)?).await?;
            if let Some(member) = missing.first().filter(|_| !request.partial) {
                return Err(unanswered(member, false));
            }
            choice.missing_members.extend(missing.iter().map(|member| member.id));
            stored.extend(found);
        }
    }
    let (mut found, lacking) = locked::select(&request.locked, &stored);
    // A name takes all files of a version.
    let key = |own: &Artifact| (own.route.name().to_string(), own.versioned_name().to_string());
    let named: BTreeSet<_> = choice.sources.iter().map(key).collect();
    found.retain(|own| !named.contains(&key(own)));
    choice.sources.extend(found);
    if !lacking.is_empty() && (!request.partial || choice.sources.is_empty()) {
        return Err(locked::refusal(&lacking));
    }
    choice.left_out.extend(lacking.iter().map(|(own, _)| own.name.to_string()));
    Ok(())
}

/// A text is only read as a beginning if no repository has that name, so `org/model` does not bring `org/model-large` along.
async fn selected(
    node: &NodeState,
    typed: &str,
    beginning: &ArtifactName,
) -> Result<(Vec<Artifact>, Vec<MissingMember>), Problem> {
    let whole = typed.parse::<ArtifactName>().ok().filter(|_| !typed.ends_with(['/', '-']));
    let (mut found, mut missing) = match &whole {
        Some(name) => find(node, name).await?,
        None => Default::default(),
    };
    if beginning.version.is_none() && found.iter().any(Artifact::is_default) {
        found.retain(Artifact::is_default);
    }
    if found.is_empty() && beginning.is_beginning {
        let (others, also_missing) = find(node, beginning).await?;
        found = others;
        missing.extend(also_missing);
    }
    Ok((found, missing))
}

fn unanswered(MissingMember { id, name, reason }: &MissingMember, has_nothing: bool) -> Problem {
    let or = if has_nothing { "" } else { ", or export what the others have with --partial" };
    Problem::busy(format!(
        "member {id} ({name}) does not answer, and may have a part of the export: {reason}; try again when it is back{or}"
    ))
}

/// Without its list or its manifests, the other site would take a part for the whole. The page of a package is made anew there.
fn can_travel(artifact: &Artifact) -> bool {
    let is_package = artifact.name.kind.has_index_pages();
    let has_file = artifact.files.iter().any(|file| file.missing.is_none());
    artifact.is_complete() || has_file && (artifact.is_listed || is_package)
}

fn refusal(artifact: &Artifact, kind: RecordKind) -> Problem {
    let missing = artifact.files.iter().find_map(|file| Some((&file.name, file.fault()?)));
    let lacks = match (missing.filter(|_| artifact.is_listed), kind) {
        (Some((name, why)), _) => format!("{name}, which {}", cause_of(why)),
        (None, RecordKind::HuggingFace) => "the list of its files".to_owned(),
        (None, RecordKind::Docker) => "a manifest".to_owned(),
        (None, _) => "its index page".to_owned(),
    };
    let or = if can_travel(artifact) { ", or export what is stored with --partial" } else { "" };
    let name = artifact.versioned_name();
    let fetch =
        if artifact.route.settings.offline || artifact.is_own_model() { "import" } else { "warm" };
    Problem::new(StatusCode::CONFLICT, format!("{name} lacks {lacks}; {fetch} it{or}"))
}
