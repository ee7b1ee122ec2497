//! S3 ListObjects. A prefix such as `ORG/MODEL/` lists that model's files. A shorter prefix, such as `ORG/`, lists the cached models.
use std::cmp::Reverse;
use std::collections::BTreeSet;

use http::Method;
use straightway_artifacts::stored::Artifact;
use straightway_mirrors::ArtifactName;
use straightway_s3::{
    ErrorCode, ListEntry, ListRequest, ModelFolder, ObjectKey, Page, Pager, PrefixScope, S3Error,
};

use super::bucket::MirrorBucket;
use super::model::PinnedModel;
use super::model_list::{ModelLister, lock_inventory};
use super::refusal;
use crate::served::ProxyCacheOutcome;

/// Maximum number of files sampled to decide whether a cached model version is available to all clients, or is private to one hub account.
const MAX_SAMPLED_FILES: usize = 4;

/// A model version that has files in the cache.
struct StoredVersion {
    folder: ModelFolder,
    /// The model's folder without a revision, as in `ORG/MODEL/`.
    default_folder: ModelFolder,
    /// The paths of the version's largest cached files, used as samples for the access check. The version is listed only if one of them is
    /// available to all clients, which keeps private models hidden.
    sample_paths: Vec<String>,
}

pub(super) async fn list_page(
    bucket: &MirrorBucket<'_>,
    request: &ListRequest,
) -> Result<Page, S3Error> {
    bucket.check_visible()?;
    let mut page = match PrefixScope::of(request.prefix()) {
        PrefixScope::Inside(folder) => {
            page_from_folders(bucket, request, [folder.clone()].into(), Some(&folder)).await?
        }
        PrefixScope::Above(requested_model) => {
            page_across_models(bucket, request, requested_model.as_ref()).await?
        }
    };
    fill_missing_etags(bucket, &mut page).await;
    // Record a hit here, because listing the cached models may make no mirror request that would record an outcome.
    bucket.record_subrequest(ProxyCacheOutcome::Hit, None);
    Ok(page)
}

/// Lists one page for a prefix that can span several models, such as `ORG/`. First continues with the model in which the previous page
/// ended. Only if that does not fill the page does it search for other models, because the search scans all stored files. If the prefix
/// names one model exactly, as in `ORG/MODEL`, that model is passed as `requested_model`.
async fn page_across_models(
    bucket: &MirrorBucket<'_>,
    request: &ListRequest,
    requested_model: Option<&ModelFolder>,
) -> Result<Page, S3Error> {
    let mut unfinished_folder = None;
    if let Some(folder) = request.continued_folder()
        && let Ok(page) =
            page_from_folders(bucket, request, [folder.clone()].into(), requested_model).await
    {
        if page.is_truncated {
            return Ok(page);
        }
        unfinished_folder = (!page.entries.is_empty()).then_some(folder);
    }
    let mut folders = folders_below(bucket, request, requested_model.cloned()).await?;
    // Always include the partly listed model. If it was evicted since the previous page, the client would otherwise miss its remaining
    // files.
    folders.extend(unfinished_folder);
    page_from_folders(bucket, request, folders, requested_model).await
}

/// Lists one page of the files in the model `folders`. Skips forbidden or removed models. The exception is `requested_model`, the model
/// that the client explicitly requested, whose errors are returned.
async fn page_from_folders(
    bucket: &MirrorBucket<'_>,
    request: &ListRequest,
    folders: BTreeSet<ModelFolder>,
    requested_model: Option<&ModelFolder>,
) -> Result<Page, S3Error> {
    let mut pager = Pager::new(request, folders);
    while let Some(folder) = pager.next_folder() {
        let is_requested = requested_model == Some(&folder);
        match add_files(bucket, &folder, &mut pager, is_requested).await {
            Err(S3Error { code: ErrorCode::AccessDenied | ErrorCode::NoSuchKey, .. })
                if !is_requested => {}
            result => result?,
        }
    }
    Ok(pager.finish())
}

/// Adds the model's files to `pager`, skipping files that the client may not read. Adds nothing if the model does not exist. Fails if the
/// commit pinned for this client no longer exists.
async fn add_files(
    bucket: &MirrorBucket<'_>,
    folder: &ModelFolder,
    pager: &mut Pager<'_>,
    is_requested: bool,
) -> Result<(), S3Error> {
    let model = match PinnedModel::open(bucket, folder, None).await {
        Err(error) if is_surely_absent(&error) => return Ok(()),
        result => result?,
    };
    match Box::pin(ModelLister::add_files(bucket, &model, folder, pager, is_requested)).await {
        Ok(()) => model.renew_pin().await,
        Err(error) if is_surely_absent(&error) && !model.is_branch_or_tag() => Ok(()),
        Err(error) => Err(model.add_commit_context(error)),
    }
}

