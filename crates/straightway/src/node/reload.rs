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
use super::denials;
use crate::auth::TokenChange;
use crate::config::groups::{self, ListenerSettings, LiveSettings, Settings};
use crate::config::named_files::ReferencedFile;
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
    reader: Arc<ConfigReader>,
    /// The active settings as TOML. Settings that need a restart keep their startup values.
    settings_table: toml::Table,
    /// The disks in the active configuration, including failed ones.
    disks: Vec<DiskSettings>,
    /// The access tokens in the active configuration.
    tokens: Vec<TokenSettings>,
    /// The digests of the files that the active settings refer to, taken when each file was last applied.
    file_digests: FileDigests,
}

/// Maps each file that the configuration refers to onto the digest of its content.
type FileDigests = BTreeMap<ReferencedFile, [u8; 32]>;

fn digest_referenced_files(settings_table: &toml::Table) -> FileDigests {
    let files = ReferencedFile::all(settings_table).into_iter();
    files.filter_map(|file| file.digest().ok().flatten().map(|digest| (file, digest))).collect()
}

/// Reads and validates the configuration for a reload. Runs on a blocking thread, because it reads files.
#[derive(Debug)]
struct ConfigReader {
    /// Where the settings are read from. `None` if an embedding program passed them in directly.
    sources: Option<ConfigSources>,
    certificate: Option<Arc<RenewableCertificate>>,
    /// The addresses on which the node listens. They do not change, even if the settings do.
    listeners: ListenerSettings,
}

/// A reloaded configuration that has been validated but not yet applied.
struct ValidatedConfig {
    live: LiveSettings,
    storage_settings: groups::StorageSettings,
    settings_table: toml::Table,
    file_digests: FileDigests,
    warnings: Vec<String>,
    new_certificate: Option<LoadedCertificate>,
    /// The TLS configuration for connections to origins.
    origin_tls: Arc<rustls::ClientConfig>,
}

/// An error of any type that makes a reload reject the new settings.
type BoxError = Box<dyn Error + Send + Sync>;

impl ConfigReader {
    /// Rereads and validates the configuration. If the node was configured in code, there is nothing to reread, so this only reloads the
    /// TLS certificate and returns `None`.
    fn read(&self, is_member: bool) -> Result<Option<ValidatedConfig>, BoxError> {
        let Some(sources) = &self.sources else {
            self.certificate.as_ref().map_or(Ok(()), |certificate| certificate.reload())?;
            return Ok(None);
        };
        let config = sources.read()?;
        let warnings = config.warnings();
        for warning in &warnings {
            tracing::warn!("{warning}");
        }
        let settings_table = config.to_table();
        let file_digests = digest_referenced_files(&settings_table);
        let Settings { live, storage: storage_settings, .. } = config.settings;
        check_exposure(&self.listeners, &live.access)?;
        let certificate_paths = live.certificate.as_ref().filter(|_| self.certificate.is_some());
        let new_certificate = certificate_paths.map(LoadedCertificate::read).transpose()?;
        let origin_tls = tls_config(&live.routing.routes, is_member && self.certificate.is_some())?;
        Ok(Some(ValidatedConfig {
            live,
            storage_settings,
            settings_table,
            file_digests,
            warnings,
            new_certificate,
            origin_tls,
        }))
    }
}

