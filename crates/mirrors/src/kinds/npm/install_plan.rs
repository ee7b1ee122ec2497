//! [`InstallPlan`]: decides what to fetch ahead of one npm client.
//!
//! A document names dependencies, and an audit names all versions of a project. Neither proves that the client wants them: it may have them
//! in its own cache, or only be looking. So, as in a kernel's read-ahead, guesses start only once the client has asked for several of them
//! itself, and each further such request allows a few more. Documents and tarballs are counted apart.
use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};
use std::hash::{BuildHasher as _, RandomState};

use nodejs_semver::{Range, Version};

use super::audit::Audit;
use super::paths::{is_package, parse_tarball_path, tarball_name};
use super::preset::{ACCEPT_FULL, Npm};
use crate::install_item::{InstallItem, Part};
use crate::path::percent_decode;
use crate::preset::InstallRules;
use crate::releases::{ReleaseRow, ReleaseTable};

/// How many guesses the client must have asked for before any is fetched.
const MIN_CONFIRMED: usize = 8;
/// How many fetches each confirmed guess allows.
const FETCHES_PER_CONFIRMED: usize = 4;
/// Maximum number of items that a plan knows, and of the guesses that it ever makes.
const MAX_ITEMS: usize = 8192;
/// Maximum length of a name, a version or a range in a guess.
const MAX_WORD_BYTES: usize = 100;
/// A package with one of these words in its name is built for one platform. A lock lists dozens, and a client takes one.
const PLATFORM_WORDS: [&str; 15] = [
    "aix",
    "android",
    "darwin",
    "freebsd",
    "fsevents",
    "linux",
    "linuxmusl",
    "macos",
    "netbsd",
    "openbsd",
    "openharmony",
    "sunos",
    "wasm32",
    "win32",
    "windows",
];

/// The version of a package that a client would install.
#[derive(Debug)]
pub struct ChosenVersion<'a> {
    number: &'a str,
    /// Ranges by package name.
    dependencies: BTreeMap<String, String>,
    optional_dependencies: BTreeMap<String, String>,
}

/// An item that the node should get now.
#[derive(Debug, Hash)]
pub struct Guess {
    /// What to get.
    pub item: InstallItem,
    /// For a tarball, the document in which it was found.
    pub listed_in: Option<InstallItem>,
    /// For a document, the range or tag whose dependencies are guessed in turn.
    wanted: Option<String>,
    /// Whether the guess follows from a version that a client has chosen, and not from `latest`.
    is_certain: bool,
    /// Whether the client has just got this document, so that reading it costs the service nothing.
    is_stored: bool,
}

/// The requests of one client, and the guesses that follow from them.
#[derive(Debug, Default)]
pub struct InstallPlan {
    hasher: RandomState,
    items: HashMap<u64, ItemState>,
    guessed: HashSet<u64>,
    /// By package, the `Accept` value of the document that came from the service for this client.
    resolved: HashMap<u64, &'static str>,
    stored_documents: VecDeque<Guess>,
    documents: Window,
    tarballs: Window,
    /// Whether the client has asked for the tarball of a package that it has resolved. Guesses from `latest` are then needless.
    shows_versions: bool,
    has_given_up: bool,
}

#[derive(Debug, Default)]
struct ItemState {
    is_guessed: bool,
    is_requested: bool,
    is_confirmed: bool,
    /// For a tarball of an audit, the keys of those before and after it. A client that needs all tarballs takes them in that order, so
    /// scattered requests show that it has most in its own cache.
    neighbours: [Option<u64>; 2],
}

#[derive(Debug, Default)]
struct Window {
    waiting: VecDeque<Guess>,
    confirmed: usize,
    /// The guesses that are running, or whose bodies came from the service.
    spent: usize,
}

