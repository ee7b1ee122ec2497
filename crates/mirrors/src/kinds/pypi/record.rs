//! Python releases, and the page of their project (PEP 503 and 691).
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use http::Response;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::head::ProjectMetadata;
use super::link::{PageLink, file_name_of_url, is_anchor, metadata_link, without_query};
use super::preset::PyPi;
use crate::digest::Algorithm;
use crate::document::html::{HtmlScanner, HtmlToken, attribute, escape_html};
use crate::document::split::JsonPiece;
use crate::entry::{JsonFields, ServiceEntry};
use crate::path::{file_name, parent, percent_decode};
use crate::preset::{Preset as _, UpstreamLocation};
use crate::record::artifact::{ArtifactRecord, RecordedFile};
use crate::record::names::{encoded_path, is_safe_folder, is_word};
use crate::record::rules::{KindRules, PackagePage, PageMergeMode, ok_response};
use crate::record::{PageEdits, PageEntry};
use crate::record::{PageRating, PageSyntax, StoredPage};
use crate::releases::WITHDRAWN;

const MAIN_INDEX: &str = "simple/";
/// The folder of a file whose record names none.
pub(super) const IMPORT_FOLDER: &str = "packages/";

pub(crate) struct PypiRules;

/// A Python project's page in one package index. It links to the project's files.
struct ProjectPage {
    project: String,
    index_path: String,
    /// The links, by the name of the file.
    links: BTreeMap<String, PageLink>,
    head: ProjectMetadata,
    head_source: MetadataSource,
    /// The upstream page's `versions` list. If `None`, the list is derived from the linked file names.
    versions: Option<Vec<Value>>,
    passed: PassedLinks,
}

/// A summary of the links that a page lists without holding them.
#[derive(Default)]
struct PassedLinks {
    count: usize,
    versions: BTreeSet<String>,
    lacks_size: bool,
    has_lost_metadata: bool,
}

/// The source of a page's project-level metadata. If there are several sources, the one that sorts highest wins.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum MetadataSource {
    None,
    /// The metadata comes from an artifact record. Holds the file's upload time, so that the newest upload takes precedence.
    Record(Option<String>),
    Service,
}

#[derive(Deserialize)]
struct PythonFile {
    url: String,
    filename: Option<String>,
}

#[derive(Serialize, Deserialize)]
struct JsonPage {
    files: Vec<ServiceEntry>,
    versions: Option<Vec<Value>>,
    #[serde(flatten)]
    others: JsonFields,
}

impl KindRules for PypiRules {
    fn is_repository(&self, name: &str) -> bool {
        is_word(name, "-")
    }

    fn is_version(&self, version: &str) -> bool {
        is_word(version, "._-+!")
    }

    fn may_have(&self, release: &ArtifactRecord, file: &RecordedFile) -> bool {
        let ties = PyPi.ties(&release.path_of(file)).unwrap_or_default();
        // `belongs_to` lists the projects that the file may belong to, followed by two entries that are not projects: the file's folder and
        // a catch-all. Drop those two.
        let projects = &ties.belongs_to[..ties.belongs_to.len().saturating_sub(2)];
        file.digest.algorithm() == Algorithm::Sha256
            && projects.contains(&release.repository)
            && !file.name.contains('/')
            && !file.name.ends_with(".metadata")
            && file.path.as_deref().is_none_or(|path| percent_decode(file_name(path)) == file.name)
            && [&file.folder, &release.index]
                .into_iter()
                .flatten()
                .all(|folder| is_safe_folder(folder))
    }

    fn path_of(&self, _release: &ArtifactRecord, file: &RecordedFile) -> String {
        format!("{}{}", file.folder.as_deref().unwrap_or(IMPORT_FOLDER), encoded_path(&file.name))
    }

    fn list_path(&self, release: &ArtifactRecord) -> Option<String> {
        Some(format!("{}{}/", index_of(release), release.repository))
    }

