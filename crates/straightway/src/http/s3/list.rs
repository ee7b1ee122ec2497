//! ListObjects. A prefix inside a model lists the files of its commit, and one above lists the stored models.
use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::Duration;

use http::Method;
use straightway_artifacts::inventory::Artifact;
use straightway_mirrors::{ArtifactName, ListedFile};
use straightway_s3::{
    ErrorCode, FileInfo, ListEntry, ListRequest, ModelFolder, ObjectKey, Page, Pager, PrefixScope,
    S3Error, object_tag,
};
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::bucket::MirrorBucket;
use super::model::PinnedModel;
use super::refusal;
use crate::served::Served;

/// Most files of a version that are tried as a proof that it is stored for all clients.
const MAX_PROOFS: usize = 4;
const TURN_TIMEOUT: Duration = Duration::from_secs(10);
/// Clients read the inventory one at a time, so that the operator's commands do not queue behind all of them.
static INVENTORY_TURN: Semaphore = Semaphore::const_new(1);

/// A version in the inventory.
struct StoredVersion {
    folder: ModelFolder,
    /// The folder of the version's model without a revision.
    default_folder: ModelFolder,
    /// The targets of the version's largest stored files. If one is stored for all clients, the version may be listed.
    proofs: Vec<String>,
}

pub(super) async fn page(
    bucket: &MirrorBucket<'_>,
    request: &ListRequest,
) -> Result<Page, S3Error> {
    bucket.check_visible()?;
    let mut page = match PrefixScope::of(request.prefix()) {
        PrefixScope::Inside(folder) => {
            page_of(bucket, request, [folder.clone()].into(), Some(&folder)).await?
        }
        PrefixScope::Above(named) => page_above(bucket, request, named.as_ref()).await?,
    };
    add_hidden_tags(bucket, &mut page).await;
    // A list of the stored models may need no document.
    bucket.note_step(Served::Hit, None);
    Ok(page)
}

/// Lists a page for a prefix that lies above the models' folders. Reading the inventory takes time for each stored file. A page that lies
/// within one model does without it.
async fn page_above(
    bucket: &MirrorBucket<'_>,
    request: &ListRequest,
    named: Option<&ModelFolder>,
) -> Result<Page, S3Error> {
    let mut unfinished = None;
    if let Some(folder) = request.continued_folder()
        && let Ok(page) = page_of(bucket, request, [folder.clone()].into(), named).await
    {
        if page.is_truncated {
            return Ok(page);
        }
        unfinished = (!page.entries.is_empty()).then_some(folder);
    }
    let mut folders = folders_below(bucket, request, named.cloned()).await?;
    // It may have been evicted since its first page, and would then seem to have fewer files.
    folders.extend(unfinished);
    page_of(bucket, request, folders, named).await
}

/// Lists a page of the files in `folders`. Leaves out the models that are forbidden or removed, except for the one that the prefix names.
async fn page_of(
    bucket: &MirrorBucket<'_>,
    request: &ListRequest,
    folders: BTreeSet<ModelFolder>,
    named: Option<&ModelFolder>,
) -> Result<Page, S3Error> {
    let mut pager = Pager::new(request, folders);
    while let Some(folder) = pager.next_folder() {
        match add_files(bucket, &folder, &mut pager).await {
            Err(S3Error { code: ErrorCode::AccessDenied | ErrorCode::NoSuchKey, .. })
                if named != Some(&folder) => {}
            added => added?,
        }
    }
    Ok(pager.finish())
}

/// Adds the files of a model that the client may read to `pager`. A model that does not exist has no files. It is an error if the reader's
/// pinned commit has gone.
async fn add_files(
    bucket: &MirrorBucket<'_>,
    folder: &ModelFolder,
    pager: &mut Pager<'_>,
) -> Result<(), S3Error> {
    let model = match PinnedModel::open(bucket, folder, None).await {
        Err(error) if error.code == ErrorCode::NoSuchKey => return Ok(()),
        opened => opened?,
    };
    let has_private_paths = bucket.exchange.node().tokens.guard_reads();
    let modified_seconds = i64::from(model.commit.date_seconds);
    let mut list = model.files();
    loop {
        let files = match list
            .next_page(|lowest, highest| pager.wants(folder, lowest, highest))
            .await
        {
            Ok(Some(files)) => files,
            Ok(None) => return model.confirm().await,
            Err(error) if error.code == ErrorCode::NoSuchKey && !model.may_move() => return Ok(()),
            Err(error) => return Err(model.explained(error)),
        };
        for ListedFile { path, len, digest } in files {
            if pager.wants(folder, &path, &path)
                && (!has_private_paths || bucket.check_reader(&folder.hub_path(&path)).is_ok())
            {
                let etag = digest.map(|digest| object_tag(&digest.hex())).unwrap_or_default();
                pager.add_file(folder, &path, FileInfo { size_bytes: len, etag, modified_seconds });
            }
        }
    }
}

