//! [`Audit`]: the packages that an npm client asks its registry to check for advisories.
//!
//! An audit is read in one pass and never becomes a tree, so it may have any depth and any number of packages.
use std::collections::BTreeSet;

use serde_json::value::RawValue;

use crate::document::token::{decode_string, take_value};

const FOLDER: &str = "/-/npm/v1/security/";
/// The fields of a project or package whose keys are names of packages.
const LISTS: [&str; 2] = ["requires", "dependencies"];

/// The body of an audit.
#[derive(Debug)]
pub struct Audit {
    /// A valid JSON object.
    text: Vec<u8>,
    /// All names in one string, because an allocation takes several times as much as a name.
    names: String,
    name_ends: Vec<usize>,
    /// Whether it maps names to versions. The older form is the tree of a project's dependencies.
    is_bulk: bool,
}

/// Writes a copy of an audit with other names.
struct AuditWriter<'a> {
    /// Returns the placeholder for a name that is to be hidden.
    rename: &'a mut dyn FnMut(&str) -> Option<String>,
    output: Vec<u8>,
    /// The other fields of the open packages. They wait for the end of their package, because a later alias may hide them.
    details: Vec<u8>,
    open_objects: Vec<OpenObject>,
}

/// A package, or one of its [`LISTS`].
#[derive(Default)]
struct OpenObject {
    is_list: bool,
    /// Whether the details must go, because ranges, versions and links may all repeat the name.
    is_hidden: bool,
    details_start: usize,
}

impl Audit {
    /// Whether clients `POST` an audit to this path.
    pub(crate) fn is_at(path: &str) -> bool {
        path.contains(FOLDER)
    }

    /// Parses the body that was sent to `path`. Returns `None` unless it is a JSON object.
    pub fn parse(path: &str, text: Vec<u8>) -> Option<Self> {
        if !serde_json::from_slice::<&RawValue>(&text).ok()?.get().starts_with('{') {
            return None;
        }
        let is_bulk = path.contains("/bulk");
        let mut names = String::new();
        let mut name_ends = Vec::new();
        rewrite(&text, is_bulk, &mut |name| {
            names.push_str(name);
            name_ends.push(names.len());
            None
        })?;
        Some(Self { text, names, name_ends, is_bulk })
    }

    /// All names of packages in it, also those of the project and behind aliases. They may repeat.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        let starts = std::iter::once(&0).chain(&self.name_ends);
        starts.zip(&self.name_ends).map(|(start, end)| &self.names[*start..*end])
    }

    /// Returns the body without `names`. In a tree they become placeholders, so that their public dependencies are still checked.
    pub fn without(&self, names: &BTreeSet<String>) -> Option<Vec<u8>> {
        let names: Vec<_> = names.iter().map(String::as_str).collect();
        // No registry has a name that begins with an underscore.
        let mut rename =
            |name: &str| Some(format!("_own-{}", names.binary_search(&name).ok()? + 1));
        rewrite(&self.text, self.is_bulk, &mut rename)
    }
}

/// Copies the JSON object `text` without the names for which `rename` has a placeholder. Returns `None` if a name is no valid text.
fn rewrite(
    text: &[u8],
    is_bulk: bool,
    rename: &mut dyn FnMut(&str) -> Option<String>,
) -> Option<Vec<u8>> {
    let mut rest = text.trim_ascii_start();
    let output = Vec::with_capacity(rest.len() + 1);
    let mut writer = AuditWriter { rename, output, details: Vec::new(), open_objects: Vec::new() };
    writer.open(&mut rest, OpenObject::default());
    while !writer.open_objects.is_empty() {
        if skip(&mut rest, b',').starts_with(b"}") {
            rest = &rest[1..];
            writer.close()?;
            continue;
        }
        let key = take_value(&mut rest)?;
        skip(&mut rest, b':');
        if is_bulk {
            let versions = take_value(&mut rest)?;
            if (writer.rename)(&decode_string(key)?).is_none() {
                append(&mut writer.output, key, versions);
            }
        } else if writer.open_objects.last()?.is_list {
            writer.copy_dependency(key, &mut rest)?;
        } else {
            writer.copy_field(key, &mut rest)?;
        }
    }
    writer.output.pop();
    Some(writer.output)
}

