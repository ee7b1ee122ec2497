//! Hostile bundles: the reader ends without a panic, asks for bounded pieces, and accepts only paths that stay inside their repository.
#![no_main]
use libfuzzer_sys::fuzz_target;
use straightway_mirrors::bundle::{
    AbsentBlobs, BundleBlob, BundleContents, BundleError, BundleReader, BundleStep, ImageParts,
    ImportMode, LayoutWriter, MAX_DOCUMENT_BYTES,
};
use straightway_mirrors::record::{ArtifactRecord, PageMergeMode, RecordKind};

fn read(mut archive: &[u8]) -> Result<Option<BundleContents>, BundleError> {
    let mut reader = BundleReader::new(ImportMode::Artifacts);
    let mut take =
        |len: u64| archive.split_off(..len.min(archive.len() as u64) as usize).unwrap().to_vec();
    loop {
        assert!(reader.wanted() as u64 <= MAX_DOCUMENT_BYTES);
        match reader.feed(take(reader.wanted() as u64))? {
            BundleStep::More => {}
            BundleStep::Blob(blob) => drop(take(blob.len)),
            BundleStep::End => return Ok(reader.take_contents()),
        }
    }
}

/// Digests keep the fuzzer from changing the documents of an archive, so it also gets them one by one.
fn around(document: &[u8]) -> Result<BundleContents, BundleError> {
    let mut layout = LayoutWriter::default();
    if let Ok(mut artifact) = serde_json::from_slice::<ArtifactRecord>(document) {
        for file in &mut artifact.files {
            file.blob = (file.size % 2 == 0).then(|| BundleBlob::of(file.name.as_bytes()).hex);
        }
        layout.add_artifact(artifact)?;
    } else {
        let root = layout.add_document(document.to_vec());
        layout.add_image(
            "a/b:1".into(),
            ImageParts::read(&root.hex, document)?.media_type,
            &root,
            &AbsentBlobs::default(),
        );
    }
    layout.finish()
}

fn check(artifact: &ArtifactRecord, page: &[u8]) {
    for file in &artifact.files {
        let path = artifact.path_of(file);
        assert!(format!("/{path}").parse::<http::Uri>().is_ok());
        assert!(!path.contains(['?', '#']) && !path.starts_with("-/"), "{path}");
        assert!(path.split('/').all(|segment| !matches!(segment, "" | "." | "..")), "{path}");
        assert!(
            artifact.kind == RecordKind::PyPi
                || path.starts_with(&format!("{}/", artifact.repository))
        );
    }
    let rules = artifact.kind.rules();
    let Some(mut made) =
        rules.list_path(artifact).and_then(|path| rules.page(&artifact.repository, &path))
    else {
        return;
    };
    made.read(page, "/");
    for file in &artifact.files {
        made.add(artifact, file, artifact.path_of(file), &["latest"], PageMergeMode::Override);
    }
    assert!(serde_json::from_str::<serde_json::Value>(made.write("+json").unwrap().body()).is_ok());
}

fuzz_target!(|data: &[u8]| {
    for contents in read(data).ok().flatten().into_iter().chain(around(data).ok()) {
        contents.artifacts.iter().for_each(|artifact| check(artifact, data));
    }
});
