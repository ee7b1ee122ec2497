//! Describes an npm version by its tarball.
//!
//! Installers resolve from the registry's entry and not from the tarball. So the entry has all of `package.json`, and what `npm publish`
//! and the registry derive from the files.
use std::io::Cursor;

use semver::{BuildMetadata, Version};
use serde_json::{Value, json};

use crate::digest::Algorithm;
use crate::document::parse_bounded;
use crate::entry::{JsonFields, MAX_ENTRY_BYTES};
use crate::kinds::npm::record::{tarball_name, to_recorded_entry};
use crate::path::file_name;
use crate::preset::uploads::archive::{ExtractedFiles, SeekRead, digests_of, extract_tar};
use crate::preset::uploads::error::ArchiveFault;
use crate::record::{ArtifactRecord, RecordKind, RecordedFile};

const MANIFEST: &str = "package.json";
const SHRINKWRAP: &str = "npm-shrinkwrap.json";
const GYP_FILE: &str = "binding.gyp";
/// A record has room for only a quarter of this.
const MAX_MANIFEST_BYTES: usize = 1 << 20;
/// The limit of npm.
const MAX_NAME_BYTES: usize = 214;
const ENTRY_TOO_LONG: ArchiveFault =
    ArchiveFault::Limit(MAX_ENTRY_BYTES as u64 >> 10, "KiB of dependencies, scripts and programs");

/// Gives `version` its file and its entry in the package's page, for a node that has lost the registry's entry. Returns `None` if
/// `tarball` has no readable `package.json`.
pub(super) fn describe_by_tarball(
    version: ArtifactRecord,
    tarball: &[u8],
) -> Option<ArtifactRecord> {
    let input = &mut Cursor::new(tarball);
    let found = extract_tar(input, &mut |path| Ok(is_metadata(path))).ok()?;
    complete(version, manifest_in(&found).ok()?, &found, input).ok()
}

pub(super) fn is_metadata(path: &str) -> bool {
    matches!(installed_path(path), MANIFEST | SHRINKWRAP | GYP_FILE)
}

/// Describes the tarball `input`, in which [`is_metadata`] has `found` these files.
pub(super) fn describe(
    found: &ExtractedFiles,
    input: &mut dyn SeekRead,
) -> Result<ArtifactRecord, ArchiveFault> {
    let invalid = |reason| ArchiveFault::metadata(MANIFEST, reason);
    let manifest = manifest_in(found)?;
    let text_of = |field: &str| manifest.get(field).and_then(Value::as_str).unwrap_or_default();
    let rules = RecordKind::Npm.rules();
    let name = text_of("name").trim();
    if name.len() > MAX_NAME_BYTES || !rules.is_repository(name) {
        return Err(invalid("its name is missing, or not that of a package"));
    }
    let number = clean_version(text_of("version"))
        .ok_or_else(|| invalid("its version is missing, or not like 1.2.3"))?;
    let mut version = ArtifactRecord::new(RecordKind::Npm, name.to_owned(), number.to_string());
    let chosen_tag = manifest.get("publishConfig").and_then(|config| config["tag"].as_str());
    if chosen_tag.is_some_and(|tag| !rules.is_tag(tag)) {
        return Err(invalid("publishConfig.tag is no tag"));
    }
    version.tags.extend(chosen_tag.or(number.pre.is_empty().then_some("latest")).map(String::from));
    complete(version, manifest, found, input)
}

/// Parses a version as npm does before it publishes: without a leading `v` and without build metadata.
pub(super) fn clean_version(text: &str) -> Option<Version> {
    let version = Version::parse(text.trim().trim_start_matches(['=', 'v'])).ok();
    version
        .filter(|_| text.len() <= MAX_NAME_BYTES)
        .map(|version| Version { build: BuildMetadata::EMPTY, ..version })
}

/// Installers drop the top folder, whatever its name.
fn installed_path(path: &str) -> &str {
    path.split_once('/').map_or("", |(_, rest)| rest)
}

fn manifest_in(found: &ExtractedFiles) -> Result<JsonFields, ArchiveFault> {
    // A later entry overwrites an earlier one.
    let manifest = found.iter().rfind(|(path, _)| installed_path(path) == MANIFEST);
    let (_, bytes) = manifest.ok_or(ArchiveFault::NoPackage)?;
    if bytes.len() > MAX_MANIFEST_BYTES {
        return Err(ArchiveFault::Limit(MAX_MANIFEST_BYTES as u64 >> 20, "MiB in package.json"));
    }
    parse_bounded(String::from_utf8_lossy(bytes).trim_start_matches('\u{feff}').as_bytes())
        .map_err(|error| ArchiveFault::metadata(MANIFEST, error))
}

