//! The buffers as `BufMut`, `io::Write` and `Buf`.
use std::fmt::{self, Write as _};
use std::io::{self, Write};
use std::sync::Arc;

use bytes::{Buf, BufMut};
use straightway_buffer::packet::take_buffer;
use straightway_buffer::{
    AppendBuffer, BufferPool, MemoryPool, PoolConfig, PooledBuffer, SharedPacket, StackBuffer,
};

/// A buffer of 256 bytes whose memory holds the bytes of an earlier use.
fn used_buffer() -> PooledBuffer {
    let pool = BufferPool::new(PoolConfig::packets()).expect("a pool");
    pool.acquire(256).expect("a buffer").as_mut_capacity().fill(0xee);
    pool.acquire(256).expect("a buffer")
}

/// Fills a buffer with room for `room` bytes through both traits.
fn fills_to_its_end<B: BufMut + Write>(mut buffer: B, room: usize, filled: impl Fn(&B) -> Vec<u8>) {
    assert_eq!((buffer.remaining_mut(), buffer.chunk_mut().len()), (room, room));
    buffer.put_u16(0x0102);
    buffer.write_all(b"ab").expect("fits");
    write!(buffer, "{room:03}").expect("fits");
    buffer.put_bytes(0, 2);
    let mut expected = [&[1, 2][..], format!("ab{room:03}\0\0").as_bytes()].concat();
    assert_eq!(filled(&buffer), expected);

    let left = room - expected.len();
    let refused = buffer.write_all(&vec![9; left + 1]).expect_err("one byte too many");
    assert_eq!((refused.kind(), filled(&buffer)), (io::ErrorKind::WriteZero, expected.clone()));
    assert_eq!(buffer.write(&vec![9; left + 1]).expect("a part"), left);
    assert_eq!((buffer.write(b"more").expect("full"), buffer.has_remaining_mut()), (0, false));
    expected.resize(room, 9);
    assert_eq!(filled(&buffer), expected);
}

#[test]
fn buffers_of_a_fixed_capacity_are_filled_to_their_end_and_no_further() {
    fills_to_its_end(used_buffer(), 256, |buffer| buffer.to_vec());
    let mut with_headroom = used_buffer();
    with_headroom.set_headroom(56).expect("fits");
    fills_to_its_end(with_headroom, 200, |buffer| buffer.to_vec());
    fills_to_its_end(AppendBuffer::from(used_buffer()), 256, |buffer| buffer.filled().to_vec());
    fills_to_its_end(StackBuffer::<32>::new(), 32, |buffer| buffer.to_vec());
}

#[test]
fn a_buffer_of_an_exact_size_offers_that_size_and_not_its_class() {
    let mut buffer = MemoryPool::new(4096).allocate(10).expect("a buffer");
    buffer.put_u64(1);
    assert_eq!((buffer.remaining_mut(), buffer.chunk_mut().len(), buffer.remaining()), (2, 2, 2));
    assert_eq!(buffer.written(), 1u64.to_be_bytes());
}

#[test]
#[should_panic(expected = "cannot advance by 257 bytes")]
#[expect(unsafe_code, reason = "the method is unsafe")]
fn advancing_beyond_the_capacity_panics() {
    // SAFETY: the length is checked, and the memory is initialised.
    unsafe { used_buffer().advance_mut(257) };
}

#[test]
fn a_packet_buffer_grows_through_both_traits() {
    fn fill(buffer: &mut (impl BufMut + Write)) {
        buffer.put_u8(1);
        buffer.put(&[2; 300][..]);
        buffer.put_bytes(3, 300);
        buffer.write_all(&[4; 3000]).expect("grows");
    }
    let mut buffer = take_buffer(10);
    fill(&mut buffer);
    assert_eq!(buffer[..], [&[1][..], &[2; 300], &[3; 300], &[4; 3000]].concat());
}

#[test]
fn methods_of_the_same_name_keep_their_meaning_with_all_traits_in_scope() {
    let mut packet = take_buffer(10);
    let formatted: fmt::Result = write!(packet, "{}", 12);
    assert_eq!((formatted, packet.write_str("3"), packet.remaining()), (Ok(()), Ok(()), 3));

    let mut pooled = used_buffer();
    pooled.put_u8(1);
    assert_eq!(pooled.remaining(), 255, "room, and not bytes to read");
    assert!(AppendBuffer::from(pooled).advance(256).is_err());
}

#[test]
fn a_shared_packet_is_read_from_the_front_without_a_copy() {
    let bytes = b"\x00\x04bodyrest";
    let mut pooled = used_buffer();
    pooled.put_slice(bytes);
    for whole in [pooled.share(), bytes.to_vec().into(), Arc::<[u8]>::from(*bytes).into()] {
        let mut packet = whole.clone();
        let len = usize::from(packet.get_u16());
        let body = packet.copy_to_bytes(len);
        assert_eq!((&body[..], body.as_ptr()), (&b"body"[..], whole[2..].as_ptr()));
        assert_eq!((packet.chunk(), packet.remaining(), whole.len()), (&b"rest"[..], 4, 10));
        assert!(packet.try_get_u64().is_err());
        packet.advance(4);
        assert!(packet.copy_to_bytes(0).is_empty());
    }
}

#[test]
#[should_panic(expected = "cannot advance by 3 bytes")]
fn a_slice_cannot_be_advanced_into_the_bytes_behind_it() {
    SharedPacket::from(vec![1; 10]).slice(..2).advance(3);
}

#[test]
fn a_packet_shares_the_memory_of_an_arc_and_never_writes_to_it() {
    let bytes: Arc<[u8]> = Arc::from(*b"straightway");
    let packet = SharedPacket::from(bytes.clone()).slice(8..);
    assert_eq!((packet.as_ptr(), packet.is_unique()), (bytes[8..].as_ptr(), false));
    drop(bytes);
    assert!(packet.is_unique());
    assert_eq!(&packet.try_into_mut().expect_err("not the pool's")[..], b"way");
}
