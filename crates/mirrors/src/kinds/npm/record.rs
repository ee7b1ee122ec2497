//! Records npm package versions, and builds the registry's package document from those records.
mod entry;
mod tags;

use std::collections::{BTreeMap, BTreeSet};

use data_encoding::{BASE64, HEXLOWER};
use http::Response;
use semver::Version;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use self::entry::version_entry;
use super::paths::{is_abbreviated, version_sort_key};
use super::preset::Npm;
use super::table::is_needed_field;
use crate::digest::Algorithm;
use crate::entry::{JsonFields, MAX_ENTRY_BYTES, MAX_PAGE_FIELDS_BYTES, ServiceEntry, fields_of};
use crate::path::{file_name, percent_decode};
use crate::preset::{Preset as _, UpstreamLocation};
use crate::record::artifact::{ArtifactRecord, RecordedFile};
use crate::record::names::{encoded_path, is_word};
use crate::record::rules::{KindRules, PackagePage, PageMergeMode, ok_response};
use crate::record::{PageEdits, PageEntry};
use crate::record::{PageRating, PageSyntax, StoredPage};
use crate::releases::{WITHDRAWN, text_of};

/// Maximum size in bytes of a `readme` field that is copied into a version's record. Larger readmes are dropped, because they would
/// dominate the size of the stored records, and the tarball contains them anyway.
const MAX_README_BYTES: usize = 4 << 10;
/// npm prints one message for all refused versions, so it names only the highest ones.
const MAX_NAMED_REFUSALS: usize = 20;
/// The date of a version whose age nothing bounds. It passes no check for a minimum age.
const UNKNOWN_DATE: &str = "9999-01-01T00:00:00.000Z";

pub(crate) struct NpmRules;

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct PackageDocument {
    #[serde(rename = "dist-tags")]
    tags: JsonFields,
    versions: BTreeMap<String, VersionText>,
    #[serde(skip_serializing_if = "Map::is_empty")]
    time: JsonFields,
    #[serde(flatten)]
    others: JsonFields,
    /// The requested version or tag, if the client asked for a single version's metadata.
    #[serde(skip)]
    asked: Option<String>,
    /// Whether an upstream package document has been merged into this document.
    #[serde(skip)]
    is_read: bool,
    /// The highest recorded version and its package metadata, used as a fallback if no upstream document was read.
    #[serde(skip)]
    described_by: Option<(String, ServiceEntry)>,
    /// The versions that the document lists without holding them.
    #[serde(skip)]
    passed: BTreeSet<String>,
    /// Whether an upstream document has stated the date of any version.
    #[serde(skip)]
    has_dates: bool,
    /// The latest possible date of each added or undated version.
    #[serde(skip)]
    latest_dates: BTreeMap<String, String>,
    /// Whether no allowed version can take the place of `latest`.
    #[serde(skip)]
    lacks_latest: bool,
    /// The versions that are listed only for clients that have pinned them.
    #[serde(skip)]
    withdrawn: BTreeSet<String>,
    /// The recorded tags of those versions.
    #[serde(skip)]
    withdrawn_tags: BTreeMap<String, String>,
}

/// One version's metadata as JSON text. It is not parsed, because a package's versions can total tens of MiB, and ten times that when
/// parsed.
#[derive(Clone, Serialize, Deserialize)]
#[serde(from = "Value", into = "Value")]
struct VersionText {
    json: String,
    tarball: String,
}

impl KindRules for NpmRules {
    fn is_repository(&self, name: &str) -> bool {
        let is_valid_part = |part: &str| is_word(part.trim_start_matches(['_', '-', '$']), "._-~");
        match name.strip_prefix('@') {
            Some(scoped) => scoped
                .split_once('/')
                .is_some_and(|(scope, package)| is_valid_part(scope) && is_valid_part(package)),
            None => is_word(name, "._-~"),
        }
    }

    fn is_version(&self, version: &str) -> bool {
        is_word(version, "._-+")
    }

