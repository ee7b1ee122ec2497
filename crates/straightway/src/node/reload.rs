//! Reading the settings again while the node runs.
//!
//! All settings are read and validated before any is applied, so an error leaves the old configuration intact. A reload closes no
//! connections.
use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::FutureExt as _;
use straightway_cluster::timer::next_check;
use tokio::sync::{mpsc, oneshot};
use tokio::task::spawn_blocking;
use tokio::time::sleep_until;

use super::checks::check_exposure;
use crate::auth::TokenChange;
use crate::config::groups::{self, ListenerSettings, LiveSettings, Settings};
use crate::config::named_files::NamedFile;
use crate::config::options;
use crate::config::settings::{DiskSettings, TokenSettings};
use crate::config::sources::ConfigSources;
use crate::server::tls::{LoadedCertificate, RenewableCertificate};
use crate::state::NodeState;
use crate::state::reload::{ReloadError, ReloadOutcome, ReloadReport};
use straightway_proxy::tls_config;

/// The interval at which the certificate files are checked for changes.
const CERT_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Performs configuration reloads, one at a time.
#[derive(Debug)]
pub(super) struct Reloader {
    reader: Arc<Reader>,
    /// The active settings as TOML. Settings that need a restart keep their startup values.
    text: toml::Table,
    /// The disks in the active configuration, including failed ones.
    disks: Vec<DiskSettings>,
    /// The access tokens in the active configuration.
    tokens: Vec<TokenSettings>,
    /// The digests of the files that the active settings refer to, taken when each file was last applied.
    contents: Contents,
}

/// Maps each file that the configuration refers to onto the digest of its content.
type Contents = BTreeMap<NamedFile, [u8; 32]>;

fn digest_named_files(text: &toml::Table) -> Contents {
    let files = NamedFile::all(text).into_iter();
    files.filter_map(|file| file.digest().map(|digest| (file, digest))).collect()
}

/// Reads and validates the configuration for a reload. Runs on a blocking thread, because it reads files.
#[derive(Debug)]
struct Reader {
    /// Where the settings are read from. `None` if an embedding program passed them in directly.
    sources: Option<ConfigSources>,
    certificate: Option<Arc<RenewableCertificate>>,
    /// The addresses on which the node listens. They do not change, even if the settings do.
    listeners: ListenerSettings,
}

/// A reloaded configuration that has been validated but not yet applied.
struct Checked {
    live: LiveSettings,
    files: groups::StorageSettings,
    text: toml::Table,
    contents: Contents,
    warnings: Vec<String>,
    renewed: Option<LoadedCertificate>,
    /// The TLS configuration for connections to origins.
    tls: Arc<rustls::ClientConfig>,
}

/// Why settings cannot be used.
type Fault = Box<dyn Error + Send + Sync>;

impl Reader {
    /// Rereads and validates the configuration. If the node was configured in code, there is nothing to reread, so this only reloads the
    /// TLS certificate and returns `None`.
    fn read(&self, is_member: bool) -> Result<Option<Checked>, Fault> {
        let Some(sources) = &self.sources else {
            self.certificate.as_ref().map_or(Ok(()), |held| held.reload())?;
            return Ok(None);
        };
        let loaded = sources.read()?;
        let warnings = loaded.warnings();
        for warning in &warnings {
            tracing::warn!("{warning}");
        }
        let text = loaded.to_table();
        let contents = digest_named_files(&text);
        let Settings { live, storage: files, .. } = loaded.settings;
        check_exposure(&self.listeners, &live.access)?;
        let paths = live.certificate.as_ref().filter(|_| self.certificate.is_some());
        let renewed = paths.map(LoadedCertificate::read).transpose()?;
        let tls = tls_config(&live.routing.routes, is_member && self.certificate.is_some())?;
        Ok(Some(Checked { live, files, text, contents, warnings, renewed, tls }))
    }
}

