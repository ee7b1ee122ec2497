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
use sha2::{Digest, Sha256};
use straightway_proxy::extent::is_part;
use tokio::fs::{File, OpenOptions};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncSeekExt, AsyncWrite, AsyncWriteExt};

use crate::client::connection::{Client, ClientError, Reply, body_from_stream, error_from_reply};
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
    /// MIME type.
    pub content_type: Option<String>,
    /// Lifetime in seconds.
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
const PIECE_BYTES: usize = 256 * 1024;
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
    let failed = |source| ClientError::File { act: "opening", path: path.to_path_buf(), source };
    let file = File::open(path).await.map_err(failed)?;
    let metadata = file.metadata().await.map_err(failed)?;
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
    let failed = |source| ClientError::File { act: "reading", path: path.to_path_buf(), source };
    let mut file = File::open(path).await.map_err(failed)?;
    let mut hash = Sha256::new();
    hash_existing_bytes(&mut file, &mut hash).await.map_err(failed)?;
    Ok(HEXLOWER.encode(&hash.finalize()))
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
    let hash = Arc::new(Mutex::new((Sha256::new(), 0u64)));
    let state = (source, BytesMut::new(), hash.clone(), progress);
    let pieces = futures_util::stream::try_unfold(
        state,
        |(mut source, mut buffer, hash, progress)| async move {
            buffer.reserve(PIECE_BYTES);
            if source.read_buf(&mut buffer).await? == 0 {
                return Ok(None);
            }
            let piece = buffer.split().freeze();
            {
                let mut hash = hash.lock().unwrap_or_else(PoisonError::into_inner);
                hash.0.update(&piece);
                hash.1 += piece.len() as u64;
                progress.done(hash.1);
            }
            Ok(Some((piece, (source, buffer, hash, progress))))
        },
    );
    let reply = client
        .expect_success(
            Method::PUT,
            key,
            &Client::key_path(key),
            headers,
            Some(body_from_stream(pieces)),
        )
        .await?;
    let (sha256, bytes) = {
        let mut hash = hash.lock().unwrap_or_else(PoisonError::into_inner);
        (HEXLOWER.encode(&std::mem::take(&mut hash.0).finalize()), hash.1)
    };
    match reply.header(header::ETAG) {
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
        let value = HeaderValue::try_from(value).map_err(|_| ClientError::Header { what })?;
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
struct Partial {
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
    let part = with_suffix(path, ".part");
    let note = with_suffix(path, ".part.json");
    let failed = |act, path: &Path| {
        let path = path.to_path_buf();
        move |source| ClientError::File { act, path, source }
    };
    if tokio::fs::metadata(path).await.is_ok_and(|found| !found.is_file()) {
        // The target is not a regular file, but for example a device or a pipe. Write to it directly, because a rename would replace it.
        let opened = OpenOptions::new().write(true).open(path).await;
        let file = opened.map_err(failed("opening", path))?;
        return download_to_writer(client, key, file, progress).await;
    }
    let mut file =
        open_locked(&part).await.map_err(failed("locking (does another get write it?)", &part))?;
    let mut hash = Sha256::new();
    let known = read_resume_state(&note, key).await;
    let have = match &known {
        Some(_) => {
            hash_existing_bytes(&mut file, &mut hash).await.map_err(failed("reading", &part))?
        }
        None => 0,
    };
    if known.is_none() {
        file.set_len(0).await.map_err(failed("emptying", &part))?;
    }
    let mut sink = FileSink { file, note: &note, key };
    let fetched = fetch(client, key, &mut sink, have, known, hash, progress).await;
    if let Err(ClientError::Digest { .. }) = fetched {
        // The received bytes failed verification. Delete them and the resume metadata, so that the next attempt starts from the beginning.
        for useless in [&note, &part] {
            drop(tokio::fs::remove_file(useless).await);
        }
    }
    let fetched = fetched?;
    // Call `flush` first, because `sync_all` does not report the failure of a background write.
    sink.file.flush().await.map_err(failed("writing", &part))?;
    sink.file.sync_all().await.map_err(failed("writing", &part))?;
    tokio::fs::rename(&part, path).await.map_err(failed("renaming", &part))?;
    drop(tokio::fs::remove_file(&note).await);
    Ok(fetched)
}

/// Creates or opens a file and locks it. Fails if another process holds the lock.
async fn open_locked(path: &Path) -> std::io::Result<File> {
    loop {
        let mut options = OpenOptions::new();
        let file = options.read(true).write(true).create(true).truncate(false).open(path).await?;
        rustix::fs::flock(&file, rustix::fs::FlockOperation::NonBlockingLockExclusive)?;
        // Check that `path` still refers to the locked file, and retry if not. The previous lock holder may have renamed the file after we
        // opened it.
        let named = tokio::fs::metadata(path).await.map(|named| named.ino()).ok();
        if named == Some(file.metadata().await?.ino()) {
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
    let fetched = fetch(client, key, &mut sink, 0, None, Sha256::new(), progress).await?;
    let flushed = sink.writer.flush().await;
    flushed.map_err(|source| ClientError::File {
        act: "writing",
        path: PathBuf::from(STANDARD_OUTPUT),
        source,
    })?;
    Ok(fetched)
}

/// The destination of a download.
trait Sink {
    async fn put(&mut self, bytes: &[u8]) -> Result<(), ClientError>;
    /// Tells the sink that the next bytes start the object version that `partial` describes. `restart` is true if the sink already has
    /// bytes from an earlier response, which are now invalid.
    async fn identify(&mut self, partial: &Partial, restart: bool) -> Result<(), ClientError>;
}

struct FileSink<'a> {
    file: File,
    note: &'a Path,
    key: &'a str,
}

impl Sink for FileSink<'_> {
    async fn put(&mut self, bytes: &[u8]) -> Result<(), ClientError> {
        let failed = |source| ClientError::File {
            act: "writing",
            path: self.note.with_extension(""),
            source,
        };
        self.file.write_all(bytes).await.map_err(failed)
    }

    async fn identify(&mut self, partial: &Partial, restart: bool) -> Result<(), ClientError> {
        let failed =
            |source| ClientError::File { act: "writing", path: self.note.to_path_buf(), source };
        if restart {
            self.file.set_len(0).await.map_err(failed)?;
            self.file.rewind().await.map_err(failed)?;
        }
        debug_assert_eq!(self.key, partial.key);
        let text = serde_json::to_vec(partial).map_err(|error| failed(error.into()))?;
        tokio::fs::write(self.note, text).await.map_err(failed)
    }
}

struct StreamSink<W> {
    writer: W,
}

impl<W: AsyncWrite + Send + Unpin> Sink for StreamSink<W> {
    async fn put(&mut self, bytes: &[u8]) -> Result<(), ClientError> {
        let failed = |source| ClientError::File {
            act: "writing",
            path: PathBuf::from(STANDARD_OUTPUT),
            source,
        };
        self.writer.write_all(bytes).await.map_err(failed)
    }

    async fn identify(&mut self, partial: &Partial, restart: bool) -> Result<(), ClientError> {
        if restart {
            let what = "the object changed while it was being fetched";
            return Err(ClientError::Digest { key: partial.key.clone(), what });
        }
        Ok(())
    }
}

/// The count and the running hash of the bytes downloaded so far.
struct Received {
    /// Number of bytes downloaded so far, including the `resumed` bytes.
    have: u64,
    /// Number of bytes reused from an earlier, interrupted download.
    resumed: u64,
    hash: Sha256,
}

async fn fetch(
    client: &Client,
    key: &str,
    sink: &mut impl Sink,
    have: u64,
    mut known: Option<Partial>,
    hash: Sha256,
    progress: &dyn Progress,
) -> Result<(Fetched, bool), ClientError> {
    let mut received = Received { have, resumed: have, hash };
    let mut retries = 0;
    let mut pause = INITIAL_RETRY_DELAY;
    loop {
        let before = received.have;
        let outcome = fetch_remaining(client, key, sink, &mut received, &mut known, progress).await;
        match outcome {
            Ok(()) => break,
            Err(
                error @ (ClientError::Broken { .. }
                | ClientError::Connect { .. }
                | ClientError::Silent { .. }),
            ) => {
                retries = if received.have > before { 0 } else { retries + 1 };
                if retries >= MAX_RETRIES
                    || (known.is_none() && matches!(error, ClientError::Connect { .. }))
                {
                    return Err(error);
                }
                tokio::time::sleep(pause).await;
                pause = (pause * 2).min(Duration::from_secs(2));
            }
            Err(error) => return Err(error),
        }
    }
    let Received { have, resumed, hash } = received;
    let sha256 = HEXLOWER.encode(&hash.finalize());
    let has_digest = known.as_ref().is_none_or(|known| !known.is_of_origin);
    let etag = known.map(|known| known.etag).unwrap_or_default();
    if has_digest && etag.trim_matches('"') != &sha256[..32] {
        return Err(ClientError::Digest {
            key: key.to_owned(),
            what: "the bytes received do not match the object's digest",
        });
    }
    Ok((Fetched { bytes: have, resumed, sha256 }, has_digest))
}

/// Makes one attempt to download the rest of the object into `sink`. `known` describes the object version that the `received` bytes belong
/// to. If the node sends the whole object instead, the download restarts and `known` is replaced.
async fn fetch_remaining(
    client: &Client,
    key: &str,
    sink: &mut impl Sink,
    received: &mut Received,
    known: &mut Option<Partial>,
    progress: &dyn Progress,
) -> Result<(), ClientError> {
    let Received { have, resumed, hash } = received;
    let target = Client::key_path(key);
    let resumable = known.as_ref().filter(|known| !known.etag.is_empty());
    if let Some(complete) = resumable.filter(|known| known.total == *have) {
        // All bytes are already downloaded. Check with a HEAD request that the object has not been replaced or removed since.
        let reply = client.send(Method::HEAD, &target, HeaderMap::new(), None).await?;
        if !reply.status.is_success() {
            return Err(error_from_reply(Method::HEAD, key, reply).await);
        }
        if reply.header(header::ETAG) == Some(&complete.etag) {
            return Ok(());
        }
    }
    let mut headers = HeaderMap::new();
    if let Some(known) = resumable.filter(|known| *have > 0 && *have < known.total) {
        let range = HeaderValue::try_from(format!("bytes={have}-")).ok();
        let etag = HeaderValue::try_from(&known.etag).ok();
        if let Some((range, etag)) = range.zip(etag) {
            headers.insert(header::RANGE, range);
            headers.insert(header::IF_RANGE, etag);
        }
    }
    let has_range = !headers.is_empty();
    let mut reply = client.send(Method::GET, &target, headers, None).await?;
    match reply.status {
        StatusCode::PARTIAL_CONTENT if has_range => {
            // Check the `ETag` and range of an origin's response. The origin may ignore `If-Range` and send part of a newer version, and
            // there is no digest to detect that later.
            if known.as_ref().is_some_and(|known| {
                known.is_of_origin && !is_remaining_range(&reply, known, *have)
            }) {
                let what = "the object changed while it was being fetched";
                return Err(ClientError::Digest { key: key.to_owned(), what });
            }
        }
        status if is_part(status, &reply.headers) => {
            let reason = "it has only a part of the file; check how the origin handles ranges";
            return Err(ClientError::Answer { reason });
        }
        StatusCode::OK | StatusCode::PARTIAL_CONTENT => {
            let partial = partial_from_reply(&reply, key)?;
            let restart = *have > 0;
            *have = 0;
            *resumed = 0;
            *hash = Sha256::new();
            sink.identify(&partial, restart).await?;
            *known = Some(partial);
        }
        _ => return Err(error_from_reply(Method::GET, key, reply).await),
    }
    progress.total(known.as_ref().map_or(0, |known| known.total));
    while let Some(piece) = reply.chunk().await {
        let piece: Bytes = piece?;
        sink.put(&piece).await?;
        hash.update(&piece);
        *have += piece.len() as u64;
        progress.done(*have);
    }
    Ok(())
}

/// Whether the 206 response `reply` is for the object version `known` and covers exactly the bytes from offset `have` to the end.
fn is_remaining_range(reply: &Reply, known: &Partial, have: u64) -> bool {
    let range = format!("bytes {have}-{}/{}", known.total.saturating_sub(1), known.total);
    reply.header(header::ETAG) == Some(known.etag.as_str())
        && reply.header(header::CONTENT_RANGE) == Some(range.as_str())
}

fn partial_from_reply(reply: &Reply, key: &str) -> Result<Partial, ClientError> {
    let key = key.to_owned();
    let etag = reply.header(header::ETAG);
    let total: Option<u64> = reply.header(header::CONTENT_LENGTH).and_then(|len| len.parse().ok());
    // Use `Cache-Status` to tell uploaded objects from origin responses. An uploaded object has exactly one of these three values. For an
    // origin response, the node adds the lifetime or its reason for contacting the origin.
    let is_of_route =
        |status: &str| [HIT, MEMBER_HIT, MISS].iter().all(|unrouted| unrouted != status);
    if reply.cache_status().is_some_and(is_of_route) {
        // Resuming needs a strong `ETag`, because `If-Range` does not accept a weak one.
        let strong = etag.filter(|etag| etag.starts_with('"') && total.is_some());
        let etag = strong.unwrap_or_default().to_owned();
        return Ok(Partial { key, etag, total: total.unwrap_or(0), is_of_origin: true });
    }
    let etag = etag.ok_or(ClientError::Answer { reason: "an object has no ETag" })?;
    let total = total.ok_or(ClientError::Answer { reason: "an object has no Content-Length" })?;
    Ok(Partial { key, etag: etag.to_owned(), total, is_of_origin: false })
}

async fn read_resume_state(note: &Path, key: &str) -> Option<Partial> {
    let text = tokio::fs::read(note).await.ok()?;
    serde_json::from_slice::<Partial>(&text).ok().filter(|partial| partial.key == key)
}

async fn hash_existing_bytes(file: &mut File, hash: &mut Sha256) -> std::io::Result<u64> {
    let mut buffer = vec![0; PIECE_BYTES];
    let mut total = 0;
    loop {
        let read = file.read(&mut buffer).await?;
        if read == 0 {
            return Ok(total);
        }
        hash.update(&buffer[..read]);
        total += read as u64;
    }
}

fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    PathBuf::from(name)
}
