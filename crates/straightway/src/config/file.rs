//! Parses the configuration file into options and routes, and collects its errors and warnings.
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::ops::Range;
use std::path::{Path, PathBuf};

use percent_encoding::percent_decode_str;
use serde::Deserialize as _;
use serde::de::{DeserializeOwned, IntoDeserializer as _};
use straightway_proxy::Route;
use thiserror::Error;
use toml::Spanned;
use toml::de::{DeTable, DeValue};

use super::encoding;
use super::named_files::ReferencedFile;
use super::options::{
    self, ConfigError, DEFAULT_FILE, MoreOptions, RouteOptions, ServeOptions, TokenOptions,
};
use super::settings::{OriginAddress, PathPrefix, RouteSettings};
use super::values::parse_bool;

mod findings;
mod keys;
mod route;
#[cfg(test)]
mod tests;
mod token;

pub(crate) use findings::ConfigFinding;
use findings::ConfigFindings;

/// A parsed configuration file, with its errors and warnings.
#[derive(Debug, Default)]
pub(crate) struct ConfigFile {
    /// The file's path.
    pub(crate) path: PathBuf,
    /// The options set in the file. Values of the wrong TOML type are omitted, but other invalid values are included.
    pub(crate) options: ServeOptions,
    /// The file's routes, and its options that are not part of [`ServeOptions`].
    pub(crate) more_options: MoreOptions,
    /// The file's errors and warnings, sorted by line.
    pub(crate) findings: Vec<ConfigFinding>,
    /// The `(line, column)` of each setting's value, keyed by the setting's name. A file path inside a table has its own entry, keyed by
    /// table name and path, such as `"token /etc/ci.token"`.
    positions: BTreeMap<String, (usize, usize)>,
}

impl ConfigFile {
    /// Reads the configuration file at `explicit_path`. If that is `None`, reads the default file if it exists.
    pub(crate) fn read(explicit_path: Option<&Path>) -> Result<Self, ConfigError> {
        let path = explicit_path.unwrap_or(Path::new(DEFAULT_FILE)).to_path_buf();
        match std::fs::read(&path) {
            Ok(bytes) => Ok(Self { path, ..Self::from_bytes(&bytes) }),
            Err(error) if explicit_path.is_none() && error.kind() == ErrorKind::NotFound => {
                Ok(Self { path, ..Self::default() })
            }
            Err(source) => Err(ConfigError::Unreadable { path, source }),
        }
    }

    /// Returns `self`, or fails if the file has errors. Invalid values of individual settings are tolerated, because a flag or environment
    /// variable may still override them.
    pub(super) fn ensure_usable(self) -> Result<Self, ConfigError> {
        let errors =
            self.findings.iter().filter(|finding| !finding.is_warning && finding.setting.is_none());
        let messages: Vec<String> = errors.map(ToString::to_string).collect();
        if messages.is_empty() {
            return Ok(self);
        }
        Err(ConfigError::File { path: self.path, message: messages.join("; ") })
    }

    /// Drops the errors and warnings about `overrides`, the settings that flags or environment variables replace.
    pub(crate) fn drop_overridden_findings(&mut self, overrides: &toml::Table) {
        let is_overridden = |finding: &ConfigFinding| {
            finding.setting.as_ref().is_some_and(|name| overrides.contains_key(name))
        };
        self.findings.retain(|finding| !is_overridden(finding));
    }

    /// Adds an error or warning that was found after parsing, at the line and column of the value of `setting`.
    pub(crate) fn add_finding(&mut self, setting: &str, message: String, is_warning: bool) {
        let (line, column) = self.positions.get(setting).copied().unwrap_or((1, 1));
        self.findings.push(ConfigFinding { line, column, message, is_warning, setting: None });
        self.findings.sort_by_key(|finding| (finding.line, finding.column));
    }

    /// Adds a warning for each token file that all users can read.
    pub(crate) fn check_token_files(&mut self) {
        for file in ReferencedFile::all(&options::as_table(&self.options, &self.more_options)) {
            let Some(warning) = file.permission_warning() else { continue };
            let table_key = format!("{} {}", file.setting, file.name);
            let position_key =
                if self.positions.contains_key(&table_key) { table_key } else { file.setting };
            self.add_finding(&position_key, warning, true);
        }
    }

