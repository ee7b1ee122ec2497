//! Python releases, and the page of their project (PEP 503 and 691).
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use http::Response;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::artifact::{ArtifactRecord, RecordedFile};
use super::names::{encoded_path, is_folder, is_word};
use super::rules::{KindRules, PackagePage, PageEdit, document};
use crate::digest::Algorithm;
use crate::document::html::{Piece, Tags, attribute};
use crate::preset::{Place, decoded, file_name, parent};
use crate::presets::named;

const MAIN_INDEX: &str = "simple/";

pub(super) struct Releases;

/// The page of a project in one index.
struct ProjectPage {
    project: String,
    index: String,
    /// By the names of the files.
    links: BTreeMap<String, PageLink>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
struct PageLink {
    filename: String,
    url: String,
    hashes: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    requires_python: Option<String>,
    /// A boolean, or the reason.
    #[serde(skip_serializing_if = "Option::is_none")]
    yanked: Option<Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    size: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    upload_time: Option<String>,
    /// A boolean, or the hashes.
    #[serde(skip_serializing_if = "Option::is_none")]
    core_metadata: Option<Value>,
}

impl KindRules for Releases {
    fn name(&self) -> &'static str {
        "pypi"
    }

    fn is_repository(&self, name: &str) -> bool {
        is_word(name, "-")
    }

    fn is_version(&self, version: &str) -> bool {
        is_word(version, "._-+!")
    }

    fn may_have(&self, release: &ArtifactRecord, file: &RecordedFile) -> bool {
        let ties = named("pypi")
            .and_then(|preset| preset.ties(&release.path_of(file)))
            .unwrap_or_default();
        // The last two families are those of the folder, and of all projects.
        let projects = &ties.belongs_to[..ties.belongs_to.len().saturating_sub(2)];
        file.digest.algorithm() == Algorithm::Sha256
            && projects.contains(&release.repository)
            && !file.name.contains('/')
            && !file.name.ends_with(".metadata")
            && file.path.as_deref().is_none_or(|path| decoded(file_name(path)) == file.name)
            && [&file.folder, &release.index].into_iter().flatten().all(|own| is_folder(own))
    }

    fn path_of(&self, _release: &ArtifactRecord, file: &RecordedFile) -> String {
        format!("{}{}", file.folder.as_deref().unwrap_or("packages/"), encoded_path(&file.name))
    }

    fn list_path(&self, release: &ArtifactRecord) -> Option<String> {
        Some(format!("{}{}/", index_of(release), release.repository))
    }

    fn describe(
        &self,
        release: ArtifactRecord,
        files: Vec<(String, RecordedFile)>,
        pages: &[(String, Vec<u8>)],
        earlier: &[ArtifactRecord],
    ) -> Vec<ArtifactRecord> {
        let mut indexes = BTreeMap::new();
        for (path, bytes) in pages {
            if let Some(page) = ProjectPage::at(&release.repository, path) {
                indexes.entry(page.index.clone()).or_insert(page).read(bytes, "");
            }
        }
        let mut records = BTreeMap::new();
        // Clients read the metadata of a wheel from the wheel itself if the page offers none.
        for (path, mut file) in files.into_iter().filter(|own| !own.1.name.ends_with(".metadata")) {
            let (path, mut listed) = (without_query(&path), BTreeMap::new());
            file.folder = folder_of(path);
            for record in earlier {
                let is_same = |own: &&RecordedFile| {
                    (&own.name, &own.folder) == (&file.name, &file.folder)
                        || own.folder.is_none() && own.digest == file.digest
                };
                if let Some(known) = record.files.iter().find(is_same) {
                    let (size, digest, blob) = (file.size, file.digest.clone(), file.blob.clone());
                    listed.insert(
                        index_of(record),
                        RecordedFile { size, digest, blob, ..known.clone() },
                    );
                }
            }
            let at_node = format!("{}{path}", release.mirror.as_deref().unwrap_or_default());
            for (index, page) in &indexes {
                if let Some(link) = page.links.get(&file.name).filter(|own| own.leads_to(&at_node))
                {
                    let own = listed.entry(index).or_insert_with(|| file.clone());
                    own.requires_python.clone_from(&link.requires_python);
                    own.upload_time = link.upload_time.clone().or(own.upload_time.take());
                    own.yanked = link.reason_of_yank().map(str::to_owned);
                }
            }
            if listed.is_empty() {
                // A file that its page has dropped most likely lies below its index.
                let above =
                    indexes.keys().filter(|index| indexes.len() == 1 || path.starts_with(*index));
                listed.insert(above.max().map_or(MAIN_INDEX, String::as_str), file);
            }
            for (index, file) in listed {
                let own = (index != MAIN_INDEX).then(|| index.to_owned());
                let record = records
                    .entry(index)
                    .or_insert_with(|| ArtifactRecord { index: own, ..release.clone() });
                if record.files.iter().all(|other| other.name != file.name) {
                    record.add_at(file, path);
                }
            }
        }
        records.into_values().collect()
    }