    fn describe(
        &self,
        release: ArtifactRecord,
        files: Vec<(String, RecordedFile)>,
        pages: &[(String, Vec<u8>)],
        earlier_records: &[ArtifactRecord],
    ) -> Vec<ArtifactRecord> {
        let mut page_by_index = BTreeMap::new();
        for (path, bytes) in pages {
            if let Some(page) = ProjectPage::from_path(&release.repository, path) {
                page_by_index.entry(page.index_path.clone()).or_insert(page).read(bytes, "");
            }
        }
        let mut records = BTreeMap::new();
        // Do not record `.metadata` files. If the page does not offer one, clients read the metadata from the wheel itself.
        for (path, mut file) in
            files.into_iter().filter(|entry| !entry.1.name.ends_with(".metadata"))
        {
            let path = without_query(&path);
            let mut file_by_index = BTreeMap::<&str, RecordedFile>::new();
            file.folder = folder_of(path);
            for record in earlier_records {
                // A digest stands in only for an unknown folder, because the wheels of two platforms may have the same bytes.
                let is_same_file = |previous: &&RecordedFile| {
                    previous.name == file.name
                        && (previous.folder == file.folder
                            || previous.folder.is_none() && previous.digest == file.digest)
                };
                if let Some(previous) = record.files.iter().find(is_same_file) {
                    file_by_index.insert(
                        index_of(record),
                        RecordedFile {
                            size: file.size,
                            digest: file.digest.clone(),
                            blob: file.blob.clone(),
                            ..previous.clone()
                        },
                    );
                }
            }
            let node_path = format!("{}{path}", release.mirror.as_deref().unwrap_or_default());
            for (index, page) in &page_by_index {
                if let Some(link) =
                    page.links.get(&file.name).filter(|link| link.leads_to(&node_path))
                    && (link.allows_sha256(&file.digest.hex())
                        || !file_by_index.contains_key(index.as_str()))
                {
                    link.write_to_record(
                        file_by_index.entry(index).or_insert_with(|| file.clone()),
                    );
                }
            }
            if file_by_index.is_empty() {
                // No cached page or earlier record lists this file, so guess its package index: the only known index, or else the deepest
                // one whose folder contains the file.
                let candidate_indexes = page_by_index
                    .keys()
                    .filter(|index| page_by_index.len() == 1 || path.starts_with(*index));
                file_by_index
                    .insert(candidate_indexes.max().map_or(MAIN_INDEX, String::as_str), file);
            }
            for (index, file) in file_by_index {
                let other_index = (index != MAIN_INDEX).then(|| index.to_owned());
                let record = records
                    .entry(index)
                    .or_insert_with(|| ArtifactRecord { index: other_index, ..release.clone() });
                if record.files.iter().all(|other| other.name != file.name) {
                    record.add_at(file, path);
                }
            }
        }
        for (index, record) in &mut records {
            if let Some(page) = page_by_index.get(*index) {
                page.head.write_to_record(record);
            }
            if let Some(previous) =
                earlier_records.iter().find(|previous| index_of(previous) == *index)
            {
                record.inherit_entries(previous);
            }
        }
        records.into_values().collect()
    }

    fn page(&self, project: &str, path: &str) -> Option<Box<dyn PackagePage>> {
        Some(Box::new(ProjectPage::from_path(project, path)?))
    }

    fn rate_page(
        &self,
        page: &StoredPage,
        _version: &str,
        files: &[(String, RecordedFile)],
    ) -> Option<PageRating> {
        // Each package index has its own page.
        let index = page.path_without_query().trim_end_matches('/');
        Some(PageRating::whole(index, files.iter().any(|(_, file)| page.contains(&file.name))))
    }

    fn page_syntax(&self) -> PageSyntax {
        let is_needed = |name: &str| {
            matches!(
                name,
                "alternate-locations" | "files" | "meta" | "name" | "project-status" | "versions"
            )
        };
        PageSyntax { json_entry, html_entry, line_entry: None, is_needed }
    }
}

fn json_entry(piece: JsonPiece<'_>) -> Option<PageEntry<'_>> {
    let JsonPiece::Item { parent: "files", name: None, value: text } = piece else { return None };
    let PythonFile { url, filename } = serde_json::from_slice(text).ok()?;
    let name = filename.filter(|name| !name.is_empty());
    Some(PageEntry { name: name.unwrap_or_else(|| file_name_of_url(&url)), link: url, text })
}

fn html_entry(tag: &[u8]) -> Option<PageEntry<'_>> {
    let link = attribute(tag, "href")?.split('#').next()?.to_owned();
    let name = file_name_of_url(&link);
    (is_anchor(tag) && !name.is_empty()).then_some(PageEntry { name, link, text: tag })
}

