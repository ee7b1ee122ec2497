//! Reads what `apt-get update --print-uris` and `apt-get install --print-uris` print. Only the first command names the lists.
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::file_names::package_and_version;
use super::paths::{
    LIST_FORMS, RELEASE, SIGNED_RELEASE, is_list, is_release, split_at_dists, without_dot_segments,
};
use crate::digest::is_hex;
use crate::path::{file_name, parent, percent_decode};
use crate::preset::SharedIndex;
use crate::preset::locks::hash::add_hash;
use crate::preset::locks::machine::TargetMachine;
use crate::preset::locks::package::{
    LockedPackage, ParsedLockFile, check_count, strip_url_secrets,
};
use crate::preset::locks::reader::LockReader;
use crate::preset::locks::text::content_lines;
use crate::record::{encoded_path, is_safe_path};

/// The commands that make the file.
pub(crate) const ADVICE: &str = "run `apt-get update --print-uris > debs.txt` and \
    `apt-get install -y --print-uris -o Acquire::ForceHash=SHA256 NAME... >> debs.txt`";
/// Maximum number of headers and lists in a file. A machine with many sources has about a hundred.
const MAX_INDEXES: usize = 4096;

pub(super) const READER: LockReader = LockReader {
    name: "the output of `apt-get --print-uris`",
    has_marks: Some(|text| content_lines(text).any(|line| Download::parse(line).is_some())),
    read: |file| file.parse_with(read),
};

/// A line of the form `'URI' LOCAL_NAME SIZE [HASH]`.
struct Download<'a> {
    uri: &'a str,
    scheme: &'a str,
    /// For a package, `NAME_VERSION_ARCHITECTURE.deb`, whatever the archive calls the file.
    local_name: &'a str,
    hash: &'a str,
}

impl<'a> Download<'a> {
    fn parse(line: &'a str) -> Option<Self> {
        let (uri, rest) = line.strip_prefix('\'')?.split_once("' ")?;
        let scheme = scheme_of(uri)?;
        let mut words = rest.split_ascii_whitespace().take_while(|word| !word.starts_with('#'));
        let local_name = words.next()?;
        words.next()?.parse::<u64>().ok()?;
        Some(Self { uri, scheme, local_name, hash: words.next().unwrap_or_default() })
    }

    /// The URL without credentials and `.` segments. `None` unless it is one of HTTP.
    fn url(&self) -> Option<String> {
        let url = strip_url_secrets(self.uri)?;
        let (scheme, rest) = url.split_once("://")?;
        Some(format!("{scheme}://{}", without_dot_segments(rest)))
    }

    /// The name of the binary package that the line is about, if any.
    fn package_name(&self) -> Option<&'a str> {
        let (stem, "deb" | "ddeb" | "udeb") = self.local_name.rsplit_once('.')? else {
            return None;
        };
        stem.split('_').next()
    }

    /// The hash as `ALGORITHM:HEX`, if the line has one.
    fn hash(&self) -> Result<Option<String>, &'static str> {
        let hash = self.hash.to_ascii_lowercase();
        let (algorithm, hex) = hash.split_once(':').unwrap_or(("md5sum", &hash));
        let (algorithm, digits) = match algorithm {
            _ if hash.is_empty() => return Ok(None),
            "checksum-filesize" => return Ok(None),
            "md5sum" => ("md5", 32),
            "sha1" => (algorithm, 40),
            "sha256" => (algorithm, 64),
            "sha512" => (algorithm, 128),
            _ => return Err("its hash is of an unknown kind; make the file again"),
        };
        if !is_hex(hex, digits) {
            return Err("its hash is malformed; make the file again");
        }
        Ok(Some(format!("{algorithm}:{hex}")))
    }
}

/// What the lines of a file have named.
#[derive(Default)]
struct Downloads {
    /// By name, version and the URL of their folder. The files of several architectures share an entry.
    packages: BTreeMap<(String, String, String), LockedPackage>,
    /// The URL of each index's archive, and its forms.
    indexes: BTreeSet<(String, Vec<String>)>,
    weakly_hashed_count: usize,
    warnings: BTreeSet<String>,
}

impl Downloads {
    fn add(&mut self, download: &Download<'_>, machines: &[TargetMachine]) -> Result<(), String> {
        let scheme = download.scheme;
        match (download.url(), download.package_name()) {
            // The name at the mirror counts, which for some vendors' files differs from apt's.
            (Some(url), Some(name)) => {
                match package_and_version(&percent_decode(file_name(&url))) {
                    Some(version) => self.add_package(&url, version, download.hash()?, machines)?,
                    None => self.leave_out(name, "the name of its file has no version"),
                }
            }
            (Some(url), None) => self.add_index(&url),
            (None, Some(name)) if matches!(scheme, "file" | "copy" | "cdrom") => {
                self.leave_out(name, &format!("it comes from a {scheme}: source"));
            }
            (None, Some(_)) => {
                return Err(format!(
                    "a {scheme}: source does not tell where its packages are; write the archive's HTTP URL in apt's sources, and make \
                     the file again"
                ));
            }
            (None, None) => {
                self.warnings.insert(format!(
                    "the lists of {scheme}: sources are left out; remove those sources at the other site, or write HTTP URLs in their place"
                ));
            }
        }
        if self.indexes.len() > MAX_INDEXES {
            return Err(format!("the file names more than {MAX_INDEXES} lists; split it"));
        }
        check_count(self.packages.len() + self.warnings.len())
    }

