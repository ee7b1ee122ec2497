//! The flat form of a message's parts. Each is the end of the message that contains it, in one allocation.
use crate::addr::MacAddr;
use crate::overlay::{
    Control, Data, Heartbeat, HeartbeatReply, Message, PacketType, ToDownstream, ToUpstream,
};

/// Offsets in a message; see [`crate::overlay`].
const TYPE: usize = 14;
const SUBTYPE: usize = 15;
const BODY: usize = 16;

fn flat_from(offset: usize, packet: PacketType<'_>) -> Vec<u8> {
    let mut flat = Vec::from(&Message::new(MacAddr::default(), MacAddr::default(), packet));
    flat.drain(..offset);
    flat
}

/// Encodes type, subtype and body.
impl From<&PacketType<'_>> for Vec<u8> {
    fn from(packet: &PacketType<'_>) -> Self {
        flat_from(TYPE, *packet)
    }
}

/// Encodes subtype and body.
impl From<&Control> for Vec<u8> {
    fn from(control: &Control) -> Self {
        flat_from(SUBTYPE, PacketType::Control(*control))
    }
}

/// Encodes subtype and body.
impl From<&Data<'_>> for Vec<u8> {
    fn from(data: &Data<'_>) -> Self {
        flat_from(SUBTYPE, PacketType::Data(*data))
    }
}

/// Encodes only the body.
impl From<&Heartbeat> for Vec<u8> {
    fn from(heartbeat: &Heartbeat) -> Self {
        flat_from(BODY, PacketType::Control(Control::Heartbeat(*heartbeat)))
    }
}

/// Encodes only the body.
impl From<&HeartbeatReply> for Vec<u8> {
    fn from(reply: &HeartbeatReply) -> Self {
        flat_from(BODY, PacketType::Control(Control::HeartbeatReply(*reply)))
    }
}

/// Encodes only the body.
impl From<&ToUpstream<'_>> for Vec<u8> {
    fn from(data: &ToUpstream<'_>) -> Self {
        flat_from(BODY, PacketType::Data(Data::ToUpstream(*data)))
    }
}

/// Encodes only the body.
impl From<&ToDownstream<'_>> for Vec<u8> {
    fn from(data: &ToDownstream<'_>) -> Self {
        flat_from(BODY, PacketType::Data(Data::ToDownstream(*data)))
    }
}