    fn may_have(&self, version: &ArtifactRecord, file: &RecordedFile) -> bool {
        let belongs_to_version = |path| {
            let subject = Npm.subject(&UpstreamLocation::from_path(path, None));
            subject.is_some_and(|subject| {
                subject.repository == version.repository
                    && subject.version.as_ref() == Some(&version.version)
            })
        };
        file.digest.algorithm() == Algorithm::Sha512
            && file.name == tarball_name(version)
            && file.path.as_deref().is_none_or(belongs_to_version)
    }

    fn algorithm(&self, _upstream_algorithm: Option<Algorithm>) -> Algorithm {
        Algorithm::Sha512
    }

    fn path_of(&self, version: &ArtifactRecord, file: &RecordedFile) -> String {
        format!("{}/-/{}", version.repository, encoded_path(&file.name))
    }

    fn list_path(&self, version: &ArtifactRecord) -> Option<String> {
        Some(version.repository.clone())
    }

    fn describe(
        &self,
        mut version: ArtifactRecord,
        files: Vec<(String, RecordedFile)>,
        pages: &[(String, Vec<u8>)],
        earlier_records: &[ArtifactRecord],
    ) -> Vec<ArtifactRecord> {
        let Some((path, mut file)) = files.into_iter().next() else { return Vec::new() };
        if let Some(earlier_record) = earlier_records.first() {
            version.tags.clone_from(&earlier_record.tags);
            file.path = earlier_record.files.first().and_then(|first| first.path.clone());
        }
        file.name = tarball_name(&version);
        let digest = file.digest.clone();
        version.add_at(file, path.split('?').next().unwrap_or_default());
        // Merge all cached forms of the package document. Only the full form has publication times, and only the abbreviated form has
        // `hasInstallScript`.
        let mut entry: Option<JsonFields> = None;
        let mut description = JsonFields::new();
        // The scripts and dependencies of a republished tarball are not those of the recorded one.
        let is_republished = |fields: &JsonFields| {
            earlier_records.first().zip(fields.get("dist")).is_some_and(|(earlier, dist)| {
                earlier.document.is_some()
                    && earlier
                        .files
                        .iter()
                        .any(|file| file.digest == digest && is_other_tarball(dist, earlier, file))
            })
        };
        for (_, page) in pages {
            let mut package: PackageDocument = serde_json::from_slice(page).unwrap_or_default();
            let Some(Value::Object(version_fields)) =
                package.versions.remove(&version.version).map(Value::from)
            else {
                // The page does not list this version under `versions`, but it may be a single-version document with the fields at the top
                // level.
                if package.others.get("version").is_some_and(|number| *number == version.version)
                    && !is_republished(&package.others)
                {
                    entry.get_or_insert_default().extend(package.others);
                }
                continue;
            };
            if !is_republished(&version_fields) {
                entry.get_or_insert_default().extend(version_fields);
            }
            description.extend(package.others);
            let package_times = package
                .time
                .iter()
                .filter(|(name, _)| !name.starts_with(|first: char| first.is_ascii_digit()));
            let times: JsonFields =
                package_times.map(|(name, time)| (name.clone(), time.clone())).collect();
            if !times.is_empty() {
                description.insert("time".into(), times.into());
            }
            let time = package.time.get(&version.version).and_then(Value::as_str);
            version.time = time.map(str::to_owned).or(version.time.take());
            // Drop each dist-tag that the registry has since moved back to an older version.
            version.tags.retain(|tag| {
                package.tags.get(tag).and_then(Value::as_str).is_none_or(|tag_target| {
                    version_sort_key(tag_target) >= version_sort_key(&version.version)
                })
            });
            let tags = package
                .tags
                .into_iter()
                .filter(|(tag, tag_target)| *tag_target == version.version && self.is_tag(tag));
            version.tags.extend(tags.map(|(tag, _)| tag));
        }
        description.remove("name");
        version.description = (!description.is_empty())
            .then(|| ServiceEntry::for_record(description, MAX_PAGE_FIELDS_BYTES));
        version.document =
            entry.zip(version.files.first()).map(|(entry, file)| to_recorded_entry(entry, file));
        if let Some(earlier_record) = earlier_records.first() {
            version.inherit_entries(earlier_record);
        }
        vec![version]
    }

