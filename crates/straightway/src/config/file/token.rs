//! Reads the `[[token]]` tables of the configuration file.
use std::ops::Range;
use std::path::Path;

use toml::de::DeTable;

use super::findings::ConfigFindings;
use super::keys;
use super::route::{parse_into, read_strings};
use crate::config::settings::{Secret, TokenAccess, TokenSettings};
use crate::config::token_file;

/// The valid keys of a `[[token]]` table, in the order in which error messages list them.
const KEYS: &[&str] = &["file", "path", "access", "name"];

/// Parses one `[[token]]` table and records its problems in `findings`. The result is valid only if no error was recorded. `node_keys`
/// lists the top-level settings, which get a specific error if they appear in the table.
pub(super) fn read(
    table: &DeTable<'_>,
    span: &Range<usize>,
    node_keys: &[&str],
    findings: &mut ConfigFindings<'_>,
) -> TokenSettings {
    let mut token = TokenSettings::new(Secret::new(""), TokenAccess::Write);
    let errors_before = findings.error_count();
    for (key, value) in table {
        let name: &str = key.get_ref();
        match name {
            "file" => {
                parse_into(&mut token.secret, value, findings, |text| {
                    token_file::read(Path::new(text))
                });
                token = token.with_name_from_file(Path::new(
                    value.get_ref().as_str().unwrap_or_default().trim(),
                ));
            }
            "path" => {
                for (path, span) in read_strings(value, findings) {
                    match path.parse() {
                        Ok(path) => token.paths.push(path),
                        Err(message) => findings.add_error(&span, message),
                    }
                }
                if value.get_ref().as_array().is_some_and(|list| list.is_empty()) {
                    findings.add_error(
                        &value.span(),
                        "the list of paths is empty; add one, or leave the key out for all paths",
                    );
                }
            }
            "name" => parse_into(&mut token.name, value, findings, |text| match text {
                "" => Err("the name is empty; write one, or leave the key out".to_owned()),
                _ => Ok(Some(text.to_owned())),
            }),
            "access" => parse_into(&mut token.access, value, findings, parse_access),
            _ if node_keys.contains(&name) => findings.add_error(
                &key.span(),
                format!("{name:?} is a setting of the node; write it above the first table"),
            ),
            _ => findings.add_error(&key.span(), keys::unknown_key_message(name, KEYS)),
        }
    }
    if !table.contains_key("file") {
        findings.add_error(
            span,
            "the token has no file; write it into one, and name that here, such as file = \"/etc/straightway/ci.token\"",
        );
    }
    if let (TokenAccess::Admin, Some(path)) = (token.access, table.get("path")) {
        findings.add_error(
            &path.span(),
            "access = \"admin\" is for the whole node; leave path out, or choose \"write\"",
        );
    }
    if findings.error_count() == errors_before && !table.contains_key("access") {
        let name = token.display_name();
        let message = format!(
            "the token {name} has no key access, so it may also store, remove and purge; add access = \"read\", or \"write\" if that is meant"
        );
        findings.add_warning(span, message);
    }
    token
}

fn parse_access(text: &str) -> Result<TokenAccess, String> {
    match &*text.to_ascii_lowercase() {
        "read" => Ok(TokenAccess::Read),
        "write" => Ok(TokenAccess::Write),
        "admin" => Ok(TokenAccess::Admin),
        _ => Err(format!("{text:?} is no access; choose \"read\", \"write\" or \"admin\"")),
    }
}
