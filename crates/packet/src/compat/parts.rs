//! Encodes parts of an overlay message as a `Vec<u8>`, with one allocation. Each encoding is a suffix of the full message's encoding.
use crate::addr::MacAddr;
use crate::overlay::{
    Control, Data, Heartbeat, HeartbeatReply, Message, PacketType, ToDownstream, ToUpstream,
};

/// Byte offset of the type field in an [overlay](crate::overlay) message.
const TYPE: usize = 14;
/// Byte offset of the subtype field in an overlay message.
const SUBTYPE: usize = 15;
/// Byte offset of the body in an overlay message, after the Ethernet header and the type and subtype bytes.
const BODY: usize = 16;

fn flat_from(offset: usize, packet: PacketType<'_>) -> Vec<u8> {
    let mut flat = Vec::from(&Message::new(MacAddr::default(), MacAddr::default(), packet));
    flat.drain(..offset);
    flat
}

/// Encodes an overlay message's type, subtype and body, without the Ethernet header.
impl From<&PacketType<'_>> for Vec<u8> {
    fn from(packet: &PacketType<'_>) -> Self {
        flat_from(TYPE, *packet)
    }
}

/// Encodes the subtype byte and the body, without the Ethernet header and the type byte.
impl From<&Control> for Vec<u8> {
    fn from(control: &Control) -> Self {
        flat_from(SUBTYPE, PacketType::Control(*control))
    }
}

/// Encodes the subtype byte and the body, without the Ethernet header and the type byte.
impl From<&Data<'_>> for Vec<u8> {
    fn from(data: &Data<'_>) -> Self {
        flat_from(SUBTYPE, PacketType::Data(*data))
    }
}

/// Encodes the message body, without the 16-byte overlay header.
impl From<&Heartbeat> for Vec<u8> {
    fn from(heartbeat: &Heartbeat) -> Self {
        flat_from(BODY, PacketType::Control(Control::Heartbeat(*heartbeat)))
    }
}

/// Encodes the message body, without the 16-byte overlay header.
impl From<&HeartbeatReply> for Vec<u8> {
    fn from(reply: &HeartbeatReply) -> Self {
        flat_from(BODY, PacketType::Control(Control::HeartbeatReply(*reply)))
    }
}

/// Encodes the message body, without the 16-byte overlay header.
impl From<&ToUpstream<'_>> for Vec<u8> {
    fn from(data: &ToUpstream<'_>) -> Self {
        flat_from(BODY, PacketType::Data(Data::ToUpstream(*data)))
    }
}

/// Encodes the message body, without the 16-byte overlay header.
impl From<&ToDownstream<'_>> for Vec<u8> {
    fn from(data: &ToDownstream<'_>) -> Self {
        flat_from(BODY, PacketType::Data(Data::ToDownstream(*data)))
    }
}
