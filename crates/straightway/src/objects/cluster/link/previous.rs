//! Encodes and decodes calls in the format of the previous release (commit `54d15f4a`), for members that still run it during a rolling
//! upgrade.
//!
//! | call | message | reply |
//! |---|---|---|
//! | about keeps | `keep ` and its JSON | a [`KeepReply`] |
//! | about replicas | the same | the content of the answer, in JSON |
//! | the inventory | its JSON | the content of the answer, in [parts] |
//! | of the proxy | a word, and the JSON of its argument | JSON, DER for the certificate, or nothing |
//!
//! Only an inventory reply can span several messages, so long lists in other replies are truncated. Bulk transfers use the same encoding in
//! both releases.
use std::collections::BTreeMap;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use straightway_artifacts::cluster::{CallError, KeepLoss, MemberAnswer, MemberCall};
use straightway_proxy::ProxyCall;
use straightway_proxy::keep::StemSummary;

use super::parts::{self, BufferedResponses};

/// The error message that the previous release returns for a request that it cannot parse.
pub(super) const UNKNOWN_REQUEST_MESSAGE: &str = "it does not know the question; upgrade it";
/// The error message for a `keep` request that cannot be parsed, which indicates that the sender is older than the previous release.
const TOO_OLD_MESSAGE: &str = "it cannot work with a member that is older than its previous release; stop the whole cluster, and upgrade all members";

const KEEP: &[u8] = b"keep ";
const STRIPES: &[u8] = b"stripes";
const CERTIFICATE: &[u8] = b"certificate";
const REVOKE: &[u8] = b"revoke ";
const INDEX: &[u8] = b"index ";
const XET: &[u8] = b"xet ";

/// Maximum encoded size of a list in a reply. The whole reply is limited to 64 KiB.
const MAX_LIST_BYTES: usize = 48 << 10;

/// The previous release's reply format for all requests about kept content. Each type of request uses only some of the fields.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct KeepReply {
    refusal: Option<String>,
    contents: Vec<StemSummary>,
    keys: Vec<String>,
    losses: Vec<KeepLoss>,
    cursor: Option<u64>,
}

/// Sends `call` in the previous release's encoding and decodes the response. `send` delivers one message and returns the reply.
pub(super) async fn exchange<F>(
    call: &MemberCall,
    send: impl Fn(Bytes) -> F,
) -> Result<MemberAnswer, CallError>
where
    F: Future<Output = Result<Bytes, CallError>>,
{
    if matches!(
        call,
        MemberCall::LedgerStatus
            | MemberCall::LedgerCopy
            | MemberCall::ReadBack { .. }
            | MemberCall::LastChecks(_)
            | MemberCall::Fingerprint(_)
            | MemberCall::DropWrong(..)
            | MemberCall::DropStrays(_)
    ) {
        return Err(UNKNOWN_REQUEST_MESSAGE.into());
    }
    let reply = send(encode_call(call).into()).await?;
    let keep_reply = || decode::<KeepReply>(&reply);
    Ok(match call {
        MemberCall::Follow { .. } => MemberAnswer::Follow { refusal: keep_reply()?.refusal },
        MemberCall::Stores => MemberAnswer::Stores,
        MemberCall::Content { .. } => MemberAnswer::Content(keep_reply()?.contents),
        MemberCall::Losses => MemberAnswer::Losses(keep_reply()?.losses),
        MemberCall::Tagged { .. } => {
            let KeepReply { keys, cursor, .. } = keep_reply()?;
            MemberAnswer::Tagged { keys, cursor }
        }
        MemberCall::Offer(_) => MemberAnswer::Offer(decode(&reply)?),
        MemberCall::Pass { .. } => MemberAnswer::Pass(decode(&reply)?),
        MemberCall::Flush => MemberAnswer::Flush(decode(&reply)?),
        MemberCall::Shortages => MemberAnswer::Shortages(decode(&reply)?),
        MemberCall::Inventory(_) => {
            MemberAnswer::Inventory(decode(&parts::reassemble(reply, send).await?)?)
        }
        MemberCall::Proxy(ProxyCall::Certificate) => MemberAnswer::Proxy(reply.to_vec().into()),
        MemberCall::Proxy(_) if reply.is_empty() => MemberAnswer::Proxy(Value::Null),
        MemberCall::Proxy(_) => MemberAnswer::Proxy(decode(&reply)?),
        MemberCall::Holdings(_)
        | MemberCall::Object(_)
        | MemberCall::ReadBack { .. }
        | MemberCall::LastChecks(_)
        | MemberCall::Fingerprint(_)
        | MemberCall::DropWrong(..)
        | MemberCall::DropStrays(_)
        | MemberCall::LedgerStatus
        | MemberCall::LedgerCopy => return Err(UNKNOWN_REQUEST_MESSAGE.into()),
    })
}