impl InstallRules for Npm {
    fn item_at(&self, path: &str, accept: &'static str) -> Option<InstallItem> {
        let path = percent_decode(path);
        match parse_tarball_path(&path) {
            Some((package, version)) => {
                tarball_item(&package, &version).filter(|item| item.path() == path)
            }
            None => document_item(&path, accept),
        }
    }

    fn is_audit(&self, path: &str) -> bool {
        Audit::is_at(path)
    }
}

/// Chooses for a range or a tag as npm does: `latest` if that fits, or else the highest version that does.
fn choose_version<'a>(table: &'a ReleaseTable, wanted: &str) -> Option<ChosenVersion<'a>> {
    let in_range = || {
        let range = Range::parse(wanted).ok()?;
        let fit =
            |number: &str| Version::parse(number).ok().filter(|version| range.satisfies(version));
        table.tagged("latest").filter(|latest| fit(latest).is_some()).or_else(|| {
            let numbers = table.entries().map(ReleaseRow::name);
            // Most versions of a long document are daily builds, which only a range with a hyphen can mean.
            let candidates = numbers.filter(|number| wanted.contains('-') || !number.contains('-'));
            Some(candidates.filter_map(|number| Some((fit(number)?, number))).max()?.1)
        })
    };
    let row =
        table.entry(table.tagged(wanted).unwrap_or(wanted)).or_else(|| table.entry(in_range()?))?;
    Some(ChosenVersion {
        number: row.name(),
        dependencies: row.dependencies(),
        optional_dependencies: row.optional_dependencies(),
    })
}

fn document_item(package: &str, accept: &'static str) -> Option<InstallItem> {
    new_item(package, Part::Document { accept })
}

fn tarball_item(package: &str, version: &str) -> Option<InstallItem> {
    let is_version =
        version.starts_with(|first: char| first.is_ascii_digit()) && is_word(version, b"-.+");
    new_item(package, Part::Tarball { version: is_version.then(|| version.to_owned())? })
}

fn new_item(package: &str, part: Part) -> Option<InstallItem> {
    let path = match &part {
        Part::Document { .. } => package.replace('/', "%2f"),
        Part::Tarball { version } => format!("{package}/-/{}", tarball_name(package, version)),
    };
    (is_package(package) && is_word(package, b"-._@/")).then(|| InstallItem {
        package: package.to_owned(),
        part,
        path,
    })
}

impl Guess {
    fn of(item: InstallItem) -> Self {
        Self { item, listed_in: None, wanted: None, is_certain: true, is_stored: false }
    }

    /// Whether anything follows from this guess, so that [`Self::choose`] needs the table of its document.
    pub fn has_dependencies(&self) -> bool {
        self.wanted.is_some()
    }

    /// Finds the wanted version in the table of the guessed document. Takes time in proportion to its versions.
    pub fn choose<'a>(&self, table: &'a ReleaseTable) -> Option<ChosenVersion<'a>> {
        choose_version(table, self.wanted.as_ref()?)
    }
}

impl InstallPlan {
    /// The path below the mirror to which npm posts all versions of a project.
    pub const AUDIT_PATH: &str = "-/npm/v1/security/advisories/bulk";

    /// Notes a request of the client.
    pub fn note_request(&mut self, item: &InstallItem) {
        if let Part::Tarball { version } = &item.part
            && let Some(accept) = self.resolved.get(&self.hasher.hash_one(&item.package))
            && let Some(document) = document_item(&item.package, accept)
        {
            self.shows_versions = true;
            if self.state(item).is_some_and(|state| !state.is_guessed) {
                self.add(Guess {
                    wanted: Some(version.clone()),
                    is_stored: true,
                    ..Guess::of(document)
                });
            }
        }
        if let Some(state) = self.state(item) {
            state.is_requested = true;
            self.confirm_around(item);
        }
    }

    /// Whether the client has asked for `item`.
    pub fn is_requested(&self, item: &InstallItem) -> bool {
        self.items.get(&self.hasher.hash_one(item)).is_some_and(|state| state.is_requested)
    }

