//! Python package indexes (PEP 503 and 691).
use crate::digest::{Algorithm, Digest};
use crate::document::Rewrite;
use crate::document::html::{Piece, Tags, attribute};
use crate::lookup::{Entry, Lookup, Search};
use crate::preset::{About, Origin, Place, Preset, decoded, file_name, folder};
use crate::resource::Resource;

const HTML: &str = "text/html";
const JSON_TYPE: &str = "application/vnd.pypi.simple.v1+json";
/// Clients that ask for JSON take HTML too, which is all that some indexes have.
const JSON: &str = "application/vnd.pypi.simple.v1+json, text/html; q=0.01";
const ARCHIVES: [&str; 7] = [".whl", ".tar.gz", ".zip", ".tar.bz2", ".tar.xz", ".tgz", ".egg"];
/// The ending of the file that has the metadata of an archive (PEP 658).
const METADATA: &str = ".metadata";

#[derive(Debug)]
pub(super) struct PyPi;

impl Preset for PyPi {
    fn about(&self) -> &'static About {
        const {
            &About {
                kept_headers: &["x-pypi-last-serial"],
                ..About::registry(
                    "pypi",
                    "/pypi/",
                    "`pip download --help` prints it at --index-url",
                )
            }
        }
    }

    fn client_setting(&self, url: &str) -> String {
        // pip ignores an index without TLS on another machine unless it is trusted.
        let plain = url.strip_prefix("http://").and_then(|rest| rest.split('/').next());
        let remote = plain.filter(|host| !host.starts_with("127.") && !host.starts_with("[::1]"));
        let trust = remote.map(|host| format!(" PIP_TRUSTED_HOST={host}")).unwrap_or_default();
        format!("PIP_INDEX_URL={url}/simple/ UV_DEFAULT_INDEX={url}/simple/{trust}")
    }

    fn base(&self, origin_path: &str) -> String {
        folder(index_folder(origin_path).map_or(origin_path, |(parent, _)| parent))
    }

    fn locate(&self, path: &str, query: Option<&str>, origin: Origin<'_>) -> Place {
        match path.strip_prefix("simple/").zip(index_folder(origin.path)) {
            Some((rest, (_, own))) => Place::of(&format!("{own}/{rest}"), query),
            None => Place::of(path, query),
        }
    }

    fn classify(&self, path: &str, accept: &str) -> Option<Resource> {
        match path.split('/').collect::<Vec<_>>()[..] {
            [.., "packages", first, second, rest, name] if is_archive(name) => {
                let digest =
                    Digest::from_hex(Algorithm::Blake2b256, &[first, second, rest].concat());
                Some(Resource { digest, ..Resource::package() })
            }
            [.., name] if is_archive(name.trim_end_matches(METADATA)) => Some(Resource::package()),
            // Not any folder, because `credentials_file` would open the server's other pages to all.
            [""] | [_, ""] | [.., "simple" | "+simple", _] | [.., "simple" | "+simple", _, ""] => {
                Some(page(if accept.contains(JSON_TYPE) { JSON } else { HTML }))
            }
            // The clients of this API do not resolve links.
            ["pypi", _, "json"] | ["pypi", _, _, "json"] => Some(Resource {
                accept: "application/json",
                ..Resource::index(Some(Rewrite::Urls("url")))
            }),
            _ => None,
        }
    }

    fn lookups(&self, path: &str, wanted: &str) -> Vec<Lookup> {
        let projects = projects(&decoded(file_name(path)));
        // Some indexes have their pages at the top.
        let pages = ["simple/", ""]
            .into_iter()
            .flat_map(|folder| projects.iter().map(move |project| format!("{folder}{project}/")));
        let search = || Box::new(InPage::new(wanted));
        pages.map(|path| Lookup { path, resource: page(HTML), search: search() }).collect()
    }
}

fn page(accept: &'static str) -> Resource {
    Resource { accept, ..Resource::index(Some(Rewrite::Paths("url"))) }
}

/// What stands before the folder of the pages in the URL of an index, and that folder. devpi calls it `+simple`.
fn index_folder(origin_path: &str) -> Option<(&str, &str)> {
    let split = origin_path.trim_end_matches('/').rsplit_once('/');
    split.filter(|(_, last)| matches!(*last, "simple" | "+simple"))
}

fn is_archive(name: &str) -> bool {
    ARCHIVES.iter().any(|end| name.ends_with(end))
}

/// The normal names of the projects that a file may belong to.
fn projects(file: &str) -> Vec<String> {
    let file = file.trim_end_matches(METADATA);
    let mut dashes = file.match_indices('-').map(|(at, _)| at);
    let is_before_digit =
        |at: &usize| file[at + 1..].starts_with(|first: char| first.is_ascii_digit());
    let ends = if !is_archive(file) {
        [None, None]
    } else if matches!(file.rsplit('.').next(), Some("whl" | "egg")) {
        [dashes.next(), None]
    } else {
        // Old source archives may have dashes in the name, as in `a-2to3-1.0`, or in the version, as in `a-1.0-1`.
        [dashes.rfind(is_before_digit), dashes.find(is_before_digit)]
    };
    ends.into_iter().filter_map(|end| normal_name(&file[..end?])).collect()
}

fn normal_name(name: &str) -> Option<String> {
    let words: Vec<_> = name.split(['-', '_', '.']).filter(|word| !word.is_empty()).collect();
    let is_plain = words.iter().all(|word| word.bytes().all(|byte| byte.is_ascii_alphanumeric()));
    (is_plain && !words.is_empty()).then(|| words.join("-").to_ascii_lowercase())
}

/// Finds the link to a file in a rewritten page.
struct InPage {
    /// The decoded path of the archive.
    archive: String,
    /// Whether the file is the metadata of the archive.
    is_metadata: bool,
    tags: Tags,
    found: Option<Entry>,
}

impl InPage {
    fn new(wanted: &str) -> Self {
        Self {
            archive: decoded(wanted.trim_end_matches(METADATA)).into_owned(),
            is_metadata: wanted.ends_with(METADATA),
            tags: Tags::default(),
            found: None,
        }
    }
}

impl Search for InPage {
    fn feed(&mut self, bytes: &[u8]) {
        let Self { archive, is_metadata, tags, found } = self;
        let entry = |tag: &[u8]| {
            let href = attribute(tag, "href")?;
            let path = href.split(['#', '?']).next().filter(|path| decoded(path) == **archive)?;
            let (link, hash) = if *is_metadata {
                let names = ["data-core-metadata", "data-dist-info-metadata"];
                let hash = names.into_iter().find_map(|name| attribute(tag, name));
                (format!("{path}{METADATA}"), hash.map(String::from))
            } else {
                (path.to_owned(), href.split_once('#').map(|(_, hash)| hash.to_owned()))
            };
            let digest = hash.and_then(|hash| {
                hash.split('&').find_map(|one| one.replacen('=', ":", 1).parse().ok())
            });
            Some(Entry { link: Some(link), digest })
        };
        tags.push(bytes, |piece| {
            if let (Piece::Tag(tag), None) = (piece, &found) {
                *found = entry(tag);
            }
        });
    }

    fn finish(self: Box<Self>, entry: &mut Entry) -> bool {
        entry.add(self.found)
    }
}