fn encode_call(call: &MemberCall) -> Vec<u8> {
    match call {
        MemberCall::Inventory(_) => encode(call),
        MemberCall::Proxy(ProxyCall::Stripes) => STRIPES.to_vec(),
        MemberCall::Proxy(ProxyCall::Certificate) => CERTIFICATE.to_vec(),
        MemberCall::Proxy(ProxyCall::Revoke(keys)) => [REVOKE, &encode(keys)].concat(),
        MemberCall::Proxy(ProxyCall::Index(note)) => [INDEX, &encode(note)].concat(),
        MemberCall::Proxy(ProxyCall::XetLedger(page)) => [XET, &encode(page)].concat(),
        _ => [KEEP, &encode(call)].concat(),
    }
}

/// Decodes a call in the previous release's encoding. Returns `None` if `message` is not such a call.
pub(super) fn decode_call(message: &[u8]) -> Option<Result<MemberCall, CallError>> {
    if let Some(call) = message.strip_prefix(KEEP) {
        return Some(MemberCall::from_json(call).map_err(|_| TOO_OLD_MESSAGE.into()));
    }
    if let Ok(call @ MemberCall::Inventory(_)) = MemberCall::from_json(message) {
        return Some(Ok(call));
    }
    let parse_argument = |prefix| serde_json::from_slice(message.strip_prefix(prefix)?).ok();
    let call = match message {
        STRIPES => ProxyCall::Stripes,
        CERTIFICATE => ProxyCall::Certificate,
        _ => (parse_argument(REVOKE).map(ProxyCall::Revoke))
            .or_else(|| parse_argument(INDEX).map(ProxyCall::Index))
            .or_else(|| parse_argument(XET).map(ProxyCall::XetLedger))?,
    };
    Some(Ok(MemberCall::Proxy(call)))
}

/// Encodes `response` in the previous release's format. If `is_certificate` is true, the answer is a certificate and is sent as raw DER. If
/// an artifact inventory is too long for one message, this returns the first part and stores the rest in `long_responses`.
pub(super) async fn encode_response(
    response: MemberAnswer,
    is_certificate: bool,
    long_responses: &BufferedResponses,
) -> Result<Bytes, CallError> {
    let reply = match response {
        MemberAnswer::Follow { refusal } => encode(&KeepReply { refusal, ..KeepReply::default() }),
        MemberAnswer::Stores => encode(&KeepReply::default()),
        MemberAnswer::Content(contents) => encode(&KeepReply { contents, ..KeepReply::default() }),
        MemberAnswer::Losses(losses) => {
            encode(&KeepReply { losses: take_while_fits(losses).collect(), ..KeepReply::default() })
        }
        MemberAnswer::Tagged { keys, cursor } => {
            encode(&KeepReply { keys, cursor, ..KeepReply::default() })
        }
        MemberAnswer::Offer(offer) => encode(&offer),
        MemberAnswer::Pass(report) => encode(&report),
        MemberAnswer::Flush(is_flushed) => encode(&is_flushed),
        MemberAnswer::Shortages(shortages) => {
            encode(&take_while_fits(shortages).collect::<BTreeMap<_, _>>())
        }
        MemberAnswer::Inventory(response) => {
            return long_responses.first_part(parts::encode_long(response).await?.into());
        }
        MemberAnswer::Proxy(der) if is_certificate => {
            serde_json::from_value(der).unwrap_or_default()
        }
        MemberAnswer::Proxy(Value::Null) => Vec::new(),
        MemberAnswer::Proxy(response) => encode(&response),
        MemberAnswer::Holdings(_)
        | MemberAnswer::Object(_)
        | MemberAnswer::ReadBack(_)
        | MemberAnswer::LastChecks(_)
        | MemberAnswer::Fingerprint(_)
        | MemberAnswer::DropWrong
        | MemberAnswer::DropStrays
        | MemberAnswer::LedgerStatus(_)
        | MemberAnswer::LedgerCopy(_) => return Err(UNKNOWN_REQUEST_MESSAGE.into()),
    };
    Ok(reply.into())
}

/// Yields the leading `items` whose JSON fits into [`MAX_LIST_BYTES`].
fn take_while_fits<T: Serialize>(items: impl IntoIterator<Item = T>) -> impl Iterator<Item = T> {
    let mut total_bytes = 0;
    items.into_iter().take_while(move |item| {
        total_bytes += encode(item).len() + 1;
        total_bytes <= MAX_LIST_BYTES
    })
}

fn encode(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).unwrap_or_default()
}

fn decode<T: DeserializeOwned>(reply: &[u8]) -> Result<T, CallError> {
    serde_json::from_slice(reply)
        .map_err(|error| CallError(format!("its answer cannot be read: {error}")))
}
