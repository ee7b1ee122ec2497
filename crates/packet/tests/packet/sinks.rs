//! The buffers that `build_into` appends to.
use std::cell::RefCell;
use std::ops::DerefMut;
use std::sync::Mutex;

use bytes::BytesMut;
use straightway_buffer::packet::take_buffer;
use straightway_buffer::{
    AppendBuffer, BufferError, BufferPool, MemoryPool, PoolConfig, PooledBuffer, StackBuffer,
};
use straightway_packet::PacketError;
use straightway_packet::build::{
    IcmpPacketBuilder, PacketBuilder, PacketSink, TcpPacketBuilder, TransportHeader,
    UdpPacketBuilder,
};
use straightway_packet::view::Echo;

fn udp() -> UdpPacketBuilder {
    UdpPacketBuilder::new("10.0.0.1:1".parse().unwrap(), "10.0.0.2:2".parse().unwrap()).unwrap()
}

/// A buffer of 256 bytes whose memory holds the bytes of an earlier use.
fn used_buffer() -> PooledBuffer {
    let pool = BufferPool::new(PoolConfig::packets()).unwrap();
    pool.acquire(256).unwrap().as_mut_capacity().fill(0xee);
    pool.acquire(256).unwrap()
}

/// Fills a buffer of 256 bytes with two packets, after a try with one byte too many.
fn takes_what_fits<B: PacketSink<Via>, Via>(
    builder: &PacketBuilder<impl TransportHeader>,
    mut buffer: B,
    filled: impl Fn(&B) -> Vec<u8>,
) {
    let first = builder.build(b"straight").unwrap();
    assert_eq!(builder.build_into(b"straight", &mut buffer).unwrap(), first.len());
    let room = 256 - first.len();
    let payload = vec![7; room - builder.size(0) + 1];
    let refused = builder.build_into(&payload, &mut buffer).unwrap_err();
    let beyond = BufferError::BeyondCapacity { len: room + 1, capacity: room };
    assert!(matches!(refused, PacketError::Buffer(error) if error == beyond), "{refused}");
    assert_eq!(filled(&buffer), first);
    assert_eq!(builder.build_into(&payload[1..], &mut buffer).unwrap(), room);
    assert_eq!(filled(&buffer), [first, builder.build(&payload[1..]).unwrap()].concat());
}

#[test]
fn every_builder_fills_every_buffer_of_a_fixed_capacity_or_leaves_it_unchanged() {
    fn into_all(builder: &PacketBuilder<impl TransportHeader>) {
        takes_what_fits(builder, used_buffer(), |buffer| buffer.to_vec());
        takes_what_fits(builder, Box::new(used_buffer()), |buffer| buffer.to_vec());
        takes_what_fits(builder, StackBuffer::<256>::new(), |buffer| buffer.to_vec());
        let appended = AppendBuffer::from(used_buffer());
        takes_what_fits(builder, appended, |buffer| buffer.filled().to_vec());
        let exact = MemoryPool::new(4096).allocate(256).unwrap();
        takes_what_fits(builder, exact, |buffer| buffer.written().to_vec());
    }
    let [from, to] = ["[fd00::1]:1", "[fd00::2]:2"].map(|address| address.parse().unwrap());
    let echo = Echo { reply: false, identifier: 7, sequence: 1 };
    into_all(&udp());
    into_all(&TcpPacketBuilder::new(from, to).unwrap());
    into_all(&IcmpPacketBuilder::new(from.ip(), to.ip(), echo).unwrap());
}

#[test]
fn buffers_that_can_grow_do() {
    let payload = [7; 2000];
    let packet = udp().build(&payload).unwrap();
    let mut vector = Vec::new();
    udp().build_into(&payload, &mut vector).unwrap();
    let mut pooled = take_buffer(10);
    udp().build_into(&payload, &mut pooled).unwrap();
    assert_eq!((&vector[..], &pooled[..]), (&packet[..], &packet[..]));
}

#[test]
fn all_that_coerces_to_a_bytes_mut_is_taken() {
    type Build = fn(&UdpPacketBuilder, &[u8], &mut BytesMut) -> Result<usize, PacketError>;
    fn generic(guard: &mut (impl DerefMut<Target = BytesMut> + ?Sized)) {
        udp().build_into(b"", guard).unwrap();
    }
    let locked = Mutex::new(Box::new(BytesMut::new()));
    udp().build_into(b"", &mut locked.lock().unwrap()).unwrap();
    let cell = RefCell::new(*locked.into_inner().unwrap());
    udp().build_into(b"", &mut cell.borrow_mut()).unwrap();
    generic(&mut cell.borrow_mut() as &mut dyn DerefMut<Target = BytesMut>);
    let mut buffer = cell.into_inner();
    let mut borrowed = &mut buffer;
    udp().build_into(b"", borrowed).unwrap();
    #[expect(clippy::mut_mut, reason = "this sink has to compile too")]
    udp().build_into(b"", &mut borrowed).unwrap();
    let pointer: Build = UdpPacketBuilder::build_into;
    pointer(&udp(), b"", borrowed).unwrap();
    assert_eq!(buffer, udp().build(b"").unwrap().repeat(6));
}
