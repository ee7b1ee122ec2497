//! [`Audit`]: the packages that an npm client asks its registry to check for advisories.
use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Value, json};

type Fields = Map<String, Value>;

const FOLDER: &str = "/-/npm/v1/security/";
/// The fields of a project or package whose keys are names of packages.
const LISTS: [&str; 2] = ["requires", "dependencies"];

/// The body of an audit.
#[derive(Debug)]
pub struct Audit {
    fields: Fields,
    /// Whether it maps names to versions. The older form is the tree of a project's dependencies.
    is_bulk: bool,
}

impl Audit {
    /// Whether clients `POST` an audit to this path.
    pub fn is_at(path: &str) -> bool {
        path.contains(FOLDER)
    }

    /// Parses the body that was sent to `path`. Returns `None` unless it is a JSON object.
    pub fn parse(path: &str, body: &[u8]) -> Option<Self> {
        Some(Self { fields: serde_json::from_slice(body).ok()?, is_bulk: path.contains("/bulk") })
    }

    /// All names of packages in it, also those of the project and behind aliases.
    pub fn names(&mut self) -> BTreeSet<String> {
        if self.is_bulk {
            return self.fields.keys().cloned().collect();
        }
        let mut names = BTreeSet::new();
        rename_in(&mut self.fields, &mut |name| {
            names.insert(name.to_owned());
            None
        });
        names
    }

    /// Returns the body without `names`. In a tree they become placeholders, so that their public dependencies are still checked.
    pub fn without(mut self, names: &BTreeSet<String>) -> Vec<u8> {
        if self.is_bulk {
            self.fields.retain(|name, _| !names.contains(name));
        } else {
            let numbers: BTreeMap<_, _> = names.iter().map(String::as_str).zip(1_usize..).collect();
            // No registry has a name that begins with an underscore.
            rename_in(&mut self.fields, &mut |name| Some(format!("_own-{}", numbers.get(name)?)));
        }
        Value::Object(self.fields).to_string().into_bytes()
    }
}

/// Calls `rename` for each name in a tree, and replaces those for which it returns another one. The parser has bounded the depth.
fn rename_in(package: &mut Fields, rename: &mut dyn FnMut(&str) -> Option<String>) {
    if let Some(Value::String(name)) = package.get_mut("name")
        && let Some(placeholder) = rename(name)
    {
        *name = placeholder;
    }
    for field in LISTS {
        let Some(Value::Object(entries)) = package.get_mut(field) else { continue };
        for (name, mut entry) in std::mem::take(entries) {
            let placeholder = rename(&name);
            let range = entry.as_str().or(entry["version"].as_str());
            let has_own_alias = range.and_then(aliased_name).and_then(&mut *rename).is_some();
            if placeholder.is_some() || has_own_alias {
                hide_details(&mut entry);
            }
            if let Value::Object(dependency) = &mut entry {
                rename_in(dependency, rename);
            }
            entries.insert(placeholder.unwrap_or(name), entry);
        }
    }
}

/// The package that a range such as `npm:NAME@^1` stands for.
fn aliased_name(range: &str) -> Option<&str> {
    let target = range.strip_prefix("npm:")?;
    Some(
        target
            .rsplit_once('@')
            .filter(|(name, _)| !name.is_empty())
            .map_or(target, |(name, _)| name),
    )
}

/// Ranges, versions and links may all repeat the name.
fn hide_details(entry: &mut Value) {
    match entry {
        Value::Object(fields) => {
            fields.retain(|field, _| field == "dev" || LISTS.contains(&field.as_str()));
            fields.insert("version".to_owned(), json!("0.0.0"));
        }
        range => *range = json!("*"),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn without_acme(path: &str, body: &Value) -> Value {
        let mut audit = Audit::parse(path, body.to_string().as_bytes()).unwrap();
        let mut names = audit.names();
        names.retain(|name| name.starts_with("@acme/"));
        serde_json::from_slice(&audit.without(&names)).unwrap()
    }

    #[test]
    fn a_list_loses_the_names() {
        let body = json!({ "@acme/a": ["1.0.0"], "ms": ["2.0.0"] });
        assert_eq!(without_acme("advisories/bulk", &body), json!({ "ms": ["2.0.0"] }));
    }

    #[test]
    fn a_tree_keeps_the_public_dependencies_of_hidden_packages() {
        let public = json!({ "ms": { "version": "2.0.0" } });
        let body = json!({
            "name": "@acme/app",
            "requires": { "@acme/a": "^1", "short": "npm:@acme/b@^1" },
            "dependencies": {
                "@acme/a": { "version": "1.0.0", "resolved": "/@acme/a/-/a.tgz", "dependencies": public },
                "short": { "version": "npm:@acme/b@1.0.0" },
            },
        });
        let expected = json!({
            "name": "_own-2",
            "requires": { "_own-1": "*", "short": "*" },
            "dependencies": {
                "_own-1": { "version": "0.0.0", "dependencies": public },
                "short": { "version": "0.0.0" },
            },
        });
        assert_eq!(without_acme("audits/quick", &body), expected);
    }

    fn trees() -> impl Strategy<Value = Value> {
        let name = || "(@acme/)?[a-c]";
        let range = "(npm:(@acme/)?[a-c](@1)?|1)".prop_map(Value::from);
        range.prop_recursive(4, 32, 3, move |entry| {
            let list = prop::collection::btree_map(name(), entry, 0..3);
            (name(), list.clone(), list).prop_map(|(name, requires, dependencies)| {
                json!({ "name": name, "requires": requires, "dependencies": dependencies })
            })
        })
    }

    proptest! {
        #[test]
        fn no_hidden_name_is_left_in_a_tree(tree in trees()) {
            let body = json!({ "dependencies": { "a": tree } });
            prop_assert!(!without_acme("audits", &body).to_string().contains("acme"));
        }
    }
}
