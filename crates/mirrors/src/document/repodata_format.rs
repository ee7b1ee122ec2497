//! [`RepodataFormat`]: the forms of a channel's index, which a preset tells apart.

/// The form of a channel's index.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RepodataFormat {
    /// `repodata_shards.msgpack.zst`
    Shards,
    /// `repodata.json.zst`
    Zstd,
    /// `repodata.json.bz2`
    Bzip2,
    /// `repodata.json`
    Json,
}

impl RepodataFormat {
    /// How many bytes are searched for base URLs, both before and after decoding. They hold at least one block of the compression.
    pub fn prefix_bytes(self) -> usize {
        match self {
            Self::Shards => 2 << 20,
            Self::Bzip2 => 1 << 20,
            Self::Zstd | Self::Json => 256 << 10,
        }
    }
}
