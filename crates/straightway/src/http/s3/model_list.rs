//! [`ModelLister`]: adds one model's files to a page of a listing. It reads only the folders that the prefix needs, and leaves out the
//! files that an offline node could not deliver.
use std::collections::HashSet;
use std::time::Duration;

use http::Method;
use straightway_mirrors::record::{encoded_path, is_safe_path};
use straightway_mirrors::{ArtifactName, HubRepository, ListedFile, TableRow};
use straightway_proxy::StoredFileFilter;
use straightway_s3::{ErrorCode, FileInfo, ModelFolder, Pager, S3Error, object_etag};
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::timeout;

use super::bucket::MirrorBucket;
use super::file_list::FileListReader;
use super::model::PinnedModel;
use super::refusal::unavailable;

/// Maximum number of subfolders that are read one by one. For more, the recursive list of their parent usually takes fewer requests.
const MAX_SUBFOLDERS: usize = 16;
/// The number of failed lookups after which one scan of the inventory is cheaper. In a cluster, each lookup calls other members.
const MISSES_BEFORE_SCAN: usize = 100;
/// Maximum number of failed lookups for one page. The inventory does not rule out files that are stored for other logins.
const MAX_MISSES: usize = 2000;
const INVENTORY_LOCK_TIMEOUT: Duration = Duration::from_secs(10);
/// Lets only one S3 client at a time scan the inventory of stored artifacts, so that admin commands do not queue behind many scans.
static INVENTORY_LOCK: Semaphore = Semaphore::const_new(1);
const TOO_MANY_MISSES_MESSAGE: &str =
    "too many files with this prefix are stored only for other logins; use a longer prefix";
const NO_FILE_MESSAGE: &str =
    "the node is offline and stores no file with this prefix; import the model";
const UNKNOWN_FILES_MESSAGE: &str =
    "a disk or member that may have files of this model does not answer; try again";

pub(super) struct ModelLister<'a, 'p> {
    bucket: &'a MirrorBucket<'a>,
    model: &'a PinnedModel<'a>,
    folder: &'a ModelFolder,
    pager: &'a mut Pager<'p>,
    /// The repository under its present name.
    repository: HubRepository,
    /// `None` on an online node, where a retry may get any file.
    filter: Option<StoredFileFilter>,
    /// The subfolders whose files are still to be read. More than [`MAX_SUBFOLDERS`] means that there may be others.
    subfolders: Vec<String>,
    /// The number of files that were looked up in vain.
    miss_count: usize,
    /// The commit's stored files, known after [`MISSES_BEFORE_SCAN`].
    stored_paths: Option<HashSet<String>>,
    has_listed_a_file: bool,
    /// Whether a file was left out that the operator has not excluded.
    lacks_a_file: bool,
}

impl<'a, 'p> ModelLister<'a, 'p> {
    /// Adds the files of `model`, which the client calls `folder`. `is_requested` says that the prefix names this model.
    pub(super) async fn add_files(
        bucket: &'a MirrorBucket<'a>,
        model: &'a PinnedModel<'a>,
        folder: &'a ModelFolder,
        pager: &'a mut Pager<'p>,
        is_requested: bool,
    ) -> Result<(), S3Error> {
        // Begin with the whole list, which the hub's clients share and which for most models has one page.
        let mut list = model.files();
        let rows = list.next_page(|_, _| true).await?.unwrap_or_default();
        let repository = list.repository.clone();
        let mut filter = None;
        if bucket.route.settings.offline {
            let parts = bucket.build_parts(Method::GET, &repository.list_path(&model.commit.id))?;
            let request = bucket.build_request(parts)?;
            filter = bucket.proxy.stored_file_filter(&request).await;
        }
        let mut lister = Self {
            bucket,
            model,
            folder,
            pager,
            repository,
            filter,
            subfolders: Vec::new(),
            miss_count: 0,
            stored_paths: None,
            has_listed_a_file: false,
            lacks_a_file: false,
        };
        lister.add_rows(rows).await?;
        if !list.has_further_pages() || !Box::pin(lister.add_from_folders()).await? {
            lister.add_list(list).await?;
        }
        if is_requested
            && lister.lacks_a_file
            && !lister.has_listed_a_file
            && lister.pager.covers(folder)
        {
            return Err(unavailable(NO_FILE_MESSAGE));
        }
        Ok(())
    }

    /// Adds the files from the lists of the folders that the prefix matches. Returns `false` if the whole list is needed.
    async fn add_from_folders(&mut self) -> Result<bool, S3Error> {
        let prefix = self.pager.prefix_in(self.folder);
        let (mut parent, name) = prefix.rsplit_once('/').unwrap_or(("", prefix));
        if (!name.is_empty() || self.pager.groups_subfolders())
            && self.add_folder(parent, false).await?
            && self.subfolders.len() <= MAX_SUBFOLDERS
        {
            let mut is_complete = true;
            for subfolder in std::mem::take(&mut self.subfolders) {
                is_complete = is_complete && self.add_folder(&subfolder, true).await?;
            }
            if is_complete {
                return Ok(true);
            }
        }
        while !parent.is_empty() {
            if self.add_folder(parent, true).await? {
                return Ok(true);
            }
            parent = parent.rsplit_once('/').map_or("", |(above, _)| above);
        }
        Ok(false)
    }

