//! Reads Gradle's `verification-metadata.xml`.
use std::collections::BTreeSet;

use quick_xml::Reader;
use quick_xml::XmlVersion;
use quick_xml::events::{BytesStart, Event};

use super::{Coordinates, FileHashes, hash_from_hex};
use crate::preset::locks::machine::TargetMachine;
use crate::preset::locks::package::ParsedLockFile;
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
struct Parser<'a> {
    machines: &'a [TargetMachine],
    lock: ParsedLockFile,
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
    let mut parser = Parser {
        machines,
        lock: ParsedLockFile::default(),
        component: None,
        files: FileHashes::new(),
        file_name: None,
        omissions: BTreeSet::new(),
    };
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
    parser.lock.warnings.extend(parser.omissions.into_iter().map(str::to_owned));
    Ok(parser.lock)
}

impl Parser<'_> {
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
        let mut files = std::mem::take(&mut self.files);
        let Some(component) = self.component.take() else { return Ok(()) };
        // An IDE makes Gradle fetch its own sources, which no Maven repository has.
        if files.is_empty() || component.group == "gradle" {
            return Ok(());
        }
        if files.contains_key(&format!("ivy-{}.xml", component.version)) {
            return self.lock.warn_skipped(&component.label(), "an Ivy repository");
        }
        for hashes in files.values_mut() {
            let is_used = |algorithm: &&str| hashes.iter().any(|hash| hash.starts_with(algorithm));
            if let Some(algorithm) = PREFERRED_ALGORITHMS.into_iter().find(is_used) {
                hashes.retain(|hash| hash.starts_with(algorithm));
            }
        }
        component.add_to(&mut self.lock, files, self.machines, true)
    }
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
