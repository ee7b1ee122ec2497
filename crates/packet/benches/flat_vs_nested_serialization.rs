//! Overlay messages to bytes and back, and the work on large payloads: `cargo bench -p straightway-packet`.
//!
//! For comparisons with other crates, see `cargo xtask bench packet`.
#![allow(clippy::expect_used, reason = "a benchmark that cannot go on says so")]
use divan::{Bencher, black_box};
use straightway_packet::MacAddr;
use straightway_packet::build::TcpPacketBuilder;
use straightway_packet::overlay::{Control, Data, Heartbeat, Message, PacketType, ToUpstream};
use straightway_packet::view::TcpFlags;

const NEAR: MacAddr = MacAddr([2; 6]);
const FAR: MacAddr = MacAddr([4; 6]);

fn main() {
    divan::main();
}

fn heartbeat() -> Message<'static> {
    let heartbeat = Heartbeat { duration_ms: 1000, id: 7, hops: 0, source: NEAR };
    Message::new(NEAR, FAR, PacketType::Control(Control::Heartbeat(heartbeat)))
}

fn frame(payload: &[u8]) -> Message<'_> {
    Message::new(
        NEAR,
        FAR,
        PacketType::Data(Data::ToUpstream(ToUpstream { origin: NEAR, payload })),
    )
}

/// A heartbeat in one piece of memory, and with a vector for each field.
///
/// Each result is dropped inside the timed loop, as criterion's `iter` does and as a sender would. If divan kept the results of a sample,
/// it would time a growing heap and leave out every `free`.
#[divan::bench_group(sample_size = 2000, min_time = 1)]
mod flat_vs_nested {
    use super::{Bencher, Message, black_box, heartbeat};

    fn measure<T>(bencher: Bencher<'_, '_>, serialize: impl Fn(&Message<'_>) -> T) {
        let message = heartbeat();
        bencher.bench_local(|| {
            black_box(&serialize(black_box(&message)));
        });
    }

    #[divan::bench]
    fn flat(bencher: Bencher<'_, '_>) {
        measure(bencher, |message| Vec::<u8>::from(message));
    }

    #[divan::bench]
    fn nested(bencher: Bencher<'_, '_>) {
        measure(bencher, |message| Vec::<Vec<u8>>::from(message));
    }

    /// Flattened by an iterator.
    #[divan::bench]
    fn nested_then_flattened(bencher: Bencher<'_, '_>) {
        measure(bencher, |message| {
            Vec::<Vec<u8>>::from(message).iter().flatten().copied().collect::<Vec<u8>>()
        });
    }

    /// Flattened in the fastest way.
    #[divan::bench]
    fn nested_then_concat(bencher: Bencher<'_, '_>) {
        measure(bencher, |message| Vec::<Vec<u8>>::from(message).concat());
    }

    /// The floor of the flat form: its allocation, with nothing written.
    #[divan::bench]
    fn only_the_allocation(bencher: Bencher<'_, '_>) {
        measure(bencher, |_| Vec::<u8>::with_capacity(46));
    }
}

/// A new builder for each packet, as in a scan. `cargo xtask bench everyday packet` compares it with smoltcp.
#[divan::bench(sample_size = 2000)]
fn syn_to_a_new_address(bencher: Bencher<'_, '_>) {
    let mut frame = [0; 64];
    bencher.bench_local(|| {
        let to = (black_box([10, 1, 2, 3]), 443).into();
        let builder = TcpPacketBuilder::new(([10, 0, 0, 1], 40_000).into(), to).expect("IPv4");
        let builder = builder.ethernet(NEAR, FAR).flags(TcpFlags::SYN).maximum_segment_size(1460);
        builder.expect("fits").write_to(&[], black_box(&mut frame)).expect("fits")
    });
}

/// The two passes over a payload that a builder makes, both with vector instructions.
#[divan::bench_group(sample_size = 200, min_time = 0.2)]
mod large_payload {
    use divan::counter::BytesCount;

    use super::{Bencher, black_box, frame};

    const SIZES: [usize; 3] = [1472, 9000, 64_000];

    #[divan::bench(args = SIZES)]
    fn checksum(bencher: Bencher<'_, '_>, len: usize) {
        let payload = vec![7; len];
        let bencher = bencher.counter(BytesCount::new(len));
        bencher.bench_local(|| straightway_packet::checksum(black_box(&payload)));
    }

    #[divan::bench(args = SIZES)]
    fn copy(bencher: Bencher<'_, '_>, len: usize) {
        let payload = vec![7; len];
        let message = frame(&payload);
        let mut out = vec![0; message.wire_size()];
        let bencher = bencher.counter(BytesCount::new(len));
        bencher.bench_local(|| black_box(&message).write_to(black_box(&mut out)).expect("fits"));
    }
}

/// Writing a message into memory that is used again.
mod serialize_message {
    use super::{Bencher, black_box, frame, heartbeat};

    #[divan::bench]
    fn control(bencher: Bencher<'_, '_>) {
        let message = heartbeat();
        let mut out = [0; 64];
        bencher.bench_local(|| black_box(&message).write_to(black_box(&mut out)).expect("fits"));
    }

    #[divan::bench(args = [64, 1400])]
    fn data(bencher: Bencher<'_, '_>, len: usize) {
        let payload = vec![7; len];
        let mut out = [0; 1500];
        let message = frame(&payload);
        bencher.bench_local(|| black_box(&message).write_to(black_box(&mut out)).expect("fits"));
    }
}

/// Reading a message where it is.
mod message_parse {
    use super::{Bencher, Message, black_box, frame, heartbeat};

    #[divan::bench]
    fn control(bencher: Bencher<'_, '_>) {
        let bytes = Vec::from(&heartbeat());
        bencher.bench_local(|| Message::parse(black_box(&bytes)).map(black_box).is_ok());
    }

    #[divan::bench(args = [64, 1400])]
    fn data(bencher: Bencher<'_, '_>, len: usize) {
        let bytes = Vec::from(&frame(&vec![7; len]));
        bencher.bench_local(|| Message::parse(black_box(&bytes)).map(black_box).is_ok());
    }
}
