//! The paragraph of a list that describes one package.
use super::paths::resolve;
use crate::path::percent_decode;
use crate::record::RecordedFile;

/// Maximum length of a row. Debian's longest has 76 KB.
pub(super) const MAX_ROW_BYTES: usize = 1 << 20;
/// With this field, apt holds an update back on some machines. The percentage would never rise at the other site.
const PHASING_FIELD: &str = "phased-update-percentage";

/// Returns `row` as the list in `folder` shows it, with its last blank line. Returns `None` unless it is one well-formed paragraph about
/// just this `file` at `path`. Neither `folder` nor `path` is percent-encoded.
pub(super) fn listed_row(
    row: &str,
    folder: &str,
    path: &str,
    file: &RecordedFile,
) -> Option<String> {
    if row.len() > MAX_ROW_BYTES || row.contains(['\0', '\r']) {
        return None;
    }
    let sha256 = file.digest.hex();
    let mut listed = String::with_capacity(row.len() + 2);
    let mut checked_fields = Vec::new();
    let mut field = String::new();
    for line in row.lines() {
        if line.starts_with([' ', '\t']) {
            if field.is_empty() || checked_fields.contains(&field) {
                return None;
            }
        } else {
            let (name, value) = line.split_once(':')?;
            let value = value.trim_ascii();
            if name.is_empty() || !name.bytes().all(|byte| byte.is_ascii_graphic()) {
                return None;
            }
            field = name.to_ascii_lowercase();
            let is_right = match &*field {
                "package" => Some(is_file_of(&file.name, value)),
                "version" => Some(has_version(&file.name, value)),
                "filename" => Some(resolve(folder, value).any(|resolved| resolved == path)),
                "size" => Some(value.parse() == Ok(file.size)),
                "sha256" => Some(value.eq_ignore_ascii_case(&sha256)),
                _ => None,
            };
            match is_right {
                Some(true) if !checked_fields.contains(&field) => {
                    checked_fields.push(field.clone());
                }
                Some(_) => return None,
                None => {}
            }
        }
        // Some readers take a line of spaces for the end of the paragraph.
        if field != PHASING_FIELD && !line.trim_ascii().is_empty() {
            listed.extend([line, "\n"]);
        }
    }
    let has_field = |name: &str| checked_fields.iter().any(|field| field == name);
    if !has_field("sha256") {
        listed.extend(["SHA256: ", &sha256, "\n"]);
    }
    (has_field("package") && has_field("filename")).then(|| listed + "\n")
}

/// Whether the name of `file` begins with `package` and its version. Commands and rules go by the file, so a row must not offer it as
/// another package.
fn is_file_of(file: &str, package: &str) -> bool {
    file.split_at_checked(package.len()).is_some_and(|(name, rest)| {
        !name.is_empty()
            && name.eq_ignore_ascii_case(package)
            && matches!(rest.as_bytes(), [b'_', ..] | [b'-', b'0'..=b'9', ..])
    })
}

/// Whether `version` agrees with a `file` named `NAME_VERSION_ARCHITECTURE`. Vendors leave out the revision, change the punctuation, or
/// write `current` there.
fn has_version(file: &str, version: &str) -> bool {
    let words = |version: &str| {
        let without_epoch = version.split_once(':').map_or(version, |(_, rest)| rest);
        without_epoch.replace(['-', '+', '~'], ".")
    };
    let stated = match file.split('_').collect::<Vec<_>>()[..] {
        [_, stated, _, ..] if stated.starts_with(|first: char| first.is_ascii_digit()) => {
            words(&percent_decode(stated))
        }
        _ => return true,
    };
    stated == words(version)
        || version.rsplit_once('-').is_some_and(|(upstream, _)| stated == words(upstream))
}