    /// Notes that the client got a document which is stored, and for which the service was asked. It is expected to choose
    /// `latest`.
    pub fn note_resolved(&mut self, document: &InstallItem) {
        let Some((accept, state)) = document.accept().zip(self.state(document)) else { return };
        if !state.is_guessed {
            let wanted = Some("latest".to_owned());
            self.add(Guess {
                wanted,
                is_certain: false,
                is_stored: true,
                ..Guess::of(document.clone())
            });
        }
        self.resolved.insert(self.hasher.hash_one(&document.package), accept);
    }

    /// Guesses the tarballs that an audit names. A body that is not `{"NAME": ["VERSION"]}` is ignored.
    pub fn note_audit(&mut self, body: &[u8], user_agent: &str) {
        let Ok(packages) = serde_json::from_slice::<BTreeMap<&str, Vec<&str>>>(body) else {
            return;
        };
        // As in `npm/11.0.0 node/v22.0.0 linux x64`. Native programs are the longest downloads, so they begin first.
        let platform = user_agent.split(' ').skip(2).take(2).collect::<Vec<_>>().join("-");
        for (package, versions) in packages
            .iter()
            .filter(|(package, _)| platform.contains('-') && package.ends_with(&platform))
        {
            for tarball in versions.iter().filter_map(|version| tarball_item(package, version)) {
                self.add(Guess::of(tarball));
            }
        }
        // npm downloads from the end of the alphabet.
        let versions = packages.into_iter().rev().flat_map(|(package, versions)| {
            versions.into_iter().map(move |version| (package, version))
        });
        let tarballs: Vec<_> = versions
            .filter_map(|(package, version)| portable_tarball(package, version))
            .take(MAX_ITEMS)
            .collect();
        let keys: Vec<_> = tarballs.iter().map(|tarball| self.hasher.hash_one(tarball)).collect();
        // An earlier install says nothing about another project, which may only be audited.
        if keys.iter().any(|key| !self.items.contains_key(key)) {
            self.tarballs.confirmed = 0;
            self.tarballs.spent = 0;
        }
        for (index, tarball) in tarballs.into_iter().enumerate() {
            if let Some(state) = self.state(&tarball) {
                state.neighbours =
                    [index.wrapping_sub(1), index + 1].map(|index| keys.get(index).copied());
                self.add(Guess::of(tarball));
            }
        }
    }

    /// Returns a guess that may start now.
    pub fn next_guess(&mut self) -> Option<Guess> {
        while !self.has_given_up {
            let guess = self
                .stored_documents
                .pop_front()
                .or_else(|| self.documents.pop())
                .or_else(|| self.tarballs.pop())?;
            let is_overtaken = guess.wanted.is_none() && self.is_requested(&guess.item);
            if !is_overtaken && (guess.is_certain || !self.shows_versions) {
                return Some(guess);
            }
            self.note_free(&guess);
        }
        None
    }

    /// Notes that a guess needed no body from the service.
    pub fn note_free(&mut self, guess: &Guess) {
        let window = self.window(&guess.item);
        window.spent = window.spent.saturating_sub(usize::from(!guess.is_stored));
    }

    /// Guesses the tarball and the dependencies of the version that `guess` has led to.
    pub fn follow(&mut self, guess: &Guess, chosen: &ChosenVersion<'_>) {
        let Some(accept) = guess.item.accept() else { return };
        let is_certain = guess.is_certain;
        if is_certain
            && !guess.is_stored
            && let Some(tarball) = portable_tarball(&guess.item.package, chosen.number)
        {
            self.add(Guess { listed_in: Some(guess.item.clone()), ..Guess::of(tarball) });
        }
        for (name, specifier) in &chosen.dependencies {
            if !chosen.optional_dependencies.contains_key(name)
                && let Some((package, range)) = registry_dependency(name, specifier)
                && let Some(document) = document_item(package, accept)
            {
                self.add(Guess {
                    wanted: Some(range.to_owned()),
                    is_certain,
                    ..Guess::of(document)
                });
            }
        }
        // Most of these are for other platforms, which clients find out from the full document. They come by the dozen, so a wrong version
        // would be costly.
        for (name, specifier) in chosen.optional_dependencies.iter().filter(|_| is_certain) {
            if let Some((package, _)) = registry_dependency(name, specifier)
                && let Some(document) = document_item(package, ACCEPT_FULL)
            {
                self.add(Guess::of(document));
            }
        }
    }

