//! Hostile bundles: the reader ends without a panic, asks for bounded pieces, and accepts only paths that stay inside their repository.
#![no_main]
use libfuzzer_sys::fuzz_target;
use straightway_mirrors::bundle::{
    BundleBlob, BundleContents, BundleError, BundleKind, BundleReader, BundleStep, BundledArtifact,
    ImageParts, ImportMode, LayoutWriter, MAX_DOCUMENT_BYTES, hub, npm, pypi,
};

fn read(mut archive: &[u8]) -> Result<Option<BundleContents>, BundleError> {
    let mut reader = BundleReader::new(ImportMode::Artifacts);
    let mut take = |len: u64| archive.split_off(..len.min(archive.len() as u64) as usize).unwrap().to_vec();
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
    if let Ok(mut artifact) = serde_json::from_slice::<BundledArtifact>(document) {
        for file in &mut artifact.files {
            file.blob = Some(BundleBlob::of(file.name.as_bytes()).hex).filter(|_| file.size % 2 == 0);
        }
        layout.add_artifact(artifact)?;
    } else {
        let root = layout.add_document(document.to_vec());
        layout.add_image("a/b:1".into(), ImageParts::read(&root.hex, document)?.media_type, &root, &[]);
    }
    layout.finish()
}

fn check(artifact: &BundledArtifact, page: &[u8]) {
    for file in &artifact.files {
        let path = artifact.path_of(file);
        assert!(format!("/{path}").parse::<http::Uri>().is_ok());
        assert!(!path.contains(['?', '#']) && !path.starts_with("-/"), "{path}");
        assert!(path.split('/').all(|segment| !matches!(segment, "" | "." | "..")), "{path}");
        assert!(artifact.kind == BundleKind::PyPi || path.starts_with(&format!("{}/", artifact.repository)));
    }
    let is_json = |text: &str| serde_json::from_str::<serde_json::Value>(text).is_ok();
    match artifact.kind {
        BundleKind::HuggingFace => assert!(hub::documents(artifact, Some(9)).iter().all(|own| is_json(&own.body))),
        BundleKind::PyPi => {
            let mut project = pypi::ProjectPage::default();
            project.read(page);
            project.add(artifact, "/pypi/");
            assert!(is_json(&project.write(&artifact.repository)[1]));
        }
        BundleKind::Npm => {
            if let Some(imported) = npm::with_versions(page, &[artifact]) {
                drop(npm::for_client(imported.as_bytes(), page, "http://node/npm/"));
            }
        }
        BundleKind::Docker => {}
    }
}

fuzz_target!(|data: &[u8]| {
    for contents in read(data).ok().flatten().into_iter().chain(around(data).ok()) {
        contents.artifacts.iter().for_each(|artifact| check(artifact, data));
    }
});
