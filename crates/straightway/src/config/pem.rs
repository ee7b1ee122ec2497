//! Reads certificates and private keys in DER or PEM, tolerating any line endings and byte order marks.
//!
//! This module splits PEM blocks itself, because the PEM library reports no line numbers, and skips a block that starts on the line where
//! the previous block ends.
use std::borrow::Cow;
use std::io::{self, ErrorKind};
use std::path::Path;

use rustls_pki_types::pem::{Error, PemObject};
use rustls_pki_types::{CertificateDer, PrivateKeyDer};

use super::encoding;
use super::units::trim_space_and_bom;

const CERTIFICATE_LABEL: &str = "CERTIFICATE";
const PRIVATE_KEY_LABELS: [&str; 3] = ["PRIVATE KEY", "RSA PRIVATE KEY", "EC PRIVATE KEY"];

/// Reads all certificates in a PEM file, or the single certificate in a DER file. Fails if the file has no certificate.
pub(crate) fn read_certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, Error> {
    parse_certificates(&std::fs::read(path).map_err(Error::Io)?)
}

/// Reads a server's certificate chain from a PEM file.
pub(crate) fn read_chain(path: &Path) -> Result<Vec<CertificateDer<'static>>, Error> {
    let bytes = std::fs::read(path).map_err(Error::Io)?;
    if is_der(&bytes) {
        return Err(error_at_line(
            1,
            "this is DER, which has no room for the other certificates that clients need; write PEM (openssl x509 -inform der -in FILE \
             -out NEW) and append them",
        ));
    }
    parse_certificates(&bytes)
}

/// Reads the first private key of a file.
pub(crate) fn read_private_key(path: &Path) -> Result<PrivateKeyDer<'static>, Error> {
    parse_private_key(&std::fs::read(path).map_err(Error::Io)?)
}

fn parse_certificates(bytes: &[u8]) -> Result<Vec<CertificateDer<'static>>, Error> {
    if is_der(bytes) {
        return Ok(vec![CertificateDer::from(bytes.to_vec())]);
    }
    let text = decode_text(bytes)?;
    let mut certificates = Vec::new();
    let mut other_block = None;
    for block in split_blocks(&text) {
        let block = block?;
        if block.label == CERTIFICATE_LABEL {
            certificates.push(block.decode()?);
        } else {
            other_block.get_or_insert(block);
        }
    }
    if certificates.is_empty() {
        Err(missing_item_error("certificate", other_block.as_ref()))
    } else {
        Ok(certificates)
    }
}

fn parse_private_key(bytes: &[u8]) -> Result<PrivateKeyDer<'static>, Error> {
    if is_der(bytes) {
        return PrivateKeyDer::try_from(bytes.to_vec()).map_err(|_| {
            error_at_line(1, "this is neither PEM nor a private key in DER without a password")
        });
    }
    let text = decode_text(bytes)?;
    let mut other_block = None;
    for block in split_blocks(&text) {
        let block = block?;
        if PRIVATE_KEY_LABELS.contains(&block.label) {
            return block.decode();
        }
        // Remember an unexpected block for the error message. `EC PARAMETERS` does not count, because it often precedes an EC key.
        if block.label != "EC PARAMETERS" {
            other_block.get_or_insert(block);
        }
    }
    Err(missing_item_error("private key", other_block.as_ref()))
}

/// Whether the bytes look like DER, which begins with a sequence and its length.
fn is_der(bytes: &[u8]) -> bool {
    match bytes {
        [0x30, 0x81..=0x84, ..] => true,
        [0x30, len, rest @ ..] => usize::from(*len) == rest.len(),
        _ => false,
    }
}

fn decode_text(bytes: &[u8]) -> Result<Cow<'_, str>, Error> {
    match encoding::text(bytes) {
        Ok(text) => Ok(text),
        // Decode lossily if the file contains a PEM block. The blocks are ASCII, but the comments around them may be in any encoding.
        Err(_) if bytes.windows(11).any(|window| window == b"-----BEGIN ") => {
            Ok(String::from_utf8_lossy(bytes))
        }
        Err(error) => Err(error_at_line(error.line, "this is not PEM, which is text")),
    }
}