    /// Adds the list of one folder. Returns `false` if there is no such list, but that of a folder above it may exist.
    async fn add_folder(&mut self, path: &str, is_recursive: bool) -> Result<bool, S3Error> {
        if !path.is_empty() && !is_safe_path(path) {
            return Ok(false);
        }
        let list = FileListReader::new(
            self.bucket,
            self.repository.clone(),
            &self.model.commit.id,
            path,
            is_recursive,
        );
        match self.add_list(list).await {
            Err(error)
                if error.code == ErrorCode::NoSuchKey || self.bucket.route.settings.offline =>
            {
                Ok(false)
            }
            result => result.map(|()| true),
        }
    }

    async fn add_list(&mut self, mut list: FileListReader<'_>) -> Result<(), S3Error> {
        loop {
            let page = list.next_page(|lowest, highest| self.wants_range(lowest, highest)).await?;
            let Some(rows) = page else { return Ok(()) };
            self.add_rows(rows).await?;
        }
    }

    fn wants_range(&self, lowest: &str, highest: &str) -> bool {
        // A subfolder stands for all paths in it.
        if highest.ends_with('/') {
            return self.pager.wants(self.folder, lowest, &format!("{highest}{}", char::MAX));
        }
        self.pager.wants(self.folder, lowest, highest)
    }

    async fn add_rows(&mut self, rows: Vec<TableRow>) -> Result<(), S3Error> {
        let modified_seconds = i64::from(self.model.commit.date_seconds);
        for TableRow { file: ListedFile { path, len, digest }, is_folder, .. } in rows {
            if !self.wants_range(&path, &path) {
                continue;
            }
            if is_folder {
                self.add_subfolder(&path);
            } else if self.may_read(&path) && self.is_deliverable(&path).await? {
                let etag = digest.map_or_default(|digest| object_etag(&digest.hex()));
                self.pager.add_file(
                    self.folder,
                    &path,
                    FileInfo { size_bytes: len, etag, modified_seconds },
                );
                self.has_listed_a_file = true;
            }
        }
        // A table has no pages to wait for, so a long one would delay the thread's other clients.
        tokio::task::coop::consume_budget().await;
        Ok(())
    }

    /// Git has no empty folders, so the files of a grouped subfolder matter only if all of them may be left out.
    fn add_subfolder(&mut self, path: &str) {
        if self.pager.groups_subfolders() && self.filter.is_none() && self.may_read(path) {
            self.pager.add_subfolder(self.folder, path);
        } else if self.subfolders.len() <= MAX_SUBFOLDERS {
            self.subfolders.push(path.trim_end_matches('/').to_owned());
        }
    }

    fn may_read(&self, path: &str) -> bool {
        !self.bucket.exchange.node().tokens.has_private_paths()
            || self.bucket.check_read_access(&self.folder.hub_path(path)).is_ok()
    }

    async fn is_deliverable(&mut self, path: &str) -> Result<bool, S3Error> {
        let Some(filter) = &self.filter else { return Ok(true) };
        if self.stored_paths.as_ref().is_none_or(|paths| paths.contains(path))
            && filter.may_be_stored(path)
        {
            if self.can_serve(path).await? {
                return Ok(true);
            }
            self.miss_count += 1;
            if self.miss_count == MISSES_BEFORE_SCAN {
                self.stored_paths = Some(Box::pin(self.scan_stored_paths()).await?);
            } else if self.miss_count > MAX_MISSES {
                return Err(unavailable(TOO_MANY_MISSES_MESSAGE));
            }
        }
        // The client may have the last copy, which `sync --delete` would remove.
        if filter.is_kept(path) {
            return Err(unavailable(format!(
                "the kept file {path} cannot be sent; run verify, and import the model again"
            )));
        }
        self.lacks_a_file |= !filter.is_omitted(path);
        Ok(false)
    }

    async fn scan_stored_paths(&self) -> Result<HashSet<String>, S3Error> {
        let permit = lock_inventory().await?;
        let name = ArtifactName {
            kind: self.bucket.preset,
            repository: self.repository.full_name().to_ascii_lowercase(),
            version: Some(self.model.commit.id.clone()),
            is_beginning: false,
        };
        let scan = self.bucket.exchange.node().artifacts.finder.with_inventory(move |inventory| {
            let mut paths = HashSet::new();
            inventory.for_each_artifact(&name, |artifact| {
                let stored = artifact.files.into_iter().filter(|file| file.missing.is_none());
                paths.extend(stored.map(|file| file.name));
            })?;
            drop(permit);
            Ok(paths)
        });
        let (paths, missing_members) =
            scan.await.map_err(|error| unavailable(error.to_string()))?;
        if missing_members.is_empty() { Ok(paths) } else { Err(unavailable(UNKNOWN_FILES_MESSAGE)) }
    }

    async fn can_serve(&self, path: &str) -> Result<bool, S3Error> {
        let target = format!(
            "{}{}/{}",
            self.repository.files_path(),
            self.model.commit.id,
            encoded_path(path)
        );
        let parts = self.bucket.build_parts(Method::GET, &target);
        let Ok(request) = parts.and_then(|parts| self.bucket.build_request(parts)) else {
            return Ok(false);
        };
        self.bucket
            .proxy
            .can_serve(&request)
            .await
            .ok_or_else(|| unavailable(UNKNOWN_FILES_MESSAGE))
    }
}

pub(super) async fn lock_inventory() -> Result<SemaphorePermit<'static>, S3Error> {
    let permit = timeout(INVENTORY_LOCK_TIMEOUT, INVENTORY_LOCK.acquire()).await;
    let message = "too many clients search the stored models; try again, or use a longer prefix";
    permit.ok().and_then(Result::ok).ok_or_else(|| S3Error::new(ErrorCode::SlowDown, message))
}
