//! The items that users of a crate can name, by each of their paths, with their `impl` blocks.
use std::collections::{BTreeMap, BTreeSet};

use syn::{Item, ItemImpl};

use super::describe;
use super::modules::{Modules, NameBinding, PathTarget, crate_of, head, is_public, is_shown};
use super::spell::spell;

/// The lines of each crate that is not `internal`. A line begins with a path below the crate.
pub(super) fn lists(modules: &Modules, internal: &[&str]) -> BTreeMap<String, BTreeSet<String>> {
    let roots = modules.0.keys().filter(|path| !path.contains("::"));
    let mut crates: Vec<Exports> = (roots.filter(|name| !internal.contains(&name.as_str())))
        .map(|name| Exports::of(modules, name, internal))
        .collect();
    let public: BTreeSet<PathTarget> =
        crates.iter().flat_map(|exports| exports.paths.keys().cloned()).collect();
    for (path, module) in &modules.0 {
        for item in &module.items {
            if let Item::Impl(block) = item
                && let Some(owner) = owner(modules, path, block, &public)
            {
                for exports in &mut crates {
                    exports.add_impl(&owner, block);
                }
            }
        }
    }
    crates.into_iter().map(|exports| (exports.name.to_owned(), exports.lines)).collect()
}

struct Exports<'a> {
    modules: &'a Modules,
    name: &'a str,
    internal: &'a [&'a str],
    /// The paths of each item, the shortest first.
    paths: BTreeMap<PathTarget, Vec<String>>,
    lines: BTreeSet<String>,
}

impl<'a> Exports<'a> {
    fn of(modules: &'a Modules, name: &'a str, internal: &'a [&'a str]) -> Self {
        let mut exports =
            Self { modules, name, internal, paths: BTreeMap::new(), lines: BTreeSet::new() };
        exports.walk(&[name], "");
        for (target, paths) in &mut exports.paths {
            paths.sort_by_key(|path| (path.matches("::").count(), path.clone()));
            paths.dedup();
            let (Some(item), [first, aliases @ ..]) = (item(modules, target), &paths[..]) else {
                continue;
            };
            exports.lines.extend(describe::item(item).iter().map(|rest| format!("{first}{rest}")));
            exports.lines.extend(aliases.iter().map(|alias| format!("{alias} = {first}")));
        }
        exports
    }

    /// Adds the public names of the last module in `trail`, which users reach by `prefix`.
    fn walk(&mut self, trail: &[&str], prefix: &str) {
        let (modules, Some(module)) = (self.modules, trail.last()) else { return };
        for name in modules.0[*module].names.iter().filter(|name| name.is_public) {
            let path = format!("{prefix}{}", name.text);
            let targets = match &name.meaning {
                NameBinding::Defined(target) => vec![target.clone()],
                NameBinding::Imported(source) => {
                    let mut targets = modules.resolve(module, source);
                    // Another crate has its own list, and a type that a derive macro makes has no source.
                    targets.retain(|target| self.lists_here(target));
                    if targets.is_empty() {
                        let last = source.last().map_or("", String::as_str);
                        self.lines.insert(format!("{path} use {last}"));
                    }
                    targets
                }
            };
            for target in targets {
                self.add(trail, &path, target);
            }
        }
    }

    fn add(&mut self, trail: &[&str], path: &str, target: PathTarget) {
        match &target {
            PathTarget::Module(inner) if trail.contains(&inner.as_str()) => {}
            PathTarget::Module(inner) => {
                let prefix = path.strip_suffix('*').map_or_else(
                    || {
                        self.lines.insert(format!("{path} mod"));
                        format!("{path}::")
                    },
                    str::to_owned,
                );
                self.walk(&[trail, &[inner.as_str()]].concat(), &prefix);
            }
            PathTarget::Item(..) => {
                let head = item(self.modules, &target).and_then(head);
                if head.is_some_and(|(attributes, shown, _)| {
                    shown.is_some_and(|shown| is_public(shown, attributes))
                }) {
                    self.paths.entry(target).or_default().push(path.to_owned());
                }
            }
        }
    }

    fn lists_here(&self, target: &PathTarget) -> bool {
        target.crate_name() == self.name || self.internal.contains(&target.crate_name())
    }

    fn add_impl(&mut self, owner: &PathTarget, block: &ItemImpl) {
        if let Some(path) = self.paths.get(owner).and_then(|paths| paths.first()) {
            let name = item(self.modules, owner).and_then(head).and_then(|(_, _, name)| name);
            let lines = describe::implementation(block, &spell(&name));
            self.lines.extend(lines.iter().map(|rest| format!("{path}{rest}")));
        }
    }
}

fn item<'a>(modules: &'a Modules, target: &PathTarget) -> Option<&'a Item> {
    let PathTarget::Item(module, index) = target else { return None };
    modules.0.get(module)?.items.get(*index)
}

/// The item under which a block is listed: the first one of its crate that it names. `None` if it names a private type or trait.
fn owner(
    modules: &Modules,
    module: &str,
    block: &ItemImpl,
    public: &BTreeSet<PathTarget>,
) -> Option<PathTarget> {
    let of_trait = block.trait_.as_ref().map_or_default(|(path, _)| spell(path));
    let text = format!("{} {of_trait}", spell(&block.self_ty));
    let paths = text.split(|c: char| !c.is_alphanumeric() && !"_:".contains(c));
    let named: Vec<PathTarget> = (paths.filter(|path| !path.is_empty()))
        .flat_map(|path| {
            modules.resolve(module, &path.split("::").map(str::to_owned).collect::<Vec<_>>())
        })
        .filter(|target| matches!(target, PathTarget::Item(..)))
        .collect();
    if !is_shown(&block.attrs) || !named.iter().all(|target| public.contains(target)) {
        return None;
    }
    named.into_iter().find(|target| target.crate_name() == crate_of(module))
}
