//! A Raft message through a Unix socket pair by the calls of `compat`, beside prost behind a length. Both ends count.
use std::hint::black_box;

use bench_libraries::{compare, print_row};
use bytes::Bytes;
use futures_util::{SinkExt, StreamExt};
use prost::Message as _;
use raft::prelude::{Entry, Message, MessageType};
use straightway_wire::compat::raft_utils::create_raft_rpc_request;
use straightway_wire::compat::{
    ZeroCopyMessage, deserialize_raft_message_fast, process_message_zero_copy,
    read_message_zero_copy, write_message_zero_copy,
};
use tokio::net::UnixStream;
use tokio_util::codec::{FramedRead, FramedWrite, LengthDelimitedCodec};

#[derive(Clone, PartialEq, prost::Message)]
struct ProstEntry {
    #[prost(uint64, tag = "2")]
    term: u64,
    #[prost(uint64, tag = "3")]
    index: u64,
    #[prost(bytes = "bytes", tag = "4")]
    data: Bytes,
}

#[derive(Clone, PartialEq, prost::Message)]
struct ProstMessage {
    #[prost(int32, tag = "1")]
    msg_type: i32,
    #[prost(uint64, tag = "2")]
    to: u64,
    #[prost(uint64, tag = "3")]
    from: u64,
    #[prost(uint64, tag = "4")]
    term: u64,
    #[prost(message, repeated, tag = "7")]
    entries: Vec<ProstEntry>,
}

/// How the receiver gets from a payload to a Raft message.
#[derive(Clone, Copy)]
enum Decoding {
    /// `process_message_zero_copy`, whose entries share the payload.
    Handler,
    /// `deserialize_raft_message_fast` of a slice, which copies the entries.
    Slice,
}

async fn ours(message: &Message, decoding: Decoding, calls: u32) {
    let (mut near, mut far) = UnixStream::pair().expect("a pair");
    let (to_raft, mut raft) = tokio::sync::mpsc::unbounded_channel();
    let send = async {
        for _ in 0..calls {
            let request = create_raft_rpc_request(message, None).expect("encoded");
            write_message_zero_copy(&mut near, &request).await.expect("written");
        }
    };
    let receive = async {
        for _ in 0..calls {
            let (header, payload) = read_message_zero_copy(&mut far).await.expect("read");
            match decoding {
                Decoding::Handler => {
                    let message = ZeroCopyMessage::new_owned(header.msg_type, None, payload);
                    let handled = process_message_zero_copy(&mut far, message, to_raft.clone());
                    handled.await.expect("handled");
                    black_box(raft.try_recv().expect("a message"));
                }
                Decoding::Slice => {
                    black_box(deserialize_raft_message_fast(&payload).expect("decoded"));
                }
            }
        }
    };
    tokio::join!(send, receive);
}

async fn delimited(message: &ProstMessage, calls: u32) {
    let (near, far) = UnixStream::pair().expect("a pair");
    let mut near = FramedWrite::new(near, LengthDelimitedCodec::new());
    let mut far = FramedRead::new(far, LengthDelimitedCodec::new());
    let send = async {
        for _ in 0..calls {
            near.send(Bytes::from(message.encode_to_vec())).await.expect("written");
        }
    };
    let receive = async {
        for _ in 0..calls {
            let payload = far.next().await.expect("a frame").expect("read");
            black_box(ProstMessage::decode(payload.freeze()).expect("decoded"));
        }
    };
    tokio::join!(send, receive);
}

pub fn run() {
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    for (len, name) in [(1 << 20, "1 MiB"), (100 << 10, "100 KiB"), (64, "64 bytes")] {
        let entry = Entry { index: 8, term: 3, data: vec![7; len].into(), ..Entry::default() };
        let entries = vec![entry].into();
        let msg_type = MessageType::MsgAppend;
        let message = Message { msg_type, from: 1, to: 2, term: 3, entries, ..Message::default() };
        let request = create_raft_rpc_request(&message, None).expect("encoded");
        let for_prost = ProstMessage::decode(&request.payload[..]).expect("the same format");
        drop(request);
        for (decoding, how) in
            [(Decoding::Handler, "handled"), (Decoding::Slice, "decoded from a slice")]
        {
            let comparison = compare(
                |calls| runtime.block_on(ours(&message, decoding, calls)),
                |calls| runtime.block_on(delimited(&for_prost, calls)),
            );
            let work = format!("a Raft entry of {name} by `compat`, {how}");
            print_row(&work, "prost behind a length", comparison);
        }
    }
}
