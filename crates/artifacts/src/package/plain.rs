//! Lists the responses that `warm` stores for a version of [plain files](PlainFiles).
use http::Method;
use http::header::CONTENT_LOCATION;
use straightway_mirrors::lock::describe_index;
use straightway_mirrors::{
    ArtifactName, FetchPlan, FetchStep, FreshnessClass, Origin, PlainFiles, ReadDocuments,
    SharedIndex, WantedVersion,
};

use crate::client::error::WarmError;
use crate::client::listing::{TargetLister, WantedResponse};
use crate::client::requests::ClientRequest;

/// Maximum number of documents on which the plan of one version may depend.
const MAX_DOCUMENTS: usize = 4;

/// Adds the files of the `wanted` version in one index to `lister`, with the shared indexes that no other target has added. Returns the
/// version's name at the mirror. `main_path` is the path of the kind's main mirror.
pub(super) async fn list(
    lister: &mut TargetLister<'_>,
    kind: &dyn PlainFiles,
    wanted: &WantedVersion<'_>,
    main_path: &str,
) -> Result<ArtifactName, WarmError> {
    let is_by_tag = wanted
        .name
        .kind
        .family()
        .recorded_tag()
        .is_some_and(|tag| wanted.name.version.as_deref() == Some(tag));
    let mut resolved_name = None;
    for file in plan(lister, kind, wanted).await?.files {
        let mut request = lister.build_get(format!("{}{}", wanted.index, file.path));
        let head = ClientRequest { method: Method::HEAD, ..request.clone() };
        let attempt = || lister.retries.open(lister.requests, &head);
        let mut alias = None;
        let resource = wanted.name.kind.classify(&file.path, "");
        let is_replaceable = resource.is_some_and(|it| it.class == FreshnessClass::Revalidate);
        let len = match lister.retries.run(attempt).await {
            Ok(response) if is_by_tag => {
                let location = response.header(CONTENT_LOCATION);
                let path = location.and_then(|link| lister.requests.resolve_link(&head.path, link));
                let reason =
                    "does not lead to a release; try again in a few minutes, or name its tag";
                alias = Some(request.clone());
                request.path = path.ok_or_else(|| WarmError::unusable(&head.path, reason))?;
                None
            }
            Ok(response) => response.len(),
            Err(error) if error.is_absent() && file.is_optional => continue,
            // A server may refuse `HEAD`, and allow `GET`.
            Err(WarmError::Refused { status, .. })
                if matches!(status.as_u16(), 400 | 405 | 501) && !is_by_tag =>
            {
                None
            }
            Err(error) => return Err(error),
        };
        if resolved_name.is_none() {
            let path = lister.indexes.path_in_mirror(&request.path, main_path);
            resolved_name = Some(path.and_then(|path| name_of(wanted, path)).ok_or_else(|| {
                let kind = wanted.name.kind.about().name;
                WarmError::unusable(
                    &request.path,
                    format!("is no package's file at a mirror of {kind}"),
                )
            })?);
        }
        let file = WantedResponse {
            alias,
            is_replaceable,
            allowed_hashes: file.hashes,
            ..WantedResponse::file(request, len)
        };
        lister.wanted_responses.push(file);
    }
    let Some(package) = wanted.locked else { return name_or_error(wanted, resolved_name) };
    let plan = lister.indexes;
    for SharedIndex { url, forms } in package.shared_indexes.iter() {
        let is_own_index = package.indexes.first() == Some(url);
        let folder =
            if is_own_index { Some(wanted.index) } else { plan.known_path(package.name.kind, url) };
        if folder.is_none() && plan.claim(url.clone()) {
            let url = describe_index(url);
            lister.warnings.push(format!(
                "is in a lock that also names {url}, for which the node has no mirror, so that index does not travel; add a route with that origin"
            ));
        }
        if let Some((folder, first_form)) = folder.zip(forms.first())
            && plan.claim(format!("{folder}{first_form}"))
        {
            store_shared_index(lister, folder, forms).await?;
        }
    }
    name_or_error(wanted, resolved_name)
}

async fn plan(
    lister: &mut TargetLister<'_>,
    kind: &dyn PlainFiles,
    wanted: &WantedVersion<'_>,
) -> Result<FetchPlan, WarmError> {
    let mut documents = ReadDocuments::new();
    for _ in 0..=MAX_DOCUMENTS {
        let step = kind.plan(wanted, &documents);
        match step.map_err(|error| WarmError::from_selection(wanted.index, error))? {
            FetchStep::Fetch(plan) => return Ok(plan),
            FetchStep::Read(path) => {
                let request = lister.build_get(format!("{}{path}", wanted.index));
                documents.insert(path, lister.fetch_document(request).await?.bytes);
                // Only the plan says what the version consists of.
                lister.wanted_responses.pop();
            }
        }
    }
    Err(WarmError::unusable(&wanted.name.to_string(), "is described by too many documents"))
}

/// The name of the version whose file is at `path` in the mirror.
fn name_of(wanted: &WantedVersion<'_>, path: &str) -> Option<ArtifactName> {
    let kind = wanted.name.kind;
    let subject = kind.subject(&kind.locate(path, None, Origin { host: "", path: "" }))?;
    let version = Some(subject.version?);
    Some(ArtifactName { kind, repository: subject.repository, version, is_beginning: false })
}

fn name_or_error(
    wanted: &WantedVersion<'_>,
    name: Option<ArtifactName>,
) -> Result<ArtifactName, WarmError> {
    name.ok_or_else(|| WarmError::NotInIndex(format!("{} is not in {}", wanted.name, wanted.index)))
}

/// Makes the node store the first of the `forms` below `folder` that its service has. The command itself reads none of it.
async fn store_shared_index(
    lister: &mut TargetLister<'_>,
    folder: &str,
    forms: &[String],
) -> Result<(), WarmError> {
    let TargetLister { requests, retries, .. } = *lister;
    for form in forms {
        let request = lister.build_get(format!("{folder}{form}"));
        let attempt = || async { retries.open(requests, &request).await?.read(|_| Ok(())).await };
        let receipt = match retries.run(attempt).await {
            Ok((receipt, _)) => receipt,
            Err(error) if error.is_absent() => continue,
            Err(error) => return Err(error),
        };
        // An offline node may have written the answer from its records.
        if !receipt.is_substitute {
            lister.wanted_responses.push(WantedResponse {
                is_file: false,
                is_only_for_records: true,
                receipts: vec![receipt.clone()],
                ..WantedResponse::file(request, Some(receipt.body_len))
            });
        }
        break;
    }
    Ok(())
}
