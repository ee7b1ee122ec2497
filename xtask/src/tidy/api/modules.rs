//! The modules of all crates with their items, and the items that a path names.
use std::collections::{BTreeMap, HashMap};

use proc_macro2::{Delimiter, Group, TokenStream, TokenTree};
use syn::{Attribute, Item, UseTree, Visibility};

use super::macros;
use super::spell::spell;

/// Imports of imports are followed this far, because globs may form circles.
const MAX_DEPTH: usize = 12;

/// The modules of all crates by their paths, such as `straightway_cache::config`.
pub(super) struct Modules(pub(super) BTreeMap<String, Module>);

#[derive(Default)]
pub(super) struct Module {
    pub(super) items: Vec<Item>,
    pub(super) names: Vec<ScopedName>,
}

/// A name that a module defines or imports; `*` for a glob.
pub(super) struct ScopedName {
    pub(super) text: String,
    /// Whether the name is `pub`, and not `#[doc(hidden)]`.
    pub(super) is_public: bool,
    pub(super) meaning: NameBinding,
}

pub(super) enum NameBinding {
    Defined(PathTarget),
    Imported(Vec<String>),
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum PathTarget {
    Module(String),
    /// A module, and an index into its items.
    Item(String, usize),
}

impl PathTarget {
    pub(super) fn crate_name(&self) -> &str {
        let (Self::Module(module) | Self::Item(module, _)) = self;
        crate_of(module)
    }
}

pub(super) fn crate_of(module: &str) -> &str {
    module.split("::").next().unwrap_or(module)
}

impl Modules {
    /// Parses each library in `crates/`, from the paths and the code of all files.
    pub(super) fn parse(files: &[(String, String)]) -> Result<Self, String> {
        let mut modules = Self(BTreeMap::new());
        let roots = files.iter().filter_map(|(path, _)| path.strip_suffix("/src/lib.rs"));
        for folder in roots.filter_map(|root| root.strip_prefix("crates/")) {
            let source = format!("crates/{folder}/src");
            let mut parser = CrateParser { files: HashMap::new(), macros: HashMap::new() };
            for (path, code) in files.iter().filter(|(path, _)| path.starts_with(&source)) {
                let tokens = code.parse().map_err(|error| unreadable(path, &error))?;
                parser.add_file(path, items(path, tokens)?);
            }
            let name = match folder {
                "straightway" => folder.to_owned(),
                _ => format!("straightway_{folder}"),
            };
            let root = parser.files.remove(&format!("{source}/lib.rs")).unwrap_or_default();
            parser.add_module(&mut modules, &name, &source, root)?;
        }
        Ok(modules)
    }

    /// Resolves `path` in `module`: nothing if it lies in a foreign crate, and several items if they are of different namespaces.
    pub(super) fn resolve(&self, module: &str, path: &[String]) -> Vec<PathTarget> {
        self.resolve_within(module, path, MAX_DEPTH)
    }

    fn resolve_within(&self, module: &str, path: &[String], depth: usize) -> Vec<PathTarget> {
        let (Some((first, rest)), Some(depth)) = (path.split_first(), depth.checked_sub(1)) else {
            return Vec::new();
        };
        let start = match first.as_str() {
            "crate" => vec![PathTarget::Module(crate_of(module).to_owned())],
            name if self.0.contains_key(name) => vec![PathTarget::Module(name.to_owned())],
            // In `use a::{a, b}`, the import `a` is not the module `a`.
            name => match format!("{module}::{name}") {
                child if !rest.is_empty() && self.0.contains_key(&child) => {
                    vec![PathTarget::Module(child)]
                }
                _ => self.look_up(module, name, depth),
            },
        };
        rest.iter().fold(start, |targets, name| {
            let found = targets.iter().flat_map(|target| match target {
                PathTarget::Module(module) => self.look_up(module, name, depth),
                PathTarget::Item(..) => Vec::new(),
            });
            found.collect()
        })
    }