    fn leave_out(&mut self, name: &str, reason: &str) {
        let name = name.escape_debug().to_string();
        self.warnings
            .insert(format!("apt:{name:.200} is left out, because {reason}; carry it separately"));
    }

    fn add_package(
        &mut self,
        url: &str,
        (name, version): (String, String),
        hash: Option<String>,
        machines: &[TargetMachine],
    ) -> Result<(), String> {
        let file = percent_decode(file_name(url)).into_owned();
        let path = url.splitn(4, '/').nth(3).unwrap_or_default();
        if !is_safe_path(&percent_decode(path)) || file.contains('/') {
            return Err("its URL is not that of a file in an archive; make the file again".into());
        }
        if hash.as_ref().is_none_or(|hash| hash.starts_with("md5:")) {
            self.weakly_hashed_count += 1;
        }
        let package = match self.packages.entry((name, version, parent(url).to_owned())) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => {
                let (name, version, _) = entry.key();
                let package = LockedPackage::new("apt", name, version, machines.to_vec())?;
                entry.insert(package)
            }
        };
        let hashes = package.files.entry(file).or_default();
        if hash.is_some_and(|hash| !add_hash(hashes, hash)) {
            return Err(
                "an earlier line has another hash for this file; make the file again".into()
            );
        }
        Ok(())
    }

    fn add_index(&mut self, url: &str) {
        let names: &[&str] = match file_name(url) {
            name if is_release(name) => &[SIGNED_RELEASE, RELEASE],
            name if is_list(name) => &LIST_FORMS,
            name => {
                if matches!(name.rsplit_once('.'), Some((_, "dsc"))) {
                    self.warnings
                        .insert("source packages are left out; carry them separately".into());
                }
                return;
            }
        };
        let folder = parent(url);
        let root = split_at_dists(folder).map_or(folder, |(root, _)| root);
        let folder = encoded_path(&percent_decode(&folder[root.len()..]));
        let forms = names.iter().map(|name| format!("{folder}{name}"));
        self.indexes.insert((root.to_owned(), forms.collect()));
    }

    fn into_lock(self) -> Result<ParsedLockFile, String> {
        if self.packages.is_empty() {
            return Err(format!(
                "it names no package to download over HTTP. apt omits those that are installed or in its cache, so run `apt-get clean`, \
                 give the other machine's status with `-o Dir::State::status=FILE`, and {ADVICE}"
            ));
        } else if self.indexes.is_empty() {
            return Err(format!(
                "it names packages, but not the lists that describe them; {ADVICE}"
            ));
        }
        let mut lock =
            ParsedLockFile { warnings: Vec::from_iter(self.warnings), packages: Vec::new() };
        if self.weakly_hashed_count > 0 {
            lock.warn(format!(
                "{} of apt's files can be checked only by MD5 or not at all; make the file again with `-o Acquire::ForceHash=SHA256`",
                self.weakly_hashed_count
            ))?;
        }
        let indexes: Arc<[_]> =
            self.indexes.into_iter().map(|(url, forms)| SharedIndex { url, forms }).collect();
        let roots: BTreeSet<_> = indexes.iter().map(|index| &*index.url).collect();
        for ((_, _, folder), mut package) in self.packages {
            // A flat repository may have its packages beside the folder of its list.
            let mut ancestors = folder.rmatch_indices('/').map(|(slash, _)| &folder[..=slash]);
            let root = ancestors.find(|ancestor| roots.contains(ancestor)).unwrap_or(&folder);
            package.indexes.push(root.to_owned());
            package.folder = encoded_path(&percent_decode(&folder[root.len()..]));
            package.shared_indexes = Arc::clone(&indexes);
            lock.add(package)?;
        }
        Ok(lock)
    }
}

fn scheme_of(uri: &str) -> Option<&str> {
    let (scheme, _) = uri.split_once(':')?;
    let is_scheme = scheme.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'+');
    (is_scheme && (1..=32).contains(&scheme.len())).then_some(scheme)
}

/// An error gives the line's number but not its text, which may contain a password.
fn read(text: &str, machines: &[TargetMachine]) -> Result<ParsedLockFile, String> {
    let mut downloads = Downloads::default();
    for (line_number, line) in (1_usize..).zip(text.lines()) {
        let line = line.trim_start_matches('\u{feff}').trim();
        let result = match Download::parse(line) {
            Some(download) => downloads.add(&download, machines),
            None if line.starts_with("'http") => Err("it is cut off; make the file again".into()),
            None => Ok(()),
        };
        result.map_err(|reason| format!("line {line_number}: {reason}"))?;
    }
    downloads.into_lock()
}
