//! Checks that hold for any bytes as a package, as its metadata or as an upload. The fuzz target `package` shares them.
use std::io::{self, BufRead, BufReader, Cursor, Write};

use straightway_mirrors::find_preset;
use straightway_mirrors::package::{
    PackageError, Upload, UploadRequest, bundle_of_packages, describe_package,
};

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
    find_preset(kind).unwrap().family().uploads().unwrap().read(request)
}

pub(crate) fn check(input: &[u8]) {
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
