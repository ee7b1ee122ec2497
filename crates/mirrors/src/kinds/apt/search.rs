//! Finds the headers of the stored suites, and the rows of packages in the stored lists.
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, BufRead, BufReader, Read};

use super::paths::{LIST, LIST_FORMS, RELEASE, list_folder, resolve, roots_of, suite_folder};
use super::preset::parse_release_line;
use super::release::Header;
use super::row::{MAX_ROW_BYTES, listed_row};
use crate::path::{file_name, percent_decode};
use crate::preset::OpenStored;
use crate::record::{ArtifactRecord, IndexRow, encoded_path};

/// Ubuntu's `InRelease` has 270 KB.
const MAX_RELEASE_BYTES: u64 = 16 << 20;
/// Maximum length of a decompressed list. Ubuntu's largest has 75 MB.
const MAX_LIST_BYTES: u64 = 1 << 30;
/// Room for the dictionary of `xz -9`.
const MAX_XZ_MEMORY_KIB: u32 = 80 << 10;
/// Maximum number of earlier copies of lists that one search reads.
const MAX_EARLIER_LISTS: usize = 16;

/// The result of a search. Its paths are not percent-encoded.
#[derive(Default)]
pub(super) struct Findings {
    /// By the folder of their suite.
    headers: BTreeMap<String, Header>,
    /// By the path of the package, and then by the folder of the list.
    rows: BTreeMap<String, BTreeMap<String, String>>,
}

impl Findings {
    /// See [`PlainFiles::find_rows`](crate::PlainFiles::find_rows).
    pub(super) fn search(
        paths: &BTreeSet<String>,
        stored: &BTreeSet<String>,
        open: &mut OpenStored<'_>,
    ) -> Self {
        let mut findings = Self::default();
        let current_hashes = findings.read_headers(stored, open);
        let mut wanted: BTreeSet<_> =
            paths.iter().map(|path| percent_decode(path).into_owned()).collect();
        let mut earlier_lists = Vec::new();
        for (folder, mut copies) in needed_lists(&wanted, stored) {
            copies.sort_by_key(|path| {
                let form = LIST_FORMS.iter().position(|form| *form == file_name(path));
                (!current_hashes.contains(file_name(path)), form.unwrap_or(LIST_FORMS.len()))
            });
            let mut copies = copies.into_iter();
            if copies.any(|path| findings.read_list(&folder, open(path), &wanted).is_ok()) {
                earlier_lists.extend(copies.map(|path| (folder.clone(), path)));
            }
        }
        // The archive may have replaced a package since the lock was made, and its client may have left the list of that time.
        for (folder, path) in earlier_lists.into_iter().take(MAX_EARLIER_LISTS) {
            wanted.retain(|path| !findings.rows.contains_key(path));
            if !wanted.is_empty() {
                // The rows before a damaged part are usable, and the command warns of each file that has none.
                findings.read_list(&folder, open(path), &wanted).ok();
            }
        }
        findings
    }

    /// Takes the newest header of each suite. Returns the hashes of the lists that those name.
    fn read_headers(
        &mut self,
        stored: &BTreeSet<String>,
        open: &mut OpenStored<'_>,
    ) -> BTreeSet<String> {
        let mut list_hashes = BTreeMap::new();
        for path in stored {
            let Some(folder) = suite_folder(path).map(percent_decode) else { continue };
            let mut bytes = Vec::new();
            if open(path)
                .is_none_or(|file| file.take(MAX_RELEASE_BYTES).read_to_end(&mut bytes).is_err())
            {
                continue;
            }
            let Some(header) = Header::parse(&String::from_utf8_lossy(&bytes)) else { continue };
            if self.headers.get(&*folder).is_none_or(|other| other.date() < header.date()) {
                let members = bytes.split(|byte| *byte == b'\n').filter_map(parse_release_line);
                let lists = members.filter(|(_, name)| LIST_FORMS.contains(&file_name(name)));
                let hashes: Vec<_> = lists.map(|(digest, _)| digest.hex()).collect();
                list_hashes.insert(folder.clone(), hashes);
                self.headers.insert(folder.into_owned(), header);
            }
        }
        list_hashes.into_values().flatten().collect()
    }

