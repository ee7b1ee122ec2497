//! Reads the `multipart/form-data` body (RFC 7578) with which uv, twine and Poetry upload a file.
//!
//! The body may be passed on to an index afterwards, so any syntax in which another parser could find another name is refused.
use std::collections::BTreeSet;
use std::io::{BufRead, Write};

use memchr::memmem;

use crate::digest::{Algorithm, Digest};
use crate::kinds::pypi::names::{normalize_name, parse_archive_name};
use crate::preset::uploads::error::PackageError;
use crate::preset::uploads::reader::UploadRequest;
use crate::preset::uploads::upload::Upload;
use crate::record::RecordKind;

/// Each classifier and each dependency is a part.
const MAX_PARTS: usize = 10_000;
/// Maximum length of a part's headers, and of a field whose value is used.
const MAX_TEXT_BYTES: usize = 4 << 10;
const READ_BYTES: usize = 64 << 10;
const MALFORMED: PackageError = PackageError::Request("its form is malformed or cut off");

pub(super) fn read(request: UploadRequest<'_>) -> Result<Upload, PackageError> {
    let UploadRequest { content_type, body, output, accepts_name, .. } = request;
    let mut form = Form::open(content_type, body, output)?;
    let mut upload = Upload::new(RecordKind::PyPi);
    let mut used_fields = BTreeSet::new();
    while let Some((field, file_name)) = form.next_part()? {
        let mut add_name = |name: Option<String>| {
            let name =
                name.ok_or(PackageError::Request("a name in it is not that of a project"))?;
            if !accepts_name(&name) {
                return Err(PackageError::Request("a name in it is refused"));
            }
            upload.names.insert(name);
            Ok(())
        };
        if let Some(file_name) = &file_name {
            let archive_name = file_name.strip_suffix(".asc").unwrap_or(file_name);
            add_name(parse_archive_name(archive_name).map(|(project, _)| project))?;
        }
        match field.as_str() {
            "name" => add_name(normalize_name(&form.text()?))?,
            "version" => upload.version = Some(form.text()?),
            "sha256_digest" => upload.digests.extend(form.digest(Algorithm::Sha256)?),
            "blake2_256_digest" => upload.digests.extend(form.digest(Algorithm::Blake2b256)?),
            "md5_digest" => {
                upload.md5 = Some(form.text()?.to_ascii_lowercase()).filter(|hex| !hex.is_empty());
            }
            "content" => {
                upload.file_name = file_name.unwrap_or_default();
                upload.archive = form.offset..form.skip()?;
            }
            _ => {
                form.skip()?;
                continue;
            }
        }
        if !used_fields.insert(field) {
            return Err(PackageError::Request("its form has a field twice"));
        }
    }
    if upload.file_name.is_empty() {
        return Err(PackageError::Request("its form has no file in the field content"));
    }
    Ok(upload)
}

struct Form<'a> {
    body: &'a mut dyn BufRead,
    /// Gets all bytes that are read.
    copy: &'a mut dyn Write,
    /// The bytes that are read but not consumed.
    buffer: Vec<u8>,
    /// The number of consumed bytes.
    offset: u64,
    delimiter: Vec<u8>,
    part_count: usize,
}

impl<'a> Form<'a> {
    /// Reads through the first boundary.
    fn open(
        content_type: &str,
        body: &'a mut dyn BufRead,
        copy: &'a mut dyn Write,
    ) -> Result<Self, PackageError> {
        let Some([("boundary", boundary)]) = parameters(content_type, "multipart/form-data")
            .map(|all| all.into_iter().filter(|(name, _)| *name != "charset").collect::<Vec<_>>())
            .and_then(|rest| <[_; 1]>::try_from(rest).ok())
        else {
            return Err(PackageError::Request("it is no multipart/form-data with a boundary"));
        };
        let delimiter = format!("\r\n--{boundary}").into_bytes();
        let mut form = Self { body, copy, buffer: Vec::new(), offset: 0, delimiter, part_count: 0 };
        let preamble = form.text_before(format!("--{boundary}").as_bytes())?;
        if preamble.trim().is_empty() { Ok(form) } else { Err(MALFORMED) }
    }