    fn page(&self, project: &str, path: &str) -> Option<Box<dyn PackagePage>> {
        Some(Box::new(ProjectPage::at(project, path)?))
    }
}

fn index_of(release: &ArtifactRecord) -> &str {
    release.index.as_deref().unwrap_or(MAIN_INDEX)
}

fn without_query(link: &str) -> &str {
    link.split(['?', '#']).next().unwrap_or(link)
}

/// The folder in which an import stores the file with this path. Another host is left out, because that node may not serve it.
fn folder_of(path: &str) -> Option<String> {
    let elsewhere = path.strip_prefix("-/").and_then(|rest| rest.split_once('/'));
    let folder = parent(elsewhere.map_or(path, |(_, rest)| rest));
    is_folder(folder).then(|| folder.to_owned())
}

impl ProjectPage {
    fn at(project: &str, path: &str) -> Option<Self> {
        let folder = without_query(path).trim_end_matches("index.html").strip_suffix('/')?;
        // That is devpi's name for it, which clients of the mirror do not use.
        let index = Some(parent(folder)).filter(|own| *own != "+simple/").unwrap_or(MAIN_INDEX);
        is_folder(index).then(|| Self {
            project: project.to_owned(),
            index: index.to_owned(),
            links: BTreeMap::new(),
        })
    }
}

impl PackagePage for ProjectPage {
    fn lists(&self, release: &ArtifactRecord) -> bool {
        index_of(release) == self.index
    }

    /// JSON says more, so HTML does not replace a link.
    fn read(&mut self, page: &[u8], _base: &str) -> bool {
        #[derive(Deserialize)]
        struct JsonPage {
            files: Vec<PageLink>,
        }
        if page.trim_ascii_start().starts_with(b"{") {
            let Ok(JsonPage { files }) = serde_json::from_slice(page) else { return false };
            for mut link in files {
                if link.filename.is_empty() {
                    link.filename = decoded(file_name(without_query(&link.url))).into_owned();
                }
                self.links.insert(link.filename.clone(), link);
            }
            return true;
        }
        Tags::default().push(page, |piece| {
            if let Piece::Tag(tag) = piece
                && let Some(link) = PageLink::in_tag(tag)
            {
                self.links.entry(link.filename.clone()).or_insert(link);
            }
        });
        true
    }

    fn add(
        &mut self,
        _release: &ArtifactRecord,
        file: &RecordedFile,
        url: String,
        _tags: &[&str],
        edit: PageEdit,
    ) -> bool {
        let listed = self.links.get(&file.name);
        let has_digest =
            |own: &PageLink| own.hashes.get("sha256").is_none_or(|hex| *hex == file.digest.hex());
        let is_current = |own: &PageLink| {
            own.leads_to(&url)
                && has_digest(own)
                && (file.yanked.is_none() || own.reason_of_yank().is_some())
        };
        if listed.is_some_and(|own| edit == PageEdit::Complete || is_current(own)) {
            return false;
        }
        let yanked = listed.and_then(PageLink::reason_of_yank).or(file.yanked.as_deref());
        let link = PageLink {
            filename: file.name.clone(),
            url,
            hashes: [("sha256".to_owned(), file.digest.hex())].into(),
            requires_python: file.requires_python.clone(),
            yanked: yanked.map(|why| if why.is_empty() { json!(true) } else { json!(why) }),
            size: Some(file.size),
            upload_time: file.upload_time.clone(),
            core_metadata: None,
        };
        self.links.insert(file.name.clone(), link);
        true
    }

