//! [`IndexPlan`]: chooses the indexes in which `warm` looks for a package, from the node's answers about the URLs in the locks.
use std::cmp::Reverse;
use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use http::Uri;
use parking_lot::Mutex;
use straightway_mirrors::lock::{IndexLocation, LockedPackage, describe_index};
use straightway_mirrors::{ArtifactName, Preset, UpstreamService};

use super::error::WarmError;
use super::requests::WarmClient;
use crate::lock::{default_index, has_index_folders, selects_no_host};

/// What a run knows about the indexes of its packages.
#[derive(Default)]
pub(crate) struct IndexPlan {
    /// The paths of `--index` that are mirrors with one registry, by the name of their kind.
    named_registries: HashMap<&'static str, Vec<String>>,
    /// The other paths of `--index`, which count for the kinds whose mirrors have folders of indexes.
    named_folders: Vec<String>,
    /// By the name of the kind and by URL.
    locations: HashMap<(&'static str, String), IndexLocation>,
    /// The paths of the routes that serve the indexes.
    route_paths: BTreeSet<String>,
    /// The shared indexes that a target has begun to fetch, each by the path of its first form.
    claimed_indexes: Mutex<HashSet<String>>,
    /// By the lock's URL, and by whether the packages have hashes.
    substitutions: Mutex<BTreeMap<(String, bool), Substitution>>,
}

/// The indexes for one package, in the order in which they are asked.
#[derive(Default)]
pub(crate) struct IndexChoice<'a> {
    pub(crate) candidates: Vec<Candidate<'a>>,
    /// The unknown index at which the search ends, because the next one could have another package of the same name.
    pub(crate) ends_at: Option<&'a str>,
}

/// One index at the node.
pub(crate) struct Candidate<'a> {
    pub(crate) path: String,
    /// The lock's URL, if neither the lock nor the user has chosen this index in its place.
    stands_for: Option<&'a str>,
}

/// The packages that were looked up in place of one unknown index.
#[derive(Default)]
struct Substitution {
    paths: BTreeSet<String>,
    names: BTreeSet<String>,
}

