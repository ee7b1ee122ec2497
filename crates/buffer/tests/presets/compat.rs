//! The names and signatures of the module `compat`.
use std::io::Write;

use straightway_buffer::compat::buffer_pool::{get_buffer, return_buffer};
use straightway_buffer::compat::{
    BufferTier, LargeBufferPool, PacketBuffer, PoolConfig, PoolStats, PooledBuffer, SharedPacket,
};

struct Response<'a> {
    body: PooledBuffer<'a>,
}

fn borrow(pool: &LargeBufferPool, len: usize) -> PooledBuffer<'_> {
    pool.acquire(len).expect("a buffer")
}

fn filled(mut buffer: PooledBuffer<'_>) -> PooledBuffer<'_> {
    buffer.write_all(&[7; 10_240]).expect("fits");
    buffer
}

#[test]
fn a_pooled_buffer_has_a_lifetime_in_signatures_and_fields() {
    let pool = LargeBufferPool::new(PoolConfig::default());
    for _ in 0..2 {
        let response = Response { body: filled(borrow(&pool, 10_240)) };
        assert_eq!(response.body.capacity(), BufferTier::Medium.size());
        let shared: SharedPacket = PooledBuffer::share(response.body);
        assert_eq!(shared.slice(10_000..)[..], [7; 240]);
    }
    let PoolStats { hits, misses, returns, drops, .. } = pool.stats();
    assert_eq!((hits, misses, returns, drops), (1, 1, 2, 0));
}

#[test]
fn a_returned_buffer_is_the_next_one_in_both_forms() {
    let data = vec![1, 2, 3];
    let mut buf = get_buffer(data.len());
    buf.extend_from_slice(&data);
    let address = buf.as_ptr();
    return_buffer(buf);
    let again: PacketBuffer = straightway_buffer::packet::take_buffer(256);
    assert_eq!((again.as_ptr(), again.len()), (address, 0));
}
