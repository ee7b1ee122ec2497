//! [`PinnedModel`]: resolves a model folder to a fixed commit for one S3 client.
use std::time::Duration;

use http::header::{CONTENT_LENGTH, CONTENT_TYPE, ETAG};
use http::{HeaderMap, HeaderValue, Method};
use straightway_mirrors::{HubRepository, HubRequest};
use straightway_proxy::clock::now_ms;
use straightway_proxy::{Commit, CommitPinKey, CommitPins};
use straightway_s3::{ErrorCode, ModelFolder, ObjectKey, S3Error, object_etag};
use tokio::time::{sleep, timeout};

use super::bucket::MirrorBucket;
use super::file_list::FileListReader;
use super::refusal::{self, unavailable};

/// The longest wait for the date of a new version to pass. A date that lies further ahead comes from a wrong clock.
const MAX_DATE_WAIT: Duration = Duration::from_secs(3);

/// A model resolved to one fixed commit for one S3 client. The client has already passed the node's permission check.
pub(super) struct PinnedModel<'a> {
    bucket: &'a MirrorBucket<'a>,
    repository: HubRepository,
    pub(super) commit: Commit,
    /// Identifies the pin that keeps this client on one commit while the branch or tag moves. `None` if the client requested a specific
    /// commit.
    pin: Option<CommitPinKey>,
}

/// The properties of a file, from the mirror's answer to `HEAD`.
pub(super) struct FileHead {
    /// The file's path and query relative to the mirror, after following redirects.
    pub(super) target: String,
    pub(super) etag: String,
    pub(super) len: u64,
    pub(super) media_type: Option<HeaderValue>,
}

impl<'a> PinnedModel<'a> {
    /// Checks read access to `file`, or to `folder` if `file` is `None`, and resolves the commit to serve to this client.
    pub(super) async fn open(
        bucket: &'a MirrorBucket<'a>,
        folder: &ModelFolder,
        file: Option<&str>,
    ) -> Result<Self, S3Error> {
        match file {
            Some(file) => bucket.check_read_access(&folder.hub_path(file))?,
            None => bucket.check_folder(folder)?,
        }
        let repository = HubRepository::from_name(folder.repository());
        if let Some(mut commit) = Commit::from_id(folder.revision()) {
            apply_site_date(bucket, folder.repository(), None, &mut commit).await;
            return Ok(Self { bucket, repository, commit, pin: None });
        }
        let model = folder.repository().to_ascii_lowercase();
        let pin_name = CommitPinKey::new(
            bucket.exchange.client_ip(),
            &[&bucket.login.key_id, bucket.route.name(), &model, folder.revision()],
        );
        let pins = bucket.proxy.commit_pins();
        let pinned_commit = pins.find(&pin_name).await.map_err(refusal::from_pin_error)?;
        let commit = if let Some(commit) = pinned_commit {
            commit
        } else {
            let tag = Some(folder.revision());
            let (mut latest_commit, name) = newest_commit(bucket, folder, file).await?;
            // A version that arrives during the wait has the same date, so no client may get the earlier one.
            if apply_site_date(bucket, &name, tag, &mut latest_commit).await {
                latest_commit = newest_commit(bucket, folder, file).await?.0;
                apply_site_date(bucket, &name, tag, &mut latest_commit).await;
            }
            pins.propose(&pin_name, &latest_commit).await.map_err(refusal::from_pin_error)?
        };
        Ok(Self { bucket, repository, commit, pin: Some(pin_name) })
    }

    /// Whether the client requested a branch or a tag rather than a specific commit.
    pub(super) fn is_branch_or_tag(&self) -> bool {
        self.pin.is_some()
    }

    /// Renews the pin that keeps this client on one commit while the branch moves. Call it only for a successful response. Otherwise a
    /// client that keeps retrying would stay pinned to a removed commit forever.
    pub(super) async fn renew_pin(&self) -> Result<(), S3Error> {
        let Some(pin_name) = &self.pin else { return Ok(()) };
        self.bucket
            .proxy
            .commit_pins()
            .confirm(pin_name, &self.commit)
            .await
            .map_err(refusal::from_pin_error)
    }

    /// Spawns a task that keeps the client pinned to its commit until the response ends. Otherwise the pin could expire during a long
    /// download.
    pub(super) fn renew_pin_while_sending(self) {
        let Self { bucket, commit, pin: Some(pin_name), .. } = self else { return };
        let proxy = bucket.proxy.clone();
        let mut response_ended = bucket.exchange.s3_response_ended();
        tokio::spawn(async move {
            while timeout(CommitPins::RENEWAL_INTERVAL, &mut response_ended).await.is_err() {
                if proxy.commit_pins().confirm(&pin_name, &commit).await.is_err() {
                    return;
                }
            }
        });
    }

