//! Tips for an unknown command or flag. Terms from other tools, such as `pull`, get a specific tip. Otherwise clap's suggestion is shown,
//! unless it is destructive.
use std::ffi::OsString;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Command, Error};

use crate::suggestion::may_suggest;

/// Tips for unknown arguments, as `(subcommand, unknown words, tip)`. The subcommand `""` means the top level, and `"*"` any subcommand.
/// The first matching row wins.
const TIPS: &[(&str, &str, &str)] = &[
    (
        "",
        "keep pin hold",
        "'warm NAME --keep forever' fetches and keeps a model, an image or a package",
    ),
    ("", "unkeep unpin release", "'help warm' shows how --keep sets and ends a keep"),
    (
        "",
        "pull fetch prefetch download add",
        "'warm NAME' fetches into the node, and 'get KEY' from it",
    ),
    ("", "push upload cp", "'put FILE' stores a file, and 'import FOLDER --as NAME' a model"),
    (
        "",
        "list images models search",
        "'ls' lists the content, and 'ls huggingface:' only the models",
    ),
    (
        "",
        "status stats info inspect show",
        "'stat' describes the node, and 'stat NAME' a model, an image or a package",
    ),
    ("", "run start up init mirror", "'serve --mirror huggingface' runs a mirror"),
    ("", "save backup bundle", "'export NAME -o FILE' writes a bundle"),
    ("", "load restore", "'import FILE' stores a bundle"),
    (
        "",
        "rollback revert",
        "'tag NAME@VERSION TAG' rolls one name back, and 'import FILE' a whole bundle",
    ),
    ("", "log logs audit", "'history' shows past changes, and 'watch --requests' shows requests"),
    (
        "",
        "delete del remove rmi clean cleanup clear gc forget",
        "see the group 'Clean up' in '--help'",
    ),
    ("", "df usage", "'du' shows what takes the space"),
    ("", "login", "commands take the node's token with '--token-file FILE'"),
    ("", "config", "'check' tests the settings, and 'serve --print-config' prints them"),
    ("", "version", "use '--version'"),
    ("cluster", "list ls members nodes", "'cluster status' lists the members"),
    ("cluster", "join", "'cluster ticket' issues a ticket for 'serve --join TICKET'"),
    (
        "serve",
        "--port -p --bind --addr --address",
        "give the address and port with '--listen', such as '--listen 127.0.0.1:9000'",
    ),
    (
        "serve",
        "--dir --cache-dir --path --storage",
        "the cache is one file, such as '--cache DIRECTORY/straightway.cache'",
    ),
    (
        "serve",
        "--upstream --backend",
        "use '--mirror KIND=URL', or '--origin URL' for any other server",
    ),
    ("warm", "-r --requirement --lock", "give a lock file or a list with '--file FILE'"),
    ("export", "-r --requirement --lock", "give a lock file or a list with '--file FILE'"),
    (
        "warm",
        "--revision --tag",
        "the version is part of the name: huggingface:ORG/MODEL@REVISION or docker:IMAGE:TAG",
    ),
    ("purge", "--dry-run -n", "'ls PREFIX' shows what a prefix or a name selects"),
    ("rm", "--dry-run -n", "'ls NAME' shows what a name selects"),
    (
        "*",
        "--port --host --server --endpoint",
        "name the node with '--url', such as '--url http://127.0.0.1:9000'",
    ),
    ("*", "--format", "'--json' prints JSON"),
];

/// Improves clap's suggestions in an `error` about an unknown argument or subcommand. `arguments` is the full command line, including the
/// program name.
pub(super) fn improve_suggestions(
    mut error: Error,
    command: &Command,
    arguments: &[OsString],
) -> Error {
    let input = match error.kind() {
        ErrorKind::InvalidSubcommand => error.get(ContextKind::InvalidSubcommand),
        ErrorKind::UnknownArgument => error.get(ContextKind::InvalidArg),
        _ => None,
    };
    let Some(input) = input.map(ToString::to_string) else { return error };
    let mut preceding_args =
        arguments.iter().skip(1).take_while(|word| word.to_str() != Some(input.as_str()));
    let subcommand = preceding_args.find_map(|word| command.find_subcommand(word));
    let tip = tip_for(subcommand.map_or("", Command::get_name), &input);
    for kind in
        [ContextKind::SuggestedSubcommand, ContextKind::SuggestedArg, ContextKind::Suggested]
    {
        let Some(suggestions) = error.remove(kind) else { continue };
        if let Some(safe_suggestions) = filter_suggestions(suggestions).filter(|_| tip.is_none()) {
            error.insert(kind, safe_suggestions);
        } else {
            // Remove the usage line too, because it would repeat the suggested flag.
            error.remove(ContextKind::Usage);
        }
    }
    if let Some(tip) = tip {
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    }
    error
}

fn tip_for(command: &str, input: &str) -> Option<&'static str> {
    let row = TIPS.iter().find(|(subcommand, words, _)| {
        [command, "*"].contains(subcommand) && words.split(' ').any(|word| word == input)
    });
    row.map(|(.., tip)| *tip)
}

fn filter_suggestions(suggestions: ContextValue) -> Option<ContextValue> {
    match suggestions {
        // clap puts the likeliest suggestion last. Show the list only if that one is safe to suggest, because the others alone would
        // mislead.
        ContextValue::Strings(mut names) if names.last().is_some_and(|name| may_suggest(name)) => {
            names.retain(|name| may_suggest(name));
            Some(ContextValue::Strings(names))
        }
        other => is_safe_to_suggest(&other.to_string()).then_some(other),
    }
}

fn is_safe_to_suggest(text: &str) -> bool {
    text.split([' ', ',', '\'']).all(may_suggest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_tips_for_words_of_other_tools_are_harmless() {
        for (.., tip) in TIPS {
            assert!(is_safe_to_suggest(tip), "{tip}");
        }
    }
}
