//! The names and signatures of the module `compat`.
use std::borrow::Cow;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use raft::prelude::{Entry, Message, MessageType as RaftType};
use straightway_wire::compat::raft_utils::{
    create_heartbeat_message, create_raft_rpc_request, is_heartbeat_message, should_stream_message,
};
use straightway_wire::compat::{
    LARGE_MESSAGE_THRESHOLD, MAX_HEADER_SIZE, MessageHeader, MessageType, RaftProtocolHandler,
    Result, RpcResponse, WireError, ZeroCopyMessage, deserialize_raft_message_fast,
    process_message_zero_copy, read_message, read_message_zero_copy, serialize_header_zero_copy,
    serialize_payload_zero_copy, serialize_raft_message_fast, write_message,
    write_message_zero_copy,
};
use straightway_wire::{ERROR_NO_ID, ERROR_PAYLOAD, Frame, Notice, RaftSink};
use tokio::sync::mpsc;

const ID: [u8; 16] = [5; 16];

fn append(len: usize) -> Message {
    let entry = Entry { index: 4, term: 2, data: vec![7; len].into(), ..Entry::default() };
    let mut message = Message { from: 3, to: 1, term: 2, ..Message::default() };
    message.set_msg_type(RaftType::MsgAppend);
    message.set_entries(vec![entry].into());
    message
}

/// What the handler did with one message.
struct Outcome {
    result: Result<()>,
    answer: Option<(MessageHeader, Bytes)>,
    delivered: Option<(u64, Message)>,
}

async fn process(message: ZeroCopyMessage<'_>) -> Outcome {
    let (raft_rx_tx, mut raft_rx) = mpsc::unbounded_channel::<(u64, Message)>();
    let mut send = Vec::new();
    let result =
        RaftProtocolHandler::process_message_zero_copy(&mut send, message, raft_rx_tx).await;
    let mut written = &send[..];
    let answer = read_message_zero_copy(&mut written).await.ok();
    assert!(written.is_empty(), "at most one answer");
    Outcome { result, answer, delivered: raft_rx.recv().await }
}

#[test]
fn the_functions_have_the_signatures_of_the_document() -> Result<()> {
    let serialize: fn(&Message) -> Result<Bytes> = serialize_raft_message_fast;
    let deserialize: fn(&[u8]) -> Result<Message> = deserialize_raft_message_fast;
    let put_header: fn(&MessageHeader, &mut BytesMut) -> Result<()> = serialize_header_zero_copy;
    let put_number: fn(&u8, &mut BytesMut) -> Result<()> = serialize_payload_zero_copy::<u8>;
    assert_eq!(deserialize(&serialize(&append(10))?)?, append(10));

    let mut buf = BytesMut::with_capacity(MAX_HEADER_SIZE);
    put_header(&MessageHeader::new(MessageType::Request), &mut buf)?;
    put_number(&9, &mut buf)?;
    assert_eq!((buf.len(), buf[16]), (17, 9));

    let request = create_raft_rpc_request(&append(10), Some(ID))?;
    assert_eq!(deserialize_raft_message_fast(&request.payload)?, append(10));
    Ok(())
}

#[tokio::test]
async fn a_message_of_four_fields_crosses_a_stream() -> Result<()> {
    let payload = vec![1; LARGE_MESSAGE_THRESHOLD + 1];
    let msg = ZeroCopyMessage {
        msg_type: MessageType::RaftMessage,
        request_id: Some(ID),
        payload: Cow::Borrowed(&payload),
        total_size: 0,
    };
    assert!(msg.is_large_message() && should_stream_message(&msg) && !is_heartbeat_message(&msg));
    let stream = &mut Vec::new();
    write_message_zero_copy(stream, &msg).await?;
    write_message(stream, MessageType::Response, None, b"old").await?;

    let stream = &mut &stream[..];
    let (header, bytes): (MessageHeader, Bytes) = read_message_zero_copy(stream).await?;
    assert_eq!((header.request_id, &bytes[..]), (Some(ID), &payload[..]));
    assert_eq!(read_message(stream).await?.1, b"old");
    Ok(())
}

#[tokio::test]
async fn a_raft_message_reaches_the_channel_in_place_and_is_acknowledged() -> Result<()> {
    let request = create_raft_rpc_request(&append(100_000), Some(ID))?;
    let place = request.payload.as_ptr_range();
    let Outcome { result, answer, delivered } = process(request).await;
    result?;
    let (from, message) = delivered.expect("delivered");
    assert_eq!((from, &message), (3, &append(100_000)));
    assert!(place.contains(&message.entries[0].data.as_ptr()));
    let (header, payload) = answer.expect("answered");
    assert_eq!((header.msg_type, header.request_id), (MessageType::Response, Some(ID)));
    assert!(RpcResponse::decode(&payload)?.success);
    Ok(())
}

