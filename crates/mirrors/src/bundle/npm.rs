//! The document of an npm package with its imported versions.
//!
//! Clients need absolute links, and an import does not know by which names they will reach the node. So the document is stored with
//! relative links, which [`for_client`] completes.
use std::fmt;

use data_encoding::{BASE64, HEXLOWER};
use serde::de::{DeserializeSeed, IgnoredAny, MapAccess, Visitor};
use serde::{Deserialize as _, Deserializer};
use serde_json::{Map, Value, json};

use super::artifact::BundledArtifact;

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
const TAGS: &str = "dist-tags";
const VERSIONS: &str = "versions";

type Object = Map<String, Value>;

/// Finds one value in nested objects, and keeps nothing else. The documents of some packages have tens of MiB.
struct Member<'a>(&'a [&'a str]);

/// Gives a version its tags and its document from that of its package, if that lists it.
pub fn describe(version: &mut BundledArtifact, package: &[u8]) {
    let find = |path: &[&str]| match Member(path)
        .deserialize(&mut serde_json::Deserializer::from_slice(package))
    {
        Ok(Some(Value::Object(found))) => Some(found),
        _ => None,
    };
    let Some(mut own) = find(&[VERSIONS, &version.version]) else { return };
    let has_script = |name: &&str| own.get("scripts").is_some_and(|all| all.get(name).is_some());
    if ["preinstall", "install", "postinstall"].iter().any(has_script) {
        own.insert("hasInstallScript".into(), true.into());
    }
    version.document = Some(needed(own));
    let tags = find(&[TAGS]).unwrap_or_default().into_iter();
    let is_plain =
        |tag: &str| tag.chars().all(|one| one.is_ascii_alphanumeric() || "._-".contains(one));
    let is_own = |(tag, to): &(String, Value)| {
        *to == version.version && tag.starts_with(char::is_alphanumeric) && is_plain(tag)
    };
    version.tags = tags.filter(is_own).map(|(tag, _)| tag).collect();
}

/// The imported document of a package with further versions. `None`: none of them can be listed.
pub fn with_versions(imported: &[u8], versions: &[&BundledArtifact]) -> Option<String> {
    let mut package: Object = serde_json::from_slice(imported).unwrap_or_default();
    let mut is_changed = false;
    for version in versions {
        let file = version.files.first().filter(|file| file.blob.is_some());
        let Some((document, file)) = version.document.clone().zip(file) else { continue };
        let digest = HEXLOWER.decode(file.digest.hex().as_bytes()).unwrap_or_default();
        let integrity = format!("sha512-{}", BASE64.encode(&digest));
        let mut own = needed(document);
        own.insert("name".into(), json!(version.repository));
        own.insert("version".into(), json!(version.version));
        own.insert(
            "dist".into(),
            json!({ "tarball": version.path_of(file), "integrity": integrity }),
        );
        package.insert("name".into(), json!(version.repository));
        let tags = version.tags.iter().map(|tag| (tag.clone(), json!(version.version))).collect();
        merge(&mut package, [(version.version.clone(), own.into())].into_iter().collect(), tags);
        is_changed = true;
    }
    is_changed.then(|| Value::from(package).to_string())
}

/// The document for a client that reaches the mirror at `base`. It extends `stored`, the last one of the service.
pub fn for_client(imported: &[u8], stored: &[u8], base: &str) -> Option<String> {
    let mut imported: Object = serde_json::from_slice(imported).ok()?;
    let (mut versions, tags) = (take(&mut imported, VERSIONS), take(&mut imported, TAGS));
    for link in versions.values_mut().filter_map(|version| version.pointer_mut("/dist/tarball")) {
        *link = format!("{base}{}", link.as_str()?).into();
    }
    let mut package: Object = serde_json::from_slice(stored).unwrap_or(imported);
    merge(&mut package, versions, tags);
    // Without it, `npm install NAME` finds no version.
    let newest = package[VERSIONS].as_object()?.keys().max_by_key(|own| rank(own))?.clone();
    package[TAGS].as_object_mut()?.entry("latest").or_insert(newest.into());
    Some(Value::from(package).to_string())
}

/// A tag only moves forward, so the order of two imports does not matter.
fn merge(package: &mut Object, versions: Object, tags: Object) {
    let (mut all_versions, mut all_tags) = (take(package, VERSIONS), take(package, TAGS));
    all_versions.extend(versions);
    for (tag, version) in tags {
        if all_tags.get(&tag).and_then(Value::as_str).map(rank) <= version.as_str().map(rank) {
            all_tags.insert(tag, version);
        }
    }
    package.extend([(VERSIONS.into(), all_versions.into()), (TAGS.into(), all_tags.into())]);
}

fn take(package: &mut Object, name: &str) -> Object {
    match package.remove(name) {
        Some(Value::Object(own)) => own,
        _ => Object::new(),
    }
}

/// Orders versions by their numbers, with all releases above all previews.
fn rank(version: &str) -> (bool, Vec<u64>) {
    let numbers = version.split(['.', '-', '+']).filter_map(|part| part.parse().ok());
    (!version.split('+').next().unwrap_or(version).contains('-'), numbers.collect())
}

fn needed(mut version: Object) -> Object {
    version.retain(|name, _| FIELDS.contains(&name.as_str()));
    version
}

impl<'de> DeserializeSeed<'de> for Member<'_> {
    type Value = Option<Value>;

    fn deserialize<D: Deserializer<'de>>(self, from: D) -> Result<Option<Value>, D::Error> {
        if self.0.is_empty() {
            Value::deserialize(from).map(Some)
        } else {
            from.deserialize_map(self)
        }
    }
}

impl<'de> Visitor<'de> for Member<'_> {
    type Value = Option<Value>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<Option<Value>, A::Error> {
        let mut found = None;
        while let Some(name) = members.next_key::<String>()? {
            match self.0 {
                [first, rest @ ..] if name == *first => {
                    found = members.next_value_seed(Member(rest))?;
                }
                _ => drop(members.next_value::<IgnoredAny>()?),
            }
        }
        Ok(found)
    }
}
