//! Filters: the events that a subscriber wants.
use percent_encoding::percent_decode_str;
use straightway_codec::event::{Kind, OnLag, Scope, Subscribe};
use thiserror::Error;

use super::request::RequestFilter;
use super::ring::{EventSlot, SlotContent};

/// Maximum length of a key prefix in a filter, in bytes.
const MAX_PREFIX_BYTES: usize = 512;
/// Maximum number of tags in a filter.
const MAX_TAGS: usize = 16;

/// An invalid subscription.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("{0}")]
pub struct BadFilter(String);

/// Selects events by kind, key prefix or tags. Equal filters are evaluated only once per event, for all their subscribers.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Filter {
    kind_mask: u16,
    prefix: String,
    tags: Vec<String>,
    requests: Option<RequestFilter>,
}

impl Default for Filter {
    fn default() -> Self {
        Self { kind_mask: u16::MAX, prefix: String::new(), tags: Vec::new(), requests: None }
    }
}

impl Filter {
    /// Validates `subscription` and builds its event filter.
    pub fn of(subscription: &Subscribe) -> Result<Self, BadFilter> {
        let mut kind_mask = 0;
        for name in &subscription.kinds {
            let kind = Kind::from_name(name).ok_or_else(|| {
                let known_kinds: Vec<_> = Kind::ALL.into_iter().map(Kind::name).collect();
                BadFilter(format!(
                    "{name:?} is no kind of event; choose of {}",
                    known_kinds.join(", ")
                ))
            })?;
            kind_mask |= kind.bit();
        }
        if subscription.prefix.len() > MAX_PREFIX_BYTES {
            return Err(BadFilter(format!("the prefix is longer than {MAX_PREFIX_BYTES} bytes")));
        }
        if subscription.tags.len() > MAX_TAGS
            || subscription.tags.iter().any(|tag| tag.len() > 1024)
        {
            return Err(BadFilter(format!(
                "more than {MAX_TAGS} tags, or one of more than 1024 bytes"
            )));
        }
        // Always include gap notices, which report missed events. A subscriber would otherwise assume that it had received every event.
        let kind_mask = if kind_mask == 0 { u16::MAX } else { kind_mask | Kind::Gap.bit() };
        Ok(Self {
            kind_mask,
            prefix: subscription.prefix.clone(),
            tags: subscription.tags.clone(),
            requests: None,
        })
    }

    /// Creates the filter for a subscriber that watches HTTP requests.
    pub(crate) fn for_requests(requests: RequestFilter) -> Self {
        Self { kind_mask: Kind::Gap.bit(), requests: Some(requests), ..Self::default() }
    }

    /// Whether the filter accepts this kind of event.
    pub(crate) fn accepts_kind(&self, kind: Kind) -> bool {
        self.kind_mask & kind.bit() != 0
    }

    /// Whether the filter accepts this event.
    pub(crate) fn matches(&self, slot: &EventSlot) -> bool {
        let kind = match &slot.content {
            SlotContent::Archive(kind) => *kind,
            SlotContent::Request(request) => {
                return self.requests.as_ref().is_some_and(|filter| filter.accepts(&request.event));
            }
        };
        if !self.accepts_kind(kind) {
            return false;
        }
        if self.prefix.is_empty() && self.tags.is_empty() {
            return true;
        }
        let Some(subject) = slot.subject() else { return true };
        let matches_tag = |tag: &str| self.tags.iter().any(|filter_tag| filter_tag == tag);
        match subject.purge_scope() {
            // A purge is sent to each subscriber whose filter can match one of the purged objects. An object with the purged tag can have
            // any key and any other tag.
            Some(Scope::All | Scope::Tag) => true,
            Some(Scope::Prefix) => {
                subject.key().starts_with(&self.prefix) || self.prefix.starts_with(subject.key())
            }
            Some(Scope::Key) => subject.key().starts_with(&self.prefix),
            None => {
                subject.key().starts_with(&self.prefix)
                    // Apply the tag filter only to `Stored` events. Events for removed, expired or evicted objects carry no tags.
                    && (self.tags.is_empty() || kind != Kind::Stored || subject.tags().any(matches_tag))
            }
        }
    }
}

/// Parses a subscription from a URL query. The parameters are `kind` (repeated or comma-separated), `prefix`, `tag`, `from`, `epoch` and
/// `on_lag`. With `requests=true`, also returns a filter for HTTP request events, built from `prefix`, `status` and `result`.
pub(crate) fn from_query(query: &str) -> Result<(Subscribe, Option<RequestFilter>), BadFilter> {
    let mut subscription = Subscribe::default();
    let mut wants_requests = false;
    let mut statuses = Vec::new();
    let mut results = Vec::new();
    for pair in query.split('&').filter(|pair| !pair.is_empty()) {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        let value = value.replace('+', " ");
        let value = percent_decode_str(&value)
            .decode_utf8()
            .map_err(|_| BadFilter(format!("{name} is not UTF-8")))?
            .into_owned();
        let parse_number = |value: &str| {
            value.parse().map(Some).map_err(|_| BadFilter(format!("{name} is not a number")))
        };
        let items = value.split(',').map(|item| item.trim().to_owned());
        match name {
            "kind" => subscription.kinds.extend(items),
            "status" => statuses.extend(items),
            "result" => results.extend(items),
            "requests" => {
                let parse_error = |_| BadFilter("requests is true or false".to_owned());
                wants_requests = value.parse().map_err(parse_error)?;
            }
            "prefix" => subscription.prefix = value,
            "tag" => subscription.tags.push(value),
            "from" => subscription.from = parse_number(&value)?,
            "epoch" => subscription.epoch = parse_number(&value)?,
            "on_lag" => {
                subscription.on_lag = match &*value {
                    "drop" => OnLag::Drop,
                    "disconnect" => OnLag::Disconnect,
                    _ => return Err(BadFilter("on_lag is drop or disconnect".to_owned())),
                }
            }
            _ => {
                return Err(BadFilter(format!(
                    "{name:?} is not known here; use kind, prefix, tag, from, epoch, on_lag, requests, status and result"
                )));
            }
        }
    }
    if !wants_requests {
        if !statuses.is_empty() || !results.is_empty() {
            return Err(BadFilter(
                "status and result select requests; add requests=true".to_owned(),
            ));
        }
        return Ok((subscription, None));
    }
    if !subscription.kinds.is_empty() || !subscription.tags.is_empty() {
        return Err(BadFilter(
            "requests have no kind or tag; use prefix, status and result".to_owned(),
        ));
    }
    let requests =
        RequestFilter::new(&subscription.prefix, &statuses, &results).map_err(BadFilter)?;
    Ok((subscription, Some(requests)))
}
