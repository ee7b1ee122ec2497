//! A generated model: safetensors files with random tensors.
use bytes::Bytes;
use data_encoding::HEXLOWER;
use ring::digest::{Context, SHA256, digest};
use serde_json::{Map, Value, json};
use straightway_testing::random_bytes;

/// The name of the model at the hub, and its prefix in a bucket.
pub const MODEL: &str = "acme/model";
/// The tensors of a layer of a small transformer: two norms, attention, and the feed-forward network.
const LAYER_KIB: [usize; 9] = [4, 4, 8192, 2048, 2048, 8192, 32_768, 32_768, 32_768];

#[derive(Clone)]
pub struct Shard {
    pub name: String,
    pub body: Bytes,
    pub sha256: String,
}

pub struct Model {
    pub shards: Vec<Shard>,
    /// The digest of the name and the bytes of each tensor, in the order of the names.
    pub tensors_sha256: String,
}

impl Model {
    pub fn new(tensor_bytes: u64, shard_count: u64) -> Self {
        let mut tensors_hash = Context::new(&SHA256);
        let shard = |number| {
            let data = random_bytes(number, (tensor_bytes / shard_count) as usize);
            let header = header(number, &data, &mut tensors_hash);
            let body = [&(header.len() as u64).to_le_bytes()[..], &header, &data].concat();
            Shard {
                name: format!("model-{number:05}-of-{shard_count:05}.safetensors"),
                sha256: HEXLOWER.encode(digest(&SHA256, &body).as_ref()),
                body: body.into(),
            }
        };
        let shards = (1..=shard_count).map(shard).collect();
        Self { shards, tensors_sha256: HEXLOWER.encode(tensors_hash.finish().as_ref()) }
    }

    /// The length of all files.
    pub fn bytes(&self) -> u64 {
        self.shards.iter().map(|shard| shard.body.len() as u64).sum()
    }
}

/// Cuts the data of a shard into tensors, and hashes them.
fn header(shard: u64, data: &[u8], tensors_hash: &mut Context) -> Vec<u8> {
    let mut tensors = Map::new();
    let mut start = 0;
    while start < data.len() {
        let number = tensors.len();
        let name = format!("shard{shard:05}.tensor{number:05}");
        let end = data.len().min(start + (LAYER_KIB[number % LAYER_KIB.len()] << 10));
        tensors_hash.update(name.as_bytes());
        tensors_hash.update(&data[start..end]);
        let shape = [(end - start) / 2];
        tensors.insert(name, json!({"dtype": "F16", "shape": shape, "data_offsets": [start, end]}));
        start = end;
    }
    let mut header = Value::Object(tensors).to_string().into_bytes();
    // Real files align their data too.
    header.resize(header.len().next_multiple_of(8), b' ');
    header
}
