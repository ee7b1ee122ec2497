//! Picks the file by which `explain` describes an artifact: a lost or missing file if there is one, and otherwise the largest.
use straightway_artifacts::stored::{Artifact, ArtifactFile, MissingReason};
use straightway_mirrors::ArtifactName;

use crate::artifacts::lookup::no_match_error;
use crate::artifacts::row::KeptState;
use crate::http::problem::Problem;
use crate::shown::count_with_noun;
use crate::state::NodeState;

/// The result of looking up an artifact name for `explain`: the artifact's state, and one of its files to explain.
pub(super) struct ArtifactDiagnosis {
    /// The path or URL of the file to explain.
    pub(super) target: String,
    pub(super) summary: String,
    pub(super) advice: Option<String>,
}

pub(super) async fn examine(
    node: &NodeState,
    name: &ArtifactName,
) -> Result<ArtifactDiagnosis, Problem> {
    let (mut artifacts, _) = node.artifacts.finder.find(name).await?;
    let artifact = artifacts.pop().ok_or_else(|| no_match_error(name))?;
    let file = artifact.files.iter().max_by_key(|file| {
        (
            file.missing == Some(MissingReason::Lost),
            file.incomplete_reason().is_some(),
            file.missing.is_none(),
            file.len,
        )
    });
    let settings = &artifact.route.settings;
    let host = settings
        .host
        .as_ref()
        .map(|host| format!("http://{}", host.to_string().replace('*', "any")));
    let path =
        file.map(ArtifactFile::link).or(artifact.documents.first().map(|document| &*document.path));
    let target = format!(
        "{}{}{}",
        host.unwrap_or_default(),
        settings.path,
        path.ok_or_else(|| no_match_error(name))?
    );
    let example = file.map_or_default(|file| format!(" For {}:", file.name));
    let remedy =
        KeptState::from_artifact(&artifact).remedy(name, &artifact.versioned_name().to_string());
    let advice = (!artifact.is_complete() && artifact.fault.is_none())
        .then(|| format!("To complete it, {remedy}"));
    Ok(ArtifactDiagnosis {
        target,
        summary: format!("{} {}.{example}", artifact.versioned_name(), state_of(&artifact)),
        advice,
    })
}

fn state_of(artifact: &Artifact) -> String {
    if let Some(fault) = &artifact.fault {
        return format!("is kept, but {fault}");
    }
    let reasons = [
        MissingReason::Lost,
        MissingReason::Evicted,
        MissingReason::TooLarge,
        MissingReason::NeverFetched,
    ];
    let causes = reasons.into_iter().filter_map(|reason| {
        let count = artifact.files.iter().filter(|file| file.missing == Some(reason)).count();
        let cause = if count == 1 {
            reason.cause().to_owned()
        } else {
            reason.cause().replace("was", "were").replace("is ", "are ")
        };
        (count > 0).then(|| format!("{} {cause}", count_with_noun(count, "file")))
    });
    let unlisted_cause =
        (!artifact.is_listed).then(|| "the list of its files is not stored".to_owned());
    let lost_list_cause =
        artifact.has_lost_lists.then(|| "a list that leads to its files is lost".to_owned());
    let digest_url_cause =
        artifact.lacks_digest_url.then(|| "the URL with its digest is not stored".to_owned());
    let causes: Vec<_> =
        causes.chain(lost_list_cause.or(unlisted_cause).or(digest_url_cause)).collect();
    if causes.is_empty() {
        "is complete".to_owned()
    } else {
        format!("is not complete: {}", causes.join(", "))
    }
}