    fn page(&self, package: &str, path: &str) -> Option<Box<dyn PackagePage>> {
        let requested_version =
            percent_decode(path).strip_prefix(package)?.strip_prefix('/').map(str::to_owned);
        let other_fields = JsonFields::from_iter([("name".into(), package.into())]);
        Some(Box::new(PackageDocument {
            others: other_fields,
            asked: requested_version,
            ..PackageDocument::default()
        }))
    }

    fn rate_page(
        &self,
        page: &StoredPage,
        version: &str,
        _files: &[(String, RecordedFile)],
    ) -> Option<PageRating> {
        Some(PageRating::whole(
            "",
            page.contains("\"dist\"") && page.contains(&format!("\"{version}\"")),
        ))
    }

    fn page_syntax(&self) -> PageSyntax {
        PageSyntax { json_entry: version_entry, is_needed: is_needed_field, ..PageSyntax::NONE }
    }
}

impl PackagePage for PackageDocument {
    fn lists(&self, version: &ArtifactRecord) -> bool {
        version.document.is_some()
    }

    fn read(&mut self, page: &[u8], base_url: &str) -> bool {
        let document = serde_json::from_slice::<Self>(page).ok().filter(|_| self.asked.is_none());
        let Some(mut document) = document else { return false };
        for version in document.versions.values_mut().filter(|entry| !entry.tarball.contains("://"))
        {
            version.tarball.insert_str(0, base_url);
        }
        self.is_read = true;
        self.versions.extend(document.versions);
        self.versions.retain(|number, _| !self.passed.contains(number));
        let modified = document.others.get("modified").or(document.time.get("modified"));
        let modified = modified.and_then(Value::as_str).unwrap_or(UNKNOWN_DATE);
        for number in self.versions.keys().chain(&self.passed) {
            if !document.time.contains_key(number) {
                self.latest_dates.entry(number.clone()).or_insert_with(|| modified.to_owned());
            }
        }
        self.has_dates |= document.time.keys().any(|name| Version::parse(name).is_ok());
        self.time.extend(document.time);
        self.others.extend(document.others);
        for (tag, version) in document.tags {
            self.advance_tag(&tag, version.as_str().unwrap_or_default());
        }
        true
    }

    fn contradicts(&self, version: &ArtifactRecord, file: &RecordedFile, link: &str) -> bool {
        self.versions.get(&version.version).is_some_and(|entry| {
            percent_decode(&entry.tarball) == percent_decode(link)
                && is_other_tarball(&Value::from(entry.clone())["dist"], version, file)
        })
    }

    fn add(
        &mut self,
        version: &ArtifactRecord,
        file: &RecordedFile,
        link: String,
        tags: &[&str],
        edit: PageMergeMode,
    ) -> bool {
        let version_number = &version.version;
        let mut has_moved_tag = false;
        let is_withdrawn = edit.is_withdrawn(file, self.versions.contains_key(version_number));
        for tag in tags.iter().filter(|_| edit == PageMergeMode::Override) {
            if is_withdrawn {
                self.withdrawn_tags.insert((*tag).to_owned(), version_number.clone());
            } else {
                has_moved_tag |= self.advance_tag(tag, version_number);
            }
        }
        if let Some(description) = version.description.as_ref().filter(|_| !self.is_read)
            && self
                .described_by
                .as_ref()
                .is_none_or(|(other, _)| version_sort_key(other) < version_sort_key(version_number))
        {
            self.described_by = Some((version_number.clone(), description.clone()));
        }
        if let Some(time) = &version.time {
            self.time.entry(version_number).or_insert(json!(time));
        }
        if self
            .versions
            .get(version_number)
            .is_some_and(|entry| edit == PageMergeMode::AddMissing || entry.tarball == link)
            && !is_withdrawn
            && !self.contradicts(version, file, &link)
        {
            return has_moved_tag;
        }
        let mut entry = to_document_entry(version, file, link);
        // For a range, clients pass over a deprecated version.
        if is_withdrawn {
            entry["deprecated"] = WITHDRAWN.into();
            self.withdrawn.insert(version_number.clone());
        }
        self.versions.insert(version_number.clone(), entry.into());
        self.latest_dates.entry(version_number.clone()).or_insert_with(|| latest_date(version));
        self.repair_dangling_tags();
        true
    }

