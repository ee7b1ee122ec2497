//! [`Machine`]: the files, the port and the clock of a node, which outlast its process.
use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tempfile::TempDir;
use tokio::net::TcpSocket;

use super::routes::MirrorSettings;
use super::start::{MemberSettings, Node, NodeSettings, StartError};
use crate::world::time::{Process, Task, Timeline};
use crate::world::wall_clock::WallClock;

/// The simulated time within which a node starts.
const START_LIMIT: Duration = Duration::from_mins(1);

pub(crate) struct Machine {
    /// Counts all machines that a site has had.
    pub(crate) number: usize,
    pub(crate) clock: WallClock,
    /// `None`: it is in no cluster.
    pub(crate) cluster: Option<MemberSettings>,
    pub(crate) is_cut_off: bool,
    disks: usize,
    size: u64,
    /// Bound but not listening, so that the port is this machine's and refuses connections while the node is down.
    port: TcpSocket,
    running: Option<(Process, Arc<Node>)>,
    folder: TempDir,
}

impl Machine {
    pub(crate) fn new(number: usize, size: u64) -> Self {
        // A flush costs nothing there.
        let folder = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir());
        let mut machine = Self {
            number,
            clock: WallClock::of_machine(number),
            cluster: None,
            is_cut_off: false,
            disks: 0,
            size,
            port: bind((Ipv4Addr::LOCALHOST, 0).into()),
            running: None,
            folder: folder.expect("a folder"),
        };
        machine.add_disk();
        machine.empty_data_dir();
        machine
    }

    pub(crate) fn address(&self) -> SocketAddr {
        self.port.local_addr().expect("an address")
    }

    /// The file on its first disk.
    pub(crate) fn cache_file(&self) -> PathBuf {
        self.cache_files().remove(0)
    }

    pub(crate) fn cache_files(&self) -> Vec<PathBuf> {
        (0..self.disks).map(|disk| self.mount_point(disk).join("cache")).collect()
    }

    pub(crate) fn disks(&self) -> usize {
        self.disks
    }

    pub(crate) fn add_disk(&mut self) {
        fs::create_dir(self.mount_point(self.disks)).expect("a folder");
        self.disks += 1;
    }

    /// Leaves an empty mount point.
    pub(crate) fn unmount(&self, disk: usize) {
        for folder in self.folders_on(disk) {
            fs::rename(&folder, folder.with_extension("away")).expect("a folder");
            fs::create_dir(folder).expect("a folder");
        }
    }

    /// Covers whatever was written below the mount point.
    pub(crate) fn mount(&self, disk: usize) {
        for folder in self.folders_on(disk) {
            fs::remove_dir_all(&folder).expect("a folder");
            fs::rename(folder.with_extension("away"), folder).expect("a folder");
        }
    }

    /// Deletes the record of its disks from the data directory.
    pub(crate) fn forget_disks(&self) {
        drop(fs::remove_file(self.data_dir().join("disks")));
    }

    pub(crate) fn empty_data_dir(&self) {
        drop(fs::remove_dir_all(self.data_dir()));
        fs::create_dir(self.data_dir()).expect("a folder");
    }

    /// As if the last check of each kept file were two weeks old.
    pub(crate) fn forget_checks(&self) {
        drop(fs::remove_file(self.data_dir().join("checks")));
    }

    /// `None`: it is down.
    pub(crate) fn node(&self) -> Option<&Arc<Node>> {
        self.running.as_ref().map(|(_, node)| node)
    }

    /// Whether it runs, and reaches the others.
    pub(crate) fn is_present(&self) -> bool {
        self.running.is_some() && !self.is_cut_off
    }

    /// Starts a task in the node's process.
    pub(crate) fn spawn<F>(&self, work: impl FnOnce(Arc<Node>) -> F) -> Task<F::Output>
    where
        F: Future<Output: Send> + Send + 'static,
    {
        let (process, node) = self.running.as_ref().expect("a running node");
        process.spawn(work(node.clone()))
    }

    pub(crate) fn start(
        &mut self,
        timeline: &Timeline,
        mirrors: MirrorSettings,
    ) -> Result<(), StartError> {
        let settings = NodeSettings {
            caches: self.cache_files(),
            data_dir: self.data_dir(),
            state_dir: self.folder.path().join("state"),
            size: self.size,
            clock: self.clock,
            mirrors,
            cluster: self.cluster.clone(),
        };
        let socket = bind(self.address());
        let process = timeline.start_process(self.clock);
        let mut starting = process.spawn(async move {
            let cluster = settings.cluster.clone();
            let node = Node::start(settings).await?;
            if let Some(cluster) = cluster {
                tokio::spawn(node.clone().serve(socket.listen(1024)?, cluster));
            }
            Ok::<_, StartError>(node)
        });
        timeline.run_until(START_LIMIT, || starting.has_ended());
        let node = starting.output().ok_or("the start does not end")??;
        process.wait_for(&node.disks);
        self.running = Some((process, node));
        Ok(())
    }

    /// As `kill -9`: the files stay as they are at this moment.
    pub(crate) fn kill(&mut self, timeline: &Timeline) {
        let Some(node) = self.end_process() else { return };
        timeline.rest();
        let data_files = fs::read_dir(self.data_dir()).expect("a folder").flatten();
        let mounted = self.cache_files().into_iter().filter(|path| path.exists());
        let paths = data_files.map(|file| file.path()).chain(mounted);
        let files: Vec<_> = paths.map(|path| (fs::read(&path).expect("a file"), path)).collect();
        close(&node);
        self.empty_data_dir();
        for (bytes, path) in files {
            replace_file(&path, &bytes);
        }
    }

    fn end_process(&mut self) -> Option<Arc<Node>> {
        let (process, node) = self.running.take()?;
        if let Some(cluster) = &self.cluster {
            cluster.log.note_killed(cluster.id);
        }
        drop(process);
        Some(node)
    }

    fn mount_point(&self, disk: usize) -> PathBuf {
        self.folder.path().join(format!("disk{disk}"))
    }

    /// An only disk has the data directory too, as by default. The manual puts it apart from several disks.
    fn folders_on(&self, disk: usize) -> Vec<PathBuf> {
        let data_dir = (self.disks == 1).then(|| self.data_dir());
        [self.mount_point(disk)].into_iter().chain(data_dir).collect()
    }

    fn data_dir(&self) -> PathBuf {
        self.folder.path().join("data")
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        if let Some(node) = self.end_process() {
            close(&node);
        }
    }
}

/// Writes a new file, which no earlier cache has mapped or locked.
pub(crate) fn replace_file(path: &Path, bytes: &[u8]) {
    drop(fs::remove_file(path));
    fs::write(path, bytes).expect("room for a cache file");
}

/// Edits the cache file of a node that is down.
pub(crate) fn change_file(path: &Path, change: impl FnOnce(Vec<u8>) -> Vec<u8>) {
    replace_file(path, &change(fs::read(path).expect("a cache file")));
}

/// Ends the threads of the node's cache.
fn close(node: &Node) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
    drop(runtime.expect("a runtime").block_on(node.disks.close()));
}

fn bind(address: SocketAddr) -> TcpSocket {
    let socket = TcpSocket::new_v4().expect("a socket");
    // Only after the first bind, because the kernel would otherwise give one port to two machines.
    socket.set_reuseport(address.port() != 0).expect("a socket");
    socket.bind(address).expect("a port");
    socket.set_reuseport(true).expect("a socket");
    socket
}
