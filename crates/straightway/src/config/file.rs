//! Parses the configuration file into options and routes, and collects its errors and warnings.
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::ops::Range;
use std::path::{Path, PathBuf};

use percent_encoding::percent_decode_str;
use serde::Deserialize as _;
use serde::de::{DeserializeOwned, IntoDeserializer as _};
use thiserror::Error;
use toml::Spanned;
use toml::de::{DeTable, DeValue};

use super::encoding;
use super::named_files::NamedFile;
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
    pub(crate) more: MoreOptions,
    /// The file's errors and warnings, sorted by line.
    pub(crate) findings: Vec<ConfigFinding>,
    /// The `(line, column)` of each setting's value, keyed by the setting's name. A file path inside a table has its own entry, keyed by
    /// table name and path, such as `"token /etc/ci.token"`.
    places: BTreeMap<String, (usize, usize)>,
}

impl ConfigFile {
    /// Reads the configuration file `named`. If `named` is `None`, reads the default file if it exists.
    pub(crate) fn read(named: Option<&Path>) -> Result<Self, ConfigError> {
        let path = named.unwrap_or(Path::new(DEFAULT_FILE)).to_path_buf();
        match std::fs::read(&path) {
            Ok(bytes) => Ok(Self { path, ..Self::from_bytes(&bytes) }),
            Err(error) if named.is_none() && error.kind() == ErrorKind::NotFound => {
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

    /// Drops the errors and warnings about the settings in `replaced`, which flags or environment variables override.
    pub(crate) fn drop_overridden_findings(&mut self, replaced: &toml::Table) {
        let is_replaced = |finding: &ConfigFinding| {
            finding.setting.as_ref().is_some_and(|name| replaced.contains_key(name))
        };
        self.findings.retain(|finding| !is_replaced(finding));
    }

    /// Adds an error or warning that was found after parsing, at the line and column of the value of `setting`.
    pub(crate) fn add_finding(&mut self, setting: &str, message: String, is_warning: bool) {
        let (line, column) = self.places.get(setting).copied().unwrap_or((1, 1));
        self.findings.push(ConfigFinding { line, column, message, is_warning, setting: None });
        self.findings.sort_by_key(|finding| (finding.line, finding.column));
    }

    /// Adds a warning for each token file that all users can read.
    pub(crate) fn check_token_files(&mut self) {
        for file in NamedFile::all(&options::as_table(&self.options, &self.more)) {
            let Some(warning) = file.warning() else { continue };
            let in_table = format!("{} {}", file.setting, file.name);
            let place = if self.places.contains_key(&in_table) { in_table } else { file.setting };
            self.add_finding(&place, warning, true);
        }
    }

    /// Combines all errors in the file into one error, chained as sources. Returns `None` if there are no errors.
    pub(crate) fn combined_error(&self) -> Option<ConfigError> {
        let errors = self.findings.iter().rev().filter(|finding| !finding.is_warning);
        let first = errors.fold(None, |next, finding| {
            Some(Box::new(Fault { message: format!("{}:{finding}", self.path.display()), next }))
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
        let mut found = ConfigFindings::new(text);
        let (table, errors) = DeTable::parse_recoverable(text);
        for error in &errors {
            let at = error.span().unwrap_or(text.len()..text.len());
            let message = match text.get(at.start..).and_then(|rest| rest.chars().next()) {
                // Give specific messages for look-alike characters, which come from web pages or word processors and are hard to spot.
                Some('\u{a0}') => "a no-break space stands here; type a plain one",
                Some('“' | '”' | '„' | '‘' | '’') => {
                    "a typographic quotation mark stands here; type a plain one"
                }
                _ => error.message(),
            };
            found.add_error(&at, message);
        }
        let mut file = Self::default();
        if errors.is_empty() {
            file.load_table(table.get_ref(), &mut found);
        }
        file.findings = found.finish();
        file
    }

    fn record_positions(
        &mut self,
        name: &str,
        value: &Spanned<DeValue<'_>>,
        found: &ConfigFindings<'_>,
    ) {
        self.places.insert(name.to_owned(), found.line_and_column(value.span().start));
        let items = value.get_ref().as_array().into_iter().flatten();
        for (key, inner) in items.filter_map(|item| item.get_ref().as_table()).flatten() {
            if let Some(file) = inner.get_ref().as_str().filter(|_| key.get_ref().ends_with("file"))
            {
                self.places
                    .insert(format!("{name} {file}"), found.line_and_column(inner.span().start));
            }
        }
    }

    fn load_table(&mut self, table: &DeTable<'_>, found: &mut ConfigFindings<'_>) {
        let known = options::keys();
        let says_yes = |value: &Spanned<DeValue<'_>>| {
            scalar_to_string(value.get_ref()).is_some_and(|text| parse_bool(&text) == Ok(true))
        };
        let is_member = table.contains_key("join")
            || table.contains_key("cluster_peers")
            || table.get("cluster").is_some_and(says_yes);
        let mut options = toml::Table::new();
        let mut more = toml::Table::new();
        let mut routes = Vec::new();
        let mut tokens = Vec::new();
        for (key, value) in table {
            let name: &str = key.get_ref();
            self.record_positions(name, value, found);
            match name {
                "route" => {
                    let read = read_tables(key, value, found, |table, at, found| {
                        route::read(table, at, &known, found)
                    });
                    routes.extend(
                        read.map(|(at, typed, route)| (at, RouteOptions::new(typed, route))),
                    );
                }
                "token" => {
                    let read = read_tables(key, value, found, |table, at, found| {
                        token::read(table, at, &known, found)
                    });
                    tokens.extend(
                        read.map(|(at, typed, token)| (at, TokenOptions::new(typed, token))),
                    );
                }
                "routes" => found.add_error(&key.span(), "write [[route]] above each route"),
                "tokens" => found.add_error(&key.span(), "write [[token]] above each token"),
                _ if !known.contains(&name) => {
                    found.add_error(&key.span(), keys::unknown_key_message(name, &known));
                }
                _ if MoreOptions::ALL.iter().any(|setting| setting.key == name) => {
                    read_option(name, value, &mut more, found, |more: MoreOptions| {
                        more.settings().map(|_| None)
                    });
                }
                _ => read_option(name, value, &mut options, found, |mut options: ServeOptions| {
                    options.settings()?;
                    if options.cluster.is_some() || options.join.is_some() {
                        return Ok(None);
                    }
                    // Cluster options are only parsed when clustering is on, so turn it on to validate them. An invalid value is an error
                    // for a cluster member, but only a warning for a standalone node, which ignores it.
                    options.cluster = Some("yes".to_owned());
                    match options.settings() {
                        Err(error) if is_member => Err(error),
                        judged => Ok(judged.err()),
                    }
                }),
            }
        }
        // These conversions cannot fail, because `read_option` has already deserialized each option on its own.
        self.options = options.try_into().unwrap_or_default();
        self.more = more.try_into().unwrap_or_default();
        // Report a missing setting that another setting requires, such as `tls_key` for `tls_cert`. The missing setting has no line in the
        // file, so point at the other one, which the message names.
        if let Err(ConfigError::Value { key, message }) = self.options.settings()
            && !table.contains_key(key)
            && let Some((other, _)) =
                table.iter().find(|(other, _)| message.contains(&**other.get_ref()))
        {
            found.add_setting_error(&other.span(), key, format!("{key} {message}"));
        }
        if let (Some(why), Some((key, _))) =
            (self.more.host_header_warning(), table.get_key_value("host_header"))
        {
            found.add_warning(&key.span(), format!("host_header {why}"));
            // Tie the warning to `origin`, so that it is dropped if a flag supplies the origin.
            found.attribute_to_setting(&key.span(), "origin");
        }
        let more = self.more.settings().unwrap_or_default();
        for (at, token) in &tokens {
            if token.settings().is_needless(&more.private) {
                found.add_warning(at, "this token allows nothing, because reading its paths needs no token; add them to private, such as private = \"/\"");
                found.attribute_to_setting(at, "private");
            }
        }
        for (at, route) in routes.iter().filter(|_| more.allow_clients.is_empty()) {
            warn_of_open_credentials(route.settings(), &more.private, at, found);
        }
        let last = more.routes;
        let mut order: Vec<(Range<usize>, &RouteSettings)> =
            routes.iter().map(|(at, route)| (at.clone(), route.settings())).collect();
        for route in &last {
            let key = if route.mirror.is_some() { "mirror" } else { "origin" };
            let Some(at) = table.get(key).map(Spanned::span) else { continue };
            route.origins.iter().for_each(|origin| warn_of_missing_folder(origin, &at, found));
            order.push((at, route));
        }
        warn_of_route_conflicts(&order, found);
        for key in ["mirror", "origin"] {
            if let Some(value) = table.get(key) {
                found.attribute_to_setting(&value.span(), key);
            }
        }
        self.more.route = routes.into_iter().map(|(_, route)| route).collect();
        self.more.token = tokens.into_iter().map(|(_, token)| token).collect();
    }
}

impl ServeOptions {
    /// Reads the configuration file `named`. If `named` is `None`, reads the default file if it exists.
    pub fn from_file(named: Option<&Path>) -> Result<Self, ConfigError> {
        ConfigFile::read(named)?.ensure_usable().map(|file| file.options)
    }
}

impl MoreOptions {
    /// Reads the configuration file `named`. If `named` is `None`, reads the default file if it exists.
    pub fn from_file(named: Option<&Path>) -> Result<Self, ConfigError> {
        ConfigFile::read(named)?.ensure_usable().map(|file| file.more)
    }
}

/// One configuration error in a linked list. The next error is its `source`, so printing the error chain shows them all.
#[derive(Debug, Error)]
#[error("{message}")]
struct Fault {
    message: String,
    #[source]
    next: Option<Box<Fault>>,
}

/// Adds one option to the table `group`, and records its problems in `found`. `judge` validates the option: it returns `Err` for an error,
/// `Ok(Some(_))` for a warning, and `Ok(None)` for a valid value.
fn read_option<T: DeserializeOwned>(
    name: &str,
    value: &Spanned<DeValue<'_>>,
    group: &mut toml::Table,
    found: &mut ConfigFindings<'_>,
    judge: impl Fn(T) -> Result<Option<ConfigError>, ConfigError>,
) {
    let plain: Option<toml::Value> = match value.get_ref() {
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
    let setting: toml::Table = plain.map(|plain| (name.to_owned(), plain)).into_iter().collect();
    let options = setting.clone().try_into().ok().filter(|_| !setting.is_empty());
    let Some(options) = options else {
        found.add_error(
            &value.span(),
            format!("{name} takes a text in quotes, not {}", toml_type_name(value.get_ref())),
        );
        return;
    };
    match judge(options) {
        // Report only errors about this option itself. For example, `tls_cert` alone causes an error about a missing `tls_key`, but the key
        // may be set elsewhere.
        Err(ConfigError::Value { key, message }) if key == name => {
            found.add_setting_error(&value.span(), name, format!("{name}: {message}"));
        }
        Ok(Some(ConfigError::Value { key, message })) if key == name => {
            found.add_warning(&value.span(), format!("{name}: {message}"));
            found.attribute_to_setting(&value.span(), name);
        }
        _ => {}
    }
    group.extend(setting);
}

/// Parses an array of tables, such as `[[route]]`. Returns `(source span, raw table, parsed value)` for each valid table.
fn read_tables<T>(
    key: &Spanned<std::borrow::Cow<'_, str>>,
    value: &Spanned<DeValue<'_>>,
    found: &mut ConfigFindings<'_>,
    read: impl Fn(&DeTable<'_>, &Range<usize>, &mut ConfigFindings<'_>) -> T,
) -> std::vec::IntoIter<(Range<usize>, toml::Table, T)> {
    let name = key.get_ref();
    let mut tables = Vec::new();
    let list = value.get_ref().as_array();
    if list.is_none() {
        found.add_error(
            &key.span(),
            format!("write [[{name}]] with two brackets: there may be several {name}s"),
        );
    }
    for entry in list.into_iter().flatten() {
        let Some(table) = entry.get_ref().as_table() else {
            found.add_error(
                &entry.span(),
                format!("write [[{name}]] above the keys of each {name}"),
            );
            continue;
        };
        let faults = found.error_count();
        let settings = read(table, &entry.span(), found);
        if found.error_count() > faults {
            continue;
        }
        match toml::Table::deserialize(entry.clone().into_deserializer()) {
            Ok(typed) => tables.push((entry.span(), typed, settings)),
            Err(error) => found.add_error(&error.span().unwrap_or(entry.span()), error.message()),
        }
    }
    tables.into_iter()
}

/// Warns if clients without a token can use the route's origin credentials.
fn warn_of_open_credentials(
    route: &RouteSettings,
    private: &[PathPrefix],
    at: &Range<usize>,
    found: &mut ConfigFindings<'_>,
) {
    let path = if route.path.is_empty() { "/" } else { &route.path };
    let decoded = percent_decode_str(path).decode_utf8_lossy();
    let lent = if route.bucket.is_some() { "the key for the bucket" } else { "credentials_file" };
    if (route.credentials.is_some() || route.bucket.is_some())
        && route.allow_clients.is_none()
        && !private.iter().any(|prefix| decoded.starts_with(prefix.as_str()))
    {
        found.add_warning(at, format!("every client can read what {lent} gives access to; to require a token, write private = {path:?} above the first [[route]]"));
        found.attribute_to_setting(at, "private");
    }
}

/// Warns about routes that an earlier route shadows, or that share cached responses with an earlier route.
fn warn_of_route_conflicts(
    routes: &[(Range<usize>, &RouteSettings)],
    found: &mut ConfigFindings<'_>,
) {
    let settings: Vec<&RouteSettings> = routes.iter().map(|(_, route)| *route).collect();
    for (index, (at, _)) in routes.iter().enumerate() {
        let name = |first: usize| format!("the route on line {}", found.line(&routes[first].0));
        if let Some(why) = route_conflict_warning(&settings[..=index], name) {
            found.add_warning(at, why);
        }
    }
}

/// Returns a warning if the last of `routes` is shadowed by an earlier route, or shares cached responses with it. `name` turns the earlier
/// route's index into a description for the warning.
pub(crate) fn route_conflict_warning(
    routes: &[&RouteSettings],
    name: impl Fn(usize) -> String,
) -> Option<String> {
    let (last, earlier) = routes.split_last()?;
    if let Some(first) = earlier.iter().position(|earlier| earlier.takes_all_of(last)) {
        let name = name(first);
        return Some(format!(
            "no request gets here, because {name} takes them all; put the narrower route first"
        ));
    }
    let first = earlier.iter().position(|earlier| earlier.mixes_with(last))?;
    let pair = [last, &earlier[first]];
    let advice = if pair.iter().any(|route| route.bucket.is_some())
        || pair.iter().all(|route| route.host_header == super::settings::HostHeader::Client)
    {
        "send one of them to another path of the origin"
    } else {
        "set host_header = \"client\" in both"
    };
    let name = name(first);
    let other = earlier[first];
    if last.mirror.is_some() != other.mirror.is_some() {
        return Some(format!(
            "this route and {name} share stored responses, although only one of them is a mirror; send one of them to another path of the origin"
        ));
    }
    let what = if last.request_headers == other.request_headers {
        "credentials"
    } else {
        "request_headers"
    };
    Some(format!(
        "this route and {name} share stored responses, although their {what} differ; {advice}"
    ))
}

/// Records a warning if `origin` is a local folder that does not exist.
fn warn_of_missing_folder(
    origin: &OriginAddress,
    at: &Range<usize>,
    found: &mut ConfigFindings<'_>,
) {
    if let Some(why) = missing_folder_warning(origin) {
        found.add_warning(at, why);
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
        DeValue::Boolean(yes) => Some(if *yes { "yes" } else { "no" }.to_owned()),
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