fn error_at_line(line: usize, message: &str) -> Error {
    Error::Io(io::Error::new(ErrorKind::InvalidData, format!("line {line}: {message}")))
}

/// Builds the error for a PEM file that lacks the `expected` item. `other_block` is another PEM block that was found, if any.
fn missing_item_error(expected: &str, other_block: Option<&Block<'_>>) -> Error {
    match other_block {
        Some(block) if block.label == "ENCRYPTED PRIVATE KEY" => {
            encrypted_key_error(block.begin_line)
        }
        Some(block) => error_at_line(
            block.begin_line,
            &format!("a block of the kind {} begins here, not a {expected}", block.label),
        ),
        None => Error::NoItemsFound,
    }
}

fn encrypted_key_error(line: usize) -> Error {
    error_at_line(
        line,
        "the private key is encrypted; write it without its password: openssl pkey -in FILE -out NEW",
    )
}

/// A block of a PEM file.
#[derive(Debug)]
struct Block<'a> {
    /// The line number of the block's `BEGIN` marker, starting at 1.
    begin_line: usize,
    label: &'a str,
    lines: Vec<(usize, &'a str)>,
}

impl Block<'_> {
    fn decode<T: PemObject>(&self) -> Result<T, Error> {
        if let Some((line, _)) = self.lines.iter().find(|(_, text)| text.contains("ENCRYPTED")) {
            return Err(encrypted_key_error(*line));
        }
        let is_base64 = |c: char| c.is_ascii_alphanumeric() || "+/= \t".contains(c);
        if let Some((line, _)) = self.lines.iter().find(|(_, text)| !text.chars().all(is_base64)) {
            return Err(error_at_line(*line, "this is not base64; copy the file again"));
        }
        let label = self.label;
        let mut text = format!("-----BEGIN {label}-----\n");
        for (_, line) in &self.lines {
            text.extend([line, "\n"]);
        }
        text.extend(["-----END ", label, "-----\n"]);
        T::from_pem_slice(text.as_bytes()).map_err(|_| {
            error_at_line(
                self.begin_line,
                &format!("the {label} that begins here is cut or damaged; copy it again"),
            )
        })
    }
}

/// Splits `text` into PEM blocks, in order. A malformed block yields an error.
fn split_blocks(text: &str) -> Vec<Result<Block<'_>, Error>> {
    let mut blocks = Vec::new();
    let mut open_block: Option<Block<'_>> = None;
    let truncated_error = |block: &Block<'_>| {
        Err(error_at_line(
            block.begin_line,
            &format!("the {} that begins here has no END line", block.label),
        ))
    };
    for (line, text) in lines(text) {
        if let Some(label) = text.strip_prefix("-----BEGIN ") {
            blocks.extend(open_block.take().map(|block| truncated_error(&block)));
            match label.strip_suffix("-----") {
                Some(label) => {
                    open_block = Some(Block { begin_line: line, label, lines: Vec::new() });
                }
                None => {
                    blocks.push(Err(error_at_line(line, "this line must end with five hyphens")));
                }
            }
            continue;
        }
        let Some(block) = &mut open_block else { continue };
        match text.strip_prefix("-----END ") {
            None => block.lines.extend((!text.is_empty()).then_some((line, text))),
            Some(end)
                if end.strip_prefix(block.label).is_some_and(|end| end.starts_with("-----")) =>
            {
                blocks.extend(open_block.take().map(Ok));
            }
            Some(_) => {
                let message =
                    format!("this does not end the {} of line {}", block.label, block.begin_line);
                blocks.push(Err(error_at_line(line, &message)));
                open_block = None;
            }
        }
    }
    blocks.extend(open_block.map(|block| truncated_error(&block)));
    blocks
}