impl Reloader {
    pub(super) fn new(
        origin: Option<(ConfigSources, toml::Table)>,
        certificate: Option<Arc<RenewableCertificate>>,
        listeners: ListenerSettings,
        settings: &Settings,
    ) -> Self {
        let (sources, text) = origin.unzip();
        let reader = Arc::new(Reader { sources, certificate, listeners });
        let text = text.unwrap_or_default();
        Self {
            reader,
            contents: digest_named_files(&text),
            text,
            disks: settings.storage.disks.clone(),
            tokens: settings.live.access.tokens.clone(),
        }
    }

    /// Handles reload requests, and periodically checks for a renewed TLS certificate. Runs until the `requests` channel closes.
    pub(super) async fn run(
        mut self,
        node: Weak<NodeState>,
        mut requests: mpsc::Receiver<oneshot::Sender<ReloadOutcome>>,
    ) {
        loop {
            tokio::select! {
                request = requests.recv() => {
                    let Some(answer) = request else { return };
                    let outcome = self.reload(&node).await;
                    log_outcome(&outcome);
                    // Ignore a failed send, because the requester may have stopped waiting.
                    let _ = answer.send(outcome);
                }
                () = sleep_until(next_check(CERT_CHECK_INTERVAL)) => self.reload_cert_if_changed().await,
            }
        }
    }

    async fn reload_cert_if_changed(&self) {
        let Some(certificate) = self.reader.certificate.clone() else { return };
        match spawn_blocking(move || certificate.reload_if_changed()).await {
            Ok(Some(Ok(()))) => tracing::info!("new connections get the renewed certificate"),
            Ok(Some(Err(error))) => {
                let error: &dyn Error = &error;
                tracing::warn!(error, "the renewed certificate cannot be used; the old one stays");
            }
            Ok(None) => {}
            Err(error) => {
                tracing::warn!(%error, "the certificate files could not be checked for changes");
            }
        }
    }

    async fn reload(&mut self, node: &Weak<NodeState>) -> ReloadOutcome {
        let is_member = node.upgrade().ok_or(ReloadError::Busy)?.cluster().is_some();
        let reader = self.reader.clone();
        let read = spawn_blocking(move || reader.read(is_member)).await;
        let read = read.map_err(|error| ReloadError::Refused(error.into()))?;
        // The node may have stopped meanwhile.
        let node = node.upgrade().ok_or(ReloadError::Busy)?;
        let Some(checked) = read.map_err(ReloadError::Refused)? else {
            return Ok(ReloadReport::default());
        };
        let tokens = TokenChange::between(&self.tokens, &checked.live.access.tokens)
            .map_err(|why| ReloadError::Refused(why.into()))?;
        if self.only_adds_disks(&node, &checked.files) {
            let added = node.storage.add_disks(&checked.files).boxed().await;
            added.map_err(|error| ReloadError::Refused(error.into()))?;
            self.disks.clone_from(&checked.files.disks);
        }
        self.apply(&node, checked, tokens)
    }

    /// Whether the new storage settings `files` can be applied without a restart. They must keep every working disk, and the same first
    /// disk, which determines the default data folder.
    fn only_adds_disks(&self, node: &NodeState, files: &groups::StorageSettings) -> bool {
        let reports = node.storage.disk_reports();
        let is_absent = |disk: &DiskSettings| {
            reports.iter().any(|report| report.path == disk.path && report.fault.is_some())
        };
        self.disks.first() == files.disks.first()
            && self.disks.iter().all(|disk| files.disks.contains(disk) || is_absent(disk))
    }