    /// Ends the guessing, because the service fails or has a quota.
    pub fn give_up(&mut self) {
        self.has_given_up = true;
    }

    fn add(&mut self, guess: Guess) {
        if self.guessed.len() >= MAX_ITEMS || !self.guessed.insert(self.hasher.hash_one(&guess)) {
            return;
        }
        if guess.is_stored {
            return self.stored_documents.push_back(guess);
        }
        let Some(state) = self.state(&guess.item) else { return };
        state.is_guessed = true;
        // The client's request may be quicker than the guess.
        self.confirm_around(&guess.item);
        self.window(&guess.item).waiting.push_back(guess);
    }

    /// Counts `item` and its neighbours as confirmed, if they have just become so.
    fn confirm_around(&mut self, item: &InstallItem) {
        let key = self.hasher.hash_one(item);
        let neighbours = self.items.get(&key).map(|state| state.neighbours).unwrap_or_default();
        for key in neighbours.into_iter().flatten().chain([key]) {
            let is_requested = |key| self.items.get(key).is_some_and(|state| state.is_requested);
            let confirms = self.items.get(&key).is_some_and(|state| {
                let is_in_run = state.neighbours == [None; 2]
                    || state.neighbours.iter().flatten().any(is_requested);
                state.is_guessed && state.is_requested && is_in_run && !state.is_confirmed
            });
            if confirms {
                self.items.entry(key).or_default().is_confirmed = true;
                self.window(item).confirmed += 1;
            }
        }
    }

    /// `None` for a new item if the plan is full.
    fn state(&mut self, item: &InstallItem) -> Option<&mut ItemState> {
        let key = self.hasher.hash_one(item);
        if self.items.len() < MAX_ITEMS {
            Some(self.items.entry(key).or_default())
        } else {
            self.items.get_mut(&key)
        }
    }

    fn window(&mut self, item: &InstallItem) -> &mut Window {
        match item.part {
            Part::Document { .. } => &mut self.documents,
            Part::Tarball { .. } => &mut self.tarballs,
        }
    }
}

impl Window {
    fn pop(&mut self) -> Option<Guess> {
        if self.confirmed < MIN_CONFIRMED || self.spent >= self.confirmed * FETCHES_PER_CONFIRMED {
            return None;
        }
        self.waiting.pop_front().inspect(|_| self.spent += 1)
    }
}

/// The tarball of a version, unless its package is built for one platform.
fn portable_tarball(package: &str, version: &str) -> Option<InstallItem> {
    let is_portable =
        !package.split(['-', '/', '.', '_']).any(|word| PLATFORM_WORDS.contains(&word));
    tarball_item(package, version).filter(|_| is_portable)
}

/// The package and the range or tag of a dependency. `None` if it comes from Git, a URL or a folder.
fn registry_dependency<'a>(name: &'a str, specifier: &'a str) -> Option<(&'a str, &'a str)> {
    let (package, range) = match specifier.strip_prefix("npm:") {
        Some(alias) => alias.rsplit_once('@')?,
        None => (name, specifier),
    };
    is_word(range, b"-.+^~<>=|* ").then_some((package, range))
}

/// Whether `text` is short, and has only letters, digits and `marks`. Anybody may publish a name, and it becomes part of a path.
fn is_word(text: &str, marks: &[u8]) -> bool {
    text.len() <= MAX_WORD_BYTES
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || marks.contains(&byte))
}
