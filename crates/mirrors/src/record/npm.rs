//! The versions of an npm package, and its document.
use std::collections::BTreeMap;

use data_encoding::{BASE64, HEXLOWER};
use http::Response;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use super::artifact::{ArtifactRecord, RecordedFile};
use super::names::{encoded_path, is_word};
use super::rules::{KindRules, PackagePage, PageEdit, document};
use crate::digest::Algorithm;
use crate::preset::{Place, decoded, file_name};
use crate::presets::named;

/// What an installation reads of a version, besides its name, its number and `dist`.
const FIELDS: [&str; 18] = [
    "_hasShrinkwrap",
    "acceptDependencies",
    "bin",
    "bundleDependencies",
    "bundledDependencies",
    "cpu",
    "dependencies",
    "deprecated",
    "devDependencies",
    "directories",
    "engines",
    "funding",
    "hasInstallScript",
    "libc",
    "optionalDependencies",
    "os",
    "peerDependencies",
    "peerDependenciesMeta",
];

type Object = Map<String, Value>;

pub(super) struct Packages;

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct PackageDocument {
    #[serde(rename = "dist-tags")]
    tags: Object,
    versions: BTreeMap<String, VersionText>,
    #[serde(skip_serializing_if = "Map::is_empty")]
    time: Object,
    #[serde(flatten)]
    others: Object,
    /// The version or tag, if the client asks for the document of one.
    #[serde(skip)]
    asked: Option<String>,
}

/// The document of a version. It stays text, because all of them may have tens of MiB, and ten times that as values.
#[derive(Clone, Serialize, Deserialize)]
#[serde(from = "Value", into = "Value")]
struct VersionText {
    json: String,
    tarball: String,
}

impl KindRules for Packages {
    fn name(&self) -> &'static str {
        "npm"
    }

    fn is_repository(&self, name: &str) -> bool {
        let is_part = |part: &str| is_word(part.trim_start_matches(['_', '-', '$']), "._-~");
        match name.strip_prefix('@') {
            Some(scoped) => {
                scoped.split_once('/').is_some_and(|(scope, own)| is_part(scope) && is_part(own))
            }
            None => is_word(name, "._-~"),
        }
    }

    fn is_version(&self, version: &str) -> bool {
        is_word(version, "._-+")
    }

    fn may_have(&self, version: &ArtifactRecord, file: &RecordedFile) -> bool {
        let is_own = |path| {
            let subject = named("npm").and_then(|preset| preset.subject(&Place::of(path, None)));
            subject.is_some_and(|own| {
                own.repository == version.repository
                    && own.version.as_ref() == Some(&version.version)
            })
        };
        file.digest.algorithm() == Algorithm::Sha512
            && file.name == tarball(version)
            && file.path.as_deref().is_none_or(is_own)
    }

    fn algorithm(&self, _stated: Option<Algorithm>) -> Algorithm {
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
        earlier: &[ArtifactRecord],
    ) -> Vec<ArtifactRecord> {
        let Some((path, mut file)) = files.into_iter().next() else { return Vec::new() };
        if let Some(known) = earlier.first() {
            (version.document, version.time) = (known.document.clone(), known.time.clone());
            version.tags.clone_from(&known.tags);
            file.path = known.files.first().and_then(|own| own.path.clone());
        }
        file.name = tarball(&version);
        version.add_at(file, path.split('?').next().unwrap_or_default());
        // Only the full form has the times, and only the short one says whether there is a script.
        for (_, page) in pages {
            let mut package: PackageDocument = serde_json::from_slice(page).unwrap_or_default();
            let Some(Value::Object(mut own)) =
                package.versions.remove(&version.version).map(Value::from)
            else {
                continue;
            };
            let has_script =
                |name: &&str| own.get("scripts").is_some_and(|all| all.get(name).is_some());
            if ["preinstall", "install", "postinstall"].iter().any(has_script) {
                own.insert("hasInstallScript".into(), true.into());
            }
            version.document.get_or_insert_default().extend(needed(own));
            let time = package.time.get(&version.version).and_then(Value::as_str);
            version.time = time.map(str::to_owned).or(version.time.take());
            // The service may have rolled a tag back.
            version.tags.retain(|tag| {
                package
                    .tags
                    .get(tag)
                    .and_then(Value::as_str)
                    .is_none_or(|to| rank(to) >= rank(&version.version))
            });
            let tags = package
                .tags
                .into_iter()
                .filter(|(tag, to)| *to == version.version && self.is_tag(tag));
            version.tags.extend(tags.map(|(tag, _)| tag));
        }
        vec![version]
    }

    fn page(&self, package: &str, path: &str) -> Option<Box<dyn PackagePage>> {
        let asked = decoded(path).strip_prefix(package)?.strip_prefix('/').map(str::to_owned);
        let others = Object::from_iter([("name".into(), package.into())]);
        Some(Box::new(PackageDocument { others, asked, ..PackageDocument::default() }))
    }
}