impl IndexPlan {
    /// Asks the node once about each URL in `packages`. `named_paths` are those of `--index`.
    pub(crate) async fn ask(
        requests: WarmClient<'_>,
        packages: &[&LockedPackage],
        named_paths: &[String],
        mirror_paths: &HashMap<&'static str, String>,
    ) -> Result<Self, WarmError> {
        let mut plan = Self::default();
        let kinds = packages.iter().map(|package| package.name.kind);
        let registry_kinds: BTreeMap<_, _> = kinds
            .filter(|kind| !has_index_folders(*kind))
            .map(|kind| (kind.about().name, kind))
            .collect();
        'paths: for path in named_paths {
            for (name, kind) in &registry_kinds {
                if let Some(url) = requests.0.url_of(path)
                    && let Some(location) =
                        requests.locate_index(*kind, path, &url.to_string()).await?
                    && location.is_mirror
                    && !location.is_guess
                {
                    plan.route_paths.extend(location.route_path);
                    plan.named_registries.entry(name).or_default().push(path.clone());
                    continue 'paths;
                }
            }
            plan.named_folders.push(path.clone());
        }
        for package in packages {
            let kind = package.name.kind;
            let mirror_path = mirror_paths.get(kind.about().name).map_or("/", String::as_str);
            let shared_urls = package.shared_indexes.iter().map(|index| &index.url);
            for url in package.indexes.iter().chain(shared_urls).filter(|url| !url.is_empty()) {
                let key = (kind.about().name, url.clone());
                if let Entry::Vacant(entry) = plan.locations.entry(key) {
                    let has_alternative = !named_paths.is_empty();
                    let location =
                        locate(requests, kind, mirror_path, url, has_alternative).await?;
                    plan.route_paths.extend(location.route_path.clone());
                    entry.insert(location);
                }
            }
        }
        Ok(plan)
    }

    /// Chooses the indexes for a package that the user has named, or for one of a lock.
    pub(crate) fn choose<'a>(
        &self,
        kind: &dyn Preset,
        mirror_path: &str,
        package: Option<&'a LockedPackage>,
    ) -> IndexChoice<'a> {
        let main_path = default_index(kind, mirror_path);
        let named_paths = if has_index_folders(kind) {
            &self.named_folders
        } else {
            self.named_registries.get(kind.about().name).map_or(&[][..], Vec::as_slice)
        };
        let named = || named_paths.iter().map(|path| Candidate::new(path, None));
        let mut choice = IndexChoice::default();
        let Some(package) = package else {
            choice.add(named());
            choice.add(named_paths.is_empty().then(|| Candidate::new(&main_path, None)));
            return choice;
        };
        if kind.family().plain_files().is_some() {
            return self.choose_folders(package, named_paths, &main_path);
        }
        // Each `--index` can stand for one unknown index.
        let mut spare_count = named_paths.len();
        let mut first_unknown = None;
        let mut first_unserved = None;
        let mut first_guessed = None;
        for (position, url) in package.indexes.iter().enumerate() {
            let stands_for = first_unserved.or(first_guessed);
            let location = self.locations.get(&(kind.about().name, url.clone()));
            let Some(location) = location else {
                choice.add(named().chain([Candidate::new(&main_path, stands_for)]));
                continue;
            };
            if let Some(path) = location.path.as_ref().filter(|_| !location.is_guess) {
                choice.add([Candidate::new(path, stands_for)]);
                choice.add(named().filter(|_| *path == main_path));
                continue;
            }
            if location.path.is_none() {
                if package.is_index_inferred {
                    continue;
                } else if spare_count == 0 {
                    first_unserved.get_or_insert(&**url);
                }
                spare_count = spare_count.saturating_sub(1);
            } else if named_paths.is_empty() {
                first_guessed.get_or_insert(&**url);
            }
            first_unknown.get_or_insert(&**url);
            // The main index waits for the lock's other indexes, so that it learns no name that one of them has.
            let is_last = position + 1 == package.indexes.len();
            let may_use_main =
                package.has_hashes() || package.indexes.len() == 1 && has_public_path(url, kind);
            let main = (may_use_main && is_last).then_some(&main_path);
            let guesses = location.path.iter().chain(&location.offline_paths).chain(main);
            let mut candidates: Vec<_> =
                named().chain(guesses.map(|path| Candidate::new(path, Some(&**url)))).collect();
            candidates.sort_by_key(|candidate| Reverse(common_end(url, &candidate.path)));
            choice.add(candidates);
            let is_safe = may_use_main || !location.offline_paths.is_empty();
            // After an unknown extra index, the lock itself allows the next one, which pip would ask too.
            if !is_safe && location.path.is_none() && is_last {
                choice.ends_at = Some(url);
            }
        }
        if package.has_hashes() && first_unknown.is_some() {
            choice.add([Candidate::new(&main_path, first_unknown)]);
        }
        choice
    }

    /// Chooses the folders for a package of plain files, whose lock names at most one.
    fn choose_folders<'a>(
        &self,
        package: &'a LockedPackage,
        named_paths: &[String],
        main_path: &str,
    ) -> IndexChoice<'a> {
        let kind = package.name.kind;
        let url = package.indexes.first().map_or("", String::as_str);
        let mut choice = IndexChoice::default();
        if let Some(path) = self.known_path(kind, url) {
            choice.add([Candidate::new(path, None)]);
            return choice;
        }
        // The origin of a mirror may include the first folders of the lock's URL.
        let url_path = url.splitn(4, '/').nth(3).unwrap_or_default();
        let tails = url_path.match_indices('/').map(|(end, _)| &url_path[end + 1..]);
        let tails: Vec<_> = [url_path].into_iter().chain(tails).collect();
        let below = |path: &str, stands_for| -> Vec<_> {
            tails
                .iter()
                .map(|tail| Candidate { path: format!("{path}{tail}"), stands_for })
                .collect()
        };
        choice.add(named_paths.iter().flat_map(|path| below(path, None)));
        let location = self.locations.get(&(kind.about().name, url.to_owned()));
        let is_public_service = matches!(kind.about().service,
            UpstreamService::Public { origin, .. } if url.trim_end_matches('/') == origin);
        match location {
            Some(location) if !is_public_service => {
                choice.add(location.path.iter().map(|path| Candidate::new(path, Some(url))));
                if package.has_hashes() || !location.offline_paths.is_empty() {
                    choice.add(below(main_path, Some(url)));
                }
                choice.ends_at = choice.candidates.is_empty().then_some(url);
            }
            _ => choice.add(below(main_path, None)),
        }
        choice
    }

    /// The path at the node of the index at `url`, if the node is sure of it.
    pub(crate) fn known_path(&self, kind: &dyn Preset, url: &str) -> Option<&str> {
        let location = self.locations.get(&(kind.about().name, url.to_owned()))?;
        if location.is_guess { None } else { location.path.as_deref() }
    }

    /// Strips the path of its route from the `path` of a file in one of the indexes. `main_path` is that of the main mirror.
    pub(crate) fn path_in_mirror<'p>(&self, path: &'p str, main_path: &str) -> Option<&'p str> {
        let route_paths = self.route_paths.iter().map(String::as_str).chain([main_path]);
        route_paths.filter_map(|route_path| path.strip_prefix(route_path)).min_by_key(|it| it.len())
    }

    /// Whether the caller is the first that needs the shared index at `path`, and so has to fetch it.
    pub(crate) fn claim(&self, path: String) -> bool {
        self.claimed_indexes.lock().insert(path)
    }

    /// Notes that the search for `package` has ended at `candidate`.
    pub(crate) fn note_use(&self, package: &LockedPackage, candidate: &Candidate<'_>) {
        let Some(url) = candidate.stands_for else { return };
        let mut substitutions = self.substitutions.lock();
        let entry = substitutions.entry((url.to_owned(), package.has_hashes())).or_default();
        entry.paths.insert(candidate.path.clone());
        entry.names.insert(package.name.to_string());
    }

    /// Returns one warning for each index in whose place another one was asked since the last call.
    pub(crate) fn take_warnings(&self) -> Vec<String> {
        let substitutions = std::mem::take(&mut *self.substitutions.lock());
        let warnings = substitutions.into_iter().map(|((url, has_hashes), Substitution { paths, names })| {
            let risk = if has_hashes {
                "The lock's hashes are checked"
            } else {
                "The lock has no hashes, so that may be another package of the same name"
            };
            format!(
                "the lock names {}, which the node does not know, so {} was looked up in {}. {risk}. To choose the index, name its path at the node with --index, or add a route with that origin",
                describe_index(&url),
                first_and_count(names.first().map_or("", String::as_str), names.len()),
                Vec::from_iter(paths).join(" and "),
            )
        });
        warnings.collect()
    }

    /// The error for `count` packages whose search ends at the unknown index `url`. `name` is the first of them.
    pub(crate) fn refusal(
        &self,
        url: &str,
        name: &ArtifactName,
        count: usize,
        mirror_path: &str,
    ) -> WarmError {
        let location = self.locations.get(&(name.kind.about().name, url.to_owned()));
        let advice = match location.and_then(|location| location.other_host.as_ref()) {
            Some(host) => format!("its route takes only the host {host}, so name that with --url"),
            None => format!(
                "add a route with that origin, or name the index's path at the node with --index, which is {} for the main one",
                default_index(name.kind, mirror_path)
            ),
        };
        WarmError::NotInIndex(format!(
            "{} may come from {}, for which the node has no mirror here. The lock has no hashes, so another index could supply a stranger's package of the same name; {advice}",
            first_and_count(&name.to_string(), count),
            describe_index(url),
        ))
    }
}