    /// Combines all errors in the file into one error, chained as sources. Returns `None` if there are no errors.
    pub(crate) fn combined_error(&self) -> Option<ConfigError> {
        let errors = self.findings.iter().rev().filter(|finding| !finding.is_warning);
        let first = errors.fold(None, |next, finding| {
            Some(Box::new(ChainedError {
                message: format!("{}:{finding}", self.path.display()),
                next,
            }))
        })?;
        Some(ConfigError::Faults { path: self.path.clone(), first })
    }

    fn from_bytes(bytes: &[u8]) -> Self {
        match encoding::text(bytes) {
            Ok(text) => Self::from_text(&text),
            Err(fault) => Self { findings: vec![fault.into()], ..Self::default() },
        }
    }

    pub(super) fn from_text(text: &str) -> Self {
        let mut findings = ConfigFindings::new(text);
        let (table, errors) = DeTable::parse_recoverable(text);
        for error in &errors {
            let span = error.span().unwrap_or(text.len()..text.len());
            let message = match text.get(span.start..).and_then(|rest| rest.chars().next()) {
                // Give specific messages for look-alike characters, which come from web pages or word processors and are hard to spot.
                Some('\u{a0}') => "a no-break space stands here; type a plain one",
                Some('“' | '”' | '„' | '‘' | '’') => {
                    "a typographic quotation mark stands here; type a plain one"
                }
                _ => error.message(),
            };
            findings.add_error(&span, message);
        }
        let mut file = Self::default();
        if errors.is_empty() {
            file.load_table(table.get_ref(), &mut findings);
        }
        file.findings = findings.finish();
        file
    }

    fn record_positions(
        &mut self,
        name: &str,
        value: &Spanned<DeValue<'_>>,
        findings: &ConfigFindings<'_>,
    ) {
        self.positions.insert(name.to_owned(), findings.line_and_column(value.span().start));
        let items = value.get_ref().as_array().into_iter().flatten();
        for (key, entry_value) in items.filter_map(|item| item.get_ref().as_table()).flatten() {
            if let Some(file) =
                entry_value.get_ref().as_str().filter(|_| key.get_ref().ends_with("file"))
            {
                self.positions.insert(
                    format!("{name} {file}"),
                    findings.line_and_column(entry_value.span().start),
                );
            }
        }
    }

    fn load_table(&mut self, table: &DeTable<'_>, findings: &mut ConfigFindings<'_>) {
        let known_keys = options::keys();
        let is_true = |value: &Spanned<DeValue<'_>>| {
            scalar_to_string(value.get_ref()).is_some_and(|text| parse_bool(&text) == Ok(true))
        };
        let is_member = table.contains_key("join")
            || table.contains_key("cluster_peers")
            || table.get("cluster").is_some_and(is_true);
        let mut options = toml::Table::new();
        let mut more = toml::Table::new();
        let mut routes = Vec::new();
        let mut tokens = Vec::new();
        for (key, value) in table {
            let name: &str = key.get_ref();
            self.record_positions(name, value, findings);
            match name {
                "route" => {
                    let parsed_tables =
                        read_tables(key, value, findings, |table, span, findings| {
                            route::read(table, span, &known_keys, findings)
                        });
                    routes.extend(parsed_tables.map(|(span, raw_table, route)| {
                        (span, RouteOptions::new(raw_table, route))
                    }));
                }
                "token" => {
                    let parsed_tables =
                        read_tables(key, value, findings, |table, span, findings| {
                            token::read(table, span, &known_keys, findings)
                        });
                    tokens.extend(parsed_tables.map(|(span, raw_table, token)| {
                        (span, TokenOptions::new(raw_table, token))
                    }));
                }
                "routes" => findings.add_error(&key.span(), "write [[route]] above each route"),
                "tokens" => findings.add_error(&key.span(), "write [[token]] above each token"),
                _ if !known_keys.contains(&name) => {
                    findings.add_error(&key.span(), keys::unknown_key_message(name, &known_keys));
                }
                _ if MoreOptions::ALL.iter().any(|setting| setting.key == name) => {
                    read_option(name, value, &mut more, findings, |more: MoreOptions| {
                        more.settings().map(|_| None)
                    });
                }
                _ => {
                    read_option(name, value, &mut options, findings, |options| {
                        check_serve_options(options, is_member)
                    });
                }
            }
        }
        // These conversions cannot fail, because `read_option` has already deserialized each option on its own.
        self.options = options.try_into().unwrap_or_default();
        self.more_options = more.try_into().unwrap_or_default();
        // Report a missing setting that another setting requires, such as `tls_key` for `tls_cert`. The missing setting has no line in the
        // file, so point at the other one, which the message names.
        if let Err(ConfigError::Value { key, message }) = self.options.settings()
            && !table.contains_key(key)
            && let Some((other_key, _)) =
                table.iter().find(|(other_key, _)| message.contains(&**other_key.get_ref()))
        {
            findings.add_setting_error(&other_key.span(), key, format!("{key} {message}"));
        }
        if let (Some(warning), Some((key, _))) =
            (self.more_options.host_header_warning(), table.get_key_value("host_header"))
        {
            findings.add_warning(&key.span(), format!("host_header {warning}"));
            // Tie the warning to `origin`, so that it is dropped if a flag supplies the origin.
            findings.attribute_to_setting(&key.span(), "origin");
        }
        let more = self.more_options.settings().unwrap_or_default();
        for (span, token) in &tokens {
            if token.settings().is_needless(&more.private) {
                findings.add_warning(span, "this token allows nothing, because reading its paths needs no token; add them to private, such as private = \"/\"");
                findings.attribute_to_setting(span, "private");
            }
        }
        for (span, route) in routes.iter().filter(|_| more.allow_clients.is_empty()) {
            warn_of_open_credentials(route.settings(), &more.private, span, findings);
        }
        let shorthand_routes = more.routes;
        let mut ordered_routes: Vec<(Range<usize>, &RouteSettings)> =
            routes.iter().map(|(span, route)| (span.clone(), route.settings())).collect();
        for route in &shorthand_routes {
            let key = if route.mirror.is_some() { "mirror" } else { "origin" };
            let Some(span) = table.get(key).map(Spanned::span) else { continue };
            route.origins.iter().for_each(|origin| warn_of_missing_folder(origin, &span, findings));
            if let Some(warning) = failover_warning(route) {
                findings.add_warning(&span, warning);
            }
            ordered_routes.push((span, route));
        }
        warn_of_route_conflicts(&ordered_routes, findings);
        for key in ["mirror", "origin"] {
            if let Some(value) = table.get(key) {
                findings.attribute_to_setting(&value.span(), key);
            }
        }
        self.more_options.route = routes.into_iter().map(|(_, route)| route).collect();
        self.more_options.token = tokens.into_iter().map(|(_, token)| token).collect();
    }
}

