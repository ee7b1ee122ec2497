//! [`HistoryFilter`]: matches history entries against a search text. It does no I/O.
use http::Uri;
use straightway_ledger::{HistoryEntry, HistoryItem, HistoryTarget, Purge};
use straightway_mirrors::{ArtifactName, NameError};
use straightway_proxy::Routes;
use straightway_proxy::keep::KeepablePath;
use straightway_proxy::key::ResponseKey;
use straightway_proxy::probe::StoredKey;
use straightway_proxy::route::KeyRouteResolver;

/// Minimum number of hex digits in an abbreviated commit or digest, as in git.
const MIN_REVISION_DIGITS: usize = 7;

pub(super) enum HistoryFilter {
    Name(ArtifactName),
    /// A lowercase substring to search for in names and keys. If the text is also a URL path that the node serves, the second field is that
    /// path's cache key.
    Text(String, Option<String>),
}

impl HistoryFilter {
    /// Parses the argument of the `history` command. If `entries` mention a repository with exactly the typed name, the filter matches only
    /// that repository. Otherwise the name is a prefix, so `org/model` also matches `org/model-large`. `is_exact` turns off this fallback
    /// for complete names.
    pub(super) fn parse(
        input: &str,
        is_exact: bool,
        entries: &[HistoryEntry],
        routes: &Routes,
    ) -> Result<Self, NameError> {
        // Strip `sha256:` to allow an abbreviated digest. The name parser requires a full digest after that prefix.
        let normalized_input = input.replace("@sha256:", "@");
        let prefix = match ArtifactName::parse_prefix(&normalized_input) {
            Err(NameError::NoKind) => {
                return Ok(Self::Text(input.to_lowercase(), key_of(input, routes)));
            }
            other => other?,
        };
        let is_known = |name: &ArtifactName| {
            entries.iter().flat_map(|entry| &entry.items).any(|item| selects(name, item))
                || entries.iter().filter_map(purged_text).any(|key| is_within(key, name, routes))
        };
        let exact_name =
            normalized_input.parse::<ArtifactName>().ok().filter(|_| !input.ends_with(['/', '-']));
        Ok(Self::Name(exact_name.filter(|name| is_exact || is_known(name)).unwrap_or(prefix)))
    }

    /// Drops from `entry` the items that do not match the filter, and returns whether the entry should be shown. It is shown if an item
    /// remains. An entry for a removal or purge is also shown if the filter matches the removed name or key.
    pub(super) fn narrow(&self, entry: &mut HistoryEntry, routes: &Routes) -> bool {
        let has_all_items = !entry.items.is_empty() && entry.omitted_items == 0;
        entry.items.retain(|item| match self {
            Self::Name(name) => selects(name, item),
            Self::Text(text, _) => item.name.to_lowercase().contains(text.as_str()),
        });
        let purged_key = purged_text(entry);
        let matches_target = |target: &HistoryTarget| match (self, target) {
            (Self::Name(name), HistoryTarget::Name(removed_name)) => {
                !has_all_items && overlaps(name, removed_name)
            }
            (Self::Name(name), _) => purged_key.is_some_and(|key| is_within(key, name, routes)),
            (Self::Text(text, key), _) => {
                target.text().to_lowercase().contains(text.as_str())
                    || purged_key
                        .zip(key.as_deref())
                        .is_some_and(|(purged_key, key)| purged_key.starts_with(key))
            }
        };
        !entry.items.is_empty() || entry.target.as_ref().is_some_and(matches_target)
    }

    /// Whether `entry` is a prefix purge broad enough to cover everything that this filter selects.
    pub(super) fn is_covered_by(&self, entry: &HistoryEntry, routes: &Routes) -> bool {
        let Some(HistoryTarget::Purge(Purge::Prefix(prefix))) = &entry.target else { return false };
        match self {
            Self::Name(name) => {
                let prefix = prefix.to_lowercase();
                key_prefixes_of(name, routes)
                    .iter()
                    .any(|key_prefix| key_prefix.starts_with(&prefix))
            }
            Self::Text(_, key) => key.as_deref().unwrap_or_default().starts_with(&**prefix),
        }
    }
}

fn key_of(input: &str, routes: &Routes) -> Option<String> {
    let url: Uri = input.parse().ok()?;
    let host = url.authority().map_or_default(ToString::to_string);
    Some(KeepablePath::new(routes, &host, url.path_and_query()?.as_str())?.stem())
}

