//! Tokens as one line of text that does not depend on the formatting of the source.
use proc_macro2::{Delimiter, Spacing, TokenStream, TokenTree};
use quote::ToTokens;

pub(super) fn spell(tokens: &impl ToTokens) -> String {
    let mut text = String::new();
    append(&mut text, tokens.to_token_stream());
    text.trim_end_matches([',', ' ']).to_owned()
}

fn append(text: &mut String, tokens: TokenStream) {
    let mut operator = String::new();
    for token in tokens {
        match token {
            TokenTree::Punct(punct) => {
                operator.push(punct.as_char());
                let may_go_on =
                    punct.spacing() == Spacing::Joint && [":", "-"].contains(&&*operator);
                if !may_go_on {
                    append_operator(text, &std::mem::take(&mut operator));
                }
            }
            TokenTree::Group(group) => {
                let (open, close) = match group.delimiter() {
                    Delimiter::Parenthesis => ("(", ")"),
                    Delimiter::Bracket => ("[", "]"),
                    Delimiter::Brace => ("{", "}"),
                    Delimiter::None => ("", ""),
                };
                if open == "[" {
                    separate(text);
                }
                text.push_str(open);
                append(text, group.stream());
                drop_comma(text);
                text.push_str(close);
            }
            word => {
                separate(text);
                text.push_str(&word.to_string());
            }
        }
    }
}

fn append_operator(text: &mut String, operator: &str) {
    match operator {
        ">" => drop_comma(text),
        "'" => separate(text),
        "->" | "=" | "+" => text.push(' '),
        _ => {}
    }
    text.push_str(operator);
    if ["->", "=", "+", ",", ";", ":"].contains(&operator) {
        text.push(' ');
    }
}

fn separate(text: &mut String) {
    if text.ends_with(|last: char| last.is_alphanumeric() || "_>".contains(last)) {
        text.push(' ');
    }
}

/// Removes a trailing comma, which rustfmt adds when it breaks a list into lines.
fn drop_comma(text: &mut String) {
    if text.ends_with(", ") {
        text.truncate(text.len() - 2);
    }
}
