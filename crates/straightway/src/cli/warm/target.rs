//! Reads what is to be warmed, from arguments and from a file.
use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use http::Uri;
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};

use super::docker::Image;
use super::error::shown;
use super::huggingface::Model;
use crate::client::Client;
use crate::config::encoding;
use crate::config::options::ConfigError;
use crate::config::units::clean;

/// Longest file that is read.
const MAX_FILE_BYTES: u64 = 64 << 20;
/// Characters that no request target may hold. `%` stays, because a typed URL is encoded already.
const NOT_IN_URLS: &AsciiSet = &CONTROLS.add(b' ').add(b'"').add(b'<').add(b'>').add(b'`');

/// One argument of `warm`.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Target {
    /// A path with its query.
    Path(String),
    Model(Model),
    Image(Image),
}

/// The targets of the arguments and of the file. A fault in any of them ends the command before its first request.
pub(super) fn all(
    typed: &[String],
    file: Option<&Path>,
    client: &Client,
) -> Result<Vec<Target>, ConfigError> {
    let mut targets = Vec::new();
    for text in typed {
        let target = read(clean(text), client);
        targets.push(target.map_err(|message| ConfigError::Value { key: "warm", message })?);
    }
    let text = file.map(|file| read_text("--file", file)).transpose()?.unwrap_or_default();
    for (number, line) in entries(&text) {
        targets.push(read(line, client).map_err(|why| ConfigError::Value {
            key: "--file",
            message: format!("line {number}: {why}"),
        })?);
    }
    Ok(targets)
}

/// The text of the file that the option `key` names; `-` is standard input.
pub(super) fn read_text(key: &'static str, file: &Path) -> Result<String, ConfigError> {
    let refused = |why| ConfigError::Value { key, message: format!("{}: {why}", file.display()) };
    let bytes = read_bytes(file).map_err(|error| refused(error.to_string()))?;
    if bytes.len() as u64 > MAX_FILE_BYTES {
        return Err(refused(format!("it is longer than {} MiB; split it", MAX_FILE_BYTES >> 20)));
    }
    let text = encoding::text(&bytes);
    Ok(text.map_err(|fault| refused(format!("line {}: {fault}", fault.line)))?.into_owned())
}

/// A typed path or URL as a request may hold it.
pub(super) fn encoded(text: &str) -> String {
    utf8_percent_encode(text.split('#').next().unwrap_or_default(), NOT_IN_URLS).to_string()
}

fn read_bytes(file: &Path) -> io::Result<Vec<u8>> {
    let source: Box<dyn Read> =
        if file == Path::new("-") { Box::new(io::stdin()) } else { Box::new(File::open(file)?) };
    let mut bytes = Vec::new();
    source.take(MAX_FILE_BYTES + 1).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// The lines that are neither blank nor comments, with their numbers.
fn entries(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let lines = text.lines().map(|line| clean(line.split('#').next().unwrap_or_default()));
    (1..).zip(lines).filter(|(_, line)| !line.is_empty())
}

fn read(text: &str, client: &Client) -> Result<Target, String> {
    let (kind, rest) = text.split_once(':').unwrap_or_default();
    match &*kind.to_ascii_lowercase() {
        "huggingface" => rest.parse().map(Target::Model),
        // skopeo writes two slashes.
        "docker" => rest.strip_prefix("//").unwrap_or(rest).parse().map(Target::Image),
        "ollama" => Image::of_ollama(rest).map(Target::Image),
        "http" | "https" => at_node(text, client).map(Target::Path),
        _ if text.starts_with('/') => Ok(Target::Path(encoded(text))),
        _ => Err(format!(
            "{:?} cannot be warmed; write /PATH, a URL at the node, huggingface:ORG/MODEL, docker:IMAGE or ollama:MODEL",
            shown(text.rsplit('@').next().filter(|_| text.contains("://")).unwrap_or(text)),
        )),
    }
}

/// The path of a URL at the node. No message repeats a password or a query.
fn at_node(text: &str, client: &Client) -> Result<String, String> {
    let url: Uri = encoded(text).parse().map_err(|error| format!("a URL is faulty: {error}"))?;
    if url.authority().is_some_and(|authority| authority.as_str().contains('@')) {
        return Err("a URL holds a user name or password; leave it out".into());
    }
    client.path_of(&url).ok_or_else(|| {
        format!(
            "{} is not at the node, and warm asks no other server; write the path under which the node serves it, or name the node with --url",
            shown(text),
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn target(text: &str) -> Result<Target, String> {
        read(text, &Client::new("node:80", None, None).expect("a client"))
    }

    #[test]
    fn only_the_node_is_asked() {
        for (text, path) in [
            ("/a b/ö%20?x=1#part", "/a%20b/%C3%B6%20?x=1"),
            ("HTTP://Node/a:b?x", "/a:b?x"),
            ("http://node:80?x", "/?x"),
        ] {
            assert_eq!(target(text), Ok(Target::Path(path.to_owned())));
        }
        for text in [
            "http://other/a?s3cret",
            "http://node:81/a",
            "https://node/a",
            "http://me:s3cret@node/a",
            "ftp://me:s3cret@node/a",
            "a/b",
            "",
        ] {
            assert!(!target(text).expect_err(text).contains("s3cret"), "{text}");
        }
    }

    #[test]
    fn a_list_may_have_comments_and_blank_lines() {
        let found: Vec<_> = entries("# all\r\n\r\n /a # first\r\n/b").collect();
        assert_eq!(found, [(3, "/a"), (4, "/b")]);
    }
}
