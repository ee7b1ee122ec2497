//! Overlay messages to bytes and back: `cargo bench -p straightway-packet`.
//!
//! For comparisons with other crates, see `cargo xtask bench packet`.
#![allow(clippy::expect_used, reason = "a benchmark that cannot go on says so")]
use divan::{Bencher, black_box};
use straightway_packet::MacAddr;
use straightway_packet::overlay::{Control, Data, Heartbeat, Message, PacketType, ToUpstream};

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
mod flat_vs_nested {
    use super::{black_box, heartbeat};

    #[divan::bench]
    fn flat() -> Vec<u8> {
        Vec::from(black_box(&heartbeat()))
    }

    #[divan::bench]
    fn nested() -> Vec<Vec<u8>> {
        Vec::from(black_box(&heartbeat()))
    }

    #[divan::bench]
    fn nested_then_flattened() -> Vec<u8> {
        Vec::<Vec<u8>>::from(black_box(&heartbeat())).concat()
    }
}

/// Writing a message into memory that is used again.
mod serialize_message {
    use super::{Bencher, black_box, frame, heartbeat};

    #[divan::bench]
    fn control(bencher: Bencher<'_, '_>) {
        let (message, mut out) = (heartbeat(), [0; 64]);
        bencher.bench_local(|| black_box(&message).write_to(black_box(&mut out)).expect("fits"));
    }

    #[divan::bench(args = [64, 1400])]
    fn data(bencher: Bencher<'_, '_>, len: usize) {
        let (payload, mut out) = (vec![7; len], [0; 1500]);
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
