//! Checks that hold for any bytes as a package, as its metadata or as an upload. The fuzz target `package` shares them.
use std::io::{self, BufRead, BufReader, Cursor, Write};
use std::path::Path;

use straightway_mirrors::lock::LockFormat;
use straightway_mirrors::package::{
    PackageError, Submission, Upload, UploadRequest, bundle_of_packages, describe_package,
};
use straightway_mirrors::{FetchStep, ReadDocuments, WantedVersion, find_preset};

use super::packing::{FORM_TYPE, gzip, tar_gz_of, zip_of};

pub(crate) fn read_python_upload(
    body: &mut dyn BufRead,
    output: &mut dyn Write,
    accepts_name: &mut dyn FnMut(&str) -> bool,
) -> Result<Upload, PackageError> {
    read("pypi", UploadRequest { name: None, content_type: FORM_TYPE, body, output, accepts_name })
}

pub(crate) fn read_npm_upload(
    name: &str,
    body: &mut dyn BufRead,
    output: &mut dyn Write,
) -> Result<Upload, PackageError> {
    let accepts_name = &mut |_: &str| true;
    read("npm", UploadRequest { name: Some(name), content_type: "", body, output, accepts_name })
}

fn read(kind: &str, request: UploadRequest<'_>) -> Result<Upload, PackageError> {
    match find_preset(kind).unwrap().family().uploads().unwrap().read(request)? {
        Submission::Archive(upload) => Ok(upload),
        Submission::Edit(_) => Err(PackageError::NoTarball),
    }
}

/// Takes `input` as a module's archive, as a lock, and as each document from which `warm` resolves a module's name.
fn check_go_module(input: &[u8]) {
    let go = find_preset("go").unwrap().family().plain_files().unwrap();
    let hash = go.hash_unpacked("m/@v/v1.0.0.zip", &mut Cursor::new(input));
    assert!(hash.ok().is_none_or(|hash| hash.starts_with("h1:")));

    let text = format!("m v1.0.0 h1:{}=\n{}", "A".repeat(43), String::from_utf8_lossy(input));
    let format = LockFormat::of(&text).unwrap();
    let lock = format.read(Path::new("go.sum"), &text, &[], &|_| Err(String::new()));
    for package in lock.unwrap_or_default().packages {
        assert!(!package.folder.contains(['?', '#', ' ']) && !package.folder.contains("/../"));
    }

    let name = "go:m".parse().unwrap();
    let wanted = WantedVersion { name: &name, locked: None, index: "/" };
    let mut documents = ReadDocuments::new();
    while let Ok(FetchStep::Read(path)) = go.plan(&wanted, &documents) {
        assert!(path.starts_with("m/@") && path.matches('/').count() <= 2);
        assert_eq!(documents.insert(path, input.to_vec()), None);
    }
}

pub(crate) fn check(input: &[u8]) {
    check_go_module(input);
    // Checksums keep a fuzzer from changing the inside of an archive, so the input is also packed.
    for (name, archive) in [
        ("a-1-py3-none-any.whl", input.to_vec()),
        ("a-1-py3-none-any.whl", zip_of(&[("a-1.dist-info/METADATA", input)])),
        ("a-1.tar.gz", gzip(input)),
        ("a.tgz", tar_gz_of(&[("package/package.json", input), ("package/bin/a", b"")])),
        (&*String::from_utf8_lossy(input), zip_of(&[("a-1/PKG-INFO", b"Name: a\nVersion: 1")])),
    ] {
        if let Ok(package) = describe_package(name, &mut Cursor::new(&archive)) {
            let bundle = bundle_of_packages(vec![package]).unwrap();
            assert_eq!(bundle.blobs[0].len, archive.len() as u64);
        }
    }
    // The way in which a body is cut into chunks must not matter.
    let [whole, in_pieces] = [input.len() + 1, 1].map(|capacity| {
        let body = || BufReader::with_capacity(capacity, input);
        let form = read_python_upload(&mut body(), &mut io::sink(), &mut |_| true);
        let mut tarball = Vec::new();
        let document = read_npm_upload("a", &mut body(), &mut tarball);
        (form.ok().map(|upload| upload.archive), document.ok().map(|_| tarball))
    });
    assert_eq!(whole, in_pieces);
    assert!(whole.0.is_none_or(|file| file.start <= file.end && file.end < input.len() as u64));
}
