//! Shows that the payload of a message is not copied on its way to the wire and back: `cargo run -p straightway-wire
//! --example zero_copy_example`. Each printed claim is checked first.
use bytes::{Bytes, BytesMut};
use raft::prelude::{Entry, Message, MessageType as RaftType};
use straightway_wire::compat::raft_utils::{
    create_heartbeat_message, create_raft_rpc_request, is_heartbeat_message, should_stream_message,
};
use straightway_wire::compat::{
    LARGE_MESSAGE_THRESHOLD, MessageHeader, MessageType, RaftProtocolHandler, RpcResponse,
    WireError, ZeroCopyMessage, read_message_zero_copy, serialize_header_zero_copy,
    serialize_payload_zero_copy, write_message_zero_copy,
};
use straightway_wire::raft::{deserialize_raft_message_fast, serialize_raft_message_fast};
use straightway_wire::{ChunkWriter, FrameParser, Limits, MessageParser, Segments, encode_frame};
use tokio::sync::mpsc;

/// Runs all parts.
#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), WireError> {
    messages();
    buffers()?;
    frames()?;
    raft()?;
    chunks()?;
    streams().await?;
    handler().await
}

fn messages() {
    let data = b"raft message payload";
    let borrowed = ZeroCopyMessage::new_borrowed(MessageType::RaftMessage, None, data);
    assert_eq!(borrowed.payload.as_ptr(), data.as_ptr());
    println!("borrowed: the payload is the caller's, {} bytes on the wire", borrowed.total_size);

    let bytes = Bytes::from(b"response data".to_vec());
    let place = bytes.as_ptr();
    let owned = ZeroCopyMessage::new_owned(MessageType::Response, Some([7; 16]), bytes);
    assert_eq!(owned.payload.as_ptr(), place);
    let shared = owned.into_shared();
    let first = shared.clone();
    let second = shared;
    assert_eq!((first.payload.as_ptr(), second.payload.as_ptr()), (place, place));
    println!("owned, then shared twice: the same memory all the way");
}

fn buffers() -> Result<(), WireError> {
    let mut buffer = BytesMut::with_capacity(1024);
    let place = buffer.as_ptr();
    let response = RpcResponse { success: true, payload: Some(vec![7; 20]), error: None };
    for _ in 0..100 {
        buffer.clear();
        serialize_header_zero_copy(&MessageHeader::new(MessageType::Response), &mut buffer)?;
        serialize_payload_zero_copy(&response, &mut buffer)?;
    }
    assert_eq!(buffer.as_ptr(), place);
    println!("100 values of {} bytes with their headers: one buffer, never moved", buffer.len());
    Ok(())
}

fn frames() -> Result<(), WireError> {
    let payload = Bytes::from(vec![7; 5000]);
    let mut out = Segments::default();
    encode_frame(&mut out, &MessageHeader::new(MessageType::RaftMessage), payload.clone())?;
    let parts = out.finish();
    assert_eq!(parts[1].as_ptr(), payload.as_ptr());
    println!("a frame of 5,000 bytes: {} slices, the payload where it was", parts.len());

    let received = Bytes::from(parts.concat());
    let mut parser = FrameParser::new(Limits::default());
    parser.feed(received.clone());
    let frame = parser.next_frame()?.ok_or(WireError::Closed { step: "reading back" })?;
    assert!(received.as_ptr_range().contains(&frame.payload.as_ptr()));
    assert_eq!(parser.gathered_bytes(), 0);
    println!("read back from one piece: a slice of it, {} bytes copied", parser.gathered_bytes());
    Ok(())
}

fn append() -> Message {
    let entry = Entry { index: 8, term: 3, data: vec![7; 3000].into(), ..Entry::default() };
    let mut message = Message { from: 1, to: 2, term: 3, ..Message::default() };
    message.set_msg_type(RaftType::MsgAppend);
    message.mut_entries().push(entry);
    message
}

fn raft() -> Result<(), WireError> {
    let message = append();
    let bytes = serialize_raft_message_fast(&message)?;
    let back = deserialize_raft_message_fast(bytes.clone())?;
    assert_eq!(back, message);
    // It is a copy if raft-rs is built with prost, which keeps the data in a `Vec`.
    let is_slice = bytes.as_ptr_range().contains(&back.entries[0].data.as_ptr());
    let entry = if is_slice { "a slice of them" } else { "a copy" };
    println!("a Raft message of {} bytes: its entry is {entry}", bytes.len());

    let request = create_raft_rpc_request(&message, Some([9; 16]))?;
    assert!(!should_stream_message(&request));
    assert!(is_heartbeat_message(&create_heartbeat_message()));
    Ok(())
}

fn chunks() -> Result<(), WireError> {
    let payload = Bytes::from(vec![7; 3 * LARGE_MESSAGE_THRESHOLD]);
    let header = MessageHeader::new(MessageType::RaftMessage);
    let mut writer = ChunkWriter::new(header, [payload.clone()], 1)?;
    let mut parser = MessageParser::new(Limits::default());
    let mut out = Segments::default();
    let mut steps = 0;
    loop {
        let more = writer.next_chunk(&mut out)?;
        steps += 1;
        for part in out.finish() {
            // Large parts are slices of the payload.
            let inside = payload.as_ptr_range().contains(&part.as_ptr());
            assert_eq!(inside, part.len() > 512);
            parser.feed(part.clone());
        }
        out.clear();
        if !more {
            break;
        }
    }
    let message = parser.next_message()?.ok_or(WireError::Closed { step: "reading back" })?;
    assert_eq!(message.payload, payload);
    println!("{} bytes in {steps} steps, none longer than 64 KiB", payload.len());
    Ok(())
}

async fn streams() -> Result<(), WireError> {
    let (mut near, mut far) = tokio::io::duplex(16 << 10);
    let payload = vec![7; 1 << 20];
    let message = ZeroCopyMessage::new_borrowed(MessageType::RaftMessage, None, &payload);
    assert!(message.is_large_message());
    let (written, read) = tokio::join!(
        write_message_zero_copy(&mut near, &message),
        read_message_zero_copy(&mut far)
    );
    written?;
    let (header, back) = read?;
    assert_eq!(back, payload);
    println!("{} bytes through a pipe of 16 KiB", header.payload_len);
    Ok(())
}

async fn handler() -> Result<(), WireError> {
    let (mut send, mut peer) = tokio::io::duplex(1024);
    let (raft_rx_tx, mut raft_rx) = mpsc::unbounded_channel();
    let request = create_raft_rpc_request(&append(), Some([9; 16]))?;
    RaftProtocolHandler::process_message_zero_copy(&mut send, request, raft_rx_tx).await?;
    assert_eq!(raft_rx.recv().await, Some((1, append())));
    let (_, answer) = read_message_zero_copy(&mut peer).await?;
    assert!(RpcResponse::decode(&answer)?.success);
    println!("a handled Raft message: in the channel, and acknowledged on the stream");
    Ok(())
}

/// The example checks each claim before it prints it.
#[test]
fn the_zero_copy_example_succeeds() {
    main().expect("it succeeds");
}