    fn look_up(&self, module: &str, name: &str, depth: usize) -> Vec<PathTarget> {
        let parent = module.rsplit_once("::").map_or(module, |(parent, _)| parent);
        match name {
            "self" => return vec![PathTarget::Module(module.to_owned())],
            "super" => return vec![PathTarget::Module(parent.to_owned())],
            _ => {}
        }
        let names = &self.0[module].names;
        let wanted = if names.iter().any(|candidate| candidate.text == name) { name } else { "*" };
        let fitting = names.iter().filter(|candidate| candidate.text == wanted);
        let targets = fitting.flat_map(|candidate| match &candidate.meaning {
            NameBinding::Defined(target) => vec![target.clone()],
            NameBinding::Imported(path) if wanted == "*" => {
                self.resolve_within(module, &[path, &[name.to_owned()][..]].concat(), depth / 2)
            }
            NameBinding::Imported(path) => self.resolve_within(module, path, depth),
        });
        targets.collect()
    }
}

struct CrateParser {
    files: HashMap<String, Vec<Item>>,
    /// The rules of each macro, by its name.
    macros: HashMap<String, TokenStream>,
}

impl CrateParser {
    fn add_file(&mut self, path: &str, items: Vec<Item>) {
        for item in &items {
            if let Item::Macro(syn::ItemMacro { ident: Some(name), mac, .. }) = item {
                self.macros.insert(name.to_string(), mac.tokens.clone());
            }
        }
        self.files.insert(path.to_owned(), items);
    }

    /// Adds a module with its submodules. `folder` is where the files of its submodules lie.
    fn add_module(
        &mut self,
        modules: &mut Modules,
        path: &str,
        folder: &str,
        mut pending: Vec<Item>,
    ) -> Result<(), String> {
        let mut module = modules.0.remove(path).unwrap_or_default();
        while let Some(item) = pending.pop() {
            let Some((attributes, visibility, name)) = head(&item) else { continue };
            if is_for_tests(attributes) {
                continue;
            }
            let is_public = visibility.is_some_and(|shown| is_public(shown, attributes));
            let name = name.map_or_default(ToString::to_string);
            let target = match item {
                Item::Macro(call) => {
                    pending.extend(self.expand(folder, &call.mac)?);
                    continue;
                }
                Item::Use(import) => {
                    add_imports(&mut module.names, &import.tree, &[], is_public);
                    continue;
                }
                Item::Mod(child) => {
                    let path = format!("{path}::{name}");
                    let folder = format!("{folder}/{name}");
                    let inline = child.content.map(|(_, items)| items);
                    let items = (inline.or_else(|| self.files.remove(&format!("{folder}.rs"))))
                        .or_else(|| self.files.remove(&format!("{folder}/mod.rs")));
                    self.add_module(modules, &path, &folder, items.unwrap_or_default())?;
                    PathTarget::Module(path)
                }
                item => {
                    module.items.push(item);
                    PathTarget::Item(path.to_owned(), module.items.len() - 1)
                }
            };
            module.names.push(ScopedName {
                text: name,
                is_public,
                meaning: NameBinding::Defined(target),
            });
        }
        modules.0.insert(path.to_owned(), module);
        Ok(())
    }