    fn retain(&mut self, is_wanted: &mut dyn FnMut(&str) -> bool) {
        self.links.retain(|_, link| is_wanted(&link.url));
        for link in self.links.values_mut() {
            link.core_metadata.take_if(|own| {
                *own != false && !is_wanted(&format!("{}.metadata", without_query(&link.url)))
            });
        }
    }

    fn write(&self, accept: &str) -> Option<Response<String>> {
        let files: Vec<_> = self.links.values().collect();
        if !accept.contains("+json") {
            let mut html =
                format!("<!DOCTYPE html>\n<html><body><h1>{}</h1>\n", escaped(&self.project));
            for link in files {
                link.write(&mut html);
            }
            return Some(document("text/html", html + "</body></html>\n"));
        }
        let version = |name: &String| named("pypi")?.subject(&Place::of(name, None))?.version;
        let versions: BTreeSet<_> = self.links.keys().filter_map(version).collect();
        // Version 1.1 promises the size of each file.
        let meta = json!({ "api-version": if files.iter().all(|link| link.size.is_some()) { "1.1" } else { "1.0" } });
        let page =
            json!({ "meta": meta, "name": self.project, "files": files, "versions": versions });
        Some(document("application/vnd.pypi.simple.v1+json", page.to_string()))
    }
}

impl PageLink {
    fn in_tag(tag: &[u8]) -> Option<Self> {
        tag.get(..2).filter(|start| start.eq_ignore_ascii_case(b"<a"))?;
        let href = attribute(tag, "href")?;
        let (url, hash) = href.split_once('#').unwrap_or((&href, ""));
        let hashes = |text: &str| -> BTreeMap<_, _> {
            text.split_once('=')
                .map(|(name, hex)| (name.to_owned(), hex.to_owned()))
                .into_iter()
                .collect()
        };
        let text = |name| attribute(tag, name).map(String::from);
        let is_yanked = memchr::memmem::find(tag, b" data-yanked").is_some();
        let reason = text("data-yanked").filter(|why| !why.is_empty());
        let metadata = text("data-core-metadata").map(|own| hashes(&own));
        Some(Self {
            filename: decoded(file_name(url.split('?').next()?)).into_owned(),
            url: url.to_owned(),
            hashes: hashes(hash),
            requires_python: text("data-requires-python"),
            yanked: is_yanked.then(|| reason.map_or(json!(true), Value::from)),
            core_metadata: metadata
                .map(|own| if own.is_empty() { json!(true) } else { json!(own) }),
            ..Self::default()
        })
        .filter(|link| !link.filename.is_empty())
    }

    fn leads_to(&self, path: &str) -> bool {
        decoded(without_query(&self.url)) == decoded(path)
    }

    fn reason_of_yank(&self) -> Option<&str> {
        let yanked = self.yanked.as_ref()?;
        yanked.as_str().or((*yanked == json!(true)).then_some(""))
    }

    fn write(&self, html: &mut String) {
        let hash = self.hashes.get_key_value("sha256").or(self.hashes.first_key_value());
        let hash = hash.map(|(name, hex)| format!("#{name}={hex}")).unwrap_or_default();
        let metadata = self.core_metadata.as_ref().filter(|own| **own != json!(false));
        let metadata = metadata.map(|own| {
            own["sha256"].as_str().map_or("true".to_owned(), |hex| format!("sha256={hex}"))
        });
        let href = format!("{}{hash}", self.url);
        let attributes = [
            ("href", Some(&*href)),
            ("data-requires-python", self.requires_python.as_deref()),
            ("data-yanked", self.reason_of_yank()),
            ("data-core-metadata", metadata.as_deref()),
        ];
        html.push_str("<a");
        for (name, value) in attributes.into_iter().filter_map(|(name, own)| Some((name, own?))) {
            let _ = write!(html, " {name}=\"{}\"", escaped(value));
        }
        let _ = writeln!(html, ">{}</a><br>", escaped(&self.filename));
    }
}

fn escaped(text: &str) -> String {
    text.replace('&', "&amp;").replace('"', "&quot;").replace('<', "&lt;").replace('>', "&gt;")
}