/// Iterates over the numbered lines of `text`. Separates an `END` and a `BEGIN` marker on the same line, which `cat` produces if the first
/// file lacks a final newline.
fn lines(text: &str) -> impl Iterator<Item = (usize, &str)> {
    text.split('\n').enumerate().flat_map(|(index, line)| {
        line.split('\r')
            .flat_map(|line| {
                let (first, second) =
                    line.find("----------BEGIN ").map_or((line, ""), |end| line.split_at(end + 5));
                [first, second]
            })
            .map(move |line| (index + 1, trim_space_and_bom(line)))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const CHAIN: &str = include_str!("../../tests/fixtures/tls-cert.pem");
    const KEY: &str = include_str!("../../tests/fixtures/tls-key.pem");

    fn one() -> CertificateDer<'static> {
        CertificateDer::from_pem_slice(CHAIN.as_bytes()).expect("a certificate")
    }

    #[test]
    fn files_are_read_as_editors_and_cat_leave_them() {
        let windows: Vec<u8> =
            format!("\u{feff}{CHAIN}").encode_utf16().flat_map(u16::to_le_bytes).collect();
        let indented = CHAIN.replace('\n', "\n   ");
        for (what, bytes, count) in [
            ("as it is", CHAIN.as_bytes().to_vec(), 1),
            ("CRLF and a mark", format!("\u{feff}{}", CHAIN.replace('\n', "\r\n")).into(), 1),
            ("UTF-16", windows, 1),
            ("indented", indented.into(), 1),
            ("no last newline", CHAIN.trim_end().into(), 1),
            ("joined by cat", format!("{}{CHAIN}", CHAIN.trim_end()).into(), 2),
            ("joined with a mark between", format!("{CHAIN}\u{feff}{CHAIN}").into(), 2),
            ("with its key", format!("{KEY}{CHAIN}").into(), 1),
            ("notes in Latin-1", [b"gr\xfc\xdfe\n", CHAIN.as_bytes()].concat(), 1),
            ("DER", one().to_vec(), 1),
        ] {
            let read = parse_certificates(&bytes).unwrap_or_else(|error| panic!("{what}: {error}"));
            assert_eq!(read, vec![one(); count], "{what}");
        }
        let key = parse_private_key(KEY.as_bytes()).expect("a key");
        let joined = format!("\u{feff}{}{}", CHAIN.trim_end(), KEY.replace('\n', "\r\n"));
        for bytes in [joined.as_bytes(), key.secret_der()] {
            assert_eq!(parse_private_key(bytes).expect("a key"), key);
        }
    }

    #[test]
    fn a_fault_is_reported_with_its_line() {
        let damaged = CHAIN.lines().enumerate().map(|(at, line)| if at == 2 { "…" } else { line });
        let damaged = damaged.collect::<Vec<_>>().join("\n");
        let uncut = CHAIN.replace("-----END CERTIFICATE-----", "");
        let traditional = KEY.replacen('\n', "\nProc-Type: 4,ENCRYPTED\n\n", 1);
        let encrypted = KEY.replace("PRIVATE", "ENCRYPTED PRIVATE");
        for (text, words) in [
            (&*damaged, "line 3: this is not base64"),
            (&uncut, "line 1: the CERTIFICATE that begins here has no END"),
            (&format!("\n{KEY}"), "line 2: a block of the kind PRIVATE KEY begins here"),
            (
                &CHAIN.replace("END CERT", "END OTHER CERT"),
                "does not end the CERTIFICATE of line 1",
            ),
            (&CHAIN.replacen("CERTIFICATE-----", "CERTIFICATE--", 1), "line 1: this line must end"),
            (&CHAIN.replacen("-----BEGIN", "--BEGIN", 1), "no items"),
        ] {
            let error = parse_certificates(text.as_bytes()).expect_err(words).to_string();
            assert!(error.contains(words), "{error}");
        }
        for (text, words) in [
            (CHAIN, "line 1: a block of the kind CERTIFICATE"),
            (&traditional, "line 2: the private key is encrypted"),
            (&encrypted, "line 1: the private key is encrypted"),
        ] {
            let error = parse_private_key(text.as_bytes()).expect_err(words).to_string();
            assert!(error.contains(words), "{error}");
        }
        assert!(
            parse_private_key(&one()).is_err_and(|error| error.to_string().contains("neither PEM"))
        );
    }
}
