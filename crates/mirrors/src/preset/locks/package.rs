//! [`LockedPackage`]: one version that a lock file pins, and the choice among its files.
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use data_encoding::HEXLOWER;
use percent_encoding::percent_decode_str;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::gaps::WheelGap;
use super::hash::LockHash;
use super::location::IndexLocation;
use super::machine::TargetMachine;
use crate::digest::Digest;
use crate::preset::ArtifactName;
use crate::sha256::Sha256;

/// Maximum number of packages in a lock file. Equal to the maximum number of files in a bundle.
const MAX_PACKAGES: usize = 200_000;
/// Maximum size in bytes of one package's entry in a lock file.
pub(crate) const MAX_ENTRY_BYTES: usize = 8 << 20;
/// Stands for an index that is a folder or a variable, which no mirror serves.
const INDEX_WITHOUT_URL: &str = "an index without a plain HTTP URL";

/// A parsed lock file, reduced to the packages that the target machines need.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct ParsedLockFile {
    /// The packages that come from an index or a registry.
    pub packages: Vec<LockedPackage>,
    /// Warnings for the user, such as about skipped entries or hashes that cannot be verified.
    pub warnings: Vec<String>,
}

/// One version of a package.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[expect(clippy::struct_excessive_bools, reason = "a lock states each apart from the others")]
pub struct LockedPackage {
    /// The package's name, with its version.
    #[serde(serialize_with = "serialize_name", deserialize_with = "deserialize_name")]
    pub name: ArtifactName,
    /// The machines that install the package.
    pub(crate) machines: Vec<TargetMachine>,
    /// The allowed file hashes, such as `sha256:HEX`, for files not listed in `files`. If the list is empty, any content is accepted.
    pub(crate) hashes: Vec<String>,
    /// The allowed hashes of each needed file, keyed by file name. Empty if the lock file does not list file names.
    pub(crate) files: BTreeMap<String, Vec<String>>,
    /// Whether wheels are excluded, as with pip's `--no-binary`.
    pub(crate) is_source_only: bool,
    /// Whether source archives are excluded, as with pip's `--only-binary`.
    #[serde(default)]
    pub(crate) is_wheel_only: bool,
    /// The URLs of the package's indexes in order of preference, without credentials. An empty string means the client's default index.
    #[serde(default)]
    pub indexes: Vec<String>,
    /// Whether the lock names no index, so that the first of `indexes` is derived from the URL of a file.
    #[serde(default)]
    pub is_index_inferred: bool,
    /// For [plain files](crate::PlainFiles), the percent-encoded path between an index and the names in `files`.
    #[serde(default)]
    pub folder: String,
    /// For plain files, whether `warm` may add to `files` or rename them. An export then takes all that is stored of the version.
    #[serde(default)]
    pub has_unnamed_files: bool,
    /// If the lock is a list of addresses, this package's line. It is kept as a path where it cannot be kept as a version.
    #[serde(skip)]
    pub address: Option<String>,
    /// For plain files, the indexes that have their rows.
    #[serde(skip)]
    pub shared_indexes: Arc<[SharedIndex]>,
    /// Where the node serves each of `indexes`. Filled in only during an export.
    #[serde(skip)]
    pub locations: Vec<Arc<IndexLocation>>,
    /// Identifies the lock file that lists this package, by a digest of all its pinned versions. `--keep` records the digest, so that
    /// eviction protection can be ended for one lock file at a time.
    #[serde(default)]
    pub lock: String,
}

/// An index of many packages. `warm` stores it, so that the node finds the rows of a lock's files in it.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct SharedIndex {
    /// The URL of its channel or archive, as in [`LockedPackage::indexes`].
    pub url: String,
    /// Its paths below `url`, of which the first that exists is taken.
    pub forms: Vec<String>,
}

/// A file available from an index or the cache, as `(file name, digest if known)`.
pub type OfferedFile<'a> = (&'a str, Option<&'a Digest>);

/// How installers choose among the builds of a version, for a kind that has several. Of any other kind, they need all files.
pub trait BuildRules: Sync {
    /// Returns the `offered` versions that match the `pinned` one, best first.
    fn versions_among<'a>(
        &self,
        pinned: &str,
        offered: &mut dyn Iterator<Item = &'a str>,
    ) -> Vec<&'a str>;

    /// Selects the files that `machine` needs.
    fn files_for<'a>(
        &self,
        package: &LockedPackage,
        machine: &TargetMachine,
        names: Vec<&'a str>,
    ) -> Vec<&'a str>;

    /// Whether `file` is only a fallback beside the `selected_files`.
    fn is_optional(&self, package: &LockedPackage, file: &str, selected_files: &[&str]) -> bool;

    /// Finds the target machines that have no compatible build among `files`.
    fn find_gap(&self, package: &LockedPackage, files: &[&str]) -> Option<WheelGap>;
}