fn complete(
    version: ArtifactRecord,
    mut fields: JsonFields,
    found: &ExtractedFiles,
    input: &mut dyn SeekRead,
) -> Result<ArtifactRecord, ArchiveFault> {
    let has_file = |name| found.iter().any(|(path, _)| installed_path(path) == name);
    // Only a registry may state these.
    fields.retain(|name, _| !name.starts_with('_') && name != "hasInstallScript");
    fields.insert("_id".into(), format!("{}@{}", version.repository, version.version).into());
    fields.insert("_hasShrinkwrap".into(), has_file(SHRINKWRAP).into());
    if has_file(GYP_FILE) {
        add_gyp_script(&mut fields);
    }
    list_bundled_dependencies(&mut fields);
    let programs = programs_of(&version.repository, &fields, input)?;
    fields.remove("bin");
    fields.extend((!programs.is_empty()).then(|| ("bin".into(), programs.into())));

    let algorithms = [Algorithm::Sha512, Algorithm::Sha256, Algorithm::Sha1];
    let (len, [sha512, sha256, sha1]) = digests_of(input, algorithms)?;
    fields.insert("dist".into(), json!({ "shasum": sha1.hex() }));
    let file = RecordedFile::new(tarball_name(&version), len, sha512);
    // A record drops the longest fields of an entry that is too long, which an installer would not notice.
    let is_needed =
        |name: &&String| name.ends_with("ependencies") || matches!(&name[..], "bin" | "scripts");
    let needed_count = fields.keys().filter(is_needed).count();
    let document = to_recorded_entry(fields, &file);
    if document.fields().keys().filter(is_needed).count() < needed_count {
        return Err(ENTRY_TOO_LONG);
    }
    let files = vec![RecordedFile { blob: Some(sha256.hex()), ..file }];
    Ok(ArtifactRecord { files, document: Some(document), ..version })
}

fn add_gyp_script(fields: &mut JsonFields) {
    let mut scripts = fields.get("scripts").and_then(Value::as_object).cloned().unwrap_or_default();
    if fields.get("gypfile") != Some(&Value::Bool(false))
        && !scripts.contains_key("install")
        && !scripts.contains_key("preinstall")
    {
        scripts.insert("install".into(), "node-gyp rebuild".into());
        fields.insert("scripts".into(), scripts.into());
        fields.insert("gypfile".into(), true.into());
    }
}

/// Gives `bundleDependencies` the one spelling and form that installers read.
fn list_bundled_dependencies(fields: &mut JsonFields) {
    let other_spelling = fields.remove("bundledDependencies");
    let names_in = |value: &Value| value.as_object().map(|map| map.keys().cloned().collect());
    let names = match fields.remove("bundleDependencies").or(other_spelling) {
        Some(Value::Bool(true)) => fields.get("dependencies").and_then(names_in),
        Some(list @ Value::Array(_)) => Some(list),
        other => other.as_ref().and_then(names_in),
    };
    fields.extend(names.map(|names| ("bundleDependencies".into(), names)));
}

/// Returns the path of each program by its name, from any form of `bin`, or else from the files in `directories.bin`.
fn programs_of(
    package: &str,
    fields: &JsonFields,
    input: &mut dyn SeekRead,
) -> Result<JsonFields, ArchiveFault> {
    let mut programs = JsonFields::new();
    let mut add = |name: &str, path: &str| {
        let [name, path] = [name, path].map(inside_package);
        if !name.is_empty() && !path.is_empty() {
            programs.insert(file_name(&name).to_owned(), path.into());
        }
    };
    let folder = fields.get("directories").and_then(|folders| folders["bin"].as_str());
    match (fields.get("bin"), folder) {
        (Some(Value::String(path)), _) => add(package, path),
        (Some(Value::Array(paths)), _) => {
            paths.iter().filter_map(Value::as_str).for_each(|path| add(path, path));
        }
        (Some(Value::Object(paths)), _) => {
            for (name, path) in paths {
                add(name, path.as_str().unwrap_or_default());
            }
        }
        (_, Some(folder)) => {
            let prefix = inside_package(folder) + "/";
            let mut total_bytes = 0;
            extract_tar(input, &mut |path| {
                let path = installed_path(path);
                if path.starts_with(&prefix) && !path[prefix.len() - 1..].contains("/.") {
                    total_bytes += path.len();
                    add(path, path);
                }
                if total_bytes > MAX_ENTRY_BYTES { Err(ENTRY_TOO_LONG) } else { Ok(false) }
            })?;
        }
        _ => {}
    }
    Ok(programs)
}

/// Resolves the dots in `path`, so that it cannot lead out of the package.
fn inside_package(path: &str) -> String {
    let mut segments = Vec::new();
    for segment in path.split(['/', '\\', ':']) {
        match segment {
            "" | "." => {}
            ".." => _ = segments.pop(),
            _ => segments.push(segment),
        }
    }
    segments.join("/")
}
