//! Reads Gradle's `verification-metadata.xml`.
use std::collections::{BTreeMap, BTreeSet};

use quick_xml::Reader;
use quick_xml::XmlVersion;
use quick_xml::events::{BytesStart, Event};

use super::{Coordinates, FileHashes, hash_from_hex};
use crate::kinds::maven::paths::extension_of;
use crate::preset::locks::machine::TargetMachine;
use crate::preset::locks::package::{ParsedLockFile, check_count};
use crate::preset::locks::reader::LockReader;
use crate::preset::locks::text::content_lines;

/// Gradle demands a match for each algorithm, so one of them is enough. The node knows the SHA-256 of each file anyway.
const PREFERRED_ALGORITHMS: [&str; 4] = ["sha256:", "sha512:", "sha1:", "md5:"];
const TRUST_WARNING: &str = "verification-metadata.xml may lack the files that it trusts by name or by key; if the build needs any, write a new one with `gradle --write-verification-metadata sha256`";
const METADATA_WARNING: &str = "verification-metadata.xml lacks parent POMs and BOMs; set verify-metadata to true, and write it again";

pub(super) const READER: LockReader = LockReader {
    name: "Gradle's verification-metadata.xml",
    has_marks: Some(|text| {
        content_lines(text)
            .any(|line| line.starts_with('<') && line.contains("<verification-metadata"))
    }),
    read: |file| file.parse_with(read),
};

/// The state between two elements.
#[derive(Default)]
struct Parser {
    lock: ParsedLockFile,
    versions: BTreeMap<Coordinates, FileHashes>,
    /// The open `<component>`.
    component: Option<Coordinates>,
    files: FileHashes,
    /// The name of the open `<artifact>`.
    file_name: Option<String>,
    /// The settings that keep files out of the list.
    omissions: BTreeSet<&'static str>,
}

fn read(text: &str, machines: &[TargetMachine]) -> Result<ParsedLockFile, String> {
    let mut reader = Reader::from_str(text);
    reader.config_mut().expand_empty_elements = true;
    let mut parser = Parser::default();
    let mut element_name = String::new();
    loop {
        let outcome = match reader.read_event() {
            Ok(Event::Start(element)) => {
                element.local_name().into_inner().clone_into(&mut element_name);
                parser.open(&element)
            }
            Ok(Event::Text(text))
                if element_name == "verify-metadata" && text.trim() == "false" =>
            {
                parser.omissions.insert(METADATA_WARNING);
                Ok(())
            }
            Ok(Event::End(element)) => match element.local_name().into_inner() {
                "verification-metadata" => break,
                "component" => parser.close_component(),
                _ => Ok(()),
            },
            Ok(Event::Eof) => Err("it is cut off; make the lock again".to_owned()),
            Ok(_) => Ok(()),
            Err(error) => Err(malformed_xml(&error)),
        };
        outcome.map_err(|reason| {
            let position = usize::try_from(reader.buffer_position()).unwrap_or(usize::MAX);
            let line_ends = text.bytes().take(position).filter(|byte| *byte == b'\n');
            format!("line {}: {reason}", line_ends.count() + 1)
        })?;
    }
    for (coordinates, files) in parser.versions {
        coordinates.add_to(&mut parser.lock, files, machines, true)?;
    }
    parser.lock.warnings.extend(parser.omissions.into_iter().map(str::to_owned));
    Ok(parser.lock)
}

impl Parser {
    fn open(&mut self, element: &BytesStart<'_>) -> Result<(), String> {
        match element.local_name().into_inner() {
            "trust" | "trusted-key" => {
                self.omissions.insert(TRUST_WARNING);
            }
            "component" => {
                self.component = Some(Coordinates {
                    group: attribute(element, "group")?,
                    artifact: attribute(element, "name")?,
                    version: attribute(element, "version")?,
                });
            }
            "artifact" if self.component.is_some() => {
                let name = attribute(element, "name")?;
                self.files.entry(name.clone()).or_default();
                self.file_name = Some(name);
            }
            "md5" | "sha1" | "sha256" | "sha512" | "also-trust" => {
                let hash = hash_from_hex(&attribute(element, "value")?)
                    .ok_or("the hash is malformed; make the lock again")?;
                if let Some(hashes) =
                    self.file_name.as_ref().and_then(|name| self.files.get_mut(name))
                {
                    hashes.push(hash);
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn close_component(&mut self) -> Result<(), String> {
        let files = std::mem::take(&mut self.files);
        let Some(component) = self.component.take() else { return Ok(()) };
        // An IDE makes Gradle fetch its own sources, which no Maven repository has.
        if component.group == "gradle" {
            return Ok(());
        }
        if files.contains_key(&format!("ivy-{}.xml", component.version)) {
            return self.lock.warn_skipped(&component.label(), "an Ivy repository");
        }
        let has_module = files.keys().any(|name| extension_of(name) == "module");
        for (name, mut hashes) in files {
            let is_used = |algorithm: &&str| hashes.iter().any(|hash| hash.starts_with(algorithm));
            if let Some(algorithm) = PREFERRED_ALGORITHMS.into_iter().find(is_used) {
                hashes.retain(|hash| hash.starts_with(algorithm));
            }
            let mut owner = component.clone();
            if has_module && let Some(version) = other_flavour(&component, &name) {
                owner.version = version;
            }
            self.versions.entry(owner).or_default().insert(name, hashes);
        }
        check_count(self.versions.len())
    }
}

/// The version that has the file `name`, if that is another flavour of `component`. The `.module` of Guava's `33.0-android` leads to
/// `../33.0-jre/guava-33.0-jre.jar`.
fn other_flavour(component: &Coordinates, name: &str) -> Option<String> {
    let (number, flavour) = component.version.rsplit_once('-')?;
    let other = match flavour {
        "android" => "jre",
        "jre" => "android",
        _ => return None,
    };
    let version = format!("{number}-{other}");
    name.starts_with(&format!("{}-{version}", component.artifact)).then_some(version)
}

fn attribute(element: &BytesStart<'_>, name: &str) -> Result<String, String> {
    let attribute = element.try_get_attribute(name).map_err(|error| malformed_xml(&error))?;
    let attribute =
        attribute.ok_or_else(|| format!("the element has no `{name}`; make the lock again"))?;
    let value = attribute.normalized_value(XmlVersion::Implicit1_0);
    Ok(value.map_err(|error| malformed_xml(&error))?.into_owned())
}

fn malformed_xml(error: &dyn std::error::Error) -> String {
    format!("it is not valid XML ({:.200}); make the lock again", error.to_string())
}
