//! The page of a Python project, which an import extends by its files (PEP 503 and 691).
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::artifact::{BundledArtifact, BundledFile, is_folder};
use crate::document::html::{Piece, Tags, attribute};
use crate::preset::{decoded, file_name, parent};

/// The media types of the two forms of a page. Each also serves as the `Accept` that selects its form.
pub const FORMS: [&str; 2] = ["text/html", "application/vnd.pypi.simple.v1+json"];

/// The files of a project, by their names.
#[derive(Debug, Default)]
pub struct ProjectPage {
    links: BTreeMap<String, PageLink>,
    versions: BTreeSet<String>,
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

/// The folder that a file with this path below the mirror's gets in a bundle. Another host is left out, because the importing node may
/// not serve it.
pub fn folder_of(path: &str) -> Option<String> {
    let path = path.split('?').next()?;
    let elsewhere = path.strip_prefix("-/").and_then(|rest| rest.split_once('/'));
    let folder = parent(elsewhere.map_or(path, |(_, rest)| rest));
    is_folder(folder).then(|| folder.to_owned())
}

impl ProjectPage {
    /// Adds the links of a page in either form. JSON says more, so HTML does not replace a link.
    pub fn read(&mut self, page: &[u8]) {
        #[derive(Default, Deserialize)]
        #[serde(default)]
        struct JsonPage {
            files: Vec<PageLink>,
            versions: Vec<String>,
        }
        if page.trim_ascii_start().starts_with(b"{") {
            let JsonPage { files, versions } = serde_json::from_slice(page).unwrap_or_default();
            self.links.extend(files.into_iter().map(|link| (link.filename.clone(), link)));
            return self.versions.extend(versions);
        }
        Tags::default().push(page, |piece| {
            if let Piece::Tag(tag) = piece
                && let Some(link) = PageLink::in_tag(tag)
            {
                self.links.entry(link.filename.clone()).or_insert(link);
            }
        });
    }

    /// Gives a file what the page says about it.
    pub fn describe(&self, file: &mut BundledFile) {
        let Some(link) = self.links.get(&file.name) else { return };
        file.requires_python.clone_from(&link.requires_python);
        file.upload_time.clone_from(&link.upload_time);
        file.yanked = link.reason_of_yank().map(str::to_owned);
    }

    /// Adds links to the files of a version. `base` is the path of the mirror.
    pub fn add(&mut self, version: &BundledArtifact, base: &str) {
        self.versions.insert(version.version.clone());
        for file in version.files.iter().filter(|file| file.blob.is_some()) {
            let yanked = |why: &String| if why.is_empty() { json!(true) } else { json!(why) };
            let link = PageLink {
                filename: file.name.clone(),
                url: format!("{base}{}", version.path_of(file)),
                hashes: [("sha256".to_owned(), file.digest.hex())].into(),
                requires_python: file.requires_python.clone(),
                yanked: file.yanked.as_ref().map(yanked),
                size: Some(file.size),
                upload_time: file.upload_time.clone(),
                core_metadata: None,
            };
            self.links.insert(file.name.clone(), link);
        }
    }

    /// The page in each of the [`FORMS`].
    pub fn write(&self, project: &str) -> [String; 2] {
        let mut html = format!("<!DOCTYPE html>\n<html><body><h1>{}</h1>\n", escaped(project));
        for link in self.links.values() {
            link.write(&mut html);
        }
        html.push_str("</body></html>\n");
        let files: Vec<_> = self.links.values().collect();
        // Version 1.1 promises the size of each file.
        let api = if files.iter().all(|link| link.size.is_some()) { "1.1" } else { "1.0" };
        let meta = json!({ "api-version": api });
        let page =
            json!({ "meta": meta, "name": project, "files": files, "versions": self.versions });
        [html, page.to_string()]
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
