//! [`JournalFile`]: an append-only log that preserves a table's recent changes across a restart or crash. Each line is `TIMESTAMP JSON`.
//!
//! The file is never synced, because clients wait for each entry and some time out after a second. A power failure therefore loses the
//! newest entries.
use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use crate::clock::now_ms;

/// The size at which the journal is rotated. One previous file is retained.
const MAX_FILE_BYTES: u64 = 32 << 20;
/// Maximum number of bytes that wait to be written. Further entries are lost while the disk stalls.
const MAX_QUEUED_BYTES: usize = 1 << 20;
/// How long a request waits for its journal entry to be written. It is short because one request may wait for two journals. After a
/// timeout, requests skip the wait until the disk responds again.
const WRITE_TIMEOUT: Duration = Duration::from_millis(250);

#[derive(Debug)]
pub(crate) struct JournalFile {
    path: PathBuf,
    queue: watch::Sender<WriteQueue>,
    has_warned: AtomicBool,
}

#[derive(Debug, Default)]
struct WriteQueue {
    lines: Vec<u8>,
    /// The total number of entries appended since the journal was opened.
    appended_count: u64,
    /// The number of entries written or lost. A writer thread runs while `finished_count < appended_count`.
    finished_count: u64,
    is_stalled: bool,
}

impl JournalFile {
    /// Opens the journal, and calls `replay` in order with each readable entry and its age. Skips entries older than `max_age`. Blocks.
    pub(crate) fn open<T: DeserializeOwned>(
        path: PathBuf,
        max_age: Duration,
        mut replay: impl FnMut(T, Duration),
    ) -> Arc<Self> {
        let now_ms = now_ms();
        for file in [&rotated_path(&path), &path].into_iter().flat_map(File::open) {
            let lines = BufReader::new(file.take(2 * MAX_FILE_BYTES)).split(b'\n');
            for line in lines.map_while(Result::ok) {
                if let Some((age, json)) = split_line(&line, now_ms)
                    && age <= max_age
                    && let Ok(entry) = serde_json::from_str(json)
                {
                    replay(entry, age);
                }
            }
        }
        Arc::new(Self { path, queue: watch::Sender::default(), has_warned: false.into() })
    }

    /// Queues `entry` for a background thread to write. The entry is dropped if the queue is full.
    pub(crate) fn append(self: &Arc<Self>, entry: &impl Serialize) {
        let Ok(json) = serde_json::to_string(entry) else { return };
        // Put the newline before the entry, so that a partly written line cannot corrupt the next entry.
        let line = format!("\n{} {json}", now_ms());
        let was_idle = self.queue.send_if_modified(|queue| {
            if queue.lines.len() < MAX_QUEUED_BYTES {
                queue.lines.extend_from_slice(line.as_bytes());
            }
            queue.appended_count += 1;
            queue.appended_count == queue.finished_count + 1
        });
        if was_idle {
            let journal = self.clone();
            spawn_blocking(move || journal.write_queue());
        }
    }

    /// Waits until the queued entries would survive a process crash. Gives up if the disk fails or stalls.
    pub(crate) async fn wait_until_written(&self) {
        let mut queue_rx = self.queue.subscribe();
        let appended_count = queue_rx.borrow().appended_count;
        let wait_future =
            queue_rx.wait_for(|queue| queue.finished_count >= appended_count || queue.is_stalled);
        if timeout(WRITE_TIMEOUT, wait_future).await.is_err() {
            self.queue
                .send_modify(|queue| queue.is_stalled = queue.finished_count < appended_count);
        }
    }

    fn write_queue(&self) {
        let mut has_more = true;
        while has_more {
            let mut lines = Vec::new();
            let mut appended_count = 0;
            self.queue.send_modify(|queue| {
                lines = std::mem::take(&mut queue.lines);
                appended_count = queue.appended_count;
            });
            if let Err(error) = write(&self.path, &lines, MAX_FILE_BYTES)
                && !self.has_warned.swap(true, Ordering::Relaxed)
            {
                tracing::warn!(path = %self.path.display(), %error, "a restart will forget the state of unfinished downloads; check --data-dir");
            }
            self.queue.send_modify(|queue| {
                queue.finished_count = appended_count;
                queue.is_stalled = false;
                has_more = queue.appended_count > appended_count;
            });
        }
    }
}

/// Parses a `TIMESTAMP JSON` journal line into the entry's age and its JSON text.
fn split_line(line: &[u8], now_ms: u64) -> Option<(Duration, &str)> {
    let (time, json) = str::from_utf8(line).ok()?.split_once(' ')?;
    Some((Duration::from_millis(now_ms.saturating_sub(time.parse().ok()?)), json))
}

fn write(path: &Path, lines: &[u8], max_bytes: u64) -> io::Result<()> {
    match fs::metadata(path) {
        Ok(metadata) if metadata.len() >= max_bytes => fs::rename(path, rotated_path(path))?,
        Ok(_) => {}
        Err(_) => path.parent().map_or(Ok(()), fs::create_dir_all)?,
    }
    File::options().append(true).create(true).mode(0o600).open(path)?.write_all(lines)
}

fn rotated_path(path: &Path) -> PathBuf {
    path.with_extension("old")
}

#[cfg(test)]
mod tests {
    use straightway_testing::random_bytes;

    use super::*;

    fn open(path: &Path) -> (Arc<JournalFile>, Vec<u64>) {
        let mut found = Vec::new();
        let replay = |[entry]: [u64; 1], _| found.push(entry);
        (JournalFile::open(path.to_owned(), Duration::from_hours(9), replay), found)
    }

    #[tokio::test(start_paused = true)]
    async fn old_torn_and_damaged_lines_spoil_no_later_entry() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("journal");
        let mut expected = Vec::new();
        for seed in 0..20 {
            let old_and_torn = format!("\n1 [77]\n{} [88", now_ms()).into_bytes();
            write(
                &path,
                &[b"\n".to_vec(), random_bytes(seed, 999), old_and_torn].concat(),
                u64::MAX,
            )
            .unwrap();
            let (journal, found) = open(&path);
            assert_eq!(found, expected);
            for entry in [seed, !seed] {
                journal.append(&[entry]);
                expected.push(entry);
            }
            journal.wait_until_written().await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn two_stalled_journals_hold_a_client_for_less_than_a_second() {
        let folder = tempfile::tempdir().unwrap();
        let request = async {
            for name in ["sums", "pins"] {
                let (journal, _) = open(&folder.path().join(name));
                // No thread writes this entry.
                journal.queue.send_modify(|queue| queue.appended_count += 1);
                journal.wait_until_written().await;
            }
        };
        timeout(Duration::from_millis(750), request).await.unwrap();
    }

    #[test]
    fn only_the_last_two_files_stay() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("new/journal");
        for entry in 1..=3 {
            write(&path, format!("\n{} [{entry}]", now_ms()).as_bytes(), 1).unwrap();
        }
        assert_eq!(open(&path).1, [2, 3]);
    }
}
