//! The sources of a node's settings, which can be read again while it runs.
use std::path::{Path, PathBuf};

use super::disks::parse_disks;
use super::file::{ConfigFile, ConfigFinding};
use super::groups::Settings;
use super::named_files::ReferencedFile;
use super::options::{ConfigError, DEFAULT_FILE, MoreOptions, ServeOptions, as_table};
use super::outline::{ConfigOutline, check_small_regular_file};
use super::settings::{TokenAccess, TokenSettings};
use super::units::parse_percent;
use super::{idle, token_file, values};

/// The sources of a node's settings: unparsed flags and environment variables, and the configuration file.
#[derive(Debug, Clone, Default)]
pub(crate) struct ConfigSources {
    /// The path given with `--config`. If `None`, the default file is read if it exists.
    pub(crate) file: Option<PathBuf>,
    /// The options from command-line flags and environment variables.
    pub(crate) options: ServeOptions,
    /// The remaining options from flags and environment variables, which `ServeOptions` has no fields for.
    pub(crate) more_options: MoreOptions,
}

/// Settings that were read and checked.
#[derive(Debug)]
pub(crate) struct LoadedConfig {
    pub(crate) settings: Settings,
    /// The settings as text, before they were checked.
    pub(crate) options: ServeOptions,
    /// The remaining unparsed settings, which `ServeOptions` has no fields for.
    pub(crate) more_options: MoreOptions,
    /// The path of the configuration file.
    pub(crate) path: PathBuf,
    /// Warnings about the file. A file with errors is not loaded.
    pub(crate) findings: Vec<ConfigFinding>,
}

impl ConfigSources {
    /// Reads the current admin tokens from their files, even if other settings are invalid.
    pub(crate) fn admin_tokens(&self) -> Vec<TokenSettings> {
        let path = self.file.as_deref().unwrap_or(Path::new(DEFAULT_FILE));
        let outline = ConfigOutline::read(path).unwrap_or_default();
        let main_token_file =
            self.options.token_file.clone().or_else(|| outline.setting_text("token_file"));
        let mut token_files = outline.token_files("admin");
        token_files.extend(main_token_file.as_deref().map(values::parse_path));
        token_files.retain(|path| check_small_regular_file(path).is_ok());
        let secrets = token_files.iter().filter_map(|path| token_file::read(path).ok());
        secrets.map(|secret| TokenSettings::new(secret, TokenAccess::Admin)).collect()
    }

    /// Returns a folder that is likely to outlast the cache's disks: systemd's `STATE_DIRECTORY`, or else that of the settings file.
    pub(crate) fn state_folder(&self) -> Option<PathBuf> {
        if let Some(folders) = std::env::var_os("STATE_DIRECTORY").filter(|list| !list.is_empty()) {
            return std::env::split_paths(&folders).next();
        }
        let file =
            std::path::absolute(self.file.as_deref().unwrap_or(Path::new(DEFAULT_FILE))).ok()?;
        file.parent().filter(|_| file.is_file()).map(Path::to_owned)
    }

    /// Reads the configuration file, and overrides its values with flags and environment variables.
    pub(crate) fn read(&self) -> Result<LoadedConfig, ConfigError> {
        let mut file = ConfigFile::read(self.file.as_deref())?;
        for overrides in
            [toml::Table::try_from(&self.options), toml::Table::try_from(&self.more_options)]
        {
            file.drop_overridden_findings(&overrides.unwrap_or_default());
        }
        if let Some(file_error) = file.combined_error() {
            return Err(file_error);
        }
        let ConfigFile { path, options, more_options: more, findings, .. } = file;
        let options = self.options.clone().over(options);
        let more_options = self.more_options.clone().over(more);
        let mut more = more_options.settings()?;
        let peers = more.peers.list().map_err(|error| ConfigError::Value {
            key: "cluster_peers",
            message: error.to_string(),
        })?;
        // Setting `cluster_peers` implies `cluster = yes`. Apply that before parsing, because the other cluster options are ignored unless
        // clustering is on.
        let implied_options =
            ServeOptions { cluster: peers.map(|_| "yes".to_owned()), ..ServeOptions::default() };
        let node_settings = implied_options.over(options.clone()).settings()?;
        more.size_percent = options.size.as_deref().and_then(|text| parse_percent(text).ok()?);
        more.keep_size = options.size.is_none() || more.size_percent.is_some();
        more.disks =
            options.cache.as_deref().and_then(|text| parse_disks(text).ok()).unwrap_or_default();
        let settings = Settings::new(node_settings, more);
        if let Some(message) = settings.live.routing.missing_url_error() {
            return Err(ConfigError::Value { key: "mirror", message });
        }
        Ok(LoadedConfig { settings, options, more_options, path, findings })
    }
}

impl LoadedConfig {
    /// Returns all unparsed settings as a TOML table, keyed as in the configuration file.
    pub(crate) fn to_table(&self) -> toml::Table {
        as_table(&self.options, &self.more_options)
    }

    /// Returns the warnings about the configuration file, token files and settings without effect, including those given by flags.
    pub(crate) fn warnings(&self) -> Vec<String> {
        let file_warnings =
            self.findings.iter().map(|finding| format!("{}:{finding}", self.path.display()));
        let files = ReferencedFile::all(&self.to_table());
        let token_warnings = files.iter().filter_map(ReferencedFile::permission_warning);
        let idle_warnings = idle::warnings(&self.settings).into_iter().map(|(_, warning)| warning);
        let other_warnings = token_warnings.chain(idle_warnings);
        file_warnings.chain(other_warnings.map(|warning| format!("warning: {warning}"))).collect()
    }
}