impl ParsedLockFile {
    /// Computes a digest of all pinned names and versions and stores it in each package. The digest identifies the lock file regardless of
    /// entry order, format and addresses. Plain files count by their names and hashes, because two locks may pin other builds of the same
    /// versions, or other bytes of the same name in another channel.
    pub(crate) fn with_digest(mut self) -> Self {
        let mut names = BTreeSet::new();
        for LockedPackage { name, files, .. } in &self.packages {
            names.insert(name.to_string());
            if name.kind.family().plain_files().is_some() {
                names.extend(
                    files
                        .iter()
                        .map(|(file, hashes)| format!("{name} {file} {}", hashes.join(" "))),
                );
            }
        }
        let digest = names
            .iter()
            .fold(Sha256::new(), |hasher, name| hasher.chain_update(name).chain_update([0]))
            .finalize();
        let digest = HEXLOWER.encode(&digest[..16]);
        self.packages.iter_mut().for_each(|package| package.lock.clone_from(&digest));
        self
    }

    pub(crate) fn add(&mut self, package: LockedPackage) -> Result<(), String> {
        self.packages.push(package);
        check_count(self.packages.len())
    }

    pub(crate) fn warn(&mut self, warning: String) -> Result<(), String> {
        if self.warnings.last() != Some(&warning) {
            self.warnings.push(warning);
        }
        check_count(self.warnings.len())
    }

    pub(crate) fn warn_skipped(&mut self, label: &str, source: &str) -> Result<(), String> {
        self.warn(format!(
            "{label} is left out, because it comes from {source}; carry it separately"
        ))
    }

    /// Returns those `locked_hashes` (each `ALGORITHM:HEX`) that use a supported algorithm. Fails if such a hash is malformed.
    pub(crate) fn supported_hashes(
        &mut self,
        name: &ArtifactName,
        locked_hashes: &[String],
    ) -> Result<Vec<String>, String> {
        let mut usable_hashes = Vec::new();
        for hash in locked_hashes.iter().map(|hash| hash.to_ascii_lowercase()) {
            if hash
                .split_once(':')
                .is_none_or(|(algorithm, _)| matches!(algorithm, "sha1" | "sha256" | "sha512"))
            {
                hash.parse::<Digest>()
                    .map_err(|()| format!("{name} has a malformed hash; make the lock again"))?;
                usable_hashes.push(hash);
            }
        }
        if usable_hashes.is_empty() && !locked_hashes.is_empty() {
            self.warn(format!(
                "the hashes of {name} are not checked, because none is SHA-1, SHA-256 or SHA-512"
            ))?;
        }
        Ok(usable_hashes)
    }

    /// Adds a package whose files the lock file lists, retaining only the files that a target machine needs. Warns about each machine that
    /// has no usable file, and skips the package if no file remains.
    pub(crate) fn add_with_files(&mut self, mut package: LockedPackage) -> Result<(), String> {
        let all_files = std::mem::take(&mut package.files);
        let mut needed_files = BTreeMap::new();
        for machine in std::mem::take(&mut package.machines) {
            let names = package.files_for(&machine, all_files.keys().map(String::as_str));
            if names.is_empty() {
                // Warn instead of failing, because the package may belong to an extra that is only installed on other platforms.
                self.warn(format!(
                    "{} is left out for {machine}, because the lock has no file for that",
                    package.name
                ))?;
            } else {
                needed_files
                    .extend(names.into_iter().filter_map(|name| all_files.get_key_value(name)));
                package.machines.push(machine);
            }
        }
        package.files =
            needed_files.into_iter().map(|(name, hashes)| (name.clone(), hashes.clone())).collect();
        if package.files.is_empty() { Ok(()) } else { self.add(package) }
    }
}

impl LockedPackage {
    pub(crate) fn new(
        kind: &str,
        name: &str,
        version: &str,
        machines: Vec<TargetMachine>,
    ) -> Result<Self, String> {
        let is_plain = |text: &str, punctuation: &str| {
            text.chars().all(|character| {
                character.is_ascii_alphanumeric() || punctuation.contains(character)
            })
        };
        let parsed_name = format!("{kind}:{name}@{version}").parse::<ArtifactName>().ok();
        let plain_files = parsed_name.as_ref().and_then(|name| name.kind.family().plain_files());
        let [name_marks, version_marks] = match plain_files {
            Some(_) => ["/-_.~+:", "-_.+!~/@"],
            None => ["@/-_.~!*'()", "-_.+!"],
        };
        let name = parsed_name
            .filter(|parsed| {
                parsed.version.as_deref() == Some(version)
                    && is_plain(name, name_marks)
                    && is_plain(version, version_marks)
            })
            .ok_or_else(|| {
                format!(
                    "`{name:.200}` has a malformed name or no exact version; make the lock again"
                )
            })?;
        Ok(Self {
            name,
            machines,
            hashes: Vec::default(),
            files: BTreeMap::default(),
            is_source_only: false,
            is_wheel_only: false,
            indexes: Vec::default(),
            is_index_inferred: false,
            folder: String::new(),
            has_unnamed_files: false,
            address: None,
            shared_indexes: Arc::default(),
            locations: Vec::default(),
            lock: String::new(),
        })
    }

