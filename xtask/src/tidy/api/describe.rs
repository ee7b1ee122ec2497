//! The lines that describe one item, each without the item's path.
//!
//! An addition that breaks callers changes a line: the first line of an item names all fields or variants if callers can rely on having
//! all of them, and all items that an implementation of a trait must have.
use syn::punctuated::Punctuated;
use syn::{
    Attribute, Field, Fields, FnArg, Generics, ImplItem, Item, ItemEnum, ItemImpl, ItemTrait,
    Signature, Token, TraitItem,
};

use super::modules::{has, is_public, is_shown};
use super::spell::spell;

pub(super) fn item(item: &Item) -> Vec<String> {
    match item {
        Item::Const(item) => vec![format!(" const {}", spell(&item.ty))],
        Item::Static(item) => vec![format!(" static {}", spell(&item.ty))],
        Item::Fn(item) => vec![format!(" {}", signature(&item.sig))],
        Item::Type(item) => {
            vec![format!(" type{} = {}", generics(&item.generics), spell(&item.ty))]
        }
        Item::Struct(item) => {
            let head = format!(" struct{}", generics(&item.generics));
            let is_listed = |field: &Field| is_public(&field.vis, &field.attrs);
            [fields(&head, "", &item.attrs, &item.fields, is_listed), derives(&item.attrs)].concat()
        }
        Item::Enum(item) => [enumeration(item), derives(&item.attrs)].concat(),
        Item::Trait(item) => definition(item),
        _ => Vec::new(),
    }
}

/// The lines of a block that is listed under the item named `owner`.
pub(super) fn implementation(block: &ItemImpl, owner: &str) -> Vec<String> {
    let parameters = generics(&block.generics);
    let target = spell(&block.self_ty);
    let Some((path, _)) = &block.trait_ else {
        let context =
            if target == owner { String::new() } else { format!(" in impl{parameters} {target}") };
        let members = block.items.iter().filter_map(|item| match item {
            ImplItem::Fn(member) if is_public(&member.vis, &member.attrs) => {
                Some(format!("::{} {}{context}", member.sig.ident, signature(&member.sig)))
            }
            ImplItem::Const(member) if is_public(&member.vis, &member.attrs) => {
                Some(format!("::{} const {}{context}", member.ident, spell(&member.ty)))
            }
            _ => None,
        });
        return members.collect();
    };
    let target = if target == owner { String::new() } else { format!(" for {target}") };
    let head = format!(" impl{parameters} {}{target}", spell(&path.segments.last()));
    let types = block.items.iter().filter_map(|item| match item {
        ImplItem::Type(member) => Some(format!(", {} = {}", member.ident, spell(&member.ty))),
        _ => None,
    });
    vec![types.fold(head, |line, binding| line + &binding)]
}

fn enumeration(item: &ItemEnum) -> Vec<String> {
    let variants: Vec<_> =
        item.variants.iter().filter(|variant| is_shown(&variant.attrs)).collect();
    let is_open = has(&item.attrs, "non_exhaustive") || variants.len() < item.variants.len();
    let names =
        (!is_open).then(|| variants.iter().map(|variant| variant.ident.to_string()).collect());
    let mut lines = vec![format!(" enum{} {}", generics(&item.generics), braces(names))];
    for variant in variants {
        let path = format!("::{}", variant.ident);
        let value = variant.discriminant.as_ref().map(|(_, value)| format!(" = {}", spell(value)));
        let head = format!("{path} variant{}", value.unwrap_or_default());
        let is_listed = |field: &Field| is_shown(&field.attrs);
        lines.extend(fields(&head, &path, &variant.attrs, &variant.fields, is_listed));
        // thiserror's attribute.
        let sources = variant.fields.iter().filter(|field| has(&field.attrs, "from"));
        lines.extend(sources.map(|field| format!(" impl From<{}>", spell(&field.ty))));
    }
    lines
}