impl<'a> IndexChoice<'a> {
    fn add(&mut self, candidates: impl IntoIterator<Item = Candidate<'a>>) {
        for candidate in candidates {
            if self.candidates.iter().all(|earlier| earlier.path != candidate.path) {
                self.candidates.push(candidate);
            }
        }
    }
}

impl<'a> Candidate<'a> {
    fn new(path: &str, stands_for: Option<&'a str>) -> Self {
        Self { path: path.to_owned(), stands_for }
    }
}

/// Asks the node where it serves `url`. With `has_alternative`, a refusal counts as no answer, because a token may cover only `--index`.
async fn locate(
    requests: WarmClient<'_>,
    kind: &dyn Preset,
    mirror_path: &str,
    url: &str,
    has_alternative: bool,
) -> Result<IndexLocation, WarmError> {
    // No route leads to an index that clients have stored with `PUT`.
    let literal_path = url.parse().ok().and_then(|url| requests.0.path_of(&url));
    let literal_path = literal_path.map(|path| format!("{}/", path.trim_end_matches('/')));
    let literal_path = literal_path.filter(|path| selects_no_host(path));
    let location = match requests.locate_index(kind, mirror_path, url).await {
        Ok(Some(location)) => location,
        // A node of an earlier release knows no index, so the main one stands in with a warning.
        Ok(None) => IndexLocation {
            offline_paths: vec![default_index(kind, mirror_path)],
            ..IndexLocation::default()
        },
        Err(error) if error.is_absent() && (has_alternative || literal_path.is_some()) => {
            IndexLocation::default()
        }
        Err(error) => return Err(error),
    };
    Ok(match literal_path.filter(|_| location.path.is_none()) {
        Some(path) => IndexLocation { path: Some(path), ..IndexLocation::default() },
        None => location,
    })
}

/// Whether `url` has the path of the public service, which the main mirror may get through another proxy.
fn has_public_path(url: &str, kind: &dyn Preset) -> bool {
    let public_path = default_index(kind, "/");
    let public_path = public_path.trim_end_matches('/');
    url.parse::<Uri>()
        .is_ok_and(|url| url.host().is_some() && url.path().trim_end_matches('/') == public_path)
}