    /// Pins one stored file of the version `name` of plain files, as a lock would. `path` is its path at the node.
    ///
    /// Returns `None` if no lock could have that name.
    pub fn for_stored_file(name: &ArtifactName, file: &str, path: &str) -> Option<Self> {
        let machines = vec![TargetMachine::default()];
        let version = name.version.as_ref()?;
        let mut package =
            Self::new(name.kind.about().name, &name.repository, version, machines).ok()?;
        let depth = file.split('/').count();
        package.indexes.push(format!("{}/", path.rsplitn(depth + 1, '/').last()?));
        package.files.insert(file.to_owned(), Vec::new());
        Some(package)
    }

    fn builds(&self) -> Option<&'static dyn BuildRules> {
        self.name.kind.family().package()?.builds()
    }

    /// Returns the `offered` versions that match the pinned version, best first.
    pub fn versions_among<'a>(&self, mut offered: impl Iterator<Item = &'a str>) -> Vec<&'a str> {
        let pinned = self.name.version.as_deref().unwrap_or_default();
        match self.builds() {
            Some(builds) => builds.versions_among(pinned, &mut offered),
            None => Vec::from_iter(offered.find(|version| *version == pinned)),
        }
    }

    /// Selects the files that the target machines need, and returns one flag per `offered` file. An error is a sentence fragment such as
    /// `lacks FILE`, which the caller prefixes with the package name.
    ///
    /// # Errors
    /// A file that the lock lists is absent or has another hash, or a machine gets no file.
    pub fn select_files(&self, offered: &[OfferedFile<'_>]) -> Result<Vec<bool>, String> {
        if self.has_unnamed_files {
            return self.check_renamed_files(offered).map(|()| vec![true; offered.len()]);
        }
        let locked_files: Vec<_> = self.files.keys().map(String::as_str).collect();
        let mut missing_files =
            locked_files.iter().filter(|name| !offered.iter().any(|file| file.0 == **name));
        if let Some(name) = missing_files.find(|name| !self.is_optional(name, &locked_files)) {
            return Err(format!("lacks {name}"));
        }
        let candidates = offered
            .iter()
            .filter(|(name, _)| self.files.is_empty() || self.files.contains_key(*name));
        let (matching_files, mismatched_files): (Vec<OfferedFile<'_>>, Vec<_>) =
            candidates.copied().partition(|file| self.may_match(*file));
        let mut needed_names = Vec::new();
        for machine in &self.machines {
            let [usable_names, mismatched_names] = [&matching_files, &mismatched_files]
                .map(|files| self.files_for(machine, files.iter().map(|(name, _)| *name)));
            // A hash mismatch is an error only if the machine has no other usable file, or if the lock file lists this file by name. In
            // other cases pip just skips the file.
            let is_error = |name: &&str| {
                usable_names.is_empty() || !self.files.is_empty() && !usable_names.contains(name)
            };
            if let Some(name) = mismatched_names.into_iter().find(is_error) {
                return Err(format!(
                    "has another hash than the lock allows, for {name}; check that the lock was made with this index"
                ));
            } else if usable_names.is_empty() {
                let option = if self.is_wheel_only { "--only-binary, " } else { "" };
                return Err(format!(
                    "has no file for {machine}; check {option}--platform and --python"
                ));
            }
            needed_names.extend(usable_names);
        }
        let is_selected = |file: &OfferedFile<'_>| {
            needed_names.contains(&file.0)
                && matching_files.contains(file)
                && (self.is_known_allowed(*file) || !self.is_optional(file.0, &needed_names))
        };
        Ok(offered.iter().map(is_selected).collect())
    }

    /// Looks for each of the lock's files by its extension and hash, because it may be offered under another name.
    fn check_renamed_files(&self, offered: &[OfferedFile<'_>]) -> Result<(), String> {
        for name in self.files.keys() {
            let is_this_file = |(other, digest): &OfferedFile<'_>| {
                other.rsplit('.').next() == name.rsplit('.').next()
                    && self.may_match((name, *digest))
            };
            if !offered.iter().any(is_this_file) {
                return Err(format!(
                    "lacks {name}, or has another hash for it than the lock allows"
                ));
            }
        }
        Ok(())
    }

    /// Whether `file` may be missing without causing an error, if the `selected_files` are present.
    pub fn is_optional(&self, file: &str, selected_files: &[&str]) -> bool {
        let plain_files = self.name.kind.family().plain_files();
        self.builds().is_some_and(|builds| builds.is_optional(self, file, selected_files))
            || plain_files.is_some_and(|kind| kind.is_optional(self, file))
    }

    /// Finds the target machines that have no compatible build among `files`.
    pub fn find_wheel_gap(&self, files: &[&str]) -> Option<WheelGap> {
        self.builds()?.find_gap(self, files)
    }

    /// Whether the file is known to be allowed without downloading it: the requirement has no hashes, or they include the file's advertised
    /// digest.
    fn is_known_allowed(&self, (_, digest): OfferedFile<'_>) -> bool {
        self.hashes.is_empty()
            || digest.is_some_and(|digest| self.hashes.contains(&digest.to_string()))
    }

    /// Whether the lock file has a hash for every file of this package.
    pub fn has_hashes(&self) -> bool {
        self.files.values().map(Vec::len).min().unwrap_or(self.hashes.len()) > 0
    }

    /// Returns the digests that the lock file allows for `file`. Empty if it specifies no hash.
    pub fn digests_of(&self, file: &str) -> Vec<Digest> {
        self.hashes_of(file).iter().filter_map(|hash| hash.parse().ok()).collect()
    }

    /// Returns all hashes that the lock file allows for `file`, also those that are no digests.
    pub fn lock_hashes_of(&self, file: &str) -> Vec<LockHash> {
        let kind = self.name.kind.record_kind();
        self.hashes_of(file).iter().filter_map(|hash| LockHash::parse(kind, hash)).collect()
    }

    fn hashes_of(&self, file: &str) -> &[String] {
        self.files.get(file).unwrap_or(&self.hashes)
    }

    /// Whether the offered file's digest is consistent with the lock file. Returns `true` if the digest matches, is unknown, or cannot be
    /// compared because the lock file has no hash of the same algorithm.
    fn may_match(&self, (name, digest): OfferedFile<'_>) -> bool {
        let (Some(digest), hashes) = (digest.map(ToString::to_string), self.hashes_of(name)) else {
            return true;
        };
        let is_comparable = |hash: &String| hash.split(':').next() == digest.split(':').next();
        hashes.contains(&digest) || !hashes.iter().any(is_comparable)
    }

    fn files_for<'a>(
        &self,
        machine: &TargetMachine,
        names: impl Iterator<Item = &'a str>,
    ) -> Vec<&'a str> {
        match self.builds() {
            Some(builds) => builds.files_for(self, machine, names.collect()),
            None => names.collect(),
        }
    }
}