/// Validates the values in `options`. Returns `Ok(Some(error))` for an invalid cluster option of a standalone node. That is only a warning,
/// because such a node ignores the option.
fn check_serve_options(
    mut options: ServeOptions,
    is_member: bool,
) -> Result<Option<ConfigError>, ConfigError> {
    options.settings()?;
    if options.cluster.is_some() || options.join.is_some() {
        return Ok(None);
    }
    // Cluster options are only parsed when clustering is on, so turn it on to validate them. An invalid value is an
    // error for a cluster member, but only a warning for a standalone node, which ignores it.
    options.cluster = Some("yes".to_owned());
    match options.settings() {
        Err(error) if is_member => Err(error),
        result => Ok(result.err()),
    }
}

impl ServeOptions {
    /// Reads the configuration file at `explicit_path`. If that is `None`, reads the default file if it exists.
    pub fn from_file(explicit_path: Option<&Path>) -> Result<Self, ConfigError> {
        ConfigFile::read(explicit_path)?.ensure_usable().map(|file| file.options)
    }
}

impl MoreOptions {
    /// Reads the configuration file at `explicit_path`. If that is `None`, reads the default file if it exists.
    pub fn from_file(explicit_path: Option<&Path>) -> Result<Self, ConfigError> {
        ConfigFile::read(explicit_path)?.ensure_usable().map(|file| file.more_options)
    }
}

/// One configuration error in a linked list. The next error is its `source`, so printing the error chain shows them all.
#[derive(Debug, Error)]
#[error("{message}")]
struct ChainedError {
    message: String,
    #[source]
    next: Option<Box<ChainedError>>,
}

