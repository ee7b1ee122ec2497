//! Uploads and downloads of whole bodies. They are hashed during the transfer and verified at the end, and interrupted downloads
//! resume.
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use data_encoding::HEXLOWER;
use http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use serde::{Deserialize, Serialize};
use straightway_mirrors::Sha256;
use straightway_proxy::extent::is_partial;
use tokio::fs::{File, OpenOptions};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncSeekExt, AsyncWrite, AsyncWriteExt};

use crate::client::connection::{Client, Reply, body_from_stream, error_from_reply};
use crate::client::error::ClientError;
use crate::http::cache_status::{HIT, MEMBER_HIT, MISS};

/// Reports the progress of a transfer.
pub trait Progress: Send + Sync {
    /// Called when the total length of the transfer becomes known.
    fn total(&self, bytes: u64);
    /// Called with the total number of bytes transferred so far.
    fn done(&self, bytes: u64);
}

/// Metadata of an object to store.
#[derive(Debug, Clone, Default)]
pub struct PutOptions {
    /// The object's MIME type.
    pub content_type: Option<String>,
    /// The object's lifetime in seconds.
    pub max_age: Option<u64>,
    /// Tags by which the object can be purged.
    pub tags: Vec<String>,
}

/// The result of a download or an upload.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Fetched {
    /// The body's length in bytes.
    pub bytes: u64,
    /// Number of bytes reused from an earlier, interrupted download.
    pub resumed: u64,
    /// The body's SHA-256 in hex.
    pub sha256: String,
}

/// The name of standard output in errors.
pub const STANDARD_OUTPUT: &str = "standard output";
const CHUNK_BYTES: usize = 256 * 1024;
/// A download gives up after this number of consecutive attempts that received no bytes.
const MAX_RETRIES: u32 = 5;
const INITIAL_RETRY_DELAY: Duration = Duration::from_millis(100);

/// Uploads the file at `path` to the node under `key`.
pub async fn put_file(
    client: &Client,
    path: &Path,
    key: &str,
    options: &PutOptions,
    progress: Arc<dyn Progress>,
) -> Result<Fetched, ClientError> {
    let file_error =
        |source| ClientError::File { act: "opening", path: path.to_path_buf(), source };
    let file = File::open(path).await.map_err(file_error)?;
    let metadata = file.metadata().await.map_err(file_error)?;
    // Pipes, devices and files in /proc have no known length.
    if metadata.is_file() && metadata.len() > 0 {
        let len = metadata.len();
        // Upload only the first `len` bytes, even if the file grows during the upload.
        put(client, file.take(len), Some(len), key, options, progress).await
    } else {
        put(client, file, None, key, options, progress).await
    }
}

/// Computes a file's SHA-256 in hex, as [`put_file`] returns it. The node uses the first 32 digits as the object's `ETag`.
pub async fn digest_of_file(path: &Path) -> Result<String, ClientError> {
    let file_error =
        |source| ClientError::File { act: "reading", path: path.to_path_buf(), source };
    let mut file = File::open(path).await.map_err(file_error)?;
    let mut hasher = Sha256::new();
    hash_existing_bytes(&mut file, &mut hasher).await.map_err(file_error)?;
    Ok(HEXLOWER.encode(&hasher.finalize()))
}

/// Uploads standard input to the node under `key`.
pub async fn put_stdin(
    client: &Client,
    key: &str,
    options: &PutOptions,
    progress: Arc<dyn Progress>,
) -> Result<Fetched, ClientError> {
    put(client, tokio::io::stdin(), None, key, options, progress).await
}

