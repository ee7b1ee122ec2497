//! `encode` beside serde_json and bare rkyv, with the allocated bytes: `cargo bench -p straightway-codec --bench encode`.
#![allow(clippy::expect_used, reason = "a benchmark that cannot go on says so")]
mod payloads;

use divan::{AllocProfiler, Bencher, black_box};
use straightway_buffer::{BufferPool, PoolConfig};
use straightway_codec::{Codec, RkyvCodec, compat};

use self::payloads::{Bytes, Names, Numbers, Payload, SIZES, Text};

#[global_allocator]
static ALLOCATOR: AllocProfiler = AllocProfiler::system();

fn main() {
    divan::main();
}

/// Times `encode`. Each result is dropped at once, as a sender would.
fn measure<T: Payload, R>(bencher: Bencher<'_, '_>, len: usize, mut encode: impl FnMut(&T) -> R) {
    let value = T::of_len(len);
    drop(encode(&value));
    bencher.bench_local(|| drop(black_box(encode(black_box(&value)))));
}

#[divan::bench(types = [Numbers, Names, Text, Bytes], args = SIZES)]
fn pooled_encode<T: Payload>(bencher: Bencher<'_, '_>, len: usize) {
    let pool = BufferPool::new(PoolConfig::tiered()).expect("a pool");
    measure(bencher, len, |value: &T| RkyvCodec.encode(value, &pool).expect("encoded"));
}

#[divan::bench(types = [Numbers, Names, Text, Bytes], args = SIZES)]
fn compat_encode<T: Payload>(bencher: Bencher<'_, '_>, len: usize) {
    let codec = compat::RkyvCodec::new();
    measure(bencher, len, |value: &T| compat::Codec::encode(&codec, value).expect("encoded"));
}

#[divan::bench(types = [Numbers, Names, Text, Bytes], args = SIZES)]
fn system_encode<T: Payload>(bencher: Bencher<'_, '_>, len: usize) {
    let mut system = compat::ZeroCopySystem::new(0);
    system.registry.register_type::<T>(T::NAME, 1).expect("registered");
    let peer = compat::Peer::new(compat::Encoding::Rkyv);
    measure(bencher, len, |value: &T| system.encode(T::NAME, value, &peer).expect("encoded"));
}

#[divan::bench(types = [Numbers, Names, Text, Bytes], args = SIZES)]
fn rkyv_to_bytes<T: Payload>(bencher: Bencher<'_, '_>, len: usize) {
    measure(bencher, len, |value: &T| {
        rkyv::to_bytes::<rkyv::rancor::Failure>(value).expect("encoded")
    });
}

#[divan::bench(types = [Numbers, Names, Text, Bytes], args = SIZES)]
fn serde_json_to_vec<T: Payload>(bencher: Bencher<'_, '_>, len: usize) {
    measure(bencher, len, |value: &T| serde_json::to_vec(value).expect("encoded"));
}
