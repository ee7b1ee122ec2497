//! `read_message_zero_copy` skips heartbeats between the chunks of a message, and loses no other message in silence.
use std::time::Duration;

use bytes::Bytes;
use straightway_wire::{
    CHUNK_BYTES, ChunkWriter, IoConfig, MessageHeader, MessageType, Segments, WireError,
    encode_frame, read_message_zero_copy,
};
use tokio::io::AsyncWriteExt;

fn frame(header: MessageHeader, payload: &'static [u8]) -> Vec<u8> {
    let mut out = Segments::default();
    encode_frame(&mut out, &header, Bytes::from_static(payload)).expect("encoded");
    out.finish().concat()
}

fn heartbeat() -> MessageHeader {
    MessageHeader::new(MessageType::Heartbeat)
}

fn payload() -> Bytes {
    (0..=250).cycle().take(3 * CHUNK_BYTES + 5).collect()
}

/// The bytes of each chunk of a long message.
fn chunks() -> Vec<Vec<u8>> {
    let header = MessageHeader::new(MessageType::RaftMessage);
    let mut writer = ChunkWriter::new(header, [payload()], 1).expect("a writer");
    let mut chunks = Vec::new();
    loop {
        let mut out = Segments::default();
        let has_more = writer.next_chunk(&mut out).expect("encoded");
        chunks.push(out.finish().concat());
        if !has_more {
            return chunks;
        }
    }
}

#[tokio::test]
async fn keep_alives_pings_and_echoes_are_skipped_only_within_a_message() {
    let ping = heartbeat().with_request_id([1; 16]);
    let between = [frame(heartbeat(), b""), frame(ping, b""), frame(ping, b"\x01")].concat();
    let bytes = [chunks().join(&between[..]), frame(heartbeat(), b"")].concat();
    let mut stream = &bytes[..];
    let (header, found) = read_message_zero_copy(&mut stream).await.expect("read");
    assert!(header.msg_type == MessageType::RaftMessage && found == payload());
    let (header, _) = read_message_zero_copy(&mut stream).await.expect("read");
    assert_eq!((header.msg_type, stream.len()), (MessageType::Heartbeat, 0));
}

#[tokio::test]
async fn another_message_or_a_damaged_heartbeat_is_an_error() {
    let bytes = chunks().join(&frame(MessageHeader::new(MessageType::RaftMessage), b"vote")[..]);
    let read = read_message_zero_copy(&mut &bytes[..]).await;
    assert!(matches!(read, Err(WireError::Stream { .. })), "{:?}", read.err());

    let mut damaged = frame(heartbeat(), b"\x01");
    *damaged.last_mut().expect("a payload") ^= 2;
    let bytes = chunks().join(&damaged[..]);
    assert!(read_message_zero_copy(&mut &bytes[..]).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn heartbeats_do_not_keep_a_message_open() {
    let (mut near, mut far) = tokio::io::duplex(1 << 20);
    let patience = IoConfig::default().patience(payload().len());
    let send = async move {
        near.write_all(&chunks()[0]).await.expect("written");
        let mut ticks = tokio::time::interval(Duration::from_secs(1));
        for _ in 0..2 * patience.as_secs() {
            ticks.tick().await;
            near.write_all(&frame(heartbeat(), b"")).await.expect("written");
        }
    };
    let (read, ()) = tokio::join!(read_message_zero_copy(&mut far), send);
    assert!(matches!(read, Err(WireError::Timeout { .. })), "{:?}", read.err());
}
