//! A member starts with an empty mount point or a cache from a backup, and a new cluster takes over the surviving caches.
use std::fs;
use std::path::PathBuf;

use tempfile::TempDir;

use super::site::{ClusterSite, eventually};
use crate::nodes::Setup;
use crate::scripted::pulls::Puller;
use crate::scripted::releases::{Services, Source};

/// The member whose cache has a backup.
const RESTORED: usize = 1;
/// The member whose data directory is not on the disk of its cache.
const SPLIT: usize = 2;

/// Three members with a mount point each. They keep the own models `org/first` and `org/own`, and the hub has a stranger's `org/own`.
struct Machines {
    site: ClusterSite,
    services: Services,
    dir: TempDir,
}

impl Machines {
    /// The backup lacks `org/own`.
    fn start() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let services = Services::start();
        services.publish(Source::Hub, "own");
        let mut setups = [0, 1, 2].map(|at| {
            let folder = dir.path().join(format!("disk{at}"));
            fs::create_dir(&folder).unwrap();
            Setup { folder: Some(folder), size: "32MiB", ..Setup::default() }
        });
        setups[SPLIT].args =
            vec!["--data-dir".to_owned(), dir.path().join("data").display().to_string()];
        let site = ClusterSite::start_each(&services.routes(), setups.into(), &[]);
        let mut machines = Self { site, services, dir };
        machines.publish("first");
        machines.stop(RESTORED);
        fs::copy(machines.site.nodes.cache(RESTORED), machines.path("backup")).unwrap();
        machines.rejoin(RESTORED);
        machines.publish("own");
        machines.site.nodes.wait_for("all have noted the name", |nodes| {
            let paths = fs::read_dir(&nodes.folder).unwrap().map(|entry| entry.unwrap().path());
            paths
                .filter(|path| path.extension().is_some_and(|end| end == "ledger-note"))
                .filter(|path| fs::read_to_string(path).unwrap().contains("org/own"))
                .count()
                == 3
        });
        machines
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn data_dir(&self, at: usize) -> PathBuf {
        if at == SPLIT { self.path("data") } else { self.site.nodes.data_dir(at) }
    }

    fn publish(&self, name: &str) {
        let folder = tempfile::tempdir().unwrap();
        fs::write(folder.path().join("config.json"), name).unwrap();
        let name = format!("huggingface:org/{name}");
        let folder = folder.path().to_str().unwrap();
        self.site.run(0, &["import", folder, "--as", &name, "--keep", "forever"]);
        // An import waits only for a majority. This run completes the replicas.
        self.site.run(0, &["verify", &name]);
    }

    fn stop(&mut self, at: usize) {
        self.site.nodes.nodes[at].take().unwrap().child.terminate();
    }

    fn rejoin(&mut self, at: usize) {
        self.site.nodes.restart(at);
        self.site.settle();
    }

    fn restore_backup(&self) {
        fs::copy(self.path("backup"), self.site.nodes.cache(RESTORED)).unwrap();
        for name in ["disks", "checks"] {
            let path = self.data_dir(RESTORED).join(name);
            if path.exists() {
                fs::remove_file(path).unwrap();
            }
        }
    }

    /// Mounts or unmounts the disk of a stopped member.
    fn toggle_mount(&self, at: usize) {
        let [disk, other, moving] =
            ["disk", "other", "moving"].map(|name| self.path(&format!("{name}{at}")));
        fs::create_dir_all(&other).unwrap();
        for (from, to) in [(&disk, &moving), (&other, &disk), (&moving, &other)] {
            fs::rename(from, to).unwrap();
        }
    }

