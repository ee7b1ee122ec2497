//! The Raft codec with the structures that prost generates, against prost itself and the bytes of rust-protobuf.
use prost::Message as _;
use raft::prelude::{ConfChange, ConfChangeType, Entry, EntryType, Message, MessageType};
use straightway_wire::Segments;
use straightway_wire::raft::{
    Facts, Lane, Severity, decode_conf_change, deserialize_raft_message_fast, encoded_len,
    serialize_raft_message_fast, serialize_raft_message_vectored, validate,
};

/// Messages as a member with rust-protobuf sends them.
const GOLDEN: [&[u8]; 8] = [
    include_bytes!("../golden/raft-append-1x64.bin"),
    include_bytes!("../golden/raft-append-3x1024.bin"),
    include_bytes!("../golden/raft-every-field.bin"),
    include_bytes!("../golden/raft-heartbeat.bin"),
    include_bytes!("../golden/raft-members.bin"),
    include_bytes!("../golden/raft-reject.bin"),
    include_bytes!("../golden/raft-snapshot.bin"),
    include_bytes!("../golden/raft-vote.bin"),
];

/// A follower of member 2 with an empty log.
const FOLLOWER: Facts = Facts {
    self_id: 1,
    peer: 2,
    lane: Lane::Append,
    term: 1,
    leader: 2,
    last_index: 0,
    last_term: 0,
    commit: 0,
    commit_term: 0,
    settled: true,
    promotable: true,
    pending_reads: 0,
};

fn append() -> Message {
    let entry = Entry { index: 1, term: 1, data: vec![7; 5000], ..Entry::default() };
    let msg_type = MessageType::MsgAppend as i32;
    Message { msg_type, from: 2, to: 1, term: 1, entries: vec![entry], ..Message::default() }
}

#[test]
fn both_codecs_write_the_same_bytes_and_prost_agrees() {
    for golden in GOLDEN {
        let message = deserialize_raft_message_fast(golden).expect("sound");
        assert_eq!(message, Message::decode(golden).expect("sound"));
        assert_eq!(
            deserialize_raft_message_fast(&message.encode_to_vec()).expect("sound"),
            message
        );
        assert_eq!(serialize_raft_message_fast(&message).expect("encoded"), golden);
        assert_eq!(encoded_len(&message), golden.len());
        let mut parts = Segments::default();
        serialize_raft_message_vectored(&message, &mut parts).expect("encoded");
        assert_eq!(parts.finish().concat(), golden);
    }
}

#[test]
fn a_change_of_members_keeps_its_type() {
    let change_type = ConfChangeType::AddLearnerNode as i32;
    let change = ConfChange { change_type, node_id: 4, context: vec![1, 2], id: 0 };
    let decoded = decode_conf_change(EntryType::EntryConfChange, &change.encode_to_vec().into());
    let decoded = decoded.expect("sound");
    assert_eq!((decoded.changes[0].change_type, decoded.changes[0].node_id), (change_type, 4));
    assert_eq!(decoded.context, [1, 2]);
}

/// prost keeps any number in the field of an enum, and raft-rs panics when it reads an unknown one.
#[test]
fn unknown_types_are_refused() {
    assert_eq!(validate(&append(), &FOLLOWER), Ok(()));
    for unknown in [19, -1, i32::MAX] {
        let unknown_message = Message { msg_type: unknown, ..append() };
        let mut unknown_entry = append();
        unknown_entry.entries[0].entry_type = unknown;
        for message in [unknown_message, unknown_entry] {
            let refusal = validate(&message, &FOLLOWER).expect_err("refused");
            assert_eq!(refusal.severity, Severity::Hostile);
            let bytes = serialize_raft_message_fast(&message).expect("encoded");
            assert_eq!(Message::decode(&bytes[..]).expect("sound"), message);
            assert!(deserialize_raft_message_fast(bytes).is_err());
        }
    }
}