/// A model that has become private must not look empty, or `sync --delete` would remove the client's copy.
fn is_surely_absent(error: &S3Error) -> bool {
    error.code == ErrorCode::NoSuchKey && *error != refusal::unknown_or_private_model()
}

/// Fills in missing `ETag`s with `HEAD` requests, because the hub omits digests from a gated model's public listing. They stay empty if the
/// client may not read the files.
async fn fill_missing_etags(bucket: &MirrorBucket<'_>, page: &mut Page) {
    for (key, entry) in &mut page.entries {
        if let ListEntry::File(info) = entry
            && info.etag.is_empty()
            && let Some(key) = ObjectKey::parse(key)
        {
            let Ok(model) = PinnedModel::open(bucket, key.folder(), None).await else { return };
            let Ok(head) = model.head(&key).await else { return };
            info.etag = head.etag;
        }
    }
}

/// Returns the folders of the cached models that match the prefix and that the client may read. If the prefix names one model exactly, as
/// in `ORG/MODEL`, that model is passed as `requested_model`. It is included even if it is not cached.
async fn folders_below(
    bucket: &MirrorBucket<'_>,
    request: &ListRequest,
    requested_model: Option<ModelFolder>,
) -> Result<BTreeSet<ModelFolder>, S3Error> {
    let mut folders = BTreeSet::new();
    let mut failure = None;
    if let Some(folder) = requested_model {
        match PinnedModel::open(bucket, &folder, None).await {
            Ok(_) => {
                folders.insert(folder);
            }
            Err(error) if error.code == ErrorCode::NoSuchKey => {}
            Err(error) => failure = Some(error),
        }
    }
    // If a model's default version is listed, omit its other versions, or a loader would mix their files into one model. The loop visits
    // default versions first.
    for version in stored_versions(bucket, request.prefix()).await?.into_iter().rev() {
        if !folders.contains(&version.default_folder) && is_readable(bucket, &version).await {
            folders.insert(version.folder);
        }
    }
    // Report a wrong secret or a hub outage as an error instead of returning an empty list.
    if folders.is_empty() && bucket.login.bearer.is_err() {
        bucket.check_read_access(&request.encoded_prefix())?;
    }
    failure.filter(|_| folders.is_empty()).map_or(Ok(folders), Err)
}

/// Whether the client may list `version`. The check is needed because the cache also holds private models that other clients pulled with
/// their own hub credentials.
async fn is_readable(bucket: &MirrorBucket<'_>, version: &StoredVersion) -> bool {
    if bucket.check_folder(&version.folder).is_err() {
        return false;
    }
    for target in &version.sample_paths {
        let request =
            bucket.build_parts(Method::HEAD, target).and_then(|parts| bucket.build_request(parts));
        if let Ok(request) = request
            && bucket.proxy.is_stored_for_all(&request).await
        {
            return true;
        }
    }
    false
}

async fn stored_versions(
    bucket: &MirrorBucket<'_>,
    prefix: &str,
) -> Result<Vec<StoredVersion>, S3Error> {
    let permit = lock_inventory().await?;
    let repository = prefix.split('@').next().unwrap_or_default().to_owned();
    let name = ArtifactName { kind: bucket.preset, repository, version: None, is_beginning: true };
    let root = bucket.route.root();
    let prefix = prefix.to_owned();
    let listing = bucket.exchange.node().artifacts.finder.with_inventory(move |inventory| {
        let mut versions = Vec::new();
        inventory.for_each_artifact(&name, |artifact| {
            if artifact.route.root() == root {
                versions.extend(StoredVersion::from_artifact(artifact));
            }
        })?;
        drop(permit);
        versions.retain(|version| version.folder.as_str().starts_with(&prefix));
        Ok(versions)
    });
    Ok(listing.await.map_err(|error| refusal::unavailable(error.to_string()))?.0)
}

impl StoredVersion {
    /// Converts an inventory entry. Returns `None` if it has no cached files, or if its name cannot be expressed as an S3 key.
    fn from_artifact(mut artifact: Artifact) -> Option<Self> {
        artifact.files.retain(|file| file.stored_bytes > 0);
        artifact.files.sort_by_key(|file| Reverse(file.stored_bytes));
        // Take the name's original case from a file path, because the inventory lowercases names but not paths.
        let name = artifact.name.repository.as_str();
        let name_in_path = artifact.files.first()?.path.get(..name.len());
        let cased_name = name_in_path
            .filter(|name_in_path| name_in_path.eq_ignore_ascii_case(name))
            .unwrap_or(name);
        let revision = artifact
            .pointers
            .first()
            .or(artifact.revision.as_ref())
            .filter(|_| !artifact.is_default());
        Some(Self {
            folder: ModelFolder::new(cased_name, revision.map(String::as_str))?,
            default_folder: ModelFolder::new(cased_name, None)?,
            sample_paths: artifact
                .files
                .into_iter()
                .take(MAX_SAMPLED_FILES)
                .map(|file| file.path)
                .collect(),
        })
    }
}
