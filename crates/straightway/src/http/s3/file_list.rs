//! [`FileListReader`]: reads a commit's file listing from the model hub, skipping pages that the caller does not need.
use http::Method;
use straightway_mirrors::{HubRepository, ListedFile, SortedFiles};
use straightway_s3::{ErrorCode, S3Error};

use super::bucket::MirrorBucket;
use super::refusal::unavailable;

/// Maximum number of pages in the hub's file listing for one commit.
const MAX_PAGES: usize = 1000;

/// A paginated reader for a commit's file listing, including files that are not cached.
pub(super) struct FileListReader<'a> {
    bucket: &'a MirrorBucket<'a>,
    repository: &'a HubRepository,
    commit: &'a str,
    /// The path and query of the next page, or `None` after the last page.
    next_target: Option<String>,
    page_count: usize,
    /// The files still to return, if the mirror supplied the whole listing from its local records instead of the hub's pages.
    recorded_files: Option<SortedFiles>,
}

impl<'a> FileListReader<'a> {
    pub(super) fn new(
        bucket: &'a MirrorBucket<'a>,
        repository: &'a HubRepository,
        commit: &'a str,
    ) -> Self {
        Self {
            bucket,
            repository,
            commit,
            next_target: Some(repository.list_path(commit)),
            page_count: 0,
            recorded_files: None,
        }
    }

    /// Returns the next page of files, or `None` at the end. The caller must drop the files before its next `await`.
    ///
    /// If an earlier listing recorded a page's lowest and highest path, the page is fetched only if `wants_range(lowest, highest)` is true.
    /// The first page is always fetched, to confirm that the mirror still serves the commit.
    pub(super) async fn next_page(
        &mut self,
        wants_range: impl Fn(&str, &str) -> bool,
    ) -> Result<Option<Vec<ListedFile>>, S3Error> {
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
            .recorded_files
            .as_mut()
            .and_then(|files| files.next_batch(wants_range))
            .map(<[_]>::to_vec))
    }

    async fn read(&mut self, target: String) -> Result<Vec<ListedFile>, S3Error> {
        let (mut page, _) = self.bucket.fetch(Method::GET, target).await?;
        self.recorded_files = page.extensions_mut().remove();
        if self.recorded_files.is_some() {
            return Ok(Vec::new());
        }
        self.next_target = self.repository.next_page(self.commit, page.headers());
        ListedFile::parse_page(page.body()).map_err(|error| unavailable(error.to_string()))
    }
}