    fn retain(&mut self, should_retain: &mut dyn FnMut(&str) -> bool) {
        self.versions.retain(|_, entry| should_retain(&entry.tarball));
        self.repair_dangling_tags();
    }

    fn pass(&mut self, entry: PageEntry<'_>, edits: &PageEdits) -> Option<Vec<u8>> {
        if edits.refusals.contains_key(&entry.name) {
            return None;
        }
        // The tags of refused versions must not move to a withdrawn one.
        if !edits.refusals.is_empty() && text_of(entry.text).contains(WITHDRAWN) {
            self.withdrawn.insert(entry.name.clone());
        }
        let comma = if self.passed.is_empty() { "" } else { "," };
        let name = format!("{comma}{}:", json!(entry.name));
        let is_new = !self.versions.contains_key(&entry.name) && self.passed.insert(entry.name);
        is_new.then(|| [name.as_bytes(), entry.text].concat())
    }

    fn opening(&self, _accept: &str) -> &'static str {
        "\"versions\":{"
    }

    // npm takes a version without a date for old enough, so each gets the latest date that it can have.
    fn complete(&mut self, edits: &PageEdits) -> bool {
        if !edits.refusals.is_empty() {
            self.restrict(&edits.refusals, edits.explains_in_tags);
        }
        self.lower_withdrawn_tags();
        let wants_dates = !is_abbreviated(edits.accept);
        if self.has_dates || !self.is_read || wants_dates && edits.is_substitute {
            for (number, date) in &self.latest_dates {
                self.time.entry(number).or_insert(json!(date));
            }
        } else if !wants_dates {
            // A client would take the few recorded dates for all, and not ask for the full document.
            self.time.clear();
        }
        self.is_read && wants_dates && edits.is_substitute
    }

    fn write(&self, _accept: &str) -> Option<Response<String>> {
        let mut tags = self.tags.clone();
        // Add a `latest` tag if there is none, because `npm install NAME` needs it to choose a version.
        if let Some(latest_version) =
            self.versions.keys().chain(&self.passed).max_by_key(|number| {
                let is_release = prerelease_label(number).next().is_none();
                (!self.withdrawn.contains(*number), is_release, version_sort_key(number))
            })
            && !self.lacks_latest
        {
            tags.entry("latest").or_insert(json!(latest_version));
        }
        let text = if let Some(requested_version) = &self.asked {
            let number =
                tags.get(requested_version).and_then(Value::as_str).unwrap_or(requested_version);
            serde_json::to_string(self.versions.get(number)?)
        } else {
            let mut other_fields =
                fields_of(self.described_by.as_ref().map(|(_, description)| description));
            let mut time = take_object(&mut other_fields, "time");
            other_fields.retain(|name, _| name != "versions" && name != "dist-tags");
            other_fields.extend(self.others.clone());
            time.extend(self.time.clone());
            // A client may conclude from `modified` that all versions are old enough.
            if let Some(Value::String(modified)) = other_fields.get_mut("modified")
                && let Some(date) = self
                    .latest_dates
                    .values()
                    .max()
                    .filter(|date| date.as_str() > modified.as_str())
            {
                modified.clone_from(date);
            }
            serde_json::to_string(&Self {
                tags,
                versions: self.versions.clone(),
                time,
                others: other_fields,
                ..Self::default()
            })
        };
        Some(ok_response("application/json", text.ok()?))
    }
}