async fn put(
    client: &Client,
    source: impl AsyncRead + Send + Unpin + 'static,
    len: Option<u64>,
    key: &str,
    options: &PutOptions,
    progress: Arc<dyn Progress>,
) -> Result<Fetched, ClientError> {
    let mut headers = build_put_headers(options)?;
    if let Some(len) = len {
        progress.total(len);
        headers.insert(header::CONTENT_LENGTH, HeaderValue::from(len));
    }
    let hash_state = Arc::new(Mutex::new((Sha256::new(), 0u64)));
    let state = (source, BytesMut::new(), hash_state.clone(), progress);
    let chunks = futures_util::stream::try_unfold(
        state,
        |(mut source, mut buffer, hash_state, progress)| async move {
            buffer.reserve(CHUNK_BYTES);
            if source.read_buf(&mut buffer).await? == 0 {
                return Ok(None);
            }
            let chunk = buffer.split().freeze();
            {
                let mut hash_state = hash_state.lock().unwrap_or_else(PoisonError::into_inner);
                hash_state.0.update(&chunk);
                hash_state.1 += chunk.len() as u64;
                progress.done(hash_state.1);
            }
            Ok(Some((chunk, (source, buffer, hash_state, progress))))
        },
    );
    let response = client
        .expect_success(
            Method::PUT,
            key,
            &Client::key_path(key),
            headers,
            Some(body_from_stream(chunks)),
        )
        .await?;
    let (sha256, bytes) = {
        let mut hash_state = hash_state.lock().unwrap_or_else(PoisonError::into_inner);
        (HEXLOWER.encode(&std::mem::take(&mut hash_state.0).finalize()), hash_state.1)
    };
    match response.header(header::ETAG) {
        Some(etag) if etag.trim_matches('"') == &sha256[..32] => {
            Ok(Fetched { bytes, resumed: 0, sha256 })
        }
        Some(_) => Err(ClientError::Digest {
            key: key.to_owned(),
            what: "the node received other bytes than were sent",
        }),
        None => Err(ClientError::Answer { reason: "a stored object has no ETag" }),
    }
}

fn build_put_headers(options: &PutOptions) -> Result<HeaderMap, ClientError> {
    let mut headers = HeaderMap::new();
    let mut insert = |name: header::HeaderName, what, value: String| {
        let value =
            HeaderValue::try_from(value.into_bytes()).map_err(|_| ClientError::Header { what })?;
        headers.insert(name, value);
        Ok::<_, ClientError>(())
    };
    if let Some(content_type) = &options.content_type {
        insert(header::CONTENT_TYPE, "content type", content_type.clone())?;
    }
    if let Some(seconds) = options.max_age {
        insert(header::CACHE_CONTROL, "lifetime", format!("max-age={seconds}"))?;
    }
    if !options.tags.is_empty() {
        insert(header::HeaderName::from_static("cache-tag"), "tag", options.tags.join(", "))?;
    }
    Ok(headers)
}

/// Metadata for resuming an interrupted download. It is saved in a file next to the partial download.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct ResumeState {
    key: String,
    /// The object's `ETag`. Empty if the download cannot be resumed.
    etag: String,
    total: u64,
    /// Whether the response came from an origin server. An origin's `ETag` must not be treated as a content digest, even if it looks like a
    /// digest.
    #[serde(default)]
    is_of_origin: bool,
}

/// Downloads the object `key` to the file at `path`. The bytes go to `PATH.part` first, which is renamed once it is complete and its digest
/// is verified. An interrupted download resumes from that file if the object has not changed. A response from an origin server has no
/// digest, so it is not verified.
pub async fn fetch_to_file(
    client: &Client,
    key: &str,
    path: &Path,
    progress: &dyn Progress,
) -> Result<Fetched, ClientError> {
    Ok(download_to_file(client, key, path, progress).await?.0)
}

/// Downloads an object to `path`, resuming an interrupted download if possible. The returned flag is true if the digest was verified, and
/// false for an origin's response, which has no digest.
pub(crate) async fn download_to_file(
    client: &Client,
    key: &str,
    path: &Path,
    progress: &dyn Progress,
) -> Result<(Fetched, bool), ClientError> {
    let part_path = with_suffix(path, ".part");
    let state_path = with_suffix(path, ".part.json");
    let file_error = |act, path: &Path| {
        let path = path.to_path_buf();
        move |source| ClientError::File { act, path, source }
    };
    if tokio::fs::metadata(path).await.is_ok_and(|metadata| !metadata.is_file()) {
        // The target is not a regular file, but for example a device or a pipe. Write to it directly, because a rename would replace it.
        let open_result = OpenOptions::new().write(true).open(path).await;
        let file = open_result.map_err(file_error("opening", path))?;
        return download_to_writer(client, key, file, progress).await;
    }
    let mut file = open_locked(&part_path)
        .await
        .map_err(file_error("locking (does another get write it?)", &part_path))?;
    let mut hasher = Sha256::new();
    // Without a usable state, the download starts at the first byte.
    let resume_state = read_resume_state(&state_path).await.ok().filter(|state| state.key == key);
    let downloaded_len = match &resume_state {
        Some(_) => hash_existing_bytes(&mut file, &mut hasher)
            .await
            .map_err(file_error("reading", &part_path))?,
        None => 0,
    };
    if resume_state.is_none() {
        file.set_len(0).await.map_err(file_error("emptying", &part_path))?;
    }
    let mut sink = FileSink { file, state_path: &state_path, key };
    let download =
        fetch(client, key, &mut sink, downloaded_len, resume_state, hasher, progress).await;
    if let Err(ClientError::Digest { .. }) = download {
        // The received bytes failed verification. Delete them and the resume metadata, so that the next attempt starts from the beginning.
        for stale_path in [&state_path, &part_path] {
            drop(tokio::fs::remove_file(stale_path).await);
        }
    }
    let download = download?;
    // Call `flush` first, because `sync_all` does not report the failure of a background write.
    sink.file.flush().await.map_err(file_error("writing", &part_path))?;
    sink.file.sync_all().await.map_err(file_error("writing", &part_path))?;
    tokio::fs::rename(&part_path, path).await.map_err(file_error("renaming", &part_path))?;
    drop(tokio::fs::remove_file(&state_path).await);
    Ok(download)
}

