//! Finds the repositories that a model depends on: an adapter's base model, and remote code. Shared by `warm`, `export` and `prune`. It
//! does no I/O.
use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Deserializer};
use serde_json::Value;
use serde_json::value::RawValue;
use straightway_mirrors::record::parse_bounded;
use straightway_mirrors::{ArtifactName, Family, HubRequest};

/// Maximum size of a model configuration file that is read.
pub(crate) const MAX_CONFIGURATION_BYTES: u64 = 8 << 20;
/// Maximum number of dependency repositories that one command includes.
pub(crate) const MAX_DEPENDENCIES: usize = 1000;
/// Maximum number of characters of an invalid repository name that a message quotes.
const MAX_SHOWN_CHARS: usize = 200;

/// An external dependency that clients need to load a model, such as a base model or remote code.
#[derive(Debug, Clone)]
pub(crate) struct ModelDependency {
    /// The needed repository, with its revision. `None` if the reference is not a valid repository name, such as a local path.
    pub(crate) name: Option<ArtifactName>,
    /// A message that says which model has this dependency, and what for.
    pub(crate) message: String,
}

/// The fields of a PEFT or transformers configuration file that can name other repositories. They accept any JSON type, because other
/// libraries use the same file names.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Configuration {
    #[serde(deserialize_with = "bounded_value")]
    base_model_name_or_path: Value,
    #[serde(deserialize_with = "bounded_value")]
    revision: Value,
    #[serde(deserialize_with = "bounded_value")]
    auto_map: Value,
    #[serde(deserialize_with = "bounded_value")]
    custom_pipelines: Value,
}

/// An entry in the `modules.json` of sentence-transformers.
#[derive(Deserialize)]
struct Module {
    #[serde(rename = "type")]
    class: String,
}

impl ModelDependency {
    /// Formats the warning for a dependency that the command does not include. `advice` tells the user how to include it.
    pub(crate) fn warning(&self, advice: &str) -> String {
        let path_advice = "that is no repository, so carry it yourself or correct that file";
        format!("{}; {}", self.message, if self.name.is_some() { advice } else { path_advice })
    }
}

/// Whether `file` is a model configuration file, such as `config.json`, that may refer to other repositories. The file's folder is ignored.
pub(crate) fn is_configuration(artifact: &ArtifactName, file: &str) -> bool {
    let name = file_name(file);
    artifact.kind.family() == Family::Hub
        && !artifact.repository.starts_with("datasets/")
        && name != "generation_config.json"
        && (matches!(name, "config.json" | "modules.json") || name.ends_with("_config.json"))
}

/// Whether `file` is an `adapter_config.json`, which names an adapter's base model and optionally its revision.
pub(crate) fn is_adapter_config(file: &str) -> bool {
    file_name(file) == "adapter_config.json"
}

/// Collects the dependencies of one model. Each is listed once, even if several checkpoints name it.
pub(crate) struct DependencyCollector<'a> {
    model: &'a ArtifactName,
    by_reference: BTreeMap<String, ModelDependency>,
}

impl<'a> DependencyCollector<'a> {
    pub(crate) fn new(model: &'a ArtifactName) -> Self {
        Self { model, by_reference: BTreeMap::new() }
    }

    /// Parses a configuration file, and adds the dependencies that it names. Ignores invalid JSON, because no client could load that file
    /// either.
    pub(crate) fn read(&mut self, file: &str, bytes: &[u8]) {
        let json = to_strict_json(bytes);
        if file_name(file) == "modules.json" {
            let modules: Vec<Module> = serde_json::from_str(&json).unwrap_or_default();
            return self.add_code(file, modules.iter().map(|module| &*module.class).collect());
        }
        let config: Configuration = serde_json::from_str(&json).unwrap_or_default();
        if is_adapter_config(file)
            && let Some(base) = non_empty_str(&config.base_model_name_or_path)
        {
            self.add(file, base, non_empty_str(&config.revision), "as its base");
        }
        self.add_code(file, strings_in(&config.auto_map));
        self.add_code(file, strings_in(&config.custom_pipelines));
    }

    pub(crate) fn finish(self) -> Vec<ModelDependency> {
        self.by_reference.into_values().collect()
    }

    /// Adds a dependency for each of `classes` that is defined in another repository. Such a class is written `REPOSITORY--MODULE.CLASS`.
    fn add_code(&mut self, file: &str, classes: BTreeSet<&str>) {
        for (repository, _) in classes.into_iter().filter_map(|class| class.rsplit_once("--")) {
            // Code in the model's own repository is not a dependency, because clients load it from the same revision as the model.
            if !repository.is_empty() && !self.model.selects(repository) {
                self.add(file, repository, None, "for its code");
            }
        }
    }

    fn add(&mut self, file: &str, repository: &str, revision: Option<&str>, purpose: &str) {
        // Collect one dependency more than the limit, so that the caller can tell that the limit was exceeded.
        if self.by_reference.len() > MAX_DEPENDENCIES {
            return;
        }
        let kind = self.model.kind.about().name;
        let full_name = format!("{kind}:{repository}@{}", revision.unwrap_or(HubRequest::MAIN));
        let name =
            full_name.parse::<ArtifactName>().ok().filter(|name| name.repository == repository);
        let reference = if name.is_some() {
            full_name
        } else {
            repository.chars().take(MAX_SHOWN_CHARS).collect()
        };
        let message = format!("{} needs {reference} {purpose}, as {file} says", self.model);
        self.by_reference.entry(reference).or_insert(ModelDependency { name, message });
    }
}

