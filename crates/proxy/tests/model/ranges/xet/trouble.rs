//! [`Troublemaker`]: applies the events of a scenario to a site.
use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use straightway_cache::Purge;
use straightway_proxy::ResponseStore;

use super::scenario::SiteEvent;
use crate::ranges::site::Site;

/// Lets the fills of a killed proxy end, because it shares its cache with the next one.
const DOWNTIME: Duration = Duration::from_millis(300);

pub(super) struct Troublemaker<'a> {
    site: &'a Arc<Site>,
    /// Has the secret with which all members seal their tokens.
    first_store: ResponseStore,
    killed: Vec<usize>,
}

impl<'a> Troublemaker<'a> {
    /// Starts the members again, with a common secret and with folders for their checksums.
    pub(super) async fn new(site: &'a Arc<Site>) -> Self {
        let troublemaker = Self { site, first_store: site.new_store(0), killed: Vec::new() };
        troublemaker.first_store.share_own_secret().await;
        for at in 0..site.disks.len() {
            troublemaker.start(at).await;
        }
        troublemaker
    }

    pub(super) async fn apply(&mut self, event: SiteEvent) {
        let site = self.site;
        match event {
            SiteEvent::Hub(fault) => *site.fault.lock() = fault,
            SiteEvent::Evict(indices) => {
                for (cache, slices) in &site.disks {
                    slices.lose(cache, indices).await;
                }
            }
            SiteEvent::Purge => {
                let purge = Purge::All;
                for (at, (cache, _)) in site.disks.iter().enumerate() {
                    site.proxy(at).before_purge(&purge).await;
                    cache.purge(purge.clone()).await.expect("a purge");
                    site.proxy(at).after_purge(&purge, false).await;
                }
            }
            SiteEvent::Restart { at, keeps_data } => {
                self.bring_back().await;
                self.kill(at, keeps_data);
                self.bring_back().await;
            }
            SiteEvent::RestartAll => {
                (0..site.disks.len()).for_each(|at| self.kill(at, true));
                self.bring_back().await;
            }
            SiteEvent::Leave { at, is_killed, is_noticed } => {
                self.bring_back().await;
                *site.is_absence_known.lock() = is_noticed;
                site.presence[at].send_modify(|presence| presence.is_away = true);
                if is_killed {
                    self.kill(at, true);
                }
            }
            SiteEvent::Return => self.bring_back().await,
        }
    }

    fn kill(&mut self, at: usize, keeps_data: bool) {
        let old_folder = self.checksum_folder(at);
        self.site.presence[at].send_modify(|presence| {
            presence.life += 1;
            presence.is_away = true;
        });
        self.killed.push(at);
        if keeps_data {
            let folder = self.checksum_folder(at);
            fs::create_dir_all(&folder).expect("a folder");
            for file in fs::read_dir(old_folder).into_iter().flatten().flatten() {
                // A temporary file may be renamed meanwhile.
                drop(fs::copy(file.path(), folder.join(file.file_name())));
            }
        }
    }

    async fn bring_back(&mut self) {
        if !self.killed.is_empty() {
            // Pause: it is the outage, on the clock of the test.
            tokio::time::sleep(DOWNTIME).await;
        }
        while let Some(at) = self.killed.pop() {
            self.start(at).await;
        }
        for presence in &self.site.presence {
            presence.send_if_modified(|presence| std::mem::take(&mut presence.is_away));
        }
    }

    async fn start(&self, at: usize) {
        let store = self.site.new_store(at).with_xet_state_files(self.checksum_folder(at)).await;
        store.add_secrets(self.first_store.shared_secrets()).await;
        self.site.restart_with(at, store);
    }

    /// Each life has its own folder, so that the writes of a killed proxy are lost.
    fn checksum_folder(&self, at: usize) -> PathBuf {
        self.site.data_dir(at).join(format!("xet{}", self.site.presence[at].borrow().life))
    }
}
