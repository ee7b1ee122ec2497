//! Expands the `macro_rules!` of the crates, because some of them declare public items, such as the fields of the settings.
use std::collections::HashMap;

use proc_macro2::{Delimiter, Group, TokenStream, TokenTree};
use quote::ToTokens;
use syn::parse::discouraged::Speculative;
use syn::parse::{ParseStream, Parser};

/// A piece of a rule's pattern or body.
enum RulePart {
    Token(TokenTree),
    Group(Delimiter, Vec<RulePart>),
    /// `$name`, with the kind of its fragment in a pattern.
    Variable(String, String),
    /// `$(...)*`, with its separator.
    Repetition(Vec<RulePart>, Option<TokenTree>),
}

enum Binding {
    One(TokenStream),
    Many(Vec<Binding>),
}

type Bindings = HashMap<String, Binding>;

/// The expansion by the first of the `rules` that fits `input`.
pub(super) fn expand(rules: &TokenStream, input: &TokenStream) -> Option<TokenStream> {
    let groups: Vec<TokenStream> = (rules.clone().into_iter())
        .filter_map(|token| match token {
            TokenTree::Group(group) => Some(group.stream()),
            _ => None,
        })
        .collect();
    groups.as_chunks::<2>().0.iter().find_map(|rule| {
        let pattern = parts(rule[0].clone(), true);
        let mut bindings = Bindings::new();
        bind_all(&pattern, input.clone(), &mut bindings).ok()?;
        Some(transcribe(&parts(rule[1].clone(), false), &bindings, &[]))
    })
}

fn parts(tokens: TokenStream, is_pattern: bool) -> Vec<RulePart> {
    let mut tokens = tokens.into_iter();
    let mut all = Vec::new();
    while let Some(token) = tokens.next() {
        all.push(match token {
            TokenTree::Group(group) => {
                RulePart::Group(group.delimiter(), parts(group.stream(), is_pattern))
            }
            TokenTree::Punct(punct) if punct.as_char() == '$' => match tokens.next() {
                Some(TokenTree::Group(group)) => {
                    let is_operator = |token: &TokenTree| "*+?".contains(&token.to_string());
                    let separator = tokens.next().filter(|token| !is_operator(token));
                    if separator.is_some() {
                        tokens.next();
                    }
                    RulePart::Repetition(parts(group.stream(), is_pattern), separator)
                }
                Some(name) => {
                    let kind = if is_pattern { tokens.nth(1) } else { None };
                    let kind = kind.map_or_default(|kind| kind.to_string());
                    RulePart::Variable(name.to_string(), kind)
                }
                None => break,
            },
            token => RulePart::Token(token),
        });
    }
    all
}

fn variables(parts: &[RulePart]) -> Vec<&str> {
    let names = parts.iter().flat_map(|part| match part {
        RulePart::Token(_) => Vec::new(),
        RulePart::Variable(name, _) => vec![name.as_str()],
        RulePart::Group(_, inner) | RulePart::Repetition(inner, _) => variables(inner),
    });
    names.collect()
}

fn bind_all(pattern: &[RulePart], input: TokenStream, bindings: &mut Bindings) -> syn::Result<()> {
    (|input: ParseStream| bind(pattern, input, bindings)).parse2(input)
}

fn bind(pattern: &[RulePart], input: ParseStream, bindings: &mut Bindings) -> syn::Result<()> {
    for part in pattern {
        match part {
            RulePart::Token(token) => skip(token, input)?,
            RulePart::Group(_, inner) => {
                bind_all(inner, input.parse::<Group>()?.stream(), bindings)?;
            }
            RulePart::Variable(name, kind) => {
                bindings.insert(name.clone(), Binding::One(fragment(kind, input)?));
            }
            RulePart::Repetition(inner, separator) => {
                let mut rounds = Vec::new();
                while !input.is_empty() {
                    let ahead = input.fork();
                    let mut round = Bindings::new();
                    let separator = separator.as_ref().filter(|_| !rounds.is_empty());
                    if separator.is_some_and(|token| skip(token, &ahead).is_err())
                        || bind(inner, &ahead, &mut round).is_err()
                    {
                        break;
                    }
                    input.advance_to(&ahead);
                    rounds.push(round);
                }
                for name in variables(inner) {
                    let values = rounds.iter_mut().filter_map(|round| round.remove(name));
                    bindings.insert(name.to_owned(), Binding::Many(values.collect()));
                }
            }
        }
    }
    Ok(())
}

fn skip(token: &TokenTree, input: ParseStream) -> syn::Result<()> {
    let fits = input.parse::<TokenTree>()?.to_string() == token.to_string();
    if fits { Ok(()) } else { Err(input.error("another token")) }
}

fn fragment(kind: &str, input: ParseStream) -> syn::Result<TokenStream> {
    Ok(match kind {
        "ident" => input.parse::<syn::Ident>()?.into_token_stream(),
        "literal" => input.parse::<syn::Lit>()?.into_token_stream(),
        "ty" | "path" => input.parse::<syn::Type>()?.into_token_stream(),
        "meta" => input.parse::<syn::Meta>()?.into_token_stream(),
        "expr" => input.parse::<syn::Expr>()?.into_token_stream(),
        "vis" => input.parse::<syn::Visibility>()?.into_token_stream(),
        _ => input.parse::<TokenTree>()?.into_token_stream(),
    })
}

/// Writes a rule's body with its variables replaced. `rounds` has the index in each repetition around `body`.
fn transcribe(body: &[RulePart], bindings: &Bindings, rounds: &[usize]) -> TokenStream {
    let value = |name: &str| {
        rounds.iter().try_fold(bindings.get(name)?, |binding, round| match binding {
            Binding::Many(values) => values.get(*round),
            Binding::One(_) => Some(binding),
        })
    };
    let mut out = TokenStream::new();
    for part in body {
        match part {
            RulePart::Token(token) => token.to_tokens(&mut out),
            RulePart::Group(delimiter, inner) => {
                Group::new(*delimiter, transcribe(inner, bindings, rounds)).to_tokens(&mut out);
            }
            RulePart::Variable(name, _) => match value(name) {
                Some(Binding::One(tokens)) => tokens.to_tokens(&mut out),
                // `$crate`
                _ => quote::format_ident!("{name}").to_tokens(&mut out),
            },
            RulePart::Repetition(inner, separator) => {
                let len = variables(inner).into_iter().find_map(|name| match value(name)? {
                    Binding::Many(values) => Some(values.len()),
                    Binding::One(_) => None,
                });
                for round in 0..len.unwrap_or(0) {
                    if round > 0 {
                        separator.to_tokens(&mut out);
                    }
                    out.extend(transcribe(inner, bindings, &[rounds, &[round]].concat()));
                }
            }
        }
    }
    out
}
