//! A node that mirrors the stand-in for the hub, and begins with an empty cache.
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{fs, io, thread};

use bench_servers::hub::Hub;
use bench_servers::model::{Model, Shard};
use straightway_testing::Node;
use tempfile::TempDir;

/// Dropping it kills the process and removes its files.
pub struct Mirror {
    node: Node,
    binary: PathBuf,
    cache_mib: u64,
    folder: TempDir,
}

impl Mirror {
    pub fn start(binary: &Path, hub: &Hub, model_bytes: u64) -> io::Result<Self> {
        let cache_mib = ((2 * model_bytes) >> 20).max(1024);
        let folder = bench_servers::folder(cache_mib << 20);
        let route = format!(
            "[[route]]\nmirror = 'huggingface'\norigin = '{}'\nallow_hosts = ['{}']\nttl = '1h'\n",
            hub.api.url(),
            hub.storage.address
        );
        fs::write(folder.path().join("straightway.toml"), route)?;
        let node = serve(binary, cache_mib, folder.path())?;
        Ok(Self { node, binary: binary.to_owned(), cache_mib, folder })
    }

    /// Restarts the node, so that it has to read every byte from the disk.
    pub fn restart_cold(&mut self) -> io::Result<()> {
        self.node.child.terminate();
        crate::drop_from_memory(&self.folder.path().join("cache"))?;
        self.node = serve(&self.binary, self.cache_mib, self.folder.path())?;
        Ok(())
    }

    pub fn pid(&self) -> u32 {
        self.node.child.id()
    }

    /// A command for this node, whose paths are relative to `folder`.
    pub fn command(&self, words: &str, folder: &Path) -> Command {
        let words = format!("--url {} --admin-url {} {words}", self.node.data, self.node.admin);
        let mut command = Command::new(&self.binary);
        command.args(words.split(' ')).current_dir(folder).env_clear();
        command
    }

    /// Fails unless the node serves the bytes of `model` under `name`.
    pub fn compare(&self, name: &str, model: &Model) -> io::Result<()> {
        for shard in &model.shards {
            let path = format!("/huggingface/{name}/resolve/main/{}", shard.name);
            if self.node.client().get(&path)?.body != shard.body {
                return Err(io::Error::other(format!("{path} has wrong bytes after its import")));
            }
        }
        Ok(())
    }

    /// Stores all files as objects, each over a connection of its own.
    pub fn put_all(&self, model: &Model) -> io::Result<()> {
        let put = |Shard { name, body, .. }: &Shard| match self
            .node
            .client()
            .put(&format!("/{name}"), body)?
        {
            201 => Ok(()),
            status => Err(io::Error::other(format!("the PUT of {name} has got {status}"))),
        };
        thread::scope(|scope| {
            let clients: Vec<_> =
                model.shards.iter().map(|shard| scope.spawn(move || put(shard))).collect();
            clients.into_iter().try_for_each(|client| client.join().expect("no client panics"))
        })
    }
}

fn serve(binary: &Path, cache_mib: u64, folder: &Path) -> io::Result<Node> {
    let words = format!(
        "serve --listen 127.0.0.1:0 --admin 127.0.0.1:0 --cache cache --size {cache_mib}MiB --max-object {}MiB",
        cache_mib / 4
    );
    let mut command = Command::new(binary);
    command.args(words.split(' ')).current_dir(folder).env_clear().env("STRAIGHTWAY_LOG", "error");
    Node::spawn(command)
}