/// Strips the credentials and query, which may be secret, from an HTTP(S) URL. Returns `None` for other schemes.
pub(crate) fn strip_url_secrets(text: &str) -> Option<String> {
    let (scheme, rest) = text.split_once("://")?;
    let scheme = ["http", "https"].into_iter().find(|known| known.eq_ignore_ascii_case(scheme))?;
    let (authority, path) = rest.split_once('/').unwrap_or((rest, ""));
    Some(format!("{scheme}://{}/{}", authority.rsplit('@').next()?, path.split(['?', '#']).next()?))
}

/// Converts a lock's text for an index to an entry of [`LockedPackage::indexes`].
pub(crate) fn index_url(text: &str) -> String {
    let other = if text.is_empty() { "" } else { INDEX_WITHOUT_URL };
    strip_url_secrets(text).unwrap_or_else(|| other.to_owned())
}

/// Names an index in a message. A malformed URL is not shown, because its password may not have been recognized.
pub fn describe_index(url: &str) -> String {
    if url.contains(['@', '?', '#']) { INDEX_WITHOUT_URL.to_owned() } else { format!("{url:.200}") }
}

pub(crate) fn file_name(url: &str) -> String {
    let name = url.split(['?', '#']).next().and_then(|path| path.rsplit('/').next());
    percent_decode_str(name.unwrap_or_default()).decode_utf8_lossy().into_owned()
}

/// Fails if a lock has more than [`MAX_PACKAGES`] packages.
pub(crate) fn check_count(package_count: usize) -> Result<(), String> {
    if package_count > MAX_PACKAGES {
        return Err(format!("it has more than {MAX_PACKAGES} packages; split it"));
    }
    Ok(())
}

fn serialize_name<S: Serializer>(name: &ArtifactName, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_str(name)
}

fn deserialize_name<'a, D: Deserializer<'a>>(deserializer: D) -> Result<ArtifactName, D::Error> {
    String::deserialize(deserializer)?.parse().map_err(D::Error::custom)
}