    /// Takes the guide's steps after the loss of a majority. Only the cache of [`RESTORED`] is left.
    fn create_new_cluster(&mut self, is_from_backup: bool) {
        for at in 0..3 {
            self.stop(at);
            fs::remove_dir_all(self.data_dir(at)).unwrap();
            if at != RESTORED {
                fs::remove_file(self.site.nodes.cache(at)).unwrap();
            }
        }
        if is_from_backup {
            self.restore_backup();
        }
        self.site.nodes.restart(0);
        let ticket = self.site.nodes.ticket(0);
        for at in [SPLIT, RESTORED] {
            self.site.nodes.try_restart_with(at, &["--join", &ticket]).unwrap();
        }
        self.site.settle();
    }

    fn get(&self, at: usize, name: &str) -> Result<String, String> {
        let client = Puller::new(self.site.nodes.node(at).data);
        let answer = client.found(&format!("/huggingface/org/{name}/resolve/main/config.json"))?;
        Ok(answer.text().to_owned())
    }

    #[track_caller]
    fn assert_served(&self, name: &str) {
        for at in 0..3 {
            assert_eq!(eventually(&format!("{name} at {at}"), || self.get(at, name)), name);
        }
    }

    #[track_caller]
    fn wait_for_finding(&self, at: usize, finding: &str) {
        eventually(&format!("member {at} finds {finding}"), || {
            let text = self.site.reasons(at, "ledger");
            text.contains(finding).then_some(()).ok_or(text)
        });
    }

    #[track_caller]
    fn assert_recovered(&self) {
        self.assert_served("first");
        self.assert_served("own");
        for at in 0..3 {
            eventually(&format!("member {at} misses nothing"), || {
                let text =
                    ["ledger", "keep", "disk"].map(|kind| self.site.reasons(at, kind)).concat();
                text.is_empty().then_some(()).ok_or(text)
            });
            assert_eq!(self.site.run(at, &["confirm"]), "nothing to confirm\n");
        }
        assert_eq!(self.services.requests(), 0);
    }
}

#[test]
fn a_member_with_a_backup_or_an_empty_mount_point_needs_no_confirmation_beside_the_others() {
    let mut machines = Machines::start();
    machines.stop(RESTORED);
    machines.restore_backup();
    machines.site.nodes.restart(RESTORED);
    // It may not have caught up yet.
    assert!(machines.get(RESTORED, "own").ok().is_none_or(|text| text == "own"));
    machines.site.settle();
    machines.assert_recovered();

    // The second start finds the disk again.
    for _ in 0..2 {
        machines.stop(SPLIT);
        machines.toggle_mount(SPLIT);
        machines.rejoin(SPLIT);
        machines.assert_recovered();
    }
}

#[test]
fn a_member_whose_data_directory_is_unmounted_too_asks_no_hub_for_own_names() {
    let mut machines = Machines::start();
    machines.stop(0);
    machines.toggle_mount(0);
    // Without its identity, it founds a cluster of its own.
    machines.site.nodes.restart(0);
    machines.wait_for_finding(0, "mount the right disk");
    assert!(machines.get(0, "own").is_err());
    machines.stop(0);
    machines.toggle_mount(0);
    machines.rejoin(0);
    machines.assert_recovered();
}

#[test]
fn a_new_cluster_with_the_latest_ledger_needs_no_confirmation() {
    let mut machines = Machines::start();
    machines.create_new_cluster(false);
    machines.assert_recovered();
}

#[test]
fn a_new_cluster_with_an_older_ledger_says_so_at_each_member_until_it_is_confirmed_there() {
    let mut machines = Machines::start();
    machines.create_new_cluster(true);
    machines.assert_served("first");
    for at in 0..3 {
        machines.wait_for_finding(at, "straightway confirm");
        assert!(machines.get(at, "own").is_err());
    }
    machines.publish("own");
    machines.assert_served("own");
    for at in 0..3 {
        machines.wait_for_finding(at, "straightway confirm");
        let printed = machines.site.run(at, &["confirm"]);
        assert_eq!(printed, "the node goes on with the ledger in its cache\n");
    }
    machines.site.nodes.kill(RESTORED);
    machines.rejoin(RESTORED);
    machines.assert_recovered();
}
