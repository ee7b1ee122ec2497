//! Counts copies for the whole process, so it is a program of its own.
use raft::prelude::{Entry, Message};
use straightway_wire::Segments;
use straightway_wire::raft::{
    deserialize_raft_message_fast, serialize_raft_message_fast, serialize_raft_message_vectored,
};

#[test]
fn the_data_of_an_entry_is_copied_once_in_each_direction() {
    let copied = || straightway_buffer::copied().gather;
    let entry = Entry { index: 1, term: 1, data: vec![7; 5000], ..Entry::default() };
    let message = Message { entries: vec![entry], ..Message::default() };
    let bytes = serialize_raft_message_fast(&message).expect("encoded");
    assert_eq!(copied(), 5000);
    serialize_raft_message_vectored(&message, &mut Segments::default()).expect("encoded");
    assert_eq!(copied(), 10_000);
    deserialize_raft_message_fast(&bytes[..]).expect("sound");
    assert_eq!(copied(), 15_000);
}
