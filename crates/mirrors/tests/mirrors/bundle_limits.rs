//! The limits of bundles have room for the largest version, and an artifact beyond them harms no other.
use straightway_mirrors::bundle::{LayoutWriter, MAX_DOCUMENT_BYTES, MAX_VERSION_FILES};
use straightway_mirrors::record::{ArtifactRecord, RecordKind, RecordedFile};
use straightway_mirrors::{Algorithm, Digest};

fn model(name: &str, files: impl Iterator<Item = String>) -> ArtifactRecord {
    let digest = Digest::zero(Algorithm::Sha256);
    let file = |name| RecordedFile {
        blob: Some(digest.hex()),
        ..RecordedFile::new(name, 1 << 40, digest.clone())
    };
    let model = ArtifactRecord::new(RecordKind::HuggingFace, name.to_owned(), "a".repeat(40));
    ArtifactRecord { files: files.map(file).collect(), ..model }
}

fn layout(models: &[ArtifactRecord]) -> LayoutWriter {
    let mut layout = LayoutWriter::default();
    for model in models {
        layout.add_artifact(model.clone()).unwrap();
    }
    layout
}

#[test]
fn a_thousandth_of_the_largest_version_fits_into_a_thousandth_of_a_document() {
    let files = (0..MAX_VERSION_FILES / 1000).map(|number| format!("{number:0256}"));
    for (_, document) in layout(&[model("a/b", files)]).finish().unwrap().documents {
        assert!(document.len() as u64 * 1000 < MAX_DOCUMENT_BYTES);
    }
}

#[test]
fn a_part_without_room_leaves_the_bundle_as_it_was() {
    // The folders take more than half of a bundle's limit.
    let deep = |name| model(name, (0..420).map(|number| format!("{number}/{}f", "a/".repeat(500))));
    let small = model("a/small", ["f".to_owned()].into_iter());
    let mut bundle = LayoutWriter::default();
    let mut append = |model| bundle.append(layout(&[model]).into_part().unwrap());
    append(deep("a/first")).unwrap();
    assert!(append(deep("a/second")).unwrap_err().to_string().contains("1000000 files"));
    append(small.clone()).unwrap();
    let expected = layout(&[small, deep("a/first")]).finish().unwrap();
    assert!(bundle.finish().unwrap().head() == expected.head());
}