fn selects(name: &ArtifactName, item: &HistoryItem) -> bool {
    let Some((kind, rest)) = item.name.split_once(':') else { return false };
    let (repository, version) = name.kind.split_name(rest);
    let mut versions = item.tags.iter().chain(&item.from).map(|text| &**text).chain(version);
    kind == name.kind.about().name
        && name.selects(repository)
        && (name.version.is_none() || versions.any(|version| has_version(name, version)))
}

fn has_version(name: &ArtifactName, version: &str) -> bool {
    let version = version.trim_start_matches("sha256:");
    name.version.as_deref().is_none_or(|requested_version| {
        let may_be_abbreviated = name.kind.family().has_hashed_versions()
            && requested_version.len() >= MIN_REVISION_DIGITS
            && version.bytes().all(|byte| byte.is_ascii_hexdigit());
        requested_version == version || may_be_abbreviated && version.starts_with(requested_version)
    })
}

fn overlaps(name: &ArtifactName, removed_name: &str) -> bool {
    ArtifactName::parse_prefix(removed_name).is_ok_and(|removed_name| {
        removed_name.kind == name.kind
            && (removed_name.selects(&name.repository) || name.selects(&removed_name.repository))
            && removed_name.version.as_deref().is_none_or(|version| has_version(name, version))
    })
}

/// Returns the purged key or key prefix, or `None` if `entry` is not a purge by key or prefix.
fn purged_text(entry: &HistoryEntry) -> Option<&str> {
    match entry.target.as_ref()? {
        HistoryTarget::Purge(Purge::Key(text) | Purge::Prefix(text)) => Some(text),
        _ => None,
    }
}

/// Whether the key or prefix `purged_key` belongs to the artifact `name`. This examines the key itself instead of consulting the ledger,
/// because the ledger lists only kept and imported artifacts, not those that clients have merely pulled.
fn is_within(purged_key: &str, name: &ArtifactName, routes: &Routes) -> bool {
    let path = format!("{purged_key}/").to_lowercase();
    is_key_of(purged_key, name, routes)
        || name.version.is_none()
            && key_prefixes_of(name, routes).iter().any(|prefix| path.starts_with(prefix))
}

/// Returns the possible cache key prefixes of the artifact `name`, in lower case.
fn key_prefixes_of(name: &ArtifactName, routes: &Routes) -> Vec<String> {
    let long_name = name.kind.long_name(&name.repository);
    let suffix = if name.is_beginning { "" } else { "/" };
    let mirrors = routes.iter().filter(|route| route.preset() == Some(name.kind));
    let mut prefixes = Vec::new();
    for root in mirrors.filter_map(|route| route.root()) {
        for repository in long_name.iter().chain([&name.repository]) {
            prefixes.push(format!("{root}{repository}{suffix}").to_lowercase());
        }
    }
    prefixes
}

fn is_key_of(key: &str, name: &ArtifactName, routes: &Routes) -> bool {
    let Some(owner) = KeyRouteResolver::new(routes).of(&ResponseKey::parse(key)) else {
        return false;
    };
    let key = StoredKey { key: key.to_owned(), base: owner.base, is_elsewhere: owner.is_elsewhere };
    owner.route.preset() == Some(name.kind)
        && name.kind.subject(&key.place()).is_some_and(|subject| {
            name.selects(&subject.repository)
                && subject.version.as_deref().is_none_or(|version| has_version(name, version))
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_item_is_found_by_each_spelling_of_its_name() {
        let image = "docker:library/alpine@sha256:0123456789abcdef";
        for (typed, stored, is_found) in [
            ("docker:alpine", image, true),
            ("docker:alpine:stable", image, true),
            ("docker:alpine@0123456", image, true),
            ("docker:alpine:012", image, false),
            ("npm:alpine", image, false),
            ("huggingface:Org/Model@stable", "huggingface:org/model@abc", true),
            ("huggingface:org/model", "huggingface:org/model-large@abc", false),
            ("pypi:Typing_Extensions==4.0", "pypi:typing-extensions@4.0", true),
            ("npm:@scope/name", "npm:@scope/name@10.10.10", true),
            ("npm:@scope/name@10.10.1", "npm:@scope/name@10.10.10", false),
        ] {
            let tags = ["stable".into()].into();
            let item = HistoryItem { name: stored.into(), tags, ..HistoryItem::default() };
            assert_eq!(selects(&typed.parse().expect(typed), &item), is_found, "{typed}");
        }
    }
}
