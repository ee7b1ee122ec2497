//! Tips for an argument that a command could not use, such as `ORG/MODEL` without `huggingface:`. Arguments are never corrected
//! automatically, because they may also be valid object keys.
use std::error::Error;
use std::io::ErrorKind;
use std::path::Path;

use clap::ArgMatches;
use straightway_cache::CacheError;
use straightway_mirrors::{ArtifactName, NameError};

use super::failure::CommandFailure;
use super::global::GlobalOptions;
use super::output::escape_controls;
use crate::client::ClientError;

/// Each mirror kind, with the words that users may type for it by mistake.
const KIND_SYNONYMS: [(&str, &str); 4] = [
    ("huggingface", "hf hub model models"),
    ("docker", "oci image images"),
    ("pypi", "pip"),
    ("npm", "yarn pnpm"),
];

/// Prints `tip`, if there is one and the output is meant for a human reader.
pub(super) fn print(global: &GlobalOptions, tip: Option<String>) {
    if let Some(tip) = tip.filter(|_| !global.json && !global.quiet) {
        eprintln!("  tip: {}", escape_controls(&tip));
    }
}

/// Returns a tip if a mistaken argument probably caused `failure`.
pub(super) fn for_failure(matches: &ArgMatches, failure: &CommandFailure) -> Option<String> {
    if let CommandFailure::Error(error) = failure {
        if let Some(tip) = for_cache_folder(&**error) {
            return Some(tip);
        }
        if error.downcast_ref::<ClientError>().is_some_and(|error| !is_about_argument(error)) {
            return None;
        }
    }
    let (command, matches) = matches.subcommand()?;
    let arg_id = match command {
        "warm" => "targets",
        "export" => "names",
        "get" | "stat" => "key",
        "explain" => "name",
        _ => return None,
    };
    matches.try_get_many::<String>(arg_id).ok()??.find_map(|input| match command {
        "warm" | "export" if Path::new(input).is_file() => Some(format!(
            "{input} is a file on this machine; for a lock file or a list, write '{command} --file {input}'"
        )),
        "get" => input.parse::<ArtifactName>().is_ok().then(|| {
            format!("get takes the path of one file; 'warm {input}' fetches all its files into the node")
        }),
        _ => for_name(input),
    })
}

fn is_about_argument(error: &ClientError) -> bool {
    matches!(error, ClientError::Refused { status, .. } if matches!(status.as_u16(), 400 | 404))
}

fn for_cache_folder(error: &(dyn Error + 'static)) -> Option<String> {
    match error.downcast_ref::<CacheError>() {
        Some(CacheError::Io { path, source, .. }) if source.kind() == ErrorKind::IsADirectory => {
            let file = path.join("straightway.cache");
            Some(format!(
                "the cache is one file and not a directory; name a file in it, such as {}",
                file.display()
            ))
        }
        _ => for_cache_folder(error.source()?),
    }
}

/// Suggests a correct artifact name for input that matched nothing and lacks a valid kind prefix such as `huggingface:`.
pub(super) fn for_name(input: &str) -> Option<String> {
    if ArtifactName::parse_prefix(input) != Err(NameError::NoKind) {
        return None;
    }
    let suggest = |kind: &str, rest: &str| {
        let name = format!("{kind}:{rest}");
        ArtifactName::parse_prefix(&name).ok()?;
        Some(if rest.is_empty() {
            format!("'ls {name}', with the colon, lists the content of such a mirror")
        } else {
            format!(
                "the name of a model, an image or a package begins with its kind, such as {name}"
            )
        })
    };
    let (before_colon, rest) = input.split_once(':').unwrap_or((input, ""));
    if let Some(kind) = kind_of(before_colon) {
        return suggest(kind, rest.trim_start_matches('/'));
    }
    if let Some(("huggingface" | "huggingface.co", model)) =
        input.trim_start_matches("https://").split_once('/')
    {
        return suggest("huggingface", model);
    }
    let has_extension = input
        .rsplit_once('.')
        .is_some_and(|(_, extension)| extension.bytes().all(|byte| byte.is_ascii_alphabetic()));
    if before_colon.is_empty() || input.starts_with('/') || has_extension || input.contains("://") {
        return None;
    }
    let kind = match input.matches('/').count() {
        _ if input.starts_with('@') => "npm",
        _ if input.contains(':') => "docker",
        1 => "huggingface",
        0 if input.contains("==") => "pypi",
        _ => return None,
    };
    suggest(kind, input)
}

fn kind_of(word: &str) -> Option<&str> {
    if ArtifactName::parse_prefix(&format!("{word}:")).is_ok() {
        return Some(word);
    }
    let word = word.to_ascii_lowercase();
    let row = KIND_SYNONYMS.iter().find(|(kind, synonyms)| {
        strsim::osa_distance(&word, kind) <= kind.len() / 5
            || synonyms.split(' ').any(|synonym| synonym == word)
    });
    row.map(|(kind, _)| *kind)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_without_its_kind_gets_a_tip_and_a_path_gets_none() {
        for (typed, meant) in [
            ("huggingface", "'ls huggingface:'"),
            ("hf:", "'ls huggingface:'"),
            ("org/m-2.5B", "huggingface:org/m-2.5B"),
            ("hf:org/m", "huggingface:org/m"),
            ("hugingface:org/m", "huggingface:org/m"),
            ("hf://org/m", "huggingface:org/m"),
            ("huggingface/org/m", "huggingface:org/m"),
            ("https://huggingface.co/org/m", "huggingface:org/m"),
            ("alpine:3.20", "docker:alpine:3.20"),
            ("six==1.0", "pypi:six==1.0"),
            ("@scope/a", "npm:@scope/a"),
        ] {
            assert!(for_name(typed).is_some_and(|tip| tip.contains(meant)), "{typed}");
        }
        for typed in ["", "/org/m", "images/b.png", "a/b/c", "http://a/b", "a/b?sig=1", "docker:a"]
        {
            assert_eq!(for_name(typed), None, "{typed}");
        }
    }
}
