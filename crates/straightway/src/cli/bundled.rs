//! Lists the artifacts in a bundle, for the output of `export` and `import`.
use serde_json::{Value, json};
use straightway_artifacts::bundle::ImportedArtifact;
use straightway_mirrors::bundle::{BundleReader, ImportMode};

use super::output::escape_controls;
use crate::config::units::human_bytes;

/// Collects the list of artifacts from the beginning of a bundle while the bundle is streamed.
pub(super) struct BundleListing {
    /// The parser of the bundle. `None` if it has finished or failed.
    reader: Option<BundleReader>,
    buffer: Vec<u8>,
    pub(super) artifacts: Vec<Value>,
    /// `(count, total bytes)` of the files that this bundle omits because an earlier bundle contains them.
    pub(super) reused_totals: (usize, u64),
}

impl BundleListing {
    pub(super) fn new() -> Self {
        Self {
            reader: Some(BundleReader::new(ImportMode::Artifacts)),
            buffer: Vec::new(),
            artifacts: Vec::new(),
            reused_totals: (0, 0),
        }
    }

    pub(super) fn feed(&mut self, mut bytes: &[u8]) {
        while let Some(reader) = &mut self.reader {
            let Some(chunk) = bytes.split_off(..reader.wanted() - self.buffer.len()) else {
                return self.buffer.extend(bytes);
            };
            self.buffer.extend(chunk);
            if reader.feed(std::mem::take(&mut self.buffer)).is_err() {
                self.reader = None;
            } else if let Some(contents) = reader.take_contents() {
                self.reused_totals =
                    (contents.reused.len(), contents.reused.iter().map(|file| file.blob.len).sum());
                self.artifacts =
                    ImportedArtifact::all_of(&contents).iter().map(|it| json!(it)).collect();
                self.reader = None;
            }
        }
    }
}

/// Formats one line of output from the JSON of an [`ImportedArtifact`].
pub(super) fn format_artifact_line(artifact: &Value) -> String {
    let [name, revision] =
        ["name", "revision"].map(|field| artifact[field].as_str().unwrap_or_default());
    let tags = artifact["tags"].as_array().into_iter().flatten().filter_map(Value::as_str);
    let mut notes: Vec<_> = tags.map(str::to_owned).collect();
    notes.extend(artifact["mirror"].as_str().map(|path| format!("from {path}")));
    notes.extend(artifact["index"].as_str().map(|index| format!("in {index}")));
    notes.push(human_bytes(artifact["bytes"].as_u64().unwrap_or_default()));
    for (field, label) in
        [("attachments", "signatures and referrers"), ("omitted_files", "files not chosen")]
    {
        notes.extend(
            artifact[field]
                .as_u64()
                .filter(|count| *count > 0)
                .map(|count| format!("{label}: {count}")),
        );
    }
    notes.extend((artifact["complete"] == false).then(|| "incomplete".to_owned()));
    notes.extend((artifact["new"] == true).then(|| "new".to_owned()));
    escape_controls(&format!("{name}@{revision} ({})", notes.join(", ")))
}