/// Adds one option to the table `group`, and records its problems in `findings`. `validate` validates the option: it returns `Err` for an
/// error, `Ok(Some(_))` for a warning, and `Ok(None)` for a valid value.
fn read_option<T: DeserializeOwned>(
    name: &str,
    value: &Spanned<DeValue<'_>>,
    group: &mut toml::Table,
    findings: &mut ConfigFindings<'_>,
    validate: impl Fn(T) -> Result<Option<ConfigError>, ConfigError>,
) {
    let text_value: Option<toml::Value> = match value.get_ref() {
        DeValue::Array(list) if options::REPEATABLE_KEYS.contains(&name) => list
            .iter()
            .map(|item| scalar_to_string(item.get_ref()))
            .collect::<Option<Vec<_>>>()
            .map(|texts| texts.join(options::separator(name)).into()),
        DeValue::Array(list) => list
            .iter()
            .map(|item| scalar_to_string(item.get_ref()).map(toml::Value::String))
            .collect::<Option<Vec<_>>>()
            .map(Into::into),
        scalar => scalar_to_string(scalar).map(Into::into),
    };
    let setting: toml::Table =
        text_value.map(|text_value| (name.to_owned(), text_value)).into_iter().collect();
    let options = setting.clone().try_into().ok().filter(|_| !setting.is_empty());
    let Some(options) = options else {
        findings.add_error(
            &value.span(),
            format!("{name} takes a text in quotes, not {}", toml_type_name(value.get_ref())),
        );
        return;
    };
    match validate(options) {
        // Report only errors about this option itself. For example, `tls_cert` alone causes an error about a missing `tls_key`, but the key
        // may be set elsewhere.
        Err(ConfigError::Value { key, message }) if key == name => {
            findings.add_setting_error(&value.span(), name, format!("{name}: {message}"));
        }
        Ok(Some(ConfigError::Value { key, message })) if key == name => {
            findings.add_warning(&value.span(), format!("{name}: {message}"));
            findings.attribute_to_setting(&value.span(), name);
        }
        _ => {}
    }
    group.extend(setting);
}

/// Parses an array of tables, such as `[[route]]`. Returns `(source span, raw table, parsed value)` for each valid table.
fn read_tables<T>(
    key: &Spanned<std::borrow::Cow<'_, str>>,
    value: &Spanned<DeValue<'_>>,
    findings: &mut ConfigFindings<'_>,
    parse_table: impl Fn(&DeTable<'_>, &Range<usize>, &mut ConfigFindings<'_>) -> T,
) -> std::vec::IntoIter<(Range<usize>, toml::Table, T)> {
    let name = key.get_ref();
    let mut tables = Vec::new();
    let list = value.get_ref().as_array();
    if list.is_none() {
        findings.add_error(
            &key.span(),
            format!("write [[{name}]] with two brackets: there may be several {name}s"),
        );
    }
    for entry in list.into_iter().flatten() {
        let Some(table) = entry.get_ref().as_table() else {
            findings.add_error(
                &entry.span(),
                format!("write [[{name}]] above the keys of each {name}"),
            );
            continue;
        };
        let errors_before = findings.error_count();
        let settings = parse_table(table, &entry.span(), findings);
        if findings.error_count() > errors_before {
            continue;
        }
        match toml::Table::deserialize(entry.clone().into_deserializer()) {
            Ok(raw_table) => tables.push((entry.span(), raw_table, settings)),
            Err(error) => {
                findings.add_error(&error.span().unwrap_or(entry.span()), error.message());
            }
        }
    }
    tables.into_iter()
}

/// Warns if clients without a token can use the route's origin credentials.
fn warn_of_open_credentials(
    route: &RouteSettings,
    private_paths: &[PathPrefix],
    span: &Range<usize>,
    findings: &mut ConfigFindings<'_>,
) {
    let path = if route.path.is_empty() { "/" } else { &route.path };
    let decoded_path = percent_decode_str(path).decode_utf8_lossy();
    let credential_name =
        if route.bucket.is_some() { "the key for the bucket" } else { "credentials_file" };
    if (route.credentials.is_some() || route.bucket.is_some())
        && route.allow_clients.is_none()
        && !private_paths.iter().any(|prefix| decoded_path.starts_with(prefix.as_str()))
    {
        findings.add_warning(span, format!("every client can read what {credential_name} gives access to; to require a token, write private = {path:?} above the first [[route]]"));
        findings.attribute_to_setting(span, "private");
    }
}

/// Returns a warning if the setting `mirror` has given this route several URLs, which is easily meant as several services.
pub(crate) fn failover_warning(route: &RouteSettings) -> Option<String> {
    let kind = route.mirror.as_ref().filter(|_| route.origins.len() > 1)?.preset.about().name;
    Some(format!(
        "the URLs of {kind} are for failover, so a later one is asked only while the earlier ones are down; give another service a \
         [[route]] with its own path, or list copies of one service in the origin of a [[route]]"
    ))
}

