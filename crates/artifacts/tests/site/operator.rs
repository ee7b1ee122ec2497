//! Single steps, for the tests that need more exact answers than the oracle demands.
use std::collections::BTreeSet;

use serde_json::json;
use straightway_artifacts::keep::messages::{LeaseRequest, LeaseResponse};
use straightway_artifacts::warm::{Keeper as _, WarmError};

use crate::bundles;
use crate::node::commands::Outcome;
use crate::node::machine::change_file;
use crate::node::routes::NODE_HOST;
use crate::scenario::{Command, HoldTime};
use crate::site::Site;
use crate::world::catalog::{File, Repository, Version};
use crate::world::time::Task;

impl Site {
    pub(crate) fn run(&self, index: usize, command: Command) -> Outcome {
        let running =
            self.machines[index].spawn(|node| node.run(command, bundles::for_command(command)));
        self.finish(running).expect("an end")
    }

    #[track_caller]
    pub(crate) fn succeeds(&self, index: usize, command: Command) {
        let outcome = self.run(index, command);
        assert!(matches!(outcome, Outcome::Done(_)), "{command:?}: {outcome:?}");
    }

    #[track_caller]
    pub(crate) fn import(&self, version: Version) {
        self.succeeds(0, Command::Import(version, Some(HoldTime::Forever)));
    }

    /// Keeps a stored version of the package by its path, because `warm` has no login for it.
    pub(crate) fn keep_tarball(&self, index: usize, version: Version) {
        let files = [json!({ "path": version.repository.at_node(&version.files()[0].path) })];
        let keep = json!({ "name": version.name(), "forever": true, "files": files });
        let request = json!({ "host": NODE_HOST, "keeps": [keep] });
        let request = serde_json::from_value(request).expect("a request");
        let keeping = self.machines[index].spawn(|node| async move { node.make(request).await });
        self.finish(keeping).expect("an end").expect("a keep");
    }

    /// Downloads all files of a version. The error is the first bad status.
    pub(crate) fn download(&self, index: usize, version: Version) -> Result<(), u16> {
        let pulling = self.machines[index].spawn(|node| async move {
            for file in version.files() {
                let body = node.download(version.repository, &file.path, None).await?;
                assert!(body == file.bytes, "the {} of {version:?} is wrong", file.name);
            }
            Ok(())
        });
        self.finish(pulling).expect("an end")
    }

    /// The keys of a node's responses.
    pub(crate) fn keys(&self, index: usize) -> Vec<String> {
        let listing = self.machines[index].spawn(|node| async move { node.response_keys().await });
        self.finish(listing).expect("an end")
    }

    /// The keys of a node's slices.
    pub(crate) fn slices(&self, index: usize) -> BTreeSet<String> {
        self.machines[index].node().expect("a running node").slice_keys().into_iter().collect()
    }

    /// Takes objects from a node's cache, as damage does.
    pub(crate) fn lose_keys(&self, index: usize, keys: impl IntoIterator<Item = String>) {
        for key in keys {
            let losing =
                self.machines[index].spawn(|node| async move { node.lose_key(&key).await });
            self.finish(losing).expect("an end");
        }
    }

    /// The step of `warm --keep` before its downloads.
    pub(crate) fn lease(&self, repository: Repository, file: &File) {
        self.finish(self.begin_lease(repository, file)).expect("an end").expect("a lease");
    }

    pub(crate) fn begin_lease(
        &self,
        repository: Repository,
        file: &File,
    ) -> Task<Result<LeaseResponse, WarmError>> {
        let wanted = json!({
            "path": repository.at_node(&file.path),
            "digest": format!("sha256:{}", file.digest),
            "bytes": file.bytes.len(),
        });
        let files = vec![serde_json::from_value(wanted).expect("a file")];
        let request = LeaseRequest { files, ..LeaseRequest::default() };
        self.machines[self.pick_present(0)].spawn(|node| async move { node.lease(request).await })
    }

    /// Changes the last file of a version while a node is down.
    pub(crate) fn damage(
        &mut self,
        index: usize,
        version: Version,
        change: fn(Vec<u8>, Version) -> Vec<u8>,
    ) {
        self.kill(index);
        for path in self.machines[index].cache_files() {
            change_file(&path, |file| change(file, version));
        }
        self.start_machine(index).expect("a start");
    }
}
