//! Searches the indexes or registries of a package for its version.
use serde::de::IgnoredAny;
use straightway_mirrors::lock::{LockHash, LockedPackage};
use straightway_mirrors::{
    ArtifactName, DocumentNeed, FurtherDocument, SelectError, SelectedFile, Selection,
    WantedVersion,
};

use super::plain;
use crate::client::error::WarmError;
use crate::client::listing::{TargetLister, WantedResponse};
use crate::client::requests::ClientRequest;
use crate::client::target::encode_request_target;
use crate::lock::default_index;

/// Adds the files of a package to `lister`, from the first index that has the version. Returns its name at the mirror.
pub(crate) async fn list(
    lister: &mut TargetLister<'_>,
    name: &ArtifactName,
    locked_package: Option<&LockedPackage>,
) -> Result<ArtifactName, WarmError> {
    let mirror_path = lister.mirror_path;
    let plan = lister.indexes;
    let choice = plan.choose(name.kind, mirror_path, locked_package);
    let has_hashes = locked_package.is_some_and(LockedPackage::has_hashes);
    let mut failures = Vec::new();
    for (position, candidate) in choice.candidates.iter().enumerate() {
        let index = &candidate.path;
        // For any index but the default, allow links to every path on the node, because only the node knows that mirror's root. This is
        // safe because the links are fetched without credentials.
        let is_default = *index == default_index(name.kind, mirror_path);
        lister.mirror_path = if is_default { mirror_path } else { "/" };
        lister.wanted_responses.clear();
        let wanted = WantedVersion { name, locked: locked_package, index };
        let result = match name.kind.family().plain_files() {
            Some(kind) => Box::pin(plain::list(lister, kind, &wanted, mirror_path)).await,
            None => list_in(lister, &wanted)
                .await
                .map(|version| ArtifactName { version: Some(version), ..name.clone() }),
        };
        // Try the next index only if the package is absent, or if the lock file's hashes will verify it. After any other failure, the next
        // index could supply an attacker's package of the same name.
        let priority = match &result {
            Err(WarmError::Refused { status, .. }) if matches!(status.as_u16(), 403 | 404) => {
                Some(0)
            }
            Err(WarmError::NotInIndex(_)) => Some(1),
            Err(WarmError::Unusable { .. }) if has_hashes => Some(2),
            _ => None,
        };
        let is_last = priority.is_none() || position + 1 == choice.candidates.len();
        if let Some(package) = locked_package.filter(|_| is_last) {
            plan.note_use(package, candidate);
        }
        match (priority, result) {
            (Some(priority), Err(error)) => failures.push((priority, error)),
            (_, result) => return result,
        }
    }
    let refusal = choice.ends_at.map(|url| plan.refusal(url, name, 1, mirror_path));
    let failure = failures.into_iter().max_by_key(|(priority, _)| *priority);
    Err(refusal.or(failure.map(|(_, error)| error)).unwrap_or_else(|| {
        WarmError::unusable(&name.to_string(), "has no index; name one with --index")
    }))
}

/// Reproduces the requests with which clients install the `wanted` version from one index. Returns the resolved version.
async fn list_in(
    lister: &mut TargetLister<'_>,
    wanted: &WantedVersion<'_>,
) -> Result<String, WarmError> {
    let name = wanted.name;
    let kind = name.kind.family().package();
    let page = kind.and_then(|kind| kind.page_of(&encode_request_target(&name.repository)));
    let Some((kind, page)) = kind.zip(page) else {
        return Err(WarmError::unusable(&name.to_string(), "cannot be warmed"));
    };
    let request = lister.build_get(format!("{}{}", wanted.index, page.path));
    let document = lister
        .fetch_document(ClientRequest { accept: Some(page.resource.accept), ..request.clone() })
        .await?;
    let table = kind.index_reader(&page.path).and_then(|reader| reader.read(&document.bytes));
    let table = table.ok_or_else(|| {
        WarmError::unusable(&document.path, "lists more files than the node can read")
    })?;
    let Selection { version, mut files, mut documents } =
        kind.select(wanted, &table).map_err(|error| {
            match (&error, document.json::<IgnoredAny>()) {
                (SelectError::NotJson, Err(json_error)) => json_error,
                _ => WarmError::from_selection(&document.path, error),
            }
        })?;
    if kind.builds().is_some() {
        files = lister.options.selection.choose(&name.to_string(), files, |file| &file.name)?;
        let names: Vec<_> = files.iter().map(|file| &*file.name).collect();
        lister.wheel_gap = wanted.locked.and_then(|package| package.find_wheel_gap(&names));
    }
    if files.iter().any(|file| file.link.contains('?')) {
        documents.retain(|document| document.need != DocumentNeed::IfOffered);
    }
    let mut responses = Vec::new();
    for SelectedFile { link, metadata_link, size, allowed_digests, .. } in files {
        let file_at = |link: &str, size| {
            Ok::<_, WarmError>(WantedResponse::file(
                lister.build_get(lister.resolve_link(&document, link)?),
                size,
            ))
        };
        if let Some(link) = metadata_link {
            responses.push(WantedResponse { is_file: false, ..file_at(&link, Some(0))? });
        }
        let allowed_hashes = allowed_digests.into_iter().map(LockHash::Digest).collect();
        responses.push(WantedResponse { allowed_hashes, ..file_at(&link, size)? });
    }
    for FurtherDocument { accept, need } in documents {
        fetch_further(lister, ClientRequest { accept, ..request.clone() }, need).await?;
    }
    lister.wanted_responses.extend(responses);
    Ok(version)
}

async fn fetch_further(
    lister: &mut TargetLister<'_>,
    request: ClientRequest,
    need: DocumentNeed,
) -> Result<(), WarmError> {
    match need {
        DocumentNeed::IfOffered => match lister.fetch_document(request).await {
            Err(error) if !error.is_client_error() => Err(error),
            _ => Ok(()),
        },
        DocumentNeed::IfAvailable => lister.fetch_optional::<IgnoredAny>(request).await.map(drop),
        DocumentNeed::ForAnyHost => lister
            .fetch_document(ClientRequest { is_for_any_host: true, ..request })
            .await
            .map(drop),
    }
}