    /// The items that a call declares; none for a foreign macro.
    fn expand(&self, place: &str, call: &syn::Macro) -> Result<Vec<Item>, String> {
        let name = spell(&call.path);
        let Some(rules) = self.macros.get(&name) else { return Ok(Vec::new()) };
        let tokens = macros::expand(rules, &call.tokens).ok_or_else(|| {
            format!(
                "{place}: no rule of `{name}!` fits its call; extend xtask/src/tidy/api/macros.rs"
            )
        })?;
        items(place, tokens)
    }
}

fn items(place: &str, tokens: TokenStream) -> Result<Vec<Item>, String> {
    let file = syn::parse2::<syn::File>(without_bodies(tokens));
    file.map(|file| file.items).map_err(|error| unreadable(place, &error))
}

fn unreadable(place: &str, error: &dyn std::error::Error) -> String {
    format!("{place}: its public items cannot be listed ({error}); mend its syntax")
}

/// Empties the bodies of functions, which would take most of the time to parse.
fn without_bodies(tokens: TokenStream) -> TokenStream {
    let mut follows_fn = false;
    let mut is_signature = false;
    let emptied = tokens.into_iter().map(|token| {
        is_signature |= follows_fn && matches!(token, TokenTree::Ident(_));
        follows_fn = matches!(&token, TokenTree::Ident(word) if word == "fn");
        match token {
            TokenTree::Group(group) if group.delimiter() == Delimiter::Brace => {
                let is_body = std::mem::take(&mut is_signature);
                let inner =
                    if is_body { TokenStream::new() } else { without_bodies(group.stream()) };
                Group::new(Delimiter::Brace, inner).into()
            }
            token => {
                is_signature &= !matches!(&token, TokenTree::Punct(end) if end.as_char() == ';');
                token
            }
        }
    });
    emptied.collect()
}

fn add_imports(names: &mut Vec<ScopedName>, tree: &UseTree, prefix: &[String], is_public: bool) {
    let with = |last: &syn::Ident| [prefix, &[last.to_string()]].concat();
    let (name, path) = match tree {
        UseTree::Path(step) => {
            return add_imports(names, &step.tree, &with(&step.ident), is_public);
        }
        UseTree::Group(group) => {
            return group.items.iter().for_each(|tree| add_imports(names, tree, prefix, is_public));
        }
        UseTree::Name(last) if last.ident == "self" => {
            (prefix.last().cloned().unwrap_or_default(), prefix.to_vec())
        }
        UseTree::Name(last) => (last.ident.to_string(), with(&last.ident)),
        UseTree::Rename(last) => (last.rename.to_string(), with(&last.ident)),
        UseTree::Glob(_) => ("*".to_owned(), prefix.to_vec()),
    };
    names.push(ScopedName { text: name, is_public, meaning: NameBinding::Imported(path) });
}

type Head<'a> = (&'a [Attribute], Option<&'a Visibility>, Option<&'a syn::Ident>);

pub(super) fn head(item: &Item) -> Option<Head<'_>> {
    Some(match item {
        Item::Const(item) => (&item.attrs, Some(&item.vis), Some(&item.ident)),
        Item::Enum(item) => (&item.attrs, Some(&item.vis), Some(&item.ident)),
        Item::Fn(item) => (&item.attrs, Some(&item.vis), Some(&item.sig.ident)),
        Item::Mod(item) => (&item.attrs, Some(&item.vis), Some(&item.ident)),
        Item::Static(item) => (&item.attrs, Some(&item.vis), Some(&item.ident)),
        Item::Struct(item) => (&item.attrs, Some(&item.vis), Some(&item.ident)),
        Item::Trait(item) => (&item.attrs, Some(&item.vis), Some(&item.ident)),
        Item::Type(item) => (&item.attrs, Some(&item.vis), Some(&item.ident)),
        Item::Use(item) => (&item.attrs, Some(&item.vis), None),
        Item::Impl(item) => (&item.attrs, None, None),
        Item::Macro(item) => (&item.attrs, None, None),
        _ => return None,
    })
}

pub(super) fn is_public(visibility: &Visibility, attributes: &[Attribute]) -> bool {
    matches!(visibility, Visibility::Public(_)) && is_shown(attributes)
}

pub(super) fn is_shown(attributes: &[Attribute]) -> bool {
    !has(attributes, "doc(hidden)") && !is_for_tests(attributes)
}

pub(super) fn has(attributes: &[Attribute], start: &str) -> bool {
    attributes.iter().any(|attribute| spell(&attribute.meta).starts_with(start))
}

fn is_for_tests(attributes: &[Attribute]) -> bool {
    let starts = ["cfg(test)", "cfg(loom)", "cfg(all(test", "cfg(all(loom"];
    let mut conditions = attributes.iter().filter(|attribute| attribute.path().is_ident("cfg"));
    conditions.any(|condition| starts.iter().any(|start| spell(&condition.meta).starts_with(start)))
}
