//! The requests with which `hf download` gets a repository of the Hugging Face hub.
use std::str::FromStr;

use http::header::LINK;
use http::{HeaderMap, HeaderValue, Method};
use serde::Deserialize;
use serde::de::IgnoredAny;

use super::error::WarmError;
use super::requests::{Requests, Wanted};
use crate::client::Client;

const DEFAULT_REVISION: &str = "main";
/// Most pages of a list of files. The hub puts 1,000 entries on each.
const MAX_PAGES: usize = 1000;
/// Most files of a repository.
const MAX_FILES: usize = 1_000_000;

/// A model, a dataset or a space, at one revision.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Model {
    /// Its folder in the API.
    kind: &'static str,
    name: String,
    /// Percent-encoded.
    revision: String,
}

#[derive(Deserialize)]
struct Info {
    sha: String,
}

#[derive(Deserialize)]
struct Entry {
    #[serde(rename = "type")]
    kind: String,
    path: String,
    size: Option<u64>,
    lfs: Option<IgnoredAny>,
}

impl FromStr for Model {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (repository, revision) = text.split_once('@').unwrap_or((text, DEFAULT_REVISION));
        let mut kinds = ["datasets", "spaces"].into_iter();
        let (kind, name) = kinds
            .find_map(|kind| Some((kind, repository.strip_prefix(kind)?.strip_prefix('/')?)))
            .unwrap_or(("models", repository));
        let is_word = |word: &str| {
            !matches!(word, "" | "." | "..")
                && word.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte))
        };
        if revision.is_empty() || name.split('/').count() > 2 || !name.split('/').all(is_word) {
            return Err(format!(
                "{text:?} is no repository; write huggingface:ORG/MODEL or huggingface:datasets/ORG/NAME, with @REVISION if need be"
            ));
        }
        let revision = Client::key_path(revision)[1..].replace('/', "%2F");
        Ok(Self { kind, name: name.to_owned(), revision })
    }
}

impl Model {
    /// Reads the pages that describe the repository, and returns its files. `mirror` is the mirror's path without its last slash.
    pub(super) async fn files(
        &self,
        requests: &Requests,
        mirror: &str,
        login: Option<&HeaderValue>,
    ) -> Result<Vec<Wanted>, WarmError> {
        let api = format!("{mirror}/api/{}/{}", self.kind, self.name);
        let commit = self.commit(requests, &api, login).await?;
        let mut page = format!("{api}/tree/{commit}?recursive=true&expand=false");
        let mut files = Vec::new();
        for _ in 0..MAX_PAGES {
            let listed = requests.document::<Vec<Entry>>(&page, login).await?;
            let entries = listed.value.iter().filter(|entry| entry.kind == "file");
            files.extend(entries.map(|entry| self.file(mirror, &commit, entry, login)));
            let Some(link) = next_link(&listed.headers) else { return Ok(files) };
            if files.len() > MAX_FILES {
                break;
            }
            // The login goes with it, so it must not lead to another route.
            let next = requests.follow(&page, link);
            page = next.filter(|next| next.starts_with(&format!("{mirror}/api/"))).ok_or_else(
                || WarmError::unusable(&page, "has its next page outside the mirror"),
            )?;
        }
        Err(WarmError::unusable(&page, "lists too many files; warm those that you need by path"))
    }

    /// The commit of the revision. Also asks for its description under the other paths that clients use.
    async fn commit(
        &self,
        requests: &Requests,
        api: &str,
        login: Option<&HeaderValue>,
    ) -> Result<String, WarmError> {
        let path = format!("{api}/revision/{}", self.revision);
        let commit = requests.document::<Info>(&path, login).await?.value.sha;
        if commit.len() != 40 || !commit.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return Err(WarmError::unusable(&path, "names no commit"));
        }
        let by_commit = (commit != self.revision).then(|| format!("{api}/revision/{commit}"));
        let by_default = (self.revision == DEFAULT_REVISION).then(|| api.to_owned());
        for path in by_commit.into_iter().chain(by_default) {
            match requests.document::<IgnoredAny>(&path, login).await {
                Err(error) if !error.is_absent() => return Err(error),
                _ => {}
            }
        }
        Ok(commit)
    }

    fn file(
        &self,
        mirror: &str,
        commit: &str,
        entry: &Entry,
        login: Option<&HeaderValue>,
    ) -> Wanted {
        let kind = if self.kind == "models" { String::new() } else { format!("/{}", self.kind) };
        let at = |revision: &str| {
            let file = Client::key_path(&entry.path);
            format!("{mirror}{kind}/{}/resolve/{revision}{file}", self.name)
        };
        // A large file is stored once under its SHA-256, so a second path needs only a name.
        let method = if entry.lfs.is_some() { Method::HEAD } else { Method::GET };
        Wanted {
            path: at(commit),
            len: entry.size,
            login: login.cloned(),
            alias: (commit != self.revision).then(|| (method, at(&self.revision))),
        }
    }
}

/// The target of `Link: <URL>; rel="next"`.
fn next_link(headers: &HeaderMap) -> Option<&str> {
    let lines = headers.get_all(LINK).iter().filter_map(|line| line.to_str().ok());
    let mut links = lines.flat_map(|line| line.split('<')).filter_map(|link| link.split_once('>'));
    let is_next = |part: &str| matches!(part.trim(), "rel=\"next\"" | "rel=next");
    links.find(|(_, rest)| rest.split([';', ',']).any(is_next)).map(|(target, _)| target)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repositories_are_named_as_in_the_urls_of_the_hub() {
        for (text, kind, name, revision) in [
            ("gpt2", "models", "gpt2", "main"),
            ("datasets-x/a.b@v1", "models", "datasets-x/a.b", "v1"),
            ("datasets/a/b@refs/pr/1", "datasets", "a/b", "refs%2Fpr%2F1"),
        ] {
            let expected = Model { kind, name: name.into(), revision: revision.into() };
            assert_eq!(text.parse(), Ok(expected));
        }
        for text in ["", "a/b/c", "a/..", "a/b@", "a b", "a?b"] {
            assert!(text.parse::<Model>().is_err(), "{text}");
        }
    }
}
