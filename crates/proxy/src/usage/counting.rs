//! [`UsageCounter`] groups stored keys into the rows of a disk usage report.
use std::collections::HashMap;

use bytes::Bytes;
use straightway_mirrors::Preset;

use super::largest::LargestPrefixes;
use super::survey::{CacheUsage, MAX_ROWS, UsageAmount, UsageKind, UsageLabel, UsageRow};
use crate::key::{BLOB_SEPARATOR, KeyForm, ResponseKey, SCHEMES};
use crate::logged::LoggedResult as _;
use crate::request::mirrored::{DIGEST_HEADER, LENGTH_HEADER, parse_header};
use crate::route::{KeyRoute, KeyRouteResolver, Routes, place_of};
use crate::store::attributes::{DecodedAttributes, decode};

/// Maximum size of each of the two tables that attribute blobs to repositories: one of blobs, and one of references to blobs. Blobs beyond
/// the limit are reported as unattributed. Both tables together take about 16 MiB.
const MAX_BLOBS: usize = 100_000;
/// Maximum total length of the stored labels, in bytes. A label is the prefix that names a row of the usage report. It is stored so that
/// blobs can be attributed to that row.
const MAX_LABEL_BYTES: usize = 1 << 20;
/// The index of the usage group for objects stored directly on the node.
const OWN_OBJECTS_GROUP: usize = 0;
/// The index of the usage group for responses that match no route.
const UNROUTED_GROUP: usize = 1;
/// The index of the first route's usage group. The other routes follow in order.
const FIRST_ROUTE_GROUP: usize = 2;

/// Sums the disk usage of the objects under a key prefix.
#[derive(Debug)]
pub struct UsageCounter<'a> {
    routes: &'a Routes,
    owners: KeyRouteResolver<'a>,
    node_host: &'a str,
    /// The key prefixes to count. They do not overlap.
    prefixes: Vec<String>,
    /// The requested prefix, relative to each route's path. An entry is `Some` only for a mirror that matches the prefix. A mirror can
    /// fetch files from servers other than its origin. The keys of those files do not start with any of `prefixes`, so they are matched
    /// against this field instead.
    mirror_prefixes: Vec<Option<String>>,
    largest_prefixes: LargestPrefixes,
    /// Maps `(group, prefix)` to a label index, for each report row that blobs may be attributed to.
    labels: HashMap<(usize, String), usize>,
    label_bytes: usize,
    blobs: HashMap<u64, (UsageAmount, Option<usize>)>,
    names: Vec<(u64, u64, usize)>,
}

impl<'a> UsageCounter<'a> {
    /// Creates a counter for the objects under `user_prefix`, a user-supplied prefix of a key, path or URL. `node_host` is the host name
    /// that the operator uses for this node.
    pub fn new(routes: &'a Routes, user_prefix: &str, node_host: &'a str) -> Self {
        let mut prefixes = routes.resolve_prefix(user_prefix, node_host);
        prefixes.push(user_prefix.to_owned());
        // An object that a client has `PUT` is keyed by its path without the leading slash.
        prefixes.extend(user_prefix.strip_prefix('/').map(str::to_owned));
        Self {
            routes,
            owners: KeyRouteResolver::new(routes),
            node_host,
            prefixes: remove_nested_prefixes(prefixes),
            mirror_prefixes: routes.relative_to_mirrors(user_prefix, node_host),
            largest_prefixes: LargestPrefixes::new(FIRST_ROUTE_GROUP + routes.iter().count()),
            labels: HashMap::new(),
            label_bytes: 0,
            blobs: HashMap::new(),
            names: Vec::new(),
        }
    }

    /// Returns the non-overlapping key prefixes to scan. The caller must pass each object under them to [`Self::add`].
    pub fn prefixes_to_scan(&self) -> Vec<String> {
        let mut ranges = self.prefixes.clone();
        // Scan all responses, because a mirror's blobs and its files from other servers are not keyed by the path that clients request.
        if self.routes.has_mirror() && ranges.iter().any(|range| is_response(range)) {
            ranges.extend(SCHEMES.map(str::to_owned));
        }
        remove_nested_prefixes(ranges)
    }

    /// Whether [`Self::add`] needs the attributes of the object with this key.
    pub fn needs_attributes(key: &str) -> bool {
        ResponseKey::parse_if_response(key).is_some_and(|key| key.form == KeyForm::Name)
    }

