//! [`FileListReader`]: reads a commit's file listing from the model hub, skipping pages that the caller does not need.
use http::Method;
use straightway_mirrors::record::encoded_path;
use straightway_mirrors::{HubRepository, SortedFiles, TableRow};
use straightway_s3::{ErrorCode, S3Error};

use super::bucket::MirrorBucket;
use super::refusal::unavailable;

/// Maximum number of pages in the hub's file listing for one commit.
const MAX_PAGES: usize = 1000;

/// A paginated reader for a commit's file listing, including files that are not cached.
pub(super) struct FileListReader<'a> {
    bucket: &'a MirrorBucket<'a>,
    /// The repository, under its present name once a page has been read.
    pub(super) repository: HubRepository,
    /// `COMMIT[/FOLDER]`, percent-encoded.
    tree: String,
    is_recursive: bool,
    /// The path and query of the next page, or `None` after the last page.
    next_target: Option<String>,
    page_count: usize,
    /// The files still to return, if the mirror supplied the whole listing as a table instead of the hub's pages.
    table: Option<SortedFiles>,
}

impl<'a> FileListReader<'a> {
    /// Creates a reader for the folder with this decoded path, which is empty for the root.
    pub(super) fn new(
        bucket: &'a MirrorBucket<'a>,
        repository: HubRepository,
        commit: &str,
        folder: &str,
        is_recursive: bool,
    ) -> Self {
        let tree = if folder.is_empty() {
            commit.to_owned()
        } else {
            format!("{commit}/{}", encoded_path(folder))
        };
        let target =
            format!("{}/tree/{tree}?recursive={is_recursive}&expand=false", repository.api_path());
        Self {
            bucket,
            repository,
            tree,
            is_recursive,
            next_target: Some(target),
            page_count: 0,
            table: None,
        }
    }

    /// Whether the rest of the list takes further requests.
    pub(super) fn has_further_pages(&self) -> bool {
        self.next_target.is_some()
    }

    /// Returns the next page of files, or `None` at the end. A list that is not recursive also has subfolders, whose paths end with a
    /// slash. A table has all files of the commit instead.
    ///
    /// If an earlier listing recorded a page's lowest and highest path, the page is fetched only if `wants_range(lowest, highest)` is true.
    /// The first page is always fetched, to confirm that the mirror still serves the commit.
    pub(super) async fn next_page(
        &mut self,
        wants_range: impl Fn(&str, &str) -> bool,
    ) -> Result<Option<Vec<TableRow>>, S3Error> {
        while let Some(target) = self.next_target.take() {
            self.page_count += 1;
            if self.page_count == 1 {
                return self.read(target).await.map(Some);
            }
            if self.page_count > MAX_PAGES {
                let message = "the repository has too many files to list; read them by their keys";
                return Err(S3Error::new(ErrorCode::InvalidRequest, message));
            }
            let spans = self.bucket.proxy.page_spans();
            if let Some(span) = spans.find(&self.bucket.route, &target)
                && !span.paths.as_ref().is_some_and(|paths| wants_range(paths.start(), paths.end()))
            {
                self.next_target.clone_from(&span.next);
                continue;
            }
            tokio::task::yield_now().await;
            let files = match self.read(target.clone()).await {
                Err(error) if error.code == ErrorCode::NoSuchKey => {
                    return Err(unavailable("the hub lacks a page of the model's list; try again"));
                }
                read => read?,
            };
            spans.note(&self.bucket.route, &target, &files, self.next_target.as_deref());
            return Ok(Some(files));
        }
        Ok(self
            .table
            .as_mut()
            .and_then(|files| files.next_batch(wants_range))
            .map(|rows| rows.iter().filter(|row| !row.is_folder).cloned().collect()))
    }

    async fn read(&mut self, target: String) -> Result<Vec<TableRow>, S3Error> {
        let (mut page, target) = self.bucket.fetch(Method::GET, target).await?;
        if let Some(request) = self.bucket.parse_target(&target) {
            self.repository = request.repository;
        }
        self.table = page.extensions_mut().remove();
        if self.table.is_some() {
            return Ok(Vec::new());
        }
        self.next_target = self.repository.next_page(&self.tree, page.headers());
        let mut rows =
            TableRow::parse_page(page.body(), 0).map_err(|error| unavailable(error.to_string()))?;
        rows.retain(|row| !(row.is_folder && self.is_recursive));
        for row in rows.iter_mut().filter(|row| row.is_folder) {
            row.file.path.push('/');
        }
        Ok(rows)
    }
}