    fn apply(
        &mut self,
        node: &NodeState,
        checked: Checked,
        tokens: Vec<TokenChange>,
    ) -> ReloadOutcome {
        let rewritten = self.changed_files(&checked.contents);
        let mut changed = self.changed_settings(&checked.text);
        changed.extend(rewritten.iter().map(|file| file.setting.clone()));
        let (pending, applied): (Vec<String>, Vec<String>) =
            changed.into_iter().partition(|name| self.needs_restart(name, node, &checked));
        let Checked { live, files: _, text, contents, warnings, renewed, tls } = checked;
        // Destructure without `..`, so that a new reloadable setting causes a compile error until it is applied here. `certificate` is
        // applied through `renewed`.
        let LiveSettings {
            access,
            pages,
            routing,
            limits,
            certificate: _,
            zero_copy,
            memory,
            access_log,
            serve_without_majority,
        } = live;
        let format = node.access.set_format(access_log);
        format.map_err(|error| ReloadError::Refused(error.into()))?;

        // No step below can fail, so a reload is never partly applied.
        node.set_protocols(&routing);
        node.client_lists.replace(&routing);
        node.tokens.replace(&access);
        self.tokens = access.tokens;
        if let (Some(held), Some(renewed)) = (&self.reader.certificate, renewed) {
            held.replace(renewed);
        }
        if !pending.iter().any(|name| matches!(&**name, "route" | "mirror" | "origin")) {
            node.set_routes(routing.routes, &tls);
        }
        node.set_limits(limits);
        node.set_cors_origins(pages);
        node.storage.set_zero_copy(zero_copy);
        node.storage.set_memory(memory);
        node.artifacts.set_serve_without_majority(serve_without_majority);
        for name in &applied {
            match text.get(name) {
                Some(value) => drop(self.text.insert(name.clone(), value.clone())),
                None => drop(self.text.remove(name)),
            }
        }
        let is_in_force = |file: &NamedFile| !pending.contains(&file.setting);
        self.contents.retain(|file, _| !is_in_force(file));
        self.contents.extend(contents.into_iter().filter(|(file, _)| is_in_force(file)));
        let mut files: Vec<_> =
            rewritten.into_iter().filter(is_in_force).map(|file| file.name).collect();
        files.sort();
        files.dedup();
        Ok(ReloadReport { changed: applied, needs_restart: pending, tokens, files, warnings })
    }

    /// Returns the files whose digest in `contents` has changed since they were last applied.
    fn changed_files(&self, contents: &Contents) -> Vec<NamedFile> {
        let known = contents.keys().filter(|file| self.contents.contains_key(*file));
        known.filter(|file| self.contents.get(*file) != contents.get(*file)).cloned().collect()
    }

    /// Returns the names of the settings whose value in `text` differs from the active value.
    fn changed_settings(&self, text: &toml::Table) -> BTreeSet<String> {
        let names = self.text.keys().chain(text.keys());
        names.filter(|name| self.text.get(*name) != text.get(*name)).cloned().collect()
    }

    /// Whether a change to the setting `name` takes effect only after a restart.
    fn needs_restart(&self, name: &str, node: &NodeState, checked: &Checked) -> bool {
        // A cluster member needs a restart to gain its first origin, because cluster purges reach cached responses only if the member
        // started with routes.
        let lacks_purges = || node.cluster().is_some() && node.proxy().is_none();
        match name {
            // A listener cannot change between TLS and plain HTTP.
            "tls_cert" | "tls_key" => {
                checked.live.certificate.is_some() != self.reader.certificate.is_some()
            }
            "cache" => !self.only_adds_disks(node, &checked.files),
            "origin" | "mirror" => lacks_purges(),
            // Routes without origins can always be reloaded, because they only control how uploaded objects are served.
            "route" | "host_header" => lacks_purges() && checked.live.routing.has_origins(),
            name => !options::is_reloadable(name),
        }
    }
}

/// Logs the outcome of a reload.
fn log_outcome(outcome: &ReloadOutcome) {
    match outcome {
        Ok(ReloadReport { changed, needs_restart, tokens, .. }) => {
            tracing::info!(changed = changed.join(", "), "the settings were read again");
            for change in tokens {
                tracing::info!("{change}");
            }
            if !needs_restart.is_empty() {
                let settings = needs_restart.join(", ");
                tracing::warn!(settings, "changed settings need a restart; the old ones stay");
            }
        }
        Err(error) => {
            let error: &dyn Error = error;
            tracing::error!(error, "the settings could not be reloaded");
        }
    }
}