/// The lines of a struct or variant. `path` leads from the item to its fields.
fn fields(
    head: &str,
    path: &str,
    attributes: &[Attribute],
    fields: &Fields,
    is_listed: impl Fn(&Field) -> bool,
) -> Vec<String> {
    let listed: Vec<(String, String)> = (fields.members().zip(fields))
        .filter(|(_, field)| is_listed(field))
        .map(|(name, field)| (spell(&name), spell(&field.ty)))
        .collect();
    let is_open = has(attributes, "non_exhaustive") || listed.len() < fields.len();
    let head = match fields {
        Fields::Unit if !is_open => return vec![head.to_owned()],
        Fields::Unnamed(_) if !is_open => {
            let types: Vec<_> = listed.into_iter().map(|(_, of)| of).collect();
            return vec![format!("{head}({})", types.join(", "))];
        }
        _ => {
            let names = (!is_open).then(|| listed.iter().map(|(name, _)| name.clone()).collect());
            format!("{head} {}", braces(names))
        }
    };
    let members = listed.iter().map(|(name, of)| format!("{path}::{name} field {of}"));
    members.chain([head]).collect()
}

fn definition(item: &ItemTrait) -> Vec<String> {
    let mut lines = Vec::new();
    let mut required = Vec::new();
    for member in &item.items {
        let (attributes, name, text, has_default) = match member {
            TraitItem::Fn(member) => {
                (&member.attrs, &member.sig.ident, signature(&member.sig), member.default.is_some())
            }
            TraitItem::Const(member) => (
                &member.attrs,
                &member.ident,
                format!("const {}", spell(&member.ty)),
                member.default.is_some(),
            ),
            TraitItem::Type(member) => {
                let text = format!("type{}{}", generics(&member.generics), bounds(&member.bounds));
                (&member.attrs, &member.ident, text, member.default.is_some())
            }
            _ => continue,
        };
        if is_shown(attributes) {
            lines.push(format!("::{name} {text}"));
            required.extend((!has_default).then(|| name.to_string()));
        }
    }
    let safety = if item.unsafety.is_some() { " unsafe" } else { "" };
    let parameters = generics(&item.generics);
    let parents = bounds(&item.supertraits);
    lines.push(format!("{safety} trait{parameters}{parents} {}", braces(Some(required))));
    lines
}

/// A function's signature without the names of parameters, which callers do not see.
fn signature(function: &Signature) -> String {
    let inputs = function.inputs.iter().map(|input| match input {
        FnArg::Receiver(receiver) => spell(receiver).trim_start_matches("mut ").to_owned(),
        FnArg::Typed(typed) => spell(&typed.ty),
    });
    let Signature { constness, asyncness, safety, generics, output, .. } = function;
    let head = spell(&quote::quote!(#constness #asyncness #safety fn #generics));
    let inputs = inputs.collect::<Vec<_>>().join(", ");
    format!("{head}({inputs}){}{}", spell(output), conditions(generics))
}

/// The lines for derived traits, which equal those of handwritten implementations.
fn derives(attributes: &[Attribute]) -> Vec<String> {
    let lists = attributes.iter().filter(|attribute| attribute.path().is_ident("derive"));
    let paths = lists
        .filter_map(|list| {
            list.parse_args_with(Punctuated::<syn::Path, Token![,]>::parse_terminated).ok()
        })
        .flatten();
    let mut lines = Vec::new();
    for path in paths {
        let name = spell(&path.segments.last());
        if name == "Error" {
            lines.push(" impl Display".to_owned());
        }
        lines.push(format!(" impl {name}"));
    }
    lines
}

fn generics(generics: &Generics) -> String {
    spell(generics) + &conditions(generics)
}

fn conditions(generics: &Generics) -> String {
    generics.where_clause.as_ref().map_or_default(|clause| format!(" {}", spell(clause)))
}

fn bounds(bounds: &Punctuated<syn::TypeParamBound, Token![+]>) -> String {
    if bounds.is_empty() { String::new() } else { format!(": {}", spell(bounds)) }
}

/// Lists the names of fields or variants in braces. `None` means that the item is not exhaustive.
fn braces(names: Option<Vec<String>>) -> String {
    let Some(mut names) = names else { return "{..}".to_owned() };
    names.sort();
    format!("{{{}}}", names.join(", "))
}