    /// Counts a stored object, unless it lies outside the prefix.
    pub fn add(&mut self, key: &str, bytes: u64, attributes: &[u8]) {
        let matched_len =
            self.prefixes.iter().find(|prefix| key.starts_with(*prefix)).map(String::len);
        if !is_response(key) {
            if let Some(matched_len) = matched_len {
                self.largest_prefixes.add(
                    OWN_OBJECTS_GROUP,
                    up_to_slash(key, matched_len),
                    UsageAmount { bytes, objects: 1 },
                );
            }
            return;
        }
        let parsed_key = ResponseKey::parse(key);
        let url = parsed_key.url;
        let amount = UsageAmount {
            bytes,
            objects: u64::from(parsed_key.variant.is_none() && !parsed_key.is_slice()),
        };
        let Some(owner) = self.owners.of(&parsed_key) else {
            if let Some(matched_len) = matched_len {
                let host_start = key.find("://").map_or(0, |end| end + "://".len());
                self.largest_prefixes.add(
                    UNROUTED_GROUP,
                    row_of(key, url, matched_len, host_start),
                    amount,
                );
            }
            return;
        };
        let group = FIRST_ROUTE_GROUP + owner.place;
        let mirror = owner.route.settings.mirror.as_ref();
        let matched_len = matched_len.or_else(|| self.match_on_other_server(owner, url));
        if let Some(hex) =
            key[url.len()..].strip_prefix(BLOB_SEPARATOR).filter(|_| mirror.is_some())
        {
            let row = matched_len
                .map(|matched_len| &key[..matched_len.max(url.len() + BLOB_SEPARATOR.len())]);
            self.add_blob(blob_id(url, hex), group, row, amount);
            return;
        }
        let Some(matched_len) = matched_len else { return };
        let repository = mirror.and_then(|mirror| mirror.preset.repository(&url[owner.base..]));
        // Start the search for the slash that ends the row's prefix at the last letter of the repository name, because the name itself may
        // contain slashes.
        let start = repository.map_or(owner.base, |name| owner.base + name.len() - "x/".len());
        let package = mirror
            .filter(|_| repository.is_none())
            .and_then(|mirror| package_of(mirror.preset, url, owner));
        // Group by package, unless the requested prefix reaches below the mirror's root. Such a prefix is broken down by path.
        let row = package
            .as_deref()
            .filter(|_| matched_len <= owner.base)
            .unwrap_or_else(|| row_of(key, url, matched_len, start));
        self.largest_prefixes.add(group, row, amount);
        if parsed_key.form == KeyForm::Name {
            self.add_blob_reference(&url[..owner.base], attributes, group, row);
        }
    }

    /// Finishes counting, and returns the usage totals for this cache.
    pub fn finish(self) -> CacheUsage {
        let routes: Vec<_> = self.routes.iter().collect();
        let label = |group: usize, prefix: String| {
            let Some(route) = group.checked_sub(FIRST_ROUTE_GROUP).map(|index| routes[index])
            else {
                let kind =
                    if group == OWN_OBJECTS_GROUP { UsageKind::Own } else { UsageKind::Unrouted };
                return UsageLabel { prefix, route: None, kind, path: None };
            };
            let kind =
                if prefix.contains(BLOB_SEPARATOR) { UsageKind::Digests } else { UsageKind::Route };
            let path = route.client_path(&prefix, self.node_host).filter(|_| !prefix.contains('#'));
            let path = path
                .or_else(|| (!prefix.is_empty() && !is_response(&prefix)).then(|| prefix.clone()));
            UsageLabel { prefix, route: Some(route.name().to_string()), kind, path }
        };
        let mut rows = Vec::new();
        for (number, group) in self.largest_prefixes.into_groups(MAX_ROWS).into_iter().enumerate() {
            let rest = (group.rest != UsageAmount::default()).then(|| (Box::default(), group.rest));
            let row = |(prefix, amount): (Box<str>, _)| UsageRow {
                label: label(number, prefix.into()),
                amount,
            };
            rows.extend(group.prefixes.into_iter().chain(rest).map(row));
        }
        let mut labels: Vec<_> = self.labels.into_iter().collect();
        labels.sort_unstable_by_key(|(_, index)| *index);
        let labels = labels.into_iter().map(|((group, prefix), _)| label(group, prefix)).collect();
        let blobs = self.blobs.into_iter();
        let blobs = blobs.map(|(number, (sum, label))| (number, sum.bytes, sum.objects, label));
        CacheUsage { rows, labels, blobs: blobs.collect(), names: self.names }
    }

    /// Matches the requested prefix against a `url` that a mirror fetched from a server other than its origin. Returns the length of the
    /// matched part of `url`, or `None` if it does not match.
    fn match_on_other_server(&self, owner: KeyRoute<'_>, url: &str) -> Option<usize> {
        let prefix = self.mirror_prefixes[owner.place].as_ref().filter(|_| owner.is_elsewhere)?;
        let server_path = owner.route.path_for_other_server(&url[..owner.base])?;
        match prefix.strip_prefix(&server_path) {
            Some(rest) => url[owner.base..].starts_with(rest).then_some(owner.base + rest.len()),
            None => server_path.starts_with(prefix).then_some(owner.base),
        }
    }