fn version_of(file_name: &str) -> Option<String> {
    PyPi.subject(&UpstreamLocation::from_path(file_name, None))?.version
}

fn index_of(release: &ArtifactRecord) -> &str {
    release.index.as_deref().unwrap_or(MAIN_INDEX)
}

/// Returns the folder in which an import stores the file at `path`. Any `-/HOST/` prefix is dropped, because the importing node may not
/// serve that host.
fn folder_of(path: &str) -> Option<String> {
    let host_and_path = path.strip_prefix("-/").and_then(|rest| rest.split_once('/'));
    let folder = parent(host_and_path.map_or(path, |(_, rest)| rest));
    is_safe_folder(folder).then(|| folder.to_owned())
}

impl ProjectPage {
    fn from_path(project: &str, path: &str) -> Option<Self> {
        let folder = without_query(path).trim_end_matches("index.html").strip_suffix('/')?;
        // Treat devpi's `+simple/` as the main index, which the mirror's clients know as `simple/`.
        let index_path = Some(parent(folder))
            .filter(|other_index| *other_index != "+simple/")
            .unwrap_or(MAIN_INDEX);
        is_safe_folder(index_path).then(|| Self {
            project: project.to_owned(),
            index_path: index_path.to_owned(),
            links: BTreeMap::new(),
            head: ProjectMetadata::default(),
            head_source: MetadataSource::None,
            versions: None,
            passed: PassedLinks::default(),
        })
    }

    fn add_link(&mut self, link: PageLink) {
        if let Some(existing_link) = self.links.get_mut(&link.filename) {
            existing_link.merge(link);
        } else {
            self.links.insert(link.filename.clone(), link);
        }
    }

    fn html(&self) -> String {
        let mut html = "<!DOCTYPE html>\n<html><head>\n".to_owned();
        self.head.write_html(&mut html);
        let _ = writeln!(html, "</head><body><h1>{}</h1>", escape_html(&self.project));
        for link in self.links.values() {
            link.write_html(&mut html);
        }
        html + "</body></html>\n"
    }

    fn json(&self) -> Option<String> {
        let mut has_sizes = !self.passed.lacks_size;
        let mut files = Vec::new();
        for fields in self.links.values().map(PageLink::json) {
            has_sizes &= fields.contains_key("size");
            files.push(fields.into_iter().collect());
        }
        let Value::Object(mut other_fields) = self.head.json() else { return None };
        other_fields.retain(|name, _| name != "files" && name != "versions");
        other_fields.entry("name").or_insert(json!(self.project));
        if let Value::Object(meta) = other_fields.entry("meta").or_insert(json!({})) {
            // API version 1.1 requires a size for every file, so declare 1.0 if any size is missing.
            meta.entry("api-version").or_insert(json!(if has_sizes { "1.1" } else { "1.0" }));
        }
        let versions = self.versions.clone().unwrap_or_else(|| {
            let mut linked_versions = self.passed.versions.clone();
            linked_versions.extend(self.links.keys().filter_map(|name| version_of(name)));
            linked_versions.into_iter().map(Value::from).collect()
        });
        serde_json::to_string(&JsonPage { files, versions: Some(versions), others: other_fields })
            .ok()
    }
}

impl PackagePage for ProjectPage {
    fn lists(&self, release: &ArtifactRecord) -> bool {
        index_of(release) == self.index_path
    }

    fn read(&mut self, page: &[u8], _base_url: &str) -> bool {
        if page.trim_ascii_start().starts_with(b"{") {
            let Ok(JsonPage { files, versions, others: other_fields }) =
                serde_json::from_slice(page)
            else {
                return false;
            };
            for entry in files {
                self.add_link(PageLink::from_json(entry));
            }
            self.head.json_fields = other_fields;
            self.versions = versions;
        } else {
            HtmlScanner::default().push(page, |piece| {
                let HtmlToken::Tag(tag) = piece else { return };
                match PageLink::from_tag(tag) {
                    Some(link) => self.add_link(link),
                    None => self.head.read_tag(tag),
                }
            });
        }
        self.head_source = MetadataSource::Service;
        true
    }