/// Counts the segments with which both `url` and `path` end.
fn common_end(url: &str, path: &str) -> usize {
    let [in_url, in_path] = [url, path].map(|text| text.trim_end_matches('/').rsplit('/'));
    in_url.zip(in_path).take_while(|(in_url, in_path)| in_url == in_path).count()
}

fn first_and_count(first: &str, count: usize) -> String {
    if count > 1 { format!("{first}, like {} more,", count - 1) } else { first.to_owned() }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use straightway_mirrors::lock::{LockFormat, TargetMachine};

    use super::*;

    /// A `?` marks an index that causes a warning, and `!` the end at an unknown index.
    fn choose(options: &str, has_hashes: bool, named_paths: &str) -> String {
        let hash =
            if has_hashes { format!("--hash=sha256:{}", "0".repeat(64)) } else { String::new() };
        let text = format!("{}\na==1 {hash}", options.replace("-x", "--extra-index-url"));
        let machines = [TargetMachine::new("linux", "amd64", None, None).unwrap()];
        let lock =
            LockFormat::of(&text)
                .unwrap()
                .read(Path::new("lock"), &text, &machines, &|_| Ok(String::new()));
        let package = &lock.unwrap().packages[0];
        let locations = package.indexes.iter().filter(|url| !url.is_empty()).map(|url| {
            let mut location = IndexLocation::default();
            match url.split('/').nth(2) {
                Some("main") => location.path = Some("/pypi/simple/".into()),
                Some(host @ ("own" | "guess")) => {
                    location.path = Some("/own/simple/".into());
                    location.is_guess = host == "guess";
                }
                Some("offline") => location.offline_paths.push("/pypi/simple/".into()),
                _ => {}
            }
            (("pypi", url.clone()), location)
        });
        let plan = IndexPlan {
            named_folders: named_paths.split_whitespace().map(str::to_owned).collect(),
            locations: locations.collect(),
            ..IndexPlan::default()
        };
        let choice = plan.choose(package.name.kind, "/pypi/", Some(package));
        let paths = choice.candidates.iter().map(|Candidate { path, stands_for }| {
            format!("{}{path}", if stands_for.is_some() { "?" } else { "" })
        });
        paths.chain(choice.ends_at.map(|_| "!".to_owned())).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn no_index_stands_for_another_without_a_flag_or_a_warning() {
        for (options, has_hashes, named_paths, expected) in [
            ("", false, "/cpu/", "/cpu/ /pypi/simple/"),
            ("-i http://own", true, "/pypi/simple/", "/own/simple/"),
            ("-i http://main", false, "/cpu/", "/pypi/simple/ /cpu/"),
            ("-x http://own", false, "", "/own/simple/ /pypi/simple/"),
            ("-i http://guess", false, "", "?/own/simple/"),
            ("-i http://guess", false, "/own/simple/", "/own/simple/"),
            ("-i http://guess", true, "", "?/own/simple/ ?/pypi/simple/"),
            ("-x http://guess", false, "", "?/own/simple/ ?/pypi/simple/"),
            ("-i http://offline", false, "", "?/pypi/simple/"),
            ("-i http://other", false, "", "!"),
            ("-i http://other/simple/", false, "", "?/pypi/simple/"),
            ("-i http://other/team/simple/", false, "", "!"),
            ("-x http://other/simple/", false, "", "?/pypi/simple/"),
            ("-i ./folder", false, "", "!"),
            ("-x ${INDEX}", false, "", "?/pypi/simple/"),
            ("-i HTTP://own", false, "", "/own/simple/"),
            ("-i http://other", false, "/cpu/", "/cpu/ !"),
            ("-i http://other\n-x http://own", false, "", "/own/simple/ !"),
            ("-x http://other", false, "/cpu/", "/cpu/ /pypi/simple/"),
            ("-x http://other\n-x http://more", false, "/cpu/", "/cpu/ ?/pypi/simple/"),
            ("-i http://own\n-x http://other", false, "", "?/own/simple/"),
            ("-i http://other\n-x http://more", false, "", "!"),
            ("-x http://other", true, "", "?/pypi/simple/"),
            ("-x http://other", true, "/cpu/", "/cpu/ /pypi/simple/"),
            ("-i http://own\n-x http://other", true, "", "?/own/simple/ ?/pypi/simple/"),
            ("-i http://other/simple", true, "/cpu/", "?/pypi/simple/ /cpu/"),
            ("-i http://other/cpu", true, "/cpu/", "/cpu/ ?/pypi/simple/"),
        ] {
            assert_eq!(
                choose(options, has_hashes, named_paths),
                expected,
                "{options} {named_paths}"
            );
        }
    }
}
