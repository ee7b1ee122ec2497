//! Loads the proxy's tables from the data folder, and saves the counts of pulls there. A crash loses the counts of the last minute.
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use straightway_proxy::Proxy;
use tokio::sync::oneshot;
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::timeout;

const FILE_NAME: &str = "pulls";
const PERIOD: Duration = Duration::from_mins(1);
/// How long a stop waits for the file.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// The task that writes the counts. It also ends if this is dropped.
#[derive(Debug)]
pub(crate) struct SavedTables {
    stop: oneshot::Sender<()>,
    task: JoinHandle<()>,
}

impl SavedTables {
    /// Reads the files, and begins to write the counts.
    pub(crate) async fn open(proxy: Arc<Proxy>, data_dir: &Path) -> Self {
        let (reader, path) = (proxy.clone(), data_dir.join(FILE_NAME));
        let ((stop, stopped), own_path) = (oneshot::channel(), path.clone());
        if let Ok(Err(error)) = spawn_blocking(move || reader.load_pulls(&own_path)).await
            && !matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory)
        {
            tracing::warn!(path = %path.display(), %error, "the counts of pulls cannot be read, so they begin anew");
        }
        let reader = proxy.clone();
        let folder = data_dir.to_owned();
        drop(spawn_blocking(move || reader.open_journals(&folder)).await);
        Self { stop, task: tokio::spawn(write(proxy, path, stopped)) }
    }

    /// Writes the counts a last time.
    pub(crate) async fn close(self) {
        drop(self.stop);
        drop(timeout(STOP_TIMEOUT, self.task).await);
    }
}

async fn write(proxy: Arc<Proxy>, path: PathBuf, mut stopped: oneshot::Receiver<()>) {
    let mut has_warned = false;
    loop {
        let is_last = timeout(PERIOD, &mut stopped).await.is_ok();
        let (writer, own_path) = (proxy.clone(), path.clone());
        let save = move || writer.save_pulls(&own_path);
        if let Ok(Err(error)) = spawn_blocking(save).await
            && !std::mem::replace(&mut has_warned, true)
        {
            tracing::warn!(path = %path.display(), %error, "a restart will forget the counts of pulls; check --data-dir");
        }
        if is_last {
            return;
        }
    }
}