impl Reloader {
    pub(super) fn new(
        startup_config: Option<(ConfigSources, toml::Table)>,
        certificate: Option<Arc<RenewableCertificate>>,
        listeners: ListenerSettings,
        settings: &Settings,
    ) -> Self {
        let (sources, settings_table) = startup_config.unzip();
        let reader = Arc::new(ConfigReader { sources, certificate, listeners });
        let settings_table = settings_table.unwrap_or_default();
        Self {
            reader,
            file_digests: digest_referenced_files(&settings_table),
            settings_table,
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
                    let Some(reply_tx) = request else { return };
                    let outcome = self.reload(&node).await;
                    log_outcome(&outcome);
                    // Ignore a failed send, because the requester may have stopped waiting.
                    let _ = reply_tx.send(outcome);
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
        let read_result = spawn_blocking(move || reader.read(is_member)).await;
        let read_result = read_result.map_err(|error| ReloadError::Refused(error.into()))?;
        // The node may have stopped meanwhile.
        let node = node.upgrade().ok_or(ReloadError::Busy)?;
        let Some(new_config) = read_result.map_err(ReloadError::Refused)? else {
            return Ok(ReloadReport::default());
        };
        let token_changes = TokenChange::between(&self.tokens, &new_config.live.access.tokens)
            .map_err(|reason| ReloadError::Refused(reason.into()))?;
        if self.only_adds_disks(&node, &new_config.storage_settings) {
            let add_result = node.storage.add_disks(&new_config.storage_settings).boxed().await;
            add_result.map_err(|error| ReloadError::Refused(error.into()))?;
            self.disks.clone_from(&new_config.storage_settings.disks);
        }
        let old_routes = node.proxy().map(|proxy| proxy.routes.load_full());
        let mut report = self.apply(&node, new_config, token_changes)?;
        if let Some(old_routes) = old_routes {
            denials::report_new(&node, &old_routes, &mut report).boxed().await;
        }
        Ok(report)
    }

    /// Whether the new storage settings `storage_settings` can be applied without a restart. They must keep every working disk, and the
    /// same first disk, which determines the default data folder.
    fn only_adds_disks(
        &self,
        node: &NodeState,
        storage_settings: &groups::StorageSettings,
    ) -> bool {
        let reports = node.storage.disk_reports();
        let has_failed = |disk: &DiskSettings| {
            reports.iter().any(|report| report.path == disk.path && report.fault.is_some())
        };
        self.disks.first() == storage_settings.disks.first()
            && self
                .disks
                .iter()
                .all(|disk| storage_settings.disks.contains(disk) || has_failed(disk))
    }

    fn apply(
        &mut self,
        node: &NodeState,
        new_config: ValidatedConfig,
        token_changes: Vec<TokenChange>,
    ) -> ReloadOutcome {
        let changed_files = self.changed_files(&new_config.file_digests);
        let mut changed_settings = self.changed_settings(&new_config.settings_table);
        changed_settings.extend(changed_files.iter().map(|file| file.setting.clone()));
        let (pending_settings, applied_settings): (Vec<String>, Vec<String>) = changed_settings
            .into_iter()
            .partition(|name| self.needs_restart(name, node, &new_config));
        let ValidatedConfig {
            live,
            storage_settings: _,
            settings_table,
            file_digests,
            warnings,
            new_certificate,
            origin_tls,
        } = new_config;
        // Destructure without `..`, so that a new reloadable setting causes a compile error until it is applied here. `certificate` is
        // applied through `new_certificate`.
        let LiveSettings {
            access,
            cors_origins,
            routing,
            limits,
            certificate: _,
            zero_copy,
            memory,
            access_log,
            serve_without_majority,
        } = live;
        let format_result = node.access_logger.set_format(access_log);
        format_result.map_err(|error| ReloadError::Refused(error.into()))?;

        // No step below can fail, so a reload is never partly applied.
        node.set_protocols(&routing);
        node.client_lists.replace(&routing);
        node.tokens.replace(&access);
        self.tokens = access.tokens;
        if let (Some(active_certificate), Some(new_certificate)) =
            (&self.reader.certificate, new_certificate)
        {
            active_certificate.replace(new_certificate);
        }
        if !pending_settings.iter().any(|name| matches!(&**name, "route" | "mirror" | "origin")) {
            node.set_routes(routing.routes, &origin_tls);
        }
        node.set_limits(limits);
        node.set_cors_origins(cors_origins);
        node.storage.set_zero_copy(zero_copy);
        node.storage.set_memory(memory);
        node.artifacts.set_serve_without_majority(serve_without_majority);
        for name in &applied_settings {
            match settings_table.get(name) {
                Some(value) => drop(self.settings_table.insert(name.clone(), value.clone())),
                None => drop(self.settings_table.remove(name)),
            }
        }
        let is_applied = |file: &ReferencedFile| !pending_settings.contains(&file.setting);
        self.file_digests.retain(|file, _| !is_applied(file));
        self.file_digests.extend(file_digests.into_iter().filter(|(file, _)| is_applied(file)));
        let mut files: Vec<_> =
            changed_files.into_iter().filter(is_applied).map(|file| file.name).collect();
        files.sort();
        files.dedup();
        Ok(ReloadReport {
            changed: applied_settings,
            needs_restart: pending_settings,
            tokens: token_changes,
            files,
            warnings,
            ..ReloadReport::default()
        })
    }

    /// Returns the files whose digest in `file_digests` has changed since they were last applied.
    fn changed_files(&self, file_digests: &FileDigests) -> Vec<ReferencedFile> {
        let known_files = file_digests.keys().filter(|file| self.file_digests.contains_key(*file));
        known_files
            .filter(|file| self.file_digests.get(*file) != file_digests.get(*file))
            .cloned()
            .collect()
    }

    /// Returns the names of the settings whose value in `settings_table` differs from the active value.
    fn changed_settings(&self, settings_table: &toml::Table) -> BTreeSet<String> {
        let names = self.settings_table.keys().chain(settings_table.keys());
        names
            .filter(|name| self.settings_table.get(*name) != settings_table.get(*name))
            .cloned()
            .collect()
    }

    /// Whether a change to the setting `name` takes effect only after a restart.
    fn needs_restart(&self, name: &str, node: &NodeState, new_config: &ValidatedConfig) -> bool {
        // A cluster member needs a restart to gain its first origin, because cluster purges reach cached responses only if the member
        // started with routes.
        let lacks_purges = || node.cluster().is_some() && node.proxy().is_none();
        match name {
            // A listener cannot change between TLS and plain HTTP.
            "tls_cert" | "tls_key" => {
                new_config.live.certificate.is_some() != self.reader.certificate.is_some()
            }
            "cache" => !self.only_adds_disks(node, &new_config.storage_settings),
            "origin" | "mirror" => lacks_purges(),
            // Routes without origins can always be reloaded, because they only control how uploaded objects are served.
            "route" | "host_header" => lacks_purges() && new_config.live.routing.has_origins(),
            name => !options::is_reloadable(name),
        }
    }
}

/// Logs the outcome of a reload.
fn log_outcome(outcome: &ReloadOutcome) {
    match outcome {
        Ok(ReloadReport { changed, needs_restart, tokens, denied, .. }) => {
            tracing::info!(changed = changed.join(", "), "the settings were read again");
            for change in tokens {
                tracing::info!("{change}");
            }
            for name in denied {
                tracing::warn!(%name, "a stored version is now denied; stat names its clients");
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