    /// Adds `amount` to the blob with this `id`. The report counts it in `row` if no cached URL refers to the blob.
    fn add_blob(&mut self, id: u64, group: usize, row: Option<&str>, amount: UsageAmount) {
        if let Some((sum, _)) = self.blobs.get_mut(&id) {
            *sum += amount;
            return;
        }
        let label = row.and_then(|row| self.intern_label(group, row));
        if self.blobs.len() < MAX_BLOBS && label.is_some() == row.is_some() {
            self.blobs.insert(id, (amount, label));
        } else if let Some(row) = row {
            self.largest_prefixes.add(group, row, amount);
        }
    }

    fn add_blob_reference(&mut self, root: &str, attributes: &[u8], group: usize, row: &str) {
        let decoded =
            decode(Bytes::copy_from_slice(attributes)).ok_or_log("a name entry cannot be read");
        let Some(DecodedAttributes::Response(head, _)) = decoded.flatten() else {
            return;
        };
        let digest = head.headers().get(DIGEST_HEADER).and_then(|digest| digest.to_str().ok());
        if let Some(hex) = digest.and_then(|digest| digest.strip_prefix(&BLOB_SEPARATOR[1..]))
            && self.names.len() < MAX_BLOBS
            && let Some(label) = self.intern_label(group, row)
        {
            let len = parse_header(head.headers(), &LENGTH_HEADER).unwrap_or(0);
            self.names.push((blob_id(root, hex), len, label));
        }
    }

    /// Returns the label index for `(group, prefix)`, and adds the label if it is new. Returns `None` if that would exceed
    /// `MAX_LABEL_BYTES`.
    fn intern_label(&mut self, group: usize, prefix: &str) -> Option<usize> {
        let label = (group, prefix.to_owned());
        let next_index = self.labels.len();
        if let Some(index) = self.labels.get(&label) {
            return Some(*index);
        }
        self.label_bytes += prefix.len();
        (self.label_bytes <= MAX_LABEL_BYTES)
            .then(|| *self.labels.entry(label).or_insert(next_index))
    }
}

/// Returns the package that `url` belongs to, such as `pypi:PROJECT`. Returns `None` if there is no such package, or if the mirror stores
/// digest-addressed blobs.
fn package_of(preset: &dyn Preset, url: &str, owner: KeyRoute<'_>) -> Option<String> {
    let subject = preset
        .subject(&place_of(url, owner.base, owner.is_elsewhere))
        .filter(|_| !preset.family().shares_blobs())?;
    Some(format!("{}:{}", preset.about().name, subject.repository))
}

fn is_response(key: &str) -> bool {
    SCHEMES.iter().any(|scheme| key.starts_with(scheme))
}

fn remove_nested_prefixes(mut prefixes: Vec<String>) -> Vec<String> {
    prefixes.sort();
    prefixes.dedup_by(|later, earlier| later.starts_with(earlier.as_str()));
    prefixes
}

/// Returns `text` up to and including the first slash at or after `start`, or all of `text` if there is no such slash.
fn up_to_slash(text: &str, start: usize) -> &str {
    let slash = text.as_bytes()[start..].iter().position(|byte| *byte == b'/');
    slash.map_or(text, |slash| &text[..=start + slash])
}

/// Returns the URL prefix under which the usage report counts a response. The URL is cut after the first slash beyond
/// `max(matched_len, start)`, where `matched_len` is the length of the prefix that the user asked for. The query may hold secrets, so it
/// appears only as far as the user typed it.
fn row_of<'k>(key: &'k str, url: &'k str, matched_len: usize, start: usize) -> &'k str {
    let path = url.split('?').next().unwrap_or(url);
    let start = start + usize::from(path.as_bytes().get(start) == Some(&b'/'));
    if matched_len >= path.len() {
        return &key[..matched_len];
    }
    up_to_slash(path, matched_len.max(start).min(path.len()))
}

/// Derives a blob's ID from its key prefix `root` and its hex digest. The ID is the same on all members, and has only 48 bits to keep their
/// JSON responses short.
fn blob_id(root: &str, hex: &str) -> u64 {
    let digest_prefix =
        hex.get(..12).and_then(|digest_prefix| u64::from_str_radix(digest_prefix, 16).ok());
    digest_prefix.unwrap_or(0)
        ^ crc_fast::checksum(crc_fast::CrcAlgorithm::Crc32Iscsi, root.as_bytes())
}