/// Warns about routes that an earlier route shadows, or that share cached responses with an earlier route.
fn warn_of_route_conflicts(
    routes: &[(Range<usize>, &RouteSettings)],
    findings: &mut ConfigFindings<'_>,
) {
    let settings: Vec<&RouteSettings> = routes.iter().map(|(_, route)| *route).collect();
    for (index, (span, _)) in routes.iter().enumerate() {
        let describe_route = |earlier_index: usize| {
            format!("the route on line {}", findings.line(&routes[earlier_index].0))
        };
        if let Some(warning) = route_conflict_warning(&settings[..=index], describe_route) {
            findings.add_warning(span, warning);
        }
    }
}

/// Returns a warning if the last of `routes` is shadowed by an earlier route, or shares cached responses with it. `name` turns the earlier
/// route's index into a description for the warning.
pub(crate) fn route_conflict_warning(
    routes: &[&RouteSettings],
    name: impl Fn(usize) -> String,
) -> Option<String> {
    let (last_route, earlier) = routes.split_last()?;
    if let Some(conflict_index) =
        earlier.iter().position(|earlier| earlier.takes_all_of(last_route))
    {
        let name = name(conflict_index);
        return Some(format!(
            "no request gets here, because {name} takes them all; put the narrower route first, or remove one"
        ));
    }
    if let Some(conflict_index) =
        earlier.iter().position(|earlier| is_other_kind_at_same_url(earlier, last_route))
    {
        let name = name(conflict_index);
        return Some(format!(
            "this mirror and {name} are of different kinds but have one URL, so ls, verify, prune and export cannot tell their files \
             apart; give each the URL of its own service, or none on an offline node"
        ));
    }
    let conflict_index = earlier.iter().position(|earlier| earlier.mixes_with(last_route))?;
    let pair = [last_route, &earlier[conflict_index]];
    let advice = if pair.iter().any(|route| route.bucket.is_some())
        || pair.iter().all(|route| route.host_header == super::settings::HostHeader::Client)
    {
        "send one of them to another path of the origin"
    } else {
        "set host_header = \"client\" in both"
    };
    let name = name(conflict_index);
    let earlier_route = earlier[conflict_index];
    if last_route.mirror.is_some() != earlier_route.mirror.is_some() {
        return Some(format!(
            "this route and {name} share stored responses, although only one of them is a mirror; send one of them to another path of the origin"
        ));
    }
    let differing_setting = if last_route.request_headers == earlier_route.request_headers {
        "credentials"
    } else {
        "request_headers"
    };
    Some(format!(
        "this route and {name} share stored responses, although their {differing_setting} differ; {advice}"
    ))
}

/// A key names the origin's URL and not the kind, so it belongs to the first mirror with that URL.
fn is_other_kind_at_same_url(first: &RouteSettings, second: &RouteSettings) -> bool {
    let root = |route: &RouteSettings| Route::new(route.clone()).root();
    let mirrors = first.mirror.as_ref().zip(second.mirror.as_ref());
    mirrors.is_some_and(|(first, second)| first.preset != second.preset)
        && root(first) == root(second)
}

/// Records a warning if `origin` is a local folder that does not exist.
fn warn_of_missing_folder(
    origin: &OriginAddress,
    span: &Range<usize>,
    findings: &mut ConfigFindings<'_>,
) {
    if let Some(warning) = missing_folder_warning(origin) {
        findings.add_warning(span, warning);
    }
}

/// Returns a warning if `origin` is a local folder that does not exist.
pub(crate) fn missing_folder_warning(origin: &OriginAddress) -> Option<String> {
    match origin {
        OriginAddress::Folder(folder) if !folder.is_dir() => {
            Some(format!("there is no folder {}", folder.display()))
        }
        _ => None,
    }
}

/// Converts a TOML scalar to the string that a command-line flag would take, so that the file need not quote numbers and booleans.
fn scalar_to_string(value: &DeValue<'_>) -> Option<String> {
    match value {
        DeValue::String(text) => Some(text.to_string()),
        DeValue::Integer(number) => i64::from_str_radix(number.as_str(), number.radix())
            .ok()
            .map(|number| number.to_string()),
        DeValue::Boolean(is_true) => Some(if *is_true { "yes" } else { "no" }.to_owned()),
        _ => None,
    }
}

/// Names the TOML type of `value`, for error messages.
fn toml_type_name(value: &DeValue<'_>) -> &'static str {
    match value {
        DeValue::Array(_) => "a list",
        DeValue::Table(_) => "a table",
        DeValue::Float(_) => "a number with a point",
        DeValue::Datetime(_) => "a date",
        DeValue::Integer(_) => "so large a number",
        _ => "this",
    }
}
