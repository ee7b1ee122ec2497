//! Messages of the feed, read without copying them.
use std::sync::Arc;

use bytes::Bytes;
use straightway_codec::event::{Event, Gap, Kind, Stats};
use straightway_codec::{
    Archived, Codec, CodecError, Flags, Header, RkyvCodec, TypeRegistry, WireType, type_id,
};

/// A message from the node's event feed, in the form in which it arrived: an rkyv archive or JSON.
#[derive(Debug, Clone)]
pub struct FeedMessage(pub(super) MessageForm);

#[derive(Debug, Clone)]
pub(super) enum MessageForm {
    Archive { header: Header, payload: Bytes, registry: Arc<TypeRegistry> },
    Text(serde_json::Value),
}

/// A borrowed view of the content of a feed message.
pub enum FeedView<'a> {
    /// An event about an object, or a purge.
    Event(&'a Archived<Event>),
    /// The node's statistics.
    Stats(&'a Archived<Stats>),
    /// Some events were missed.
    Gap(&'a Archived<Gap>),
    /// A message in JSON.
    Json(&'a serde_json::Value),
}

impl FeedMessage {
    /// The message's offset in the stream.
    pub fn offset(&self) -> u64 {
        match &self.0 {
            MessageForm::Archive { header, .. } => header.offset,
            MessageForm::Text(text) => text["offset"].as_u64().unwrap_or(0),
        }
    }

    /// The message's time, in milliseconds since the Unix epoch.
    pub fn timestamp(&self) -> u64 {
        match &self.0 {
            MessageForm::Archive { header, .. } => header.time_us / 1000,
            MessageForm::Text(text) => text["timestamp"].as_u64().unwrap_or(0),
        }
    }

    /// Validates the message and returns a zero-copy view of it.
    ///
    /// # Errors
    /// Fails if a binary message is invalid or has an unexpected type. See [`TypeRegistry::check`].
    pub fn view(&self) -> Result<FeedView<'_>, CodecError> {
        match &self.0 {
            MessageForm::Text(text) => Ok(FeedView::Json(text)),
            MessageForm::Archive { header, payload, registry } => {
                let validated_message = registry.check(header, payload)?;
                if header.type_id == type_id(Stats::NAME) {
                    validated_message.view::<Stats>().map(FeedView::Stats)
                } else if header.type_id == type_id(Gap::NAME) {
                    validated_message.view::<Gap>().map(FeedView::Gap)
                } else {
                    validated_message.view::<Event>().map(FeedView::Event)
                }
            }
        }
    }

    /// Converts the message to the JSON form that the feed sends to browsers.
    pub fn to_json(&self) -> Result<serde_json::Value, CodecError> {
        let MessageForm::Archive { header, payload, .. } = &self.0 else {
            let MessageForm::Text(text) = &self.0 else { return Ok(serde_json::Value::Null) };
            return Ok(text.clone());
        };
        let (mut body, kind) = match self.view()? {
            FeedView::Stats(_) => {
                (to_json_value(&Codec::<Stats>::decode(&RkyvCodec, payload)?), Some(Kind::Stats))
            }
            FeedView::Gap(_) => {
                (to_json_value(&Codec::<Gap>::decode(&RkyvCodec, payload)?), Some(Kind::Gap))
            }
            _ => (to_json_value(&Codec::<Event>::decode(&RkyvCodec, payload)?), None),
        };
        if let serde_json::Value::Object(fields) = &mut body {
            if kind.is_none() && header.flags.has(Flags::URGENT) {
                fields.insert("urgent".into(), true.into());
            }
            if let Some(kind) = kind {
                fields.insert("kind".into(), kind.name().into());
                fields.entry("key").or_insert_with(|| "".into());
                fields.entry("node").or_insert_with(|| "".into());
            }
            fields.insert("offset".into(), header.offset.into());
            fields.insert("timestamp".into(), (header.time_us / 1000).into());
        }
        Ok(body)
    }
}

fn to_json_value(value: &impl serde::Serialize) -> serde_json::Value {
    serde_json::to_value(value).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use straightway_codec::event;

    #[test]
    fn an_urgent_event_is_marked_in_json_too() {
        let pool = straightway_buffer::PoolConfig::tiered();
        let pool = straightway_buffer::BufferPool::new(pool).expect("a pool");
        let event = Event { kind: Kind::Purged, key: "a/".into(), ..Event::default() };
        let payload = RkyvCodec.encode(&event, &pool).expect("archived").freeze();
        let registry = Arc::new(event::registry().expect("a registry"));
        for (flags, urgent) in [
            (Flags::URGENT, serde_json::Value::Bool(true)),
            (Flags::default(), serde_json::Value::Null),
        ] {
            let type_id = type_id(Event::NAME);
            let header = Header {
                flags,
                type_id,
                version: 1,
                priority: 2,
                ttl_ms: 0,
                offset: 7,
                time_us: 0,
            };
            let message = FeedMessage(MessageForm::Archive {
                header,
                payload: payload.clone(),
                registry: registry.clone(),
            });
            let json = message.to_json().expect("text");
            assert_eq!((&json["offset"], &json["urgent"]), (&7.into(), &urgent));
        }
    }
}