/// Formats the warning that the dependencies of `model` are unknown, because its configuration `file` could not be read.
pub(crate) fn unreadable_warning(model: &ArtifactName, file: &str) -> String {
    let limit_mib = MAX_CONFIGURATION_BYTES >> 20;
    format!(
        "{model} may need other repositories, because {file} is unreadable or longer than {limit_mib} MiB; look into that file"
    )
}

/// Replaces `NaN` and `Infinity` outside strings with `0`, to get valid JSON. Python's `json` module writes them, for example in Mamba's
/// `time_step_limit`.
fn to_strict_json(bytes: &[u8]) -> String {
    let text = String::from_utf8_lossy(bytes);
    let mut json = String::with_capacity(text.len());
    let mut is_in_string = false;
    for piece in text.trim_start_matches('\u{feff}').split_inclusive('"') {
        if is_in_string {
            json.push_str(piece);
            let backslashes = piece.bytes().rev().skip(1).take_while(|byte| *byte == b'\\');
            is_in_string = backslashes.count() % 2 == 1;
        } else {
            json.push_str(&piece.replace("Infinity", "0").replace("NaN", "0"));
            is_in_string = true;
        }
    }
    json
}

/// Collects all string values in `value` recursively. The JSON parser's depth limit bounds the recursion.
fn strings_in(value: &Value) -> BTreeSet<&str> {
    match value {
        Value::Array(values) => values.iter().flat_map(strings_in).collect(),
        Value::Object(fields) => fields.values().flat_map(strings_in).collect(),
        other => other.as_str().into_iter().collect(),
    }
}

fn bounded_value<'de, D: Deserializer<'de>>(field: D) -> Result<Value, D::Error> {
    Ok(parse_bounded(<&RawValue>::deserialize(field)?.get().as_bytes()).unwrap_or_default())
}

fn non_empty_str(value: &Value) -> Option<&str> {
    value.as_str().filter(|text| !text.is_empty())
}

fn file_name(file: &str) -> &str {
    file.rsplit('/').next().unwrap_or(file)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    const ADAPTER: &str = "checkpoint-1/adapter_config.json";

    fn needed(file: &str, text: &str) -> String {
        let model = "huggingface:org/model@v1".parse().unwrap();
        assert!(is_configuration(&model, file));
        let mut needs = DependencyCollector::new(&model);
        needs.read(file, text.as_bytes());
        let shown = |need: ModelDependency| {
            need.name.map_or_else(|| "path".to_owned(), |name| name.to_string())
        };
        let names: Vec<_> = needs.finish().into_iter().map(shown).collect();
        names.join(" ").replace("huggingface:", "")
    }

    #[test]
    fn configurations_name_bases_and_code() {
        for (file, text, expected) in [
            (ADAPTER, r#"{"base_model_name_or_path":"gpt2","revision":null}"#, "gpt2@main"),
            (
                ADAPTER,
                r#"{"base_model_name_or_path":"a/b","revision":"refs/pr/1"}"#,
                "a/b@refs/pr/1",
            ),
            (ADAPTER, r#"{"base_model_name_or_path":""}"#, ""),
            ("config.json", r#"{"base_model_name_or_path":"a/b","_name_or_path":"a/b--c"}"#, ""),
            (
                "config.json",
                r#"{"auto_map":{"A":"a/b--m.A","B":"a/b--m.B","C":"m.C","D":"Org/Model--m.D"}}"#,
                "a/b@main",
            ),
            ("config.json", r#"{"custom_pipelines":{"task":{"impl":"a/b--m.A"}}}"#, "a/b@main"),
            ("tokenizer_config.json", r#"{"auto_map":{"A":[null,"a/b--m.A"]}}"#, "a/b@main"),
            ("modules.json", r#"[{"type":"m.A"},{"type":"a/b--m.B"}]"#, "a/b@main"),
            ("config.json", "no JSON", ""),
        ] {
            assert_eq!(needed(file, text), expected, "{text}");
        }
    }

    #[test]
    fn local_paths_are_no_repositories() {
        for path in ["/data/b", "./b", "../b", "~/b", "a/b/c", "b/", "C:\\b", "s3://a/b", "a@b"] {
            let text = json!({ "base_model_name_or_path": path }).to_string();
            assert_eq!(needed(ADAPTER, &text), "path", "{path}");
        }
    }

    proptest! {
        #[test]
        fn the_rest_of_a_file_changes_nothing(
            mark in "\u{feff}?",
            other in r#"(["\\é]|NaN){0,6}"#,
            number in "NaN|-?Infinity|1e-5",
        ) {
            let other = json!(other);
            let text = format!("{mark}{{{other}: [{number}],\r\n\"auto_map\": [\"NaN/Infinity--m.A\"]}}");
            prop_assert_eq!(needed("config.json", &text), "NaN/Infinity@main");
        }
    }
}