    fn contradicts(&self, _release: &ArtifactRecord, file: &RecordedFile, url: &str) -> bool {
        self.links
            .get(&file.name)
            .is_some_and(|link| link.leads_to(url) && !link.allows_sha256(&file.digest.hex()))
    }

    fn add(
        &mut self,
        release: &ArtifactRecord,
        file: &RecordedFile,
        url: String,
        _tags: &[&str],
        edit: PageMergeMode,
    ) -> bool {
        let existing_link = self.links.get(&file.name);
        let is_current = |link: &PageLink| {
            link.leads_to(&url) && (file.yanked.is_none() || link.yank_reason().is_some())
        };
        let is_withdrawn = edit.is_withdrawn(file, existing_link.is_some());
        if existing_link.is_some_and(|link| edit == PageMergeMode::AddMissing || is_current(link))
            && !is_withdrawn
            && !self.contradicts(release, file, &url)
        {
            return false;
        }
        let yank_reason = if is_withdrawn {
            Some(WITHDRAWN.to_owned())
        } else {
            existing_link.and_then(PageLink::yank_reason).or_else(|| file.yanked.clone())
        };
        self.links.insert(
            file.name.clone(),
            PageLink::for_file(&RecordedFile { yanked: yank_reason, ..file.clone() }, url),
        );
        let version = json!(release.version);
        if let Some(versions) =
            self.versions.as_mut().filter(|versions| !versions.contains(&version))
        {
            versions.push(version);
        }
        let source = MetadataSource::Record(file.upload_time.clone());
        if source >= self.head_source && (release.description.is_some() || release.meta.is_some()) {
            self.head = ProjectMetadata::from_record(release);
            self.head_source = source;
        }
        true
    }

    fn retain(&mut self, should_retain: &mut dyn FnMut(&str) -> bool) {
        self.links.retain(|_, link| should_retain(&link.url));
        self.versions = None;
        for link in self.links.values_mut() {
            link.retain_metadata(should_retain);
        }
    }

    fn pass(&mut self, entry: PageEntry<'_>, edits: &PageEdits) -> Option<Vec<u8>> {
        let wants_json = edits.accept.contains("+json");
        let is_json = !entry.text.starts_with(b"<");
        let mut text = String::from(if wants_json && self.passed.count > 0 { "," } else { "" });
        let refusal = edits.refusals.get(&entry.name);
        if is_json == wants_json && refusal.is_none() && edits.offers(&metadata_link(&entry.link)) {
            text += &String::from_utf8_lossy(entry.text);
            if !is_json {
                let _ = writeln!(text, "{}</a><br>", escape_html(&entry.name));
            }
        } else {
            let mut link = if is_json {
                PageLink::from_json(serde_json::from_slice(entry.text).ok()?)
            } else {
                PageLink::from_tag(entry.text)?
            };
            link.retain_metadata(&mut |url| {
                self.passed.has_lost_metadata |= !edits.offers(url);
                edits.offers(url)
            });
            if let Some(reason) = refusal {
                link.yank(reason);
            }
            if wants_json {
                text += &Value::from(link.json()).to_string();
            } else {
                link.write_html(&mut text);
            }
        }
        self.passed.count += 1;
        self.passed.lacks_size |= !text.contains("\"size\"");
        self.passed.versions.extend(version_of(&entry.name));
        Some(text.into_bytes())
    }

    fn opening(&self, accept: &str) -> &'static str {
        if accept.contains("+json") { "\"files\":[" } else { "</h1>\n" }
    }

    fn companion(&self, link: &str) -> Option<String> {
        Some(metadata_link(link))
    }

    // No date is filled in, because an installer that checks dates refuses a file without one.
    fn complete(&mut self, _edits: &PageEdits) -> bool {
        self.passed.has_lost_metadata
    }

    fn write(&self, accept: &str) -> Option<Response<String>> {
        Some(if accept.contains("+json") {
            ok_response("application/vnd.pypi.simple.v1+json", self.json()?)
        } else {
            ok_response("text/html", self.html())
        })
    }
}
