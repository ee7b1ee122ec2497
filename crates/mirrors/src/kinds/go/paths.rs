//! The paths of a module proxy, in which `!a` stands for `A`, because some file systems ignore case.
use crate::record::encoded_path;

/// The percent-encoded folder of a module's files.
pub(super) fn folder_of(module: &str) -> String {
    format!("{}/@v/", encode(&escape(module)))
}

/// The percent-encoded path of the document that describes a module's latest version.
pub(super) fn latest_path(module: &str) -> String {
    format!("{}/@latest", encode(&escape(module)))
}

/// The name of a version's file, as in its decoded path and in records.
pub(super) fn file_name(version: &str, extension: &str) -> String {
    format!("{}.{extension}", escape(version))
}

/// Whether `name` begins as that of every module in a proxy does.
pub(super) fn begins_with_host(name: &str) -> bool {
    name.split('/').next().is_some_and(|host| host.contains('.'))
}

/// Tells the files of a version apart.
pub(super) fn extension_of(file: &str) -> &str {
    file.rsplit('.').next().unwrap_or_default()
}

/// The percent-encoded path of a version's file.
pub(super) fn file_path(module: &str, version: &str, extension: &str) -> String {
    folder_of(module) + &encode(&file_name(version, extension))
}

/// Percent-encodes as the `go` command does, which leaves the `+` of `+incompatible`.
fn encode(text: &str) -> String {
    encoded_path(text).replace("%2B", "+")
}

fn escape(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        if character.is_ascii_uppercase() {
            escaped.push('!');
        }
        escaped.push(character.to_ascii_lowercase());
    }
    escaped
}

/// Restores the capitals of a module's name or version.
pub(super) fn unescape(text: &str) -> String {
    let mut parts = text.split('!');
    let mut unescaped = parts.next().unwrap_or_default().to_owned();
    for mut chars in parts.map(str::chars) {
        unescaped.extend(chars.next().map(|first| first.to_ascii_uppercase()));
        unescaped.push_str(chars.as_str());
    }
    unescaped
}