impl AuditWriter<'_> {
    /// Copies the member of a list whose value begins `rest`, or opens it if it is a package.
    fn copy_dependency(&mut self, key: &[u8], rest: &mut &[u8]) -> Option<()> {
        let placeholder = self.quoted_placeholder(&decode_string(key)?);
        let is_hidden = placeholder.is_some();
        let key = placeholder.as_deref().unwrap_or(key);
        if rest.starts_with(b"{") {
            self.output.extend(key.iter().chain(b":"));
            self.open(rest, OpenObject { is_hidden, ..OpenObject::default() });
        } else {
            let range = take_value(rest)?;
            let is_hidden = self.is_hidden_alias(range) || is_hidden;
            append(&mut self.output, key, if is_hidden { br#""*""# } else { range });
        }
        Some(())
    }

    /// Copies the field of a package whose value begins `rest`, or opens it if it is a list.
    fn copy_field(&mut self, key: &[u8], rest: &mut &[u8]) -> Option<()> {
        let field = decode_string(key)?;
        if LISTS.contains(&&*field) && rest.starts_with(b"{") {
            self.output.extend(key.iter().chain(b":"));
            self.open(rest, OpenObject { is_list: true, ..OpenObject::default() });
            return Some(());
        }
        let value = take_value(rest)?;
        let mut placeholder = None;
        match &*field {
            "name" if value.starts_with(b"\"") => {
                placeholder = self.quoted_placeholder(&decode_string(value)?);
            }
            "version" if self.open_objects.len() > 1 && self.is_hidden_alias(value) => {
                self.open_objects.last_mut()?.is_hidden = true;
            }
            _ => {}
        }
        let target = if field == "dev" { &mut self.output } else { &mut self.details };
        append(target, key, placeholder.as_deref().unwrap_or(value));
        Some(())
    }

    fn quoted_placeholder(&mut self, name: &str) -> Option<Vec<u8>> {
        (self.rename)(name).map(|placeholder| format!("\"{placeholder}\"").into_bytes())
    }

    fn is_hidden_alias(&mut self, range: &[u8]) -> bool {
        range.starts_with(b"\"")
            && decode_string(range)
                .as_deref()
                .and_then(aliased_name)
                .and_then(&mut *self.rename)
                .is_some()
    }

    /// Takes the opening brace off `rest`.
    fn open(&mut self, rest: &mut &[u8], mut object: OpenObject) {
        self.output.extend(rest.split_off_first());
        object.details_start = self.details.len();
        self.open_objects.push(object);
    }

    fn close(&mut self) -> Option<()> {
        let OpenObject { is_hidden, details_start, .. } = self.open_objects.pop()?;
        let details = &self.details[details_start..];
        self.output.extend_from_slice(if is_hidden { br#""version":"0.0.0""# } else { details });
        self.details.truncate(details_start);
        self.output.pop_if(|last| *last == b',');
        self.output.extend_from_slice(b"},");
        Some(())
    }
}

/// Takes white space and one `separator` off `rest`, and returns what is left.
fn skip<'a>(rest: &mut &'a [u8], separator: u8) -> &'a [u8] {
    let text = rest.trim_ascii_start();
    *rest = text.strip_prefix(&[separator]).unwrap_or(text).trim_ascii_start();
    rest
}

fn append(object: &mut Vec<u8>, key: &[u8], value: &[u8]) {
    for part in [key, b":", value, b","] {
        object.extend_from_slice(part);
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

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use serde_json::{Value, json};

    use super::*;

    fn text_without_acme(path: &str, text: &str) -> String {
        let audit = Audit::parse(path, text.into()).unwrap();
        let names = audit.names().filter(|name| name.starts_with("@acme/")).map(str::to_owned);
        String::from_utf8(audit.without(&names.collect()).unwrap()).unwrap()
    }

    fn without_acme(path: &str, body: &Value) -> Value {
        serde_json::from_str(&text_without_acme(path, &format!("{body:#}"))).unwrap()
    }

    #[test]
    fn escapes_repeated_fields_and_their_order_hide_no_name() {
        let text = r#" {"dependencies":{"\u0040acme\/a":"1"},"dependencie\u0073":{"b":{"from":"@acme/b",
            "dev":true,"requires":{"c":"1"},"version":"npm:\u0040acme/b@1"}},"name":"@acme/a","name":1} "#;
        let expected = r#"{"dependencies":{"_own-1":"*"},"dependencie\u0073":{"b":{"dev":true,"requires":{"c":"1"},"version":"0.0.0"}},"name":"_own-1","name":1}"#;
        assert_eq!(text_without_acme("audits", text), expected);
    }

    #[test]
    fn a_tree_may_have_any_depth() {
        let nested = |inner| {
            format!("{}{inner}{}", r#"{"dependencies":{"a":"#.repeat(50_000), "}}".repeat(50_000))
        };
        let text = text_without_acme("audits", &nested(r#"{"name":"@acme/a"}"#));
        assert!(text == nested(r#"{"name":"_own-1"}"#));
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

        #[test]
        fn an_audit_without_hidden_names_stays_the_same(tree in trees(), path in "bulk|/bulk") {
            let text = json!({ "dependencies": { "a": tree }, "install": [], "n": 1 }).to_string();
            let body: Value = serde_json::from_str(&text.replace("acme", "other")).unwrap();
            prop_assert_eq!(without_acme(&path, &body), body);
        }

        #[test]
        fn a_damaged_audit_is_refused_or_stays_json(tree in trees(), at: prop::sample::Index, byte: u8) {
            let mut text = json!({ "dependencies": { "a": tree } }).to_string().into_bytes();
            *at.get_mut(&mut text) = byte;
            let names = BTreeSet::from(["@acme/a".to_owned()]);
            if let Some(text) = Audit::parse("audits", text).and_then(|audit| audit.without(&names)) {
                prop_assert!(serde_json::from_slice::<&RawValue>(&text).is_ok());
            }
        }
    }
}