impl PackageDocument {
    /// Moves the tags off the refused versions, and names those in `policyRestrictions`, whose message npm prints for a pin.
    fn restrict(&mut self, refusals: &BTreeMap<String, String>, explains_in_tags: bool) {
        let latest = self.tags.get("latest").and_then(Value::as_str).map(version_sort_key);
        self.repair_dangling_tags();
        if let Some(latest) = latest.filter(|_| !self.tags.contains_key("latest")) {
            let releases =
                self.passed.iter().filter(|number| prerelease_label(number).next().is_none());
            let older = releases.filter(|number| {
                version_sort_key(number) < latest && !self.withdrawn.contains(*number)
            });
            match older.max_by_key(|number| version_sort_key(number)) {
                Some(number) => drop(self.tags.insert("latest".into(), json!(number))),
                None => self.lacks_latest = true,
            }
        }
        // The origin may be a mirror with rules of its own.
        let mut restrictions = take_object(&mut self.others, "policyRestrictions");
        let mut versions = take_object(&mut restrictions, "versions");
        let name = self.others.get("name");
        let stub = |number: &String| (number.clone(), json!({ "name": name, "version": number }));
        versions.extend(refusals.keys().map(stub));
        let mut sorted = Vec::from_iter(refusals);
        sorted.sort_by_cached_key(|(number, _)| {
            (prerelease_label(number).next().is_none(), version_sort_key(number))
        });
        let mut lines: Vec<_> = sorted.iter().rev().map(|(_, message)| message.as_str()).collect();
        lines.dedup();
        if lines.len() > MAX_NAMED_REFUSALS {
            lines.truncate(MAX_NAMED_REFUSALS);
            lines.push("it refuses more versions; request the tarball of one to see why");
        }
        lines.extend(restrictions.get("message").and_then(Value::as_str));
        if let Some(latest) = self.tags.get("latest").filter(|_| explains_in_tags).cloned() {
            self.tags.extend(lines.iter().map(|line| (format!("{line}; latest"), latest.clone())));
        }
        let restrictions = json!({ "message": lines.join("\n"), "versions": versions });
        self.others.insert("policyRestrictions".into(), restrictions);
    }
}

impl From<Value> for VersionText {
    fn from(version: Value) -> Self {
        let tarball = version["dist"]["tarball"].as_str().unwrap_or_default().to_owned();
        Self { json: version.to_string(), tarball }
    }
}

impl From<VersionText> for Value {
    fn from(text: VersionText) -> Self {
        let mut version: Self = serde_json::from_str(&text.json).unwrap_or_default();
        if let Some(link) = version.pointer_mut("/dist/tarball") {
            *link = text.tarball.into();
        }
        version
    }
}

/// Returns when a recorded version was published, or else when the document that listed it was last changed.
fn latest_date(version: &ArtifactRecord) -> String {
    let package = Value::from(fields_of(version.description.as_ref()));
    let modified = package["modified"].as_str().or(package["time"]["modified"].as_str());
    version.time.as_deref().or(modified).unwrap_or(UNKNOWN_DATE).to_owned()
}

/// Returns the file name of a version's tarball.
pub(crate) fn tarball_name(version: &ArtifactRecord) -> String {
    format!("{}-{}.tgz", file_name(&version.repository), version.version)
}

/// Returns a version's pre-release label, such as `-beta.`.
fn prerelease_label(version: &str) -> impl Iterator<Item = char> {
    let without_build = version.chars().take_while(|character| *character != '+');
    without_build
        .skip_while(|character| *character != '-')
        .take_while(|character| !character.is_ascii_digit())
}