    pub(super) async fn head(&self, key: &ObjectKey) -> Result<FileHead, S3Error> {
        let result = self.bucket.fetch(Method::HEAD, key.hub_path(&self.commit.id)).await;
        let (head, target) = result.map_err(|error| self.add_commit_context(error))?;
        let headers = head.headers();
        if HubRequest::commit_of(headers).is_some_and(|commit| commit != self.commit.id) {
            return Err(self.no_such_key_error());
        }
        let mut len =
            headers.get(CONTENT_LENGTH).and_then(|len| len.to_str().ok()?.parse::<u64>().ok());
        if len.is_none() {
            len = self
                .listed_len(key.file())
                .await
                .map_err(|error| self.add_commit_context(error))?;
        }
        let Some((etag, len)) = etag_in(headers).zip(len) else {
            return Err(unavailable("the hub states no ETag or no length for this file"));
        };
        Ok(FileHead { target, etag, len, media_type: headers.get(CONTENT_TYPE).cloned() })
    }

    pub(super) fn files(&self) -> FileListReader<'_> {
        FileListReader::new(self.bucket, self.repository.clone(), &self.commit.id, "", true)
    }

    async fn listed_len(&self, path: &str) -> Result<Option<u64>, S3Error> {
        let mut list = self.files();
        while let Some(files) =
            list.next_page(|lowest, highest| (lowest..=highest).contains(&path)).await?
        {
            if let Some(file) = files.iter().map(|row| &row.file).find(|file| file.path == path) {
                return Ok(Some(file.len));
            }
        }
        Ok(None)
    }

    /// Rewrites a `NoSuchKey` error to mention the commit that the client is pinned to. Other errors are returned unchanged.
    pub(super) fn add_commit_context(&self, error: S3Error) -> S3Error {
        if error.code == ErrorCode::NoSuchKey && self.is_branch_or_tag() {
            self.no_such_key_error()
        } else {
            error
        }
    }

    fn no_such_key_error(&self) -> S3Error {
        let message = format!(
            "this client reads commit {} of {}, which has no such file or was removed; for a newer one, use ORG/MODEL@COMMIT or stop all reads of it for 11 minutes",
            self.commit.id,
            self.repository.full_name(),
        );
        S3Error::new(ErrorCode::NoSuchKey, message)
    }
}

/// Derives the S3 `ETag` from the hub's response headers. A `W/` prefix is ignored, because the hub's `ETag` is always a digest.
pub(super) fn etag_in(headers: &HeaderMap) -> Option<String> {
    Some(object_etag(headers.get(ETAG)?.to_str().ok()?.trim_start_matches("W/")))
}

/// Advances the commit's date to the time at which it became current at this site. Returns whether it had to wait for that date.
///
/// `sync` compares the date with the time of its last download, so it is rounded up. It must also have passed, or s5cmd skips the files.
async fn apply_site_date(
    bucket: &MirrorBucket<'_>,
    repository: &str,
    tag: Option<&str>,
    commit: &mut Commit,
) -> bool {
    let artifacts = &bucket.exchange.node().artifacts;
    let since_ms = artifacts.dates.current_since_ms(&bucket.route, repository, &commit.id, tag);
    let Some(Ok(seconds)) = since_ms.map(|ms| u32::try_from(ms / 1000 + 1)) else { return false };
    let wait = Duration::from_secs(seconds.into()).saturating_sub(Duration::from_millis(now_ms()));
    if wait > MAX_DATE_WAIT {
        return false;
    }
    commit.date_seconds = commit.date_seconds.max(seconds);
    if wait.is_zero() {
        return false;
    }
    sleep(wait).await;
    true
}

/// Resolves the folder's branch or tag to its current commit. Also returns the repository's present name.
async fn newest_commit(
    bucket: &MirrorBucket<'_>,
    folder: &ModelFolder,
    file: Option<&str>,
) -> Result<(Commit, String), S3Error> {
    let api_path = HubRepository::from_name(folder.repository()).api_path();
    let target = format!("{api_path}/revision/{}", folder.encoded_revision());
    let (commit, target) = match (bucket.fetch(Method::GET, target).await, file) {
        (Ok((description, target)), _) => (Commit::from_revision_json(description.body()), target),
        // Fall back to the commit in the file's headers. During a hub outage, the file may be cached even though the model's metadata is
        // not.
        (Err(_), Some(file)) => {
            let (head, target) = bucket.fetch(Method::HEAD, folder.hub_path(file)).await?;
            (HubRequest::commit_of(head.headers()).and_then(Commit::from_id), target)
        }
        (Err(error), None) => return Err(error),
    };
    let name = bucket
        .parse_target(&target)
        .map_or_else(|| folder.repository().to_owned(), |request| request.repository.full_name());
    commit.map(|commit| (commit, name)).ok_or_else(|| {
        unavailable("the hub names no commit for this revision; use ORG/MODEL@COMMIT")
    })
}