#[tokio::test]
async fn only_messages_with_an_id_are_answered() -> Result<()> {
    let bytes = serialize_raft_message_fast(&append(10))?;
    let one_way =
        process(ZeroCopyMessage::new_borrowed(MessageType::RaftMessage, None, &bytes)).await;
    assert!(one_way.result.is_ok() && one_way.answer.is_none());
    assert_eq!(one_way.delivered, Some((3, append(10))));

    let alive = process(create_heartbeat_message()).await;
    assert!(alive.result.is_ok() && alive.answer.is_none() && alive.delivered.is_none());
    Ok(())
}

#[tokio::test]
async fn two_handlers_do_not_answer_each_other_for_ever() -> Result<()> {
    let ping = ZeroCopyMessage::new_borrowed(MessageType::Heartbeat, Some(ID), &[]);
    let call = ZeroCopyMessage::new_borrowed(MessageType::Request, Some(ID), &[0, 0]);
    for question in [ping, call, create_raft_rpc_request(&append(1), Some(ID))?] {
        let (header, payload) = process(question).await.answer.expect("answered");
        assert_eq!(header.request_id, Some(ID));
        let answer = ZeroCopyMessage::new_owned(header.msg_type, header.request_id, payload);
        let second = process(answer).await;
        assert!(second.result.is_ok() && second.answer.is_none(), "{header:?}");
    }
    Ok(())
}

#[tokio::test]
async fn a_bad_message_is_an_error_on_both_sides() -> Result<()> {
    let cut = ZeroCopyMessage::new_borrowed(MessageType::RaftMessage, Some(ID), &[0x3a, 9]);
    let refused = process(cut).await;
    assert!(matches!(refused.result, Err(WireError::Invalid { .. })));
    assert!(refused.delivered.is_none());
    let (header, payload) = refused.answer.expect("answered");
    let answer = ZeroCopyMessage::new_owned(header.msg_type, header.request_id, payload);
    let at_sender = process(answer).await;
    assert!(matches!(at_sender.result, Err(WireError::Peer { code: ERROR_PAYLOAD, .. })));

    let call = process(ZeroCopyMessage::new_borrowed(MessageType::Request, None, &[])).await;
    assert_eq!(Notice::decode(&call.answer.expect("answered").1)?.code, ERROR_NO_ID);
    for msg_type in [MessageType::Close, MessageType::StreamChunk] {
        assert!(process(ZeroCopyMessage::new_borrowed(msg_type, None, &[])).await.result.is_err());
    }
    Ok(())
}

#[tokio::test]
async fn a_closed_channel_is_not_acknowledged() -> Result<()> {
    let (raft_rx_tx, _) = mpsc::unbounded_channel();
    let mut send = Vec::new();
    let request = create_raft_rpc_request(&append(1), Some(ID))?;
    let result = process_message_zero_copy(&mut send, request, raft_rx_tx).await;
    assert!(matches!(result, Err(WireError::NoReceiver)));
    let (_, answer) = read_message_zero_copy(&mut &send[..]).await?;
    assert!(!RpcResponse::decode(&answer)?.success);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_peer_that_reads_nothing_times_out() -> Result<()> {
    let (mut send, _peer) = tokio::io::duplex(1);
    let (raft_rx_tx, _raft_rx) = mpsc::unbounded_channel();
    let request = create_raft_rpc_request(&append(1), Some(ID))?;
    let task = async move { process_message_zero_copy(&mut send, request, raft_rx_tx).await };
    let result = tokio::spawn(task).await.expect("no panic");
    let limit = Duration::from_secs(30);
    assert!(matches!(result, Err(WireError::Timeout { waited, .. }) if waited == limit));
    Ok(())
}

#[test]
fn channels_are_sinks_of_the_handler_with_state() -> Result<()> {
    let frame: Frame = create_raft_rpc_request(&append(10), None)?.into_shared();
    let (bounded, mut receiver) = mpsc::channel(1);
    bounded.deliver(8, frame.clone())?;
    assert!(matches!(bounded.deliver(8, frame.clone()), Err(WireError::Full { .. })));
    assert_eq!(receiver.try_recv().ok(), Some((8, append(10))));
    drop(receiver);
    assert!(matches!(bounded.deliver(8, frame.clone()), Err(WireError::NoReceiver)));

    let (unbounded, mut receiver) = mpsc::unbounded_channel();
    unbounded.deliver(8, frame.clone())?;
    assert_eq!(receiver.try_recv().ok(), Some((8, append(10))));
    drop(receiver);
    assert!(matches!(unbounded.deliver(8, frame), Err(WireError::NoReceiver)));
    Ok(())
}
