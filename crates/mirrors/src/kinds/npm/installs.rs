//! What npm and pnpm download: the documents of dependencies, level by level, and the tarballs that an audit names.
use std::collections::BTreeMap;

use nodejs_semver::{Range, Version};

use super::audit::Audit;
use super::paths::{is_package, parse_tarball_path, tarball_name};
use super::preset::{ACCEPT_FULL, Npm};
use crate::installs::{
    AuditedFiles, Guess, GuessedContent, InstallItem, InstallPlan, InstallRules, Part, Wanted,
    is_word,
};
use crate::path::percent_decode;
use crate::releases::{ReleaseRow, ReleaseTable};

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

    fn follow(&self, guess: &Guess, content: GuessedContent<'_>, _user_agent: &str) -> Vec<Guess> {
        let GuessedContent::Document { table, .. } = content else { return Vec::new() };
        let version = match &guess.wanted {
            Some(Wanted::Latest) => choose_version(table, "latest"),
            Some(Wanted::Range { range, .. }) => choose_version(table, range),
            Some(Wanted::Chosen(tarball)) => parse_tarball_path(tarball.path())
                .and_then(|(_, version)| choose_version(table, &version)),
            Some(Wanted::Dependencies { .. }) | None => None,
        };
        let found = version.zip(guess.item.accept());
        found.map_or_default(|(version, accept)| follow_version(guess, version, accept))
    }

    fn is_audit(&self, path: &str) -> bool {
        Audit::is_at(path)
    }

    fn project_audit_path(&self) -> Option<&'static str> {
        Some("-/npm/v1/security/advisories/bulk")
    }

    fn audited_files(&self, body: &[u8], user_agent: &str) -> AuditedFiles {
        let packages: BTreeMap<&str, Vec<&str>> = serde_json::from_slice(body).unwrap_or_default();
        // As in `npm/11.0.0 node/v22.0.0 linux x64`.
        let platform = user_agent.split(' ').skip(2).take(2).collect::<Vec<_>>().join("-");
        let native = packages
            .iter()
            .filter(|(package, _)| platform.contains('-') && package.ends_with(&platform))
            .flat_map(|(package, versions)| {
                versions.iter().filter_map(|version| tarball_item(package, version))
            });
        // npm downloads from the end of the alphabet.
        let portable = packages.iter().rev().flat_map(|(package, versions)| {
            versions.iter().filter_map(|version| portable_tarball(package, version))
        });
        AuditedFiles {
            native: native.take(InstallPlan::MAX_ITEMS).collect(),
            portable: portable.take(InstallPlan::MAX_ITEMS).collect(),
        }
    }
}

/// Guesses the tarball and the dependencies of the version that `guess` has led to.
fn follow_version(guess: &Guess, version: ReleaseRow<'_>, accept: &'static str) -> Vec<Guess> {
    let mut guesses = Vec::new();
    let is_certain = guess.is_certain;
    if is_certain
        && !guess.is_free
        && let Some(tarball) = portable_tarball(&guess.item.package, version.name())
    {
        guesses.push(Guess { listed_in: Some(guess.item.clone()), ..Guess::of(tarball) });
    }
    let optional_dependencies = version.optional_dependencies();
    for (name, specifier) in &version.dependencies() {
        if !optional_dependencies.contains_key(name)
            && let Some((package, range)) = registry_dependency(name, specifier)
            && let Some(document) = document_item(package, accept)
        {
            let wanted = Some(Wanted::Range { range: range.to_owned(), extras: Vec::new() });
            guesses.push(Guess { wanted, is_certain, ..Guess::of(document) });
        }
    }
    // Most of these are for other platforms, which clients find out from the full document. They come by the dozen, so a wrong version
    // would be costly.
    if is_certain {
        let documents = optional_dependencies.iter().filter_map(|(name, specifier)| {
            document_item(registry_dependency(name, specifier)?.0, ACCEPT_FULL)
        });
        guesses.extend(documents.map(Guess::of));
    }
    guesses
}

/// Chooses for a range or a tag as npm does: `latest` if that fits, or else the highest version that does.
fn choose_version<'a>(table: &'a ReleaseTable, wanted: &str) -> Option<ReleaseRow<'a>> {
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
    table.entry(table.tagged(wanted).unwrap_or(wanted)).or_else(|| table.entry(in_range()?))
}

fn document_item(package: &str, accept: &'static str) -> Option<InstallItem> {
    new_item(package, Part::Document { accept }, package.replace('/', "%2f"))
}

fn tarball_item(package: &str, version: &str) -> Option<InstallItem> {
    if !version.starts_with(|first: char| first.is_ascii_digit()) || !is_word(version, b"-.+") {
        return None;
    }
    new_item(package, Part::Archive, format!("{package}/-/{}", tarball_name(package, version)))
}

fn new_item(package: &str, part: Part, path: String) -> Option<InstallItem> {
    let is_valid = is_package(package) && is_word(package, b"-._@/");
    is_valid.then(|| InstallItem { package: package.to_owned(), part, path })
}

/// The tarball of a version, unless its package is built for one platform.
fn portable_tarball(package: &str, version: &str) -> Option<InstallItem> {
    let is_portable =
        !package.split(['-', '/', '.', '_']).any(|word| PLATFORM_WORDS.contains(&word));
    if is_portable { tarball_item(package, version) } else { None }
}

/// The package and the range or tag of a dependency. `None` if it comes from Git, a URL or a folder.
fn registry_dependency<'a>(name: &'a str, specifier: &'a str) -> Option<(&'a str, &'a str)> {
    let (package, range) = match specifier.strip_prefix("npm:") {
        Some(alias) => alias.rsplit_once('@')?,
        None => (name, specifier),
    };
    is_word(range, b"-.+^~<>=|* ").then_some((package, range))
}
