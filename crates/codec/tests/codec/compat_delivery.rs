//! The priority and the lifetime of a `compat::ZeroCopyMessage` decide about its delivery.
use straightway_codec::compat::{Codec, RkyvCodec, ZeroCopyMessage};

fn message(number: u8) -> ZeroCopyMessage<u8> {
    ZeroCopyMessage::new(number.to_string(), number)
}

/// Encodes and decodes the messages, and returns the payloads that the receiver handles.
fn delivered(messages: impl IntoIterator<Item = ZeroCopyMessage<u8>>) -> Vec<u8> {
    let codec = RkyvCodec::new();
    let received =
        messages.into_iter().map(|sent| codec.decode(&codec.encode(&sent).unwrap()).unwrap());
    ZeroCopyMessage::in_delivery_order(received.collect()).map(|message| message.payload).collect()
}

#[test]
fn urgent_messages_go_first_and_equal_ones_in_their_order() {
    let messages = (0..100).map(|number| message(number).with_priority(number % 2));
    let odd_then_even: Vec<_> = (1..100).step_by(2).chain((0..100).step_by(2)).collect();
    assert_eq!(delivered(messages), odd_then_even);
}

#[test]
fn an_expired_message_decodes_but_is_not_delivered() {
    let old = |number| ZeroCopyMessage { timestamp: 1, ..message(number) };
    let messages = [old(0), old(1).with_ttl(3600).with_priority(9), message(2).with_ttl(3600)];
    assert_eq!(delivered(messages), [0, 2]);
}
