//! [`LinkFolder`]: maps the many similar links of a page without parsing each as a URL.
use http::Uri;

use super::{MirrorRouting, Route};

/// Maximum length of a plain path. It keeps the result far below the length at which a URL fails to parse.
const MAX_PLAIN_BYTES: usize = 1024;

/// A folder in which [`Route::path_for`] only replaces the prefix of a link, provided that the rest is a plain path.
pub(crate) struct LinkFolder {
    /// The folder as the page spells it.
    link: String,
    node_path: String,
    /// Its path, if it is outside the origin. The mirror serves only some files there.
    external_path: Option<String>,
    needs_link: bool,
}

impl LinkFolder {
    /// Finds the outermost such folder of `link`, which resolves to `url` and maps to `path`.
    pub(crate) fn of(route: &Route, link: &str, url: &Uri, path: &str) -> Option<Self> {
        if url.query().is_some() || !is_plain(url.path().get(1..)?) || route.has_centre() {
            return None;
        }
        // An origin further down would take some of the folder's links.
        let contains_origin = |folder: &str| {
            route
                .origin_bases
                .iter()
                .any(|origin| origin.base != folder && origin.base.starts_with(folder))
        };
        let rest = std::iter::successors(Some(link), |rest| Some(rest.split_once('/')?.1)).find(
            |rest| {
                is_plain(rest)
                    && url.path().strip_suffix(rest).is_some_and(|folder| !contains_origin(folder))
            },
        )?;
        let folder_of = |text: &str| text.strip_suffix(rest).map(str::to_owned);
        let mut folder = Self {
            link: folder_of(link)?,
            node_path: folder_of(path)?,
            external_path: None,
            needs_link: false,
        };
        if route.relative_to_origin(url).is_none() {
            let MirrorRouting::Cached(located) = route.locate(&path.parse().ok()?, "") else {
                return None;
            };
            folder.external_path = Some(located.external_url.and(folder_of(&located.place.path))?);
            folder.needs_link = located.needs_link;
        }
        Some(folder)
    }

    /// Returns the two parts of the link's path on the node, or `None` if [`Route::path_for`] has to decide.
    pub(crate) fn map<'a>(&'a self, route: &Route, link: &'a str) -> Option<[&'a str; 2]> {
        let rest = link.strip_prefix(&self.link).filter(|rest| is_plain(rest))?;
        if let Some(folder) = &self.external_path {
            let preset = route.settings.mirror.as_ref()?.preset;
            let path = [folder, rest].concat();
            let resource = preset.classify(&path, "")?;
            if resource.is_guessed
                || resource.is_located_by_index
                || self.needs_link && preset.family().index_paths(&path).is_empty()
            {
                return None;
            }
        }
        Some([&self.node_path, rest])
    }
}

/// Whether `path` is relative, and neither resolving nor normalizing changes it.
fn is_plain(path: &str) -> bool {
    let is_plain_byte = |byte| matches!(byte, b'+'..=b'9' | b'@'..=b'Z' | b'_' | b'a'..=b'z');
    // Unlike `all`, a fold has no early exit, so it compiles to vector instructions.
    path.bytes().fold(true, |are_plain, byte| are_plain & is_plain_byte(byte))
        && (1..=MAX_PLAIN_BYTES).contains(&path.len())
        && !path.starts_with(['.', '/'])
        && !path.contains("/.")
}