/// Creates or opens a file and locks it. Fails if another process holds the lock.
pub(crate) async fn open_locked(path: &Path) -> std::io::Result<File> {
    loop {
        let mut options = OpenOptions::new();
        let file = options.read(true).write(true).create(true).truncate(false).open(path).await?;
        rustix::fs::flock(&file, rustix::fs::FlockOperation::NonBlockingLockExclusive)?;
        // Check that `path` still refers to the locked file, and retry if not. The previous lock holder may have renamed the file after we
        // opened it.
        let file_at_path =
            tokio::fs::metadata(path).await.map(|file_at_path| file_at_path.ino()).ok();
        if file_at_path == Some(file.metadata().await?.ino()) {
            return Ok(file);
        }
    }
}

/// Fetches an object into a writer that cannot seek, such as standard output.
pub async fn fetch_to_writer(
    client: &Client,
    key: &str,
    writer: impl AsyncWrite + Send + Unpin,
    progress: &dyn Progress,
) -> Result<Fetched, ClientError> {
    Ok(download_to_writer(client, key, writer, progress).await?.0)
}

/// Downloads an object to `writer`. The returned flag is true if the digest was verified, and false for an origin's response, which has no
/// digest.
pub(crate) async fn download_to_writer(
    client: &Client,
    key: &str,
    writer: impl AsyncWrite + Send + Unpin,
    progress: &dyn Progress,
) -> Result<(Fetched, bool), ClientError> {
    let mut sink = StreamSink { writer };
    let download = fetch(client, key, &mut sink, 0, None, Sha256::new(), progress).await?;
    let flush_result = sink.writer.flush().await;
    flush_result.map_err(|source| ClientError::File {
        act: "writing",
        path: PathBuf::from(STANDARD_OUTPUT),
        source,
    })?;
    Ok(download)
}

/// The destination of a download.
trait Sink {
    async fn put(&mut self, bytes: &[u8]) -> Result<(), ClientError>;
    /// Tells the sink that the next bytes start the object version that `resume_state` describes. `is_restart` is true if the sink already
    /// has bytes from an earlier response, which are now invalid.
    async fn identify(
        &mut self,
        resume_state: &ResumeState,
        is_restart: bool,
    ) -> Result<(), ClientError>;
}

struct FileSink<'a> {
    file: File,
    state_path: &'a Path,
    key: &'a str,
}

impl Sink for FileSink<'_> {
    async fn put(&mut self, bytes: &[u8]) -> Result<(), ClientError> {
        let file_error = |source| ClientError::File {
            act: "writing",
            path: self.state_path.with_extension(""),
            source,
        };
        self.file.write_all(bytes).await.map_err(file_error)
    }

    async fn identify(
        &mut self,
        resume_state: &ResumeState,
        is_restart: bool,
    ) -> Result<(), ClientError> {
        let file_error = |source| ClientError::File {
            act: "writing",
            path: self.state_path.to_path_buf(),
            source,
        };
        if is_restart {
            self.file.set_len(0).await.map_err(file_error)?;
            self.file.rewind().await.map_err(file_error)?;
        }
        debug_assert_eq!(self.key, resume_state.key);
        let text = serde_json::to_vec(resume_state).map_err(|error| file_error(error.into()))?;
        tokio::fs::write(self.state_path, text).await.map_err(file_error)
    }
}

struct StreamSink<W> {
    writer: W,
}