impl PackagePage for PackageDocument {
    fn lists(&self, version: &ArtifactRecord) -> bool {
        version.document.is_some()
    }

    fn read(&mut self, page: &[u8], base: &str) -> bool {
        let read = serde_json::from_slice::<Self>(page).ok().filter(|_| self.asked.is_none());
        let Some(mut read) = read else { return false };
        for version in read.versions.values_mut().filter(|own| !own.tarball.contains("://")) {
            version.tarball.insert_str(0, base);
        }
        self.versions.extend(read.versions);
        self.time.extend(read.time);
        self.others.extend(read.others);
        for (tag, version) in read.tags {
            self.advance(&tag, version.as_str().unwrap_or_default());
        }
        true
    }

    fn add(
        &mut self,
        version: &ArtifactRecord,
        file: &RecordedFile,
        link: String,
        tags: &[&str],
        edit: PageEdit,
    ) -> bool {
        let (number, mut has_moved) = (&version.version, false);
        for tag in tags.iter().filter(|_| edit == PageEdit::Overrule) {
            has_moved |= self.advance(tag, number);
        }
        if let Some(time) = &version.time {
            self.time.entry(number).or_insert(json!(time));
        }
        if self
            .versions
            .get(number)
            .is_some_and(|own| edit == PageEdit::Complete || own.tarball == link)
        {
            return has_moved;
        }
        let digest = HEXLOWER.decode(file.digest.hex().as_bytes()).unwrap_or_default();
        let mut own = Value::from(needed(version.document.clone().unwrap_or_default()));
        (own["name"], own["version"]) = (json!(version.repository), json!(number));
        own["dist"] =
            json!({ "tarball": link, "integrity": format!("sha512-{}", BASE64.encode(&digest)) });
        self.versions.insert(number.clone(), own.into());
        self.settle_tags();
        true
    }

    fn retain(&mut self, is_wanted: &mut dyn FnMut(&str) -> bool) {
        self.versions.retain(|_, own| is_wanted(&own.tarball));
        self.settle_tags();
    }

    fn write(&self, _accept: &str) -> Option<Response<String>> {
        let mut tags = self.tags.clone();
        // Without it, `npm install NAME` finds no version.
        if let Some(newest) = self.versions.keys().max_by_key(|own| rank(own)) {
            tags.entry("latest").or_insert(json!(newest));
        }
        let text = if let Some(asked) = &self.asked {
            let number = tags.get(asked).and_then(Value::as_str).unwrap_or(asked);
            serde_json::to_string(self.versions.get(number)?)
        } else {
            let (versions, time, others) =
                (self.versions.clone(), self.time.clone(), self.others.clone());
            serde_json::to_string(&Self { tags, versions, time, others, asked: None })
        };
        Some(document("application/json", text.ok()?))
    }
}

impl PackageDocument {
    /// A tag only moves forward, so the order of two imports does not matter. Returns whether it has moved.
    fn advance(&mut self, tag: &str, version: &str) -> bool {
        let is_newer = self.tags.get(tag).and_then(Value::as_str).map(rank) < Some(rank(version));
        if is_newer {
            self.tags.insert(tag.to_owned(), version.into());
        }
        is_newer
    }

    /// Moves the tag of a version that is not there to the newest earlier one of its channel, or drops it.
    fn settle_tags(&mut self) {
        self.tags.retain(|_, to| {
            let named = to.as_str().unwrap_or_default();
            if self.versions.contains_key(named) {
                return true;
            }
            let earlier = self
                .versions
                .keys()
                .filter(|own| channel(own).eq(channel(named)) && rank(own) < rank(named));
            earlier.max_by_key(|own| rank(own)).map(|own| *to = json!(own)).is_some()
        });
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

/// The name of the only file of a version.
fn tarball(version: &ArtifactRecord) -> String {
    format!("{}-{}.tgz", file_name(&version.repository), version.version)
}

/// Orders versions by their numbers, with all releases above all previews.
fn rank(version: &str) -> (bool, Vec<u64>) {
    let numbers = version.split(['.', '-', '+']).filter_map(|part| part.parse().ok());
    (!version.split('+').next().unwrap_or(version).contains('-'), numbers.collect())
}

/// The word that marks a preview, such as `beta`.
fn channel(version: &str) -> impl Iterator<Item = char> {
    version.chars().skip_while(|one| *one != '-').take_while(|one| !one.is_ascii_digit())
}

fn needed(mut version: Object) -> Object {
    version.retain(|name, _| FIELDS.contains(&name.as_str()));
    version
}
