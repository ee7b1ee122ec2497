//! Raft messages to frames and back: `cargo bench -p straightway-wire`.
//!
//! For comparisons with other codecs and transports, see `cargo xtask bench wire`.
#![allow(clippy::expect_used, reason = "a benchmark that cannot go on says so")]
use bytes::Bytes;
use divan::{Bencher, black_box};
use raft::prelude::{Entry, Message, MessageType as RaftType};
use straightway_wire::compat::{self, raft_utils::create_raft_rpc_request};
use straightway_wire::{Limits, MessageHeader, MessageParser, MessageType, Segments};

/// Bytes of the one entry that a message carries.
const ENTRIES: [usize; 3] = [64, 1024, 60_000];

fn main() {
    divan::main();
}

fn append(len: usize) -> Message {
    let entry = Entry { index: 8, term: 3, data: vec![7; len].into(), ..Entry::default() };
    let mut message = Message { from: 1, to: 2, term: 3, ..Message::default() };
    message.set_msg_type(RaftType::MsgAppend);
    message.set_entries(vec![entry].into());
    message
}

/// Without a checksum of the payload, as over an authenticated transport.
fn header() -> MessageHeader {
    MessageHeader::new(MessageType::RaftMessage).without_sum()
}

mod serialize_message {
    use straightway_wire::raft::{encode_raft_message, serialize_raft_message_fast};

    use super::{Bencher, Bytes, ENTRIES, Segments, append, black_box, header};

    /// Into one piece of memory.
    #[divan::bench(args = ENTRIES)]
    fn copied(bencher: Bencher<'_, '_>, len: usize) {
        let message = append(len);
        bencher.bench_local(|| -> Bytes {
            serialize_raft_message_fast(black_box(&message)).expect("encoded")
        });
    }

    /// As a frame whose entries are written by reference.
    #[divan::bench(args = ENTRIES)]
    fn by_reference(bencher: Bencher<'_, '_>, len: usize) {
        let message = append(len);
        let header = header();
        let mut out = Segments::default();
        bencher.bench_local(|| {
            out.clear();
            let long = encode_raft_message(&mut out, &header, black_box(&message), 1 << 20, 1);
            assert!(long.expect("encoded").is_none(), "one frame");
            black_box(&out);
        });
    }
}

mod message_parse {
    use straightway_wire::encode_frame;
    use straightway_wire::raft::{deserialize_raft_message_fast, serialize_raft_message_fast};

    use super::{
        Bencher, Bytes, ENTRIES, Limits, Message, MessageParser, Segments, append, black_box,
        header,
    };

    #[divan::bench(args = ENTRIES)]
    fn framed(bencher: Bencher<'_, '_>, len: usize) {
        let payload = serialize_raft_message_fast(&append(len)).expect("encoded");
        let mut out = Segments::default();
        encode_frame(&mut out, &header(), payload).expect("encoded");
        let wire = Bytes::from(out.finish().concat());
        let mut parser = MessageParser::new(Limits::default());
        bencher.bench_local(|| -> Message {
            parser.feed(black_box(&wire).clone());
            let frame = parser.next_message().expect("sound").expect("a message");
            deserialize_raft_message_fast(frame.payload).expect("sound")
        });
    }
}

/// An entry of 1 MiB by the calls of `compat`, through memory. `cargo xtask bench everyday wire` uses a socket, beside prost.
#[divan::bench]
fn compat_round_trip(bencher: Bencher<'_, '_>) {
    let message = append(1 << 20);
    let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
    let mut stream = Vec::new();
    bencher.bench_local(|| {
        runtime.block_on(async {
            let request = create_raft_rpc_request(&message, None).expect("encoded");
            stream.clear();
            compat::write_message_zero_copy(&mut stream, &request).await.expect("written");
            let (_, payload) =
                compat::read_message_zero_copy(&mut &stream[..]).await.expect("read");
            black_box(compat::deserialize_raft_message_fast(&payload).expect("sound"));
        });
    });
}
