//! The models of the offline cluster: their files, and which versions it must have.
use std::sync::Arc;
use std::sync::atomic::AtomicU32;

use straightway_testing::DescribedBody;

/// A file that all versions of a model share, so the removal of one version must leave it.
const SHARED_FILE: &str = "tokenizer.bin";

/// A model whose versions are numbered from 1.
#[derive(Debug)]
pub(super) struct Model {
    pub(super) name: String,
    /// The name of each file, and its length in bytes.
    pub(super) files: [(&'static str, usize); 3],
    /// The version of `main` at the hub.
    pub(super) published: AtomicU32,
    /// The last version whose import has succeeded.
    pub(super) imported: AtomicU32,
    /// The last version whose removal has begun.
    pub(super) removed: AtomicU32,
}

pub(super) fn all() -> Arc<[Model]> {
    // The last two have several slices, and those of a file above 32 MiB are placed one by one.
    let lengths = [1000, 70_000, 300_000, 2 << 20, 9 << 20, (33 << 20) + 1];
    let model = |(number, len)| {
        let files = [("config.json", 200), (SHARED_FILE, 100_000), ("model.safetensors", len)];
        Model {
            name: format!("soak/model{number}"),
            files,
            published: AtomicU32::default(),
            imported: AtomicU32::default(),
            removed: AtomicU32::default(),
        }
    };
    lengths.into_iter().enumerate().map(model).collect()
}

pub(super) fn commit(version: u32) -> String {
    format!("{version:040}")
}

impl Model {
    /// The model's name in commands.
    pub(super) fn artifact(&self) -> String {
        format!("huggingface:{}", self.name)
    }

    pub(super) fn body(&self, file: &str, version: u32) -> DescribedBody {
        let version = if file == SHARED_FILE { 0 } else { version };
        DescribedBody::new(&format!("{}/{file}", self.name), version)
    }
}