    /// Reads the headers after a boundary, and returns the field's name and its file name. `None` at the end of the body.
    fn next_part(&mut self) -> Result<Option<(String, Option<String>)>, PackageError> {
        while self.buffer.len() < 2 && self.fill()? {}
        if self.buffer.starts_with(b"--") {
            while self.buffer.len() <= MAX_TEXT_BYTES && self.fill()? {}
            let is_end = self.buffer.len() <= MAX_TEXT_BYTES && self.buffer.trim_ascii() == b"--";
            return if is_end { Ok(None) } else { Err(MALFORMED) };
        }
        self.part_count += 1;
        if self.part_count > MAX_PARTS {
            return Err(PackageError::Request("its form has too many fields"));
        }
        parse_headers(&self.text_before(b"\r\n\r\n")?).map(Some).ok_or(MALFORMED)
    }

    fn text(&mut self) -> Result<String, PackageError> {
        Ok(self.text_before(&self.delimiter.clone())?.trim().to_owned())
    }

    fn digest(&mut self, algorithm: Algorithm) -> Result<Option<Digest>, PackageError> {
        let hex = Some(self.text()?).filter(|hex| !hex.is_empty());
        let error = PackageError::Request("a digest in it is not valid");
        hex.map(|hex| Digest::from_hex(algorithm, &hex).ok_or(error)).transpose()
    }

    /// Skips the value of a part, and returns the offset of its end.
    fn skip(&mut self) -> Result<u64, PackageError> {
        loop {
            if let Some(len) = memmem::find(&self.buffer, &self.delimiter) {
                self.consume(len + self.delimiter.len());
                return Ok(self.offset - self.delimiter.len() as u64);
            }
            self.consume(self.buffer.len().saturating_sub(self.delimiter.len()));
            if !self.fill()? {
                return Err(MALFORMED);
            }
        }
    }

    /// Consumes a short text and `end`.
    fn text_before(&mut self, end: &[u8]) -> Result<String, PackageError> {
        while memmem::find(&self.buffer, end).is_none()
            && self.buffer.len() < MAX_TEXT_BYTES + end.len()
            && self.fill()?
        {}
        let len = memmem::find(&self.buffer, end).filter(|len| *len <= MAX_TEXT_BYTES);
        let text = len.and_then(|len| str::from_utf8(&self.buffer[..len]).ok()).ok_or(MALFORMED)?;
        let text = text.to_owned();
        self.consume(text.len() + end.len());
        Ok(text)
    }

    /// Returns whether the body has further bytes.
    fn fill(&mut self) -> Result<bool, PackageError> {
        let available = self.body.fill_buf()?;
        let len = available.len().min(READ_BYTES);
        self.copy.write_all(&available[..len])?;
        self.buffer.extend_from_slice(&available[..len]);
        self.body.consume(len);
        Ok(len > 0)
    }

    fn consume(&mut self, len: usize) {
        self.buffer.drain(..len);
        self.offset += len as u64;
    }
}

fn parse_headers(text: &str) -> Option<(String, Option<String>)> {
    let mut disposition = None;
    for line in text.strip_prefix("\r\n")?.split("\r\n") {
        let (name, value) = line.split_once(':').filter(|_| !line.contains(['\r', '\n']))?;
        match name.to_ascii_lowercase().as_str() {
            "content-disposition" if disposition.is_none() => disposition = Some(value),
            "content-type" | "content-length" => {}
            "content-transfer-encoding" if matches!(value.trim(), "binary" | "8bit") => {}
            _ => return None,
        }
    }
    match parameters(disposition?, "form-data")?[..] {
        [("name", field)] => Some((field.to_owned(), None)),
        [("name", field), ("filename", file)] | [("filename", file), ("name", field)] => {
            Some((field.to_owned(), Some(file.to_owned())))
        }
        _ => None,
    }
}

/// Returns the parameters of a header whose value begins with `kind`. No client needs escapes or empty values in them.
fn parameters<'a>(header: &'a str, kind: &str) -> Option<Vec<(&'a str, &'a str)>> {
    let mut items = header.split(';').map(str::trim).filter(|item| !item.is_empty());
    items.next().filter(|first| first.eq_ignore_ascii_case(kind))?;
    let parse = |item: &'a str| {
        let (name, value) = item.split_once('=')?;
        let value = value.strip_prefix('"').map_or(Some(value), |rest| rest.strip_suffix('"'))?;
        (!value.is_empty() && !value.contains(['"', '\\'])).then_some((name, value))
    };
    items.map(parse).collect()
}