impl<W: AsyncWrite + Send + Unpin> Sink for StreamSink<W> {
    async fn put(&mut self, bytes: &[u8]) -> Result<(), ClientError> {
        let file_error = |source| ClientError::File {
            act: "writing",
            path: PathBuf::from(STANDARD_OUTPUT),
            source,
        };
        self.writer.write_all(bytes).await.map_err(file_error)
    }

    async fn identify(
        &mut self,
        resume_state: &ResumeState,
        is_restart: bool,
    ) -> Result<(), ClientError> {
        if is_restart {
            let what = "the object changed while it was being fetched";
            return Err(ClientError::Digest { key: resume_state.key.clone(), what });
        }
        Ok(())
    }
}

/// The count and the running hash of the bytes downloaded so far.
struct DownloadProgress {
    /// Number of bytes downloaded so far, including `resumed_len`.
    downloaded_len: u64,
    /// Number of bytes reused from an earlier, interrupted download.
    resumed_len: u64,
    hasher: Sha256,
}

async fn fetch(
    client: &Client,
    key: &str,
    sink: &mut impl Sink,
    downloaded_len: u64,
    mut resume_state: Option<ResumeState>,
    hasher: Sha256,
    progress: &dyn Progress,
) -> Result<(Fetched, bool), ClientError> {
    let mut received = DownloadProgress { downloaded_len, resumed_len: downloaded_len, hasher };
    let mut retries = 0;
    let mut retry_delay = INITIAL_RETRY_DELAY;
    loop {
        let previous_len = received.downloaded_len;
        let outcome =
            fetch_remaining(client, key, sink, &mut received, &mut resume_state, progress).await;
        match outcome {
            Ok(()) => break,
            Err(
                error @ (ClientError::Broken { .. }
                | ClientError::Connect { .. }
                | ClientError::Silent { .. }),
            ) => {
                retries = if received.downloaded_len > previous_len { 0 } else { retries + 1 };
                if retries >= MAX_RETRIES
                    || (resume_state.is_none() && matches!(error, ClientError::Connect { .. }))
                {
                    return Err(error);
                }
                tokio::time::sleep(retry_delay).await;
                retry_delay = (retry_delay * 2).min(Duration::from_secs(2));
            }
            Err(error) => return Err(error),
        }
    }
    let DownloadProgress { downloaded_len, resumed_len, hasher } = received;
    let sha256 = HEXLOWER.encode(&hasher.finalize());
    let has_digest = resume_state.as_ref().is_none_or(|resume_state| !resume_state.is_of_origin);
    let etag = resume_state.map_or_default(|resume_state| resume_state.etag);
    if has_digest && etag.trim_matches('"') != &sha256[..32] {
        return Err(ClientError::Digest {
            key: key.to_owned(),
            what: "the bytes received do not match the object's digest",
        });
    }
    Ok((Fetched { bytes: downloaded_len, resumed: resumed_len, sha256 }, has_digest))
}