/// Prepares a version's metadata for recording by removing the fields that [`to_document_entry`] can reconstruct.
pub(crate) fn to_recorded_entry(mut entry: JsonFields, file: &RecordedFile) -> ServiceEntry {
    let has_script =
        |name: &&str| entry.get("scripts").is_some_and(|scripts| scripts.get(name).is_some());
    if ["preinstall", "install", "postinstall"].iter().any(has_script) {
        entry.insert("hasInstallScript".into(), true.into());
    }
    entry.retain(|name, value| match (name.as_str(), value) {
        ("name" | "version", _) => false,
        ("readme", Value::String(text)) => text.len() <= MAX_README_BYTES,
        ("dist", Value::Object(dist)) => {
            dist.remove("tarball");
            dist.retain(|name, value| name != "integrity" || *value != integrity(file));
            !dist.is_empty()
        }
        _ => true,
    });
    ServiceEntry::for_record(entry, MAX_ENTRY_BYTES)
}

/// Rebuilds a recorded version's entry for the npm package document, with `link` as the tarball URL.
fn to_document_entry(version: &ArtifactRecord, file: &RecordedFile, link: String) -> Value {
    let mut entry = fields_of(version.document.as_ref());
    let mut dist = take_object(&mut entry, "dist");
    let actual_integrity = integrity(file);
    // Preserve the recorded `integrity` string, because the registry's signatures cover its exact text. If its SHA-512 differs, the
    // registry has replaced the tarball, so discard all of `dist`.
    let recorded_integrity = dist.get("integrity").and_then(Value::as_str);
    if recorded_integrity.is_some_and(|recorded_integrity| {
        recorded_integrity.contains("sha512-") && !recorded_integrity.contains(&actual_integrity)
    }) {
        dist.clear();
    }
    if !dist
        .get("integrity")
        .and_then(Value::as_str)
        .is_some_and(|recorded_integrity| matches_integrity(recorded_integrity, &actual_integrity))
    {
        dist.insert("integrity".into(), actual_integrity.into());
    }
    dist.insert("tarball".into(), link.into());
    entry.insert("dist".into(), dist.into());
    entry.extend(version.labels.deprecation().map(|message| ("deprecated".into(), message.into())));
    entry.insert("name".into(), json!(version.repository));
    entry.insert("version".into(), json!(version.version));
    entry.into()
}

/// Whether the `dist` field of a registry's entry describes other bytes than `file` of the recorded `version`.
fn is_other_tarball(dist: &Value, version: &ArtifactRecord, file: &RecordedFile) -> bool {
    if let Some(listed) = dist["integrity"].as_str().filter(|listed| listed.contains("sha512-")) {
        return !listed.contains(&integrity(file));
    }
    let recorded = Value::from(fields_of(version.document.as_ref()));
    let shasums = dist["shasum"].as_str().zip(recorded["dist"]["shasum"].as_str());
    shasums.is_some_and(|(listed, recorded)| listed != recorded)
}

/// Whether `text` is a well-formed Subresource Integrity string in which every SHA-512 equals `actual_integrity`. This matters because
/// clients skip verification if they cannot parse the string.
fn matches_integrity(text: &str, actual_integrity: &str) -> bool {
    text.split(' ').all(|hash| {
        let (algorithm, base64) = hash.split_once('-').unwrap_or_default();
        let len = BASE64.decode(base64.as_bytes()).unwrap_or_default().len();
        hash == actual_integrity
            || matches!((algorithm, len), ("sha1", 20) | ("sha256", 32) | ("sha384", 48))
    })
}

fn integrity(file: &RecordedFile) -> String {
    format!(
        "sha512-{}",
        BASE64.encode(&HEXLOWER.decode(file.digest.hex().as_bytes()).unwrap_or_default())
    )
}

fn take_object(fields: &mut JsonFields, name: &str) -> JsonFields {
    match fields.remove(name) {
        Some(Value::Object(inner)) => inner,
        _ => JsonFields::new(),
    }
}