    fn read_list(
        &mut self,
        folder: &str,
        file: Option<Box<dyn Read>>,
        wanted: &BTreeSet<String>,
    ) -> io::Result<()> {
        let list = decompress(file.ok_or(io::ErrorKind::NotFound)?)?;
        for_each_row(BufReader::new(list.take(MAX_LIST_BYTES)), |filename, row| {
            for path in resolve(folder, filename).filter(|path| wanted.contains(path)) {
                let row = String::from_utf8_lossy(row).into_owned();
                self.rows.entry(path).or_default().insert(folder.to_owned(), row);
            }
        })
    }

    /// Each record gets all headers, so that a suite stays as long as any package does.
    pub(super) fn add_to(&self, record: &mut ArtifactRecord) {
        for (folder, header) in &self.headers {
            record.headers.insert(encoded_path(folder) + RELEASE, header.to_string());
        }
        let record_folder = percent_decode(record.index.as_deref().unwrap_or_default());
        for file in &mut record.files {
            let path = format!("{record_folder}{}", file.name);
            for (folder, row) in self.rows.get(&path).into_iter().flatten() {
                if listed_row(row, folder, &path, file).is_some() {
                    file.set_row(IndexRow {
                        index: encoded_path(folder) + LIST,
                        text: row.clone(),
                    });
                }
            }
        }
    }
}

/// Groups the stored copies of lists by their folder, and leaves out the lists of other archives. Any architecture may list a package
/// that is for all of them.
fn needed_lists<'a>(
    wanted: &BTreeSet<String>,
    stored: &'a BTreeSet<String>,
) -> BTreeMap<String, Vec<&'a str>> {
    let mut lists = BTreeMap::<_, Vec<_>>::new();
    for path in stored {
        if let Some(folder) = list_folder(path) {
            lists.entry(percent_decode(folder).into_owned()).or_default().push(path.as_str());
        }
    }
    lists.retain(|folder, _| {
        let roots = roots_of(folder);
        wanted.iter().any(|path| roots.iter().any(|root| path.starts_with(root)))
    });
    lists
}

/// Tells the compression by the first bytes, because a path below `by-hash` has no ending.
fn decompress(mut file: Box<dyn Read>) -> io::Result<Box<dyn Read>> {
    let mut magic = Vec::new();
    file.by_ref().take(4).read_to_end(&mut magic)?;
    let file = BufReader::new(io::Cursor::new(magic.clone()).chain(file));
    Ok(match magic[..] {
        [0xfd, b'7', b'z', b'X'] => {
            Box::new(lzma_rust2::XzReader::new_mem_limit(file, true, MAX_XZ_MEMORY_KIB))
        }
        [0x1f, 0x8b, ..] => Box::new(flate2::bufread::MultiGzDecoder::new(file)),
        [0x28, 0xb5, 0x2f, 0xfd] => Box::new(zstd::Decoder::with_buffer(file)?),
        [b'B', b'Z', b'h', _] => Box::new(bzip2::bufread::MultiBzDecoder::new(file)),
        _ => Box::new(file),
    })
}

/// Calls `visit` with the `Filename` and the text of each row, whose lines end with LF.
fn for_each_row(mut list: impl BufRead, mut visit: impl FnMut(&str, &[u8])) -> io::Result<()> {
    const FIELD: &[u8] = b"Filename:";
    let mut row = Vec::new();
    let mut line = Vec::new();
    let mut filename = String::new();
    loop {
        line.clear();
        let len = list.by_ref().take(MAX_ROW_BYTES as u64).read_until(b'\n', &mut line)?;
        if len == MAX_ROW_BYTES && !line.ends_with(b"\n") {
            list.skip_until(b'\n')?;
        }
        while line.pop_if(|byte| matches!(byte, b'\n' | b'\r')).is_some() {}
        if line.is_empty() {
            if !filename.is_empty() && row.len() <= MAX_ROW_BYTES {
                visit(&filename, &row);
            }
            if len == 0 {
                return Ok(());
            }
            row.clear();
            filename.clear();
        } else if row.len() <= MAX_ROW_BYTES {
            if let Some((name, value)) = line.split_at_checked(FIELD.len())
                && name.eq_ignore_ascii_case(FIELD)
            {
                filename = String::from_utf8_lossy(value.trim_ascii()).into_owned();
            }
            row.extend_from_slice(&line);
            row.push(b'\n');
        }
    }
}
