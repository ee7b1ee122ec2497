//! Opens a bundle in a file or a pipe, whose entries may be in any order.
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Cursor, Read, Seek as _, SeekFrom, Write as _};
use std::path::Path;

use straightway_mirrors::bundle::{
    BundleContents, BundleError, BundleReader, EntryName, EntryReader, EntryStep, ImportMode,
    MAX_DOCUMENT_BYTES, check_document_len, check_marker, first_block,
};
use straightway_mirrors::package::{SIGNATURE_BYTES, is_tar};

use super::source::{BundleSource, SourceError, check_blobs, read_error_for, read_up_to};

/// The offset and the length of each file in an archive.
type EntryLocations = BTreeMap<EntryName, (u64, u64)>;

/// Opens the bundle at `path`. `-` is standard input.
pub(super) fn open(path: &Path) -> Result<BundleSource, SourceError> {
    if path.as_os_str() == "-" {
        return open_pipe(path, Box::new(io::stdin()));
    }
    let file = File::open(path).map_err(read_error_for(path))?;
    if !file.metadata().map_err(read_error_for(path))?.is_file() {
        return open_pipe(path, Box::new(file));
    }
    let read = |len| read_up_to(&mut &file, len).map_err(read_error_for(path));
    let skip = |len: u64| (&file).seek_relative(len.cast_signed()).map_err(read_error_for(path));
    let claims_tar = is_tar(&read(SIGNATURE_BYTES)?);
    (&file).rewind().map_err(read_error_for(path))?;
    // The oldest tar format has no signature, so only a failure shows that this is something else.
    let locations = scan(read, skip).map_err(|error| match error {
        SourceError::Bundle(BundleError::Archive(_)) if !claims_tar => {
            SourceError::UnknownFile(path.to_owned())
        }
        other => other,
    })?;
    open_scanned_file(path, file, &locations)
}

/// Reads the manifests of the bundle at `path`. `export` writes the manifests first, so only the beginning of an exported bundle is read.
pub(super) fn read_contents(path: &Path) -> Result<BundleContents, SourceError> {
    if path.is_file() {
        let mut file = File::open(path).map_err(read_error_for(path))?;
        let header_block = read_up_to(&mut file, 512).map_err(read_error_for(path))?;
        if header_block == first_block() {
            return read_head(path, Cursor::new(header_block).chain(file));
        }
    }
    match open(path)? {
        BundleSource::Stream(_, input) => read_head(path, input),
        BundleSource::Archive(_, contents, ..) | BundleSource::Folder(contents, ..) => Ok(contents),
    }
}

fn read_head(path: &Path, mut input: impl Read) -> Result<BundleContents, SourceError> {
    let mut reader = BundleReader::new(ImportMode::Artifacts);
    loop {
        reader
            .feed(read_up_to(&mut input, reader.wanted() as u64).map_err(read_error_for(path))?)?;
        if let Some(contents) = reader.take_contents() {
            return Ok(contents);
        }
    }
}

/// Opens a bundle that is read from a pipe. A bundle written by `export` is streamed. Any other archive may have its index at the end, so
/// it is first copied to a temporary file.
fn open_pipe(path: &Path, mut pipe: Box<dyn Read + Send>) -> Result<BundleSource, SourceError> {
    let header_block = read_up_to(&mut pipe, 512).map_err(read_error_for(path))?;
    let is_export = header_block == first_block();
    let pipe = Cursor::new(header_block).chain(pipe);
    if is_export {
        return Ok(BundleSource::Stream(path.to_owned(), Box::new(pipe)));
    }
    let spool = tempfile::tempfile().map_err(SourceError::Spool)?;
    let pipe = std::cell::RefCell::new(pipe);
    let read = |len| {
        let bytes = read_up_to(&mut *pipe.borrow_mut(), len).map_err(read_error_for(path))?;
        (&spool).write_all(&bytes).map(|()| bytes).map_err(SourceError::Spool)
    };
    let skip = |len| {
        let copied = io::copy(&mut (&mut *pipe.borrow_mut()).take(len), &mut &spool);
        copied.map(drop).map_err(SourceError::Spool)
    };
    let locations = scan(read, skip)?;
    open_scanned_file(path, spool, &locations)
}

fn scan(
    read: impl Fn(u64) -> Result<Vec<u8>, SourceError>,
    skip: impl Fn(u64) -> Result<(), SourceError>,
) -> Result<EntryLocations, SourceError> {
    let mut entry_reader = EntryReader::default();
    let mut locations = EntryLocations::new();
    let mut offset = 0;
    let mut is_docker_archive = false;
    loop {
        let read_len = entry_reader.wanted() as u64;
        offset += read_len;
        let (name, len) = match entry_reader.feed(&read(read_len)?)? {
            EntryStep::More => continue,
            EntryStep::File(name, len) => (name, len),
            EntryStep::End if is_docker_archive && !locations.contains_key(&EntryName::Marker) => {
                return Err(BundleError::DockerArchive.into());
            }
            EntryStep::End => return Ok(locations),
        };
        is_docker_archive |= matches!(&name, EntryName::Other(path) if path.trim_start_matches("./") == "manifest.json");
        if matches!(name, EntryName::Marker | EntryName::Index) {
            check_document_len(len)?;
        }
        if !matches!(name, EntryName::Other(_))
            && locations.insert(name.clone(), (offset, len)).is_some()
        {
            return Err(BundleError::entry(&name.to_string(), "is there twice").into());
        }
        skip(len)?;
        offset += len;
    }
}

fn open_scanned_file(
    path: &Path,
    file: File,
    locations: &EntryLocations,
) -> Result<BundleSource, SourceError> {
    let read = |name: &EntryName| {
        let read = |&(offset, len): &(u64, u64)| {
            (&file).seek(SeekFrom::Start(offset))?;
            read_up_to(&mut &file, len.min(MAX_DOCUMENT_BYTES + 1))
        };
        locations.get(name).map(read).transpose().map_err(read_error_for(path))
    };
    let read_required = |name: EntryName| {
        read(&name)?.ok_or_else(|| SourceError::from(BundleError::Missing(name.to_string())))
    };
    check_marker(&read_required(EntryName::Marker)?)?;
    let index = read_required(EntryName::Index)?;
    let contents = BundleContents::read(index, ImportMode::Artifacts, |blob| {
        read(&EntryName::Blob(blob.hex.clone()))
    })?;
    let locate_blob = |hex: &str| locations.get(&EntryName::Blob(hex.to_owned()));
    check_blobs(&contents, |hex| Some(locate_blob(hex)?.1))?;
    let offsets = contents
        .blobs
        .iter()
        .filter_map(|blob| Some((blob.hex.clone(), locate_blob(&blob.hex)?.0)))
        .collect();
    Ok(BundleSource::Archive(path.to_owned(), contents, file, offsets))
}
