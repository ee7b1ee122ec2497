//! The hashes of `go.sum`.
use std::io::{self, Cursor, Write as _};

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::Index;
use zip::ZipWriter;
use zip::write::SimpleFileOptions;

use crate::PlainFiles as _;
use crate::kinds::go::preset::Go;

const FILES: [(&str, &str); 3] =
    [("m@v1.0.0/b.go", "package b\n"), ("m@v1.0.0/Z/é", ""), ("m@v1.0.0/go.mod", "module m\n")];
const FILES_HASH: &str = "h1:aJn4sIkGkHFl2zNQb/A51dYKz1/tusJStUUv2BXeo6s=";

fn zip_of(files: &[(&str, &str)]) -> Vec<u8> {
    let mut archive = ZipWriter::new(Cursor::new(Vec::new()));
    for (name, content) in files {
        archive.start_file(name, SimpleFileOptions::default()).unwrap();
        archive.write_all(content.as_bytes()).unwrap();
    }
    archive.finish().unwrap().into_inner()
}

fn hash(extension: &str, content: &[u8]) -> io::Result<String> {
    Go.hash_unpacked(&format!("m/@v/v1.0.0.{extension}"), &mut Cursor::new(content))
}

#[test]
fn the_hash_is_that_of_the_sorted_files() {
    assert_eq!(hash("mod", b"").unwrap(), "h1:G7mAYYxgmS0lVkHyy2hEOLQCFB0DlQFTMLWggykrydY=");
    assert_eq!(hash("zip", &zip_of(&FILES)).unwrap(), FILES_HASH);
    assert_eq!(hash("zip", &zip_of(&[FILES[2], FILES[0], FILES[1]])).unwrap(), FILES_HASH);
}

#[test]
fn a_file_that_go_would_refuse_has_no_hash() {
    assert!(hash("zip", b"<html>Sign in</html>").is_err());
    assert!(hash("zip", &zip_of(&[("a\nb", "")])).unwrap_err().to_string().contains("line break"));
    assert!(hash("mod", &vec![0; (16 << 20) + 1]).unwrap_err().to_string().contains("16 MiB"));
    let mut archive = zip_of(&FILES[..1]);
    let packed_size_at = memchr::memmem::find(&archive, b"PK\x01\x02").unwrap() + 20;
    archive[packed_size_at..][..4].copy_from_slice(&(501_u32 << 20).to_le_bytes());
    assert!(hash("zip", &archive).unwrap_err().to_string().contains("500 MiB"));
}

proptest! {
    #[test]
    fn a_damaged_archive_never_gets_the_hash_of_other_content(
        edits in vec((any::<Index>(), any::<u8>()), 0..4),
    ) {
        let mut archive = zip_of(&[("m@v1.0.0/b.go", "package other\n"), FILES[1], FILES[2]]);
        for (at, byte) in edits {
            *at.get_mut(&mut archive) = byte;
        }
        prop_assert_ne!(hash("zip", &archive).unwrap_or_default(), FILES_HASH);
    }
}