/// Fills in the entity tags that the public list of a gated model hides. They stay empty if the client may not read the files.
async fn add_hidden_tags(bucket: &MirrorBucket<'_>, page: &mut Page) {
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

/// The stored models that the client may read, and the one that the prefix names without its last slash.
async fn folders_below(
    bucket: &MirrorBucket<'_>,
    request: &ListRequest,
    named: Option<ModelFolder>,
) -> Result<BTreeSet<ModelFolder>, S3Error> {
    let mut folders = BTreeSet::new();
    let mut failure = None;
    if let Some(folder) = named {
        match PinnedModel::open(bucket, &folder, None).await {
            Ok(_) => {
                folders.insert(folder);
            }
            Err(error) if error.code == ErrorCode::NoSuchKey => {}
            Err(error) => failure = Some(error),
        }
    }
    // Default versions come first, and hide the others. A loader would otherwise take the files of several for one model.
    for version in stored_versions(bucket, request.prefix()).await?.into_iter().rev() {
        if !folders.contains(&version.default_folder) && is_readable(bucket, &version).await {
            folders.insert(version.folder);
        }
    }
    // Neither a wrong secret nor an outage may look like an empty list.
    if folders.is_empty() && bucket.login.bearer.is_err() {
        bucket.check_reader(&request.encoded_prefix())?;
    }
    failure.filter(|_| folders.is_empty()).map_or(Ok(folders), Err)
}

/// Whether the client may list a stored version. The inventory also has the private models that other clients have pulled with their logins
/// at the hub.
async fn is_readable(bucket: &MirrorBucket<'_>, version: &StoredVersion) -> bool {
    if bucket.check_folder(&version.folder).is_err() {
        return false;
    }
    for target in &version.proofs {
        let request = bucket.parts(Method::HEAD, target).and_then(|parts| bucket.request(parts));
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
    let Ok(turn) = timeout(TURN_TIMEOUT, INVENTORY_TURN.acquire()).await else {
        return Err(S3Error::new(
            ErrorCode::SlowDown,
            "too many clients list the stored models; use the prefix ORG/MODEL/",
        ));
    };
    let repository = prefix.split('@').next().unwrap_or_default().to_owned();
    let name = ArtifactName { kind: bucket.preset, repository, version: None, is_beginning: true };
    let root = bucket.route.root();
    let prefix = prefix.to_owned();
    let listing = bucket.exchange.node().artifacts.with_inventory(move |inventory| {
        let mut versions = Vec::new();
        inventory.each(&name, |artifact| {
            if artifact.route.root() == root {
                versions.extend(StoredVersion::of(artifact));
            }
        })?;
        drop(turn);
        versions.retain(|version| version.folder.as_str().starts_with(&prefix));
        Ok(versions)
    });
    Ok(listing.await.map_err(|error| refusal::unavailable(error.to_string()))?.0)
}

impl StoredVersion {
    /// The version that an artifact of the inventory stands for. `None`: it has no stored file, or no key can name it.
    fn of(mut artifact: Artifact) -> Option<Self> {
        artifact.files.retain(|file| file.stored_bytes > 0);
        artifact.files.sort_by_key(|file| Reverse(file.stored_bytes));
        // The inventory's names are in lower case, and its paths as they were fetched.
        let name = artifact.name.repository.as_str();
        let fetched = artifact.files.first()?.path.get(..name.len());
        let spelled = fetched.filter(|fetched| fetched.eq_ignore_ascii_case(name)).unwrap_or(name);
        let revision = artifact
            .pointers
            .first()
            .or(artifact.revision.as_ref())
            .filter(|_| !artifact.is_default());
        Some(Self {
            folder: ModelFolder::new(spelled, revision.map(String::as_str))?,
            default_folder: ModelFolder::new(spelled, None)?,
            proofs: artifact.files.into_iter().take(MAX_PROOFS).map(|file| file.path).collect(),
        })
    }
}
