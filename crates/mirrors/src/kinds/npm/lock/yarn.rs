//! Reads `yarn.lock`. Yarn 1 has a syntax that only resembles YAML, and the later versions (Berry) write YAML.
use std::mem::take;

use data_encoding::{BASE64, HEXLOWER};
use percent_encoding::percent_decode_str;

use super::entry::{NpmEntry, split_name};
use crate::preset::locks::machine::TargetMachine;
use crate::preset::locks::package::ParsedLockFile;
use crate::preset::locks::reader::LockReader;
use crate::preset::locks::text::{content_lines, has_key, is_json};
use crate::preset::locks::tree::walk_yaml;

pub(super) const READER: LockReader = LockReader {
    name: "yarn.lock",
    has_marks: Some(|text| is_berry(text) || is_classic(text)),
    read: |file| file.parse_with(if is_berry(file.text) { read_berry } else { read_classic }),
};

fn is_berry(text: &str) -> bool {
    has_key(text, "__metadata", ':')
}

fn is_classic(text: &str) -> bool {
    content_lines(text).next().is_some_and(|first_line| first_line.ends_with(':'))
        && !is_json(text)
        && (has_key(text, "version", '"') || text.contains("# yarn lockfile v1"))
}

fn read_classic(text: &str, machines: &[TargetMachine]) -> Result<ParsedLockFile, String> {
    let mut lock = ParsedLockFile::default();
    let indent = |line: &str| line.len() - line.trim_start().len();
    let is_blank = |line: &str| line.trim().is_empty() || line.trim().starts_with('#');
    let mut lines = (1_usize..).zip(text.lines()).filter(|(_, line)| !is_blank(line)).peekable();
    while let Some((line_number, header)) = lines.next() {
        let patterns = header.trim().strip_suffix(':').ok_or_else(|| {
            format!("line {line_number}: an entry must begin with NAME@RANGE and a colon; make the lock again")
        })?;
        let mut entry = NpmEntry::default();
        let field_indent = lines.peek().map(|(_, line)| indent(line));
        while let Some((_, line)) = lines.next_if(|(_, line)| indent(line) > indent(header)) {
            if Some(indent(line)) == field_indent
                && let Some((field, value)) = line.trim().split_once(char::is_whitespace)
            {
                entry.set(unquote(field.trim_end_matches(':')), unquote(value));
            }
        }
        if let Some(entry) = classic_entry(patterns, entry) {
            entry
                .add_to(&mut lock, machines, true)
                .map_err(|reason| format!("line {line_number}: {reason}"))?;
        }
    }
    Ok(lock)
}

/// Completes a Yarn 1 entry from `patterns`, the entry's header line. Returns `None` for a local directory.
fn classic_entry(patterns: &str, mut entry: NpmEntry) -> Option<NpmEntry> {
    let patterns = patterns.split(',').map(|pattern| split_name(unquote(pattern), &['@']));
    // Prefer an alias pattern such as `alias@npm:real@^1`, because only that form is sure to contain the package's real name.
    let (name, range) = patterns.min_by_key(|(_, range)| !range.starts_with("npm:"))?;
    let is_path =
        ["file:", "link:", "workspace:", ".", "/"].iter().any(|prefix| range.starts_with(prefix));
    if is_path && entry.resolved.is_empty() {
        return None;
    }
    entry.set(
        "name",
        range.strip_prefix("npm:").map_or(name, |alias_target| split_name(alias_target, &['@']).0),
    );
    // Older locks have only the SHA-1 at the end of the URL.
    if entry.integrity.is_empty()
        && let Some((_, hex)) = entry.resolved.rsplit_once('#').filter(|(_, hex)| hex.len() == 40)
        && let Ok(sha1) = HEXLOWER.decode(hex.as_bytes())
    {
        entry.integrity = format!("sha1-{}", BASE64.encode(&sha1));
    }
    Some(entry)
}

fn unquote(text: &str) -> &str {
    text.trim().trim_matches('"')
}

fn read_berry(text: &str, machines: &[TargetMachine]) -> Result<ParsedLockFile, String> {
    let mut lock = ParsedLockFile::default();
    let mut entry = NpmEntry::default();
    let mut resolution = String::new();
    let mut has_checksum = false;
    walk_yaml(text, &mut |keys, value| {
        match keys {
            [_, field] if field == "resolution" => value.clone_into(&mut resolution),
            [_, field] if field == "conditions" => set_conditions(&mut entry, value),
            [_, field] if field == "checksum" => has_checksum = true,
            [key] if key != "__metadata" => {
                if resolution.is_empty() {
                    let (name, _) = split_name(key, &['@']);
                    return Err(format!("`{name:.200}` has no resolution; make the lock again"));
                }
                // A checksum means that Yarn downloads the package on every platform, regardless of the package's `conditions`.
                let is_required = take(&mut has_checksum);
                if let Some(entry) = berry_entry(&take(&mut resolution), take(&mut entry)) {
                    entry.add_to(&mut lock, machines, is_required)?;
                }
            }
            _ => {}
        }
        Ok(())
    })?;
    if !lock.packages.is_empty() {
        lock.warn("the checksums in yarn.lock are not checked, because they are those of Yarn's repacked archives; Yarn checks them when it installs".into())?;
    }
    Ok(lock)
}

/// Sets an entry's platforms from a text such as `(os=darwin | os=linux) & !cpu=ia32`.
fn set_conditions(entry: &mut NpmEntry, conditions: &str) {
    let terms = conditions.split([' ', '(', ')', '|', '&']);
    for (field, value) in terms.filter_map(|term| term.split_once('=')) {
        match field.strip_prefix('!') {
            Some(field) => entry.set(field, &format!("!{value}")),
            None => entry.set(field, value),
        }
    }
}

/// Completes a Yarn 2+ entry from its `resolution` field. Returns `None` for a local directory, and for a patch, because the patched
/// package has a separate entry.
fn berry_entry(resolution: &str, mut entry: NpmEntry) -> Option<NpmEntry> {
    let (name, reference) = split_name(resolution, &['@']);
    entry.set("name", name);
    match reference.split_once(':') {
        Some(("workspace" | "link" | "portal" | "patch", _)) => return None,
        Some(("npm", rest)) => {
            let (version, parameters) = rest.split_once("::").unwrap_or((rest, ""));
            let url = parameters.split('&').find_map(|pair| pair.strip_prefix("__archiveUrl="));
            entry.set("version", &percent_decode_str(version).decode_utf8_lossy());
            entry.set("resolved", &percent_decode_str(url.unwrap_or_default()).decode_utf8_lossy());
        }
        _ => entry.set("resolved", reference),
    }
    Some(entry)
}