/// Makes one attempt to download the rest of the object into `sink`. `resume_state` describes the object version that the `received` bytes
/// belong to. If the node sends the whole object instead, the download restarts and `resume_state` is replaced.
async fn fetch_remaining(
    client: &Client,
    key: &str,
    sink: &mut impl Sink,
    received: &mut DownloadProgress,
    resume_state: &mut Option<ResumeState>,
    progress: &dyn Progress,
) -> Result<(), ClientError> {
    let DownloadProgress { downloaded_len, resumed_len, hasher } = received;
    let target = Client::key_path(key);
    let resumable_state =
        resume_state.as_ref().filter(|resume_state| !resume_state.etag.is_empty());
    if let Some(complete_state) =
        resumable_state.filter(|resume_state| resume_state.total == *downloaded_len)
    {
        // All bytes are already downloaded. Check with a HEAD request that the object has not been replaced or removed since.
        let response = client.send(Method::HEAD, &target, HeaderMap::new(), None).await?;
        if !response.status.is_success() {
            return Err(error_from_reply(Method::HEAD, key, response).await);
        }
        if response.header(header::ETAG) == Some(&complete_state.etag) {
            return Ok(());
        }
    }
    let mut headers = HeaderMap::new();
    if let Some(resume_state) = resumable_state
        .filter(|resume_state| *downloaded_len > 0 && *downloaded_len < resume_state.total)
    {
        let range = HeaderValue::try_from(format!("bytes={downloaded_len}-")).ok();
        let etag = HeaderValue::try_from(&resume_state.etag).ok();
        if let Some((range, etag)) = range.zip(etag) {
            headers.insert(header::RANGE, range);
            headers.insert(header::IF_RANGE, etag);
        }
    }
    let has_range = !headers.is_empty();
    let mut response = client.send(Method::GET, &target, headers, None).await?;
    match response.status {
        StatusCode::PARTIAL_CONTENT if has_range => {
            // Check the `ETag` and range of an origin's response. The origin may ignore `If-Range` and send part of a newer version, and
            // there is no digest to detect that later.
            if resume_state.as_ref().is_some_and(|resume_state| {
                resume_state.is_of_origin
                    && !is_remaining_range(&response, resume_state, *downloaded_len)
            }) {
                let what = "the object changed while it was being fetched";
                return Err(ClientError::Digest { key: key.to_owned(), what });
            }
        }
        status if is_partial(status, &response.headers) => {
            let reason = "it has only a part of the file; check how the origin handles ranges";
            return Err(ClientError::Answer { reason });
        }
        StatusCode::OK | StatusCode::PARTIAL_CONTENT => {
            let new_state = resume_state_from_reply(&response, key)?;
            let is_restart = *downloaded_len > 0;
            *downloaded_len = 0;
            *resumed_len = 0;
            *hasher = Sha256::new();
            sink.identify(&new_state, is_restart).await?;
            *resume_state = Some(new_state);
        }
        _ => return Err(error_from_reply(Method::GET, key, response).await),
    }
    progress.total(resume_state.as_ref().map_or(0, |resume_state| resume_state.total));
    while let Some(chunk) = response.chunk().await {
        let chunk: Bytes = chunk?;
        sink.put(&chunk).await?;
        hasher.update(&chunk);
        *downloaded_len += chunk.len() as u64;
        progress.done(*downloaded_len);
    }
    Ok(())
}

/// Whether the 206 response `response` is for the object version `resume_state` and covers exactly the bytes from offset `downloaded_len`
/// to the end.
fn is_remaining_range(response: &Reply, resume_state: &ResumeState, downloaded_len: u64) -> bool {
    let range = format!(
        "bytes {downloaded_len}-{}/{}",
        resume_state.total.saturating_sub(1),
        resume_state.total
    );
    response.header(header::ETAG) == Some(resume_state.etag.as_str())
        && response.header(header::CONTENT_RANGE) == Some(range.as_str())
}

fn resume_state_from_reply(response: &Reply, key: &str) -> Result<ResumeState, ClientError> {
    let key = key.to_owned();
    let etag = response.header(header::ETAG);
    let total: Option<u64> =
        response.header(header::CONTENT_LENGTH).and_then(|len| len.parse().ok());
    // Use `Cache-Status` to tell uploaded objects from origin responses. An uploaded object has exactly one of these three values. For an
    // origin response, the node adds the lifetime or its reason for contacting the origin.
    let is_routed =
        |status: &str| [HIT, MEMBER_HIT, MISS].iter().all(|own_status| own_status != status);
    if response.cache_status().is_some_and(is_routed) {
        // Resuming needs a strong `ETag`, because `If-Range` does not accept a weak one.
        let strong_etag = etag.filter(|etag| etag.starts_with('"') && total.is_some());
        let etag = strong_etag.unwrap_or_default().to_owned();
        return Ok(ResumeState { key, etag, total: total.unwrap_or(0), is_of_origin: true });
    }
    let etag = etag.ok_or(ClientError::Answer { reason: "an object has no ETag" })?;
    let total = total.ok_or(ClientError::Answer { reason: "an object has no Content-Length" })?;
    Ok(ResumeState { key, etag: etag.to_owned(), total, is_of_origin: false })
}

async fn read_resume_state(state_path: &Path) -> std::io::Result<ResumeState> {
    let text = tokio::fs::read(state_path).await?;
    Ok(serde_json::from_slice(&text)?)
}

async fn hash_existing_bytes(file: &mut File, hasher: &mut Sha256) -> std::io::Result<u64> {
    let mut buffer = vec![0; CHUNK_BYTES];
    let mut total_len = 0;
    loop {
        let read_len = file.read(&mut buffer).await?;
        if read_len == 0 {
            return Ok(total_len);
        }
        hasher.update(&buffer[..read_len]);
        total_len += read_len as u64;
    }
}

pub(crate) fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    PathBuf::from(name)
}
