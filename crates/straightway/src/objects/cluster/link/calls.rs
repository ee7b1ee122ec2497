//! The encoding of [`MemberCall`] and [`MemberAnswer`].
//!
//! A call is [`CALL_PREFIX`] followed by JSON, and its response is JSON, split into [parts]. Replica lists and replica data use the bulk
//! transfer connection instead, so that they do not delay other calls. A bulk call has no prefix, and its response is one line of JSON,
//! optionally followed by an object's bytes.
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use futures_util::{StreamExt as _, stream};
use serde::Serialize;
use serde::de::DeserializeOwned;
use straightway_artifacts::LocalMember;
use straightway_artifacts::cluster::{CallError, MemberAnswer, MemberCall, ReplicaObjectStream};
use straightway_cluster::transfer::ChunkSource;
use straightway_cluster::{Cluster, ClusterError, StoreError};
use straightway_proxy::ProxyCall;

use super::parts::{self, BufferedResponses};
use crate::certificate::ServedCertificate;

/// The prefix that marks a cluster message as a [`MemberCall`].
const CALL_PREFIX: &[u8] = b"call ";
/// The prefix of the calls about keeps from a member that is too old for a rolling upgrade.
const TOO_OLD_PREFIX: &[u8] = b"keep ";
const TOO_OLD_MESSAGE: &str = "it cannot work with a member that is older than its previous release; stop the whole cluster, and upgrade all members";
/// Maximum size of the JSON line that starts a bulk transfer response.
const MAX_LINE_BYTES: usize = 256 << 20;
/// A longer response is parsed on another thread, because it would delay the other tasks.
const MAX_INLINE_BYTES: usize = 1 << 20;

/// Sends `call` to `member` and returns its response. The member may run this release or the previous one.
pub(super) async fn call(
    cluster: &Cluster,
    member: u64,
    call: MemberCall,
    timeout: Duration,
) -> Result<MemberAnswer, CallError> {
    if matches!(call, MemberCall::Holdings(_) | MemberCall::Object(_)) {
        return pull(cluster, member, &call).await;
    }
    // Each part of the response gets its own timeout.
    let send =
        |message| async move { cluster.ask(member, message, timeout).await.map_err(to_call_error) };
    exchange(&call, send).await
}

/// Sends `call` and fetches all parts of its response. `send` delivers one message and returns the reply.
async fn exchange<F>(
    call: &MemberCall,
    send: impl Fn(Bytes) -> F,
) -> Result<MemberAnswer, CallError>
where
    F: Future<Output = Result<Bytes, CallError>>,
{
    let first_part = send([CALL_PREFIX, &encode(call)?].concat().into()).await?;
    let json = parts::reassemble(first_part, send).await?;
    let is_short = json.len() <= MAX_INLINE_BYTES;
    let parse = move || MemberAnswer::from_json(&json).map_err(|error| unreadable(&error));
    if is_short {
        parse()
    } else {
        tokio::task::spawn_blocking(parse).await.map_err(|_| "this node is stopping")?
    }
}

async fn pull(
    cluster: &Cluster,
    member: u64,
    call: &MemberCall,
) -> Result<MemberAnswer, CallError> {
    if !cluster.is_responsive(member) {
        return Err("it cannot be reached".into());
    }
    let mut pull = cluster.pull_unlogged(member, encode(call)?).await.map_err(to_call_error)?;
    // The JSON line always ends at a chunk boundary, so this loop consumes no object data.
    let mut line = Vec::new();
    while !line.ends_with(b"\n") && line.len() < MAX_LINE_BYTES {
        let chunk = pull.next_chunk().await.map_err(to_call_error)?;
        line.extend_from_slice(&chunk.ok_or("its answer is cut off")?);
    }
    let remaining_chunks = stream::unfold(pull, move |mut pull| async move {
        match pull.next_chunk().await {
            Ok(chunk) => Some((chunk?, pull)),
            Err(error) => {
                tracing::debug!(member, %error, "a transfer from a member has broken off");
                None
            }
        }
    });
    if matches!(call, MemberCall::Object(_)) {
        return Ok(MemberAnswer::Object(ReplicaObjectStream((
            decode(&line)?,
            remaining_chunks.boxed(),
        ))));
    }
    // Drain the stream, because a transfer that is dropped before its end counts as failed.
    remaining_chunks.count().await;
    decode(&line).map(MemberAnswer::Holdings)
}

/// Serves calls from other cluster members: decodes each request and encodes the response.
#[derive(Debug)]
pub(in crate::objects::cluster) struct CallServer {
    member: Arc<LocalMember>,
    certificate: Option<ServedCertificate>,
    long_responses: BufferedResponses,
}

impl CallServer {
    pub(in crate::objects::cluster) fn new(
        member: Arc<LocalMember>,
        certificate: Option<ServedCertificate>,
    ) -> Self {
        Self { member, certificate, long_responses: BufferedResponses::default() }
    }

    /// Handles a message sent with [`Cluster::ask`]. Returns `None` if the message is not a [`MemberCall`] or a request for more of its
    /// response.
    pub(in crate::objects::cluster) async fn reply(
        &self,
        message: &[u8],
    ) -> Option<Result<Bytes, CallError>> {
        reply(message, &self.long_responses, |call| self.handle(call)).await
    }

    /// Handles a bulk transfer request sent with [`Cluster::pull_unlogged`], and returns the stream of response chunks.
    pub(in crate::objects::cluster) async fn open_pull(
        &self,
        message: &[u8],
    ) -> Result<Box<dyn ChunkSource>, CallError> {
        let call = MemberCall::from_json(message)
            .map_err(|error| CallError(format!("it cannot read the call: {error}")))?;
        let (line, bytes) = match self.member.handle_call(call).await? {
            MemberAnswer::Holdings(holdings) => {
                (parts::encode_long(holdings).await, stream::empty().boxed())
            }
            MemberAnswer::Object(ReplicaObjectStream((header, bytes))) => (encode(&header), bytes),
            _ => return Err("it sends only replicas and their lists on this lane".into()),
        };
        let line = Bytes::from([line?, b"\n".to_vec()].concat());
        Ok(Box::new(UnhashedChunks(stream::iter([line]).chain(bytes).boxed())))
    }

    async fn handle(&self, call: MemberCall) -> Result<MemberAnswer, CallError> {
        if matches!(call, MemberCall::Proxy(ProxyCall::Certificate)) {
            let leaf = self.certificate.as_ref().and_then(ServedCertificate::leaf);
            return Ok(MemberAnswer::Proxy(leaf.ok_or("it has no TLS")?.to_vec().into()));
        }
        self.member.handle_call(call).await
    }
}

async fn reply<F>(
    message: &[u8],
    long_responses: &BufferedResponses,
    answer: impl FnOnce(MemberCall) -> F,
) -> Option<Result<Bytes, CallError>>
where
    F: Future<Output = Result<MemberAnswer, CallError>>,
{
    if let Some(call) = message.strip_prefix(CALL_PREFIX) {
        let Ok(call) = MemberCall::from_json(call) else {
            return Some(Err("it does not know the call; upgrade it".into()));
        };
        let json = match answer(call).await {
            Ok(
                long_response @ (MemberAnswer::Inventory(_)
                | MemberAnswer::LedgerCopy(_)
                | MemberAnswer::Losses(_)
                | MemberAnswer::Shortages(_)),
            ) => parts::encode_long(long_response).await,
            short_response => short_response.and_then(|answer| encode(&answer)),
        };
        return Some(json.and_then(|json| long_responses.first_part(json.into())));
    }
    if let Ok(request) = serde_json::from_slice(message) {
        return Some(long_responses.later_part(&request));
    }
    message.starts_with(TOO_OLD_PREFIX).then(|| Err(TOO_OLD_MESSAGE.into()))
}

/// A chunk stream that is sent to another member without hashing the whole content. Per-chunk checksums already protect the data, both on
/// the wire and on disk.
struct UnhashedChunks(BoxStream<'static, Bytes>);

impl ChunkSource for UnhashedChunks {
    fn next(&mut self) -> BoxFuture<'_, Result<Option<Bytes>, StoreError>> {
        Box::pin(async { Ok(self.0.next().await) })
    }

    fn knows_digest(&self) -> bool {
        true
    }
}

fn encode(value: &impl Serialize) -> Result<Vec<u8>, CallError> {
    serde_json::to_vec(value).map_err(|error| CallError(error.to_string()))
}

fn decode<T: DeserializeOwned>(json: &[u8]) -> Result<T, CallError> {
    serde_json::from_slice(json).map_err(|error| unreadable(&error))
}

fn unreadable(error: &serde_json::Error) -> CallError {
    CallError(format!("its answer cannot be read: {error}"))
}

/// Converts a cluster error into a short message about the called member, such as "it cannot be reached".
pub(in crate::objects::cluster) fn to_call_error(error: ClusterError) -> CallError {
    match error {
        ClusterError::Refused { reason } => CallError(reason),
        ClusterError::Unreachable { .. } => "it cannot be reached".into(),
        ClusterError::Timeout { .. } => "it did not answer in time".into(),
        error => CallError(error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use serde_json::{Value, json};
    use straightway_cluster::net::MAX_CALL_BYTES;

    use super::*;

    /// Calls and answers in the JSON that the previous release sends and expects.
    const EXCHANGES: [(&str, &str); 12] = [
        (r#""stores""#, r#""stores""#),
        (r#"{"content":{"stems":[]}}"#, r#"{"content":[]}"#),
        (r#""losses""#, r#"{"losses":[{"name":"a","files":1,"bytes":2,"is_unrouted":false}]}"#),
        (r#"{"tagged":{"tag":"t","cursor":3}}"#, r#"{"tagged":{"keys":["k"],"cursor":9}}"#),
        (
            r#"{"offer":[]}"#,
            r#"{"offer":{"capacity":{"bytes":5,"region_size":1},"copies":3,"secrets":[]}}"#,
        ),
        (r#"{"pass":{"number":1,"names":null,"leaving":2}}"#, r#"{"pass":null}"#),
        (r#""flush""#, r#"{"flush":true}"#),
        (r#""shortages""#, r#"{"shortages":{"a":{"replicas":1,"wanted":3,"lacks_room":true}}}"#),
        (r#"{"inventory":{"probes":[]}}"#, r#"{"inventory":{"probes":[]}}"#),
        (r#"{"proxy":"stripes"}"#, r#"{"proxy":{"slice_len":1}}"#),
        (r#"{"proxy":"certificate"}"#, r#"{"proxy":[68,69,82]}"#),
        (r#"{"proxy":{"revoke":{"prefixes":[],"ends":[],"hub_root":null}}}"#, r#"{"proxy":null}"#),
    ];

    fn parse<T: DeserializeOwned>(json: &str) -> T {
        serde_json::from_str(json).expect(json)
    }

    /// The reply of a member of this release that expects `call` and gives `answer`.
    async fn today(
        message: Bytes,
        held: &BufferedResponses,
        call: &str,
        answer: &str,
    ) -> Result<Bytes, CallError> {
        let answer = |received: MemberCall| {
            assert_eq!(json!(received), parse::<Value>(call));
            ready(Ok(parse(answer)))
        };
        let reply = reply(&message, held, answer).await.expect("a call");
        reply.inspect(|reply| assert!(reply.len() <= MAX_CALL_BYTES))
    }

    #[tokio::test]
    async fn members_of_both_releases_understand_each_other() {
        let held = BufferedResponses::default();
        for (call, answer) in EXCHANGES {
            let received =
                exchange(&parse(call), |message| today(message, &held, call, answer)).await;
            assert_eq!(json!(received.expect(call)), parse::<Value>(answer));
        }
    }

    #[tokio::test]
    async fn a_long_list_arrives_whole() {
        let held = BufferedResponses::default();
        let names = (0..5000).map(|number| format!("huggingface:org/model-{number:060}"));
        let loss = |name| json!({ "name": name, "files": 1, "bytes": 1, "is_unrouted": false });
        let losses = json!({ "losses": names.clone().map(loss).collect::<Value>() });
        let shortage = |name| (name, json!({ "replicas": 1, "wanted": 3, "lacks_room": false }));
        let shortages = json!({ "shortages": names.map(shortage).collect::<Value>() });
        for (call, answer) in [(r#""losses""#, losses), (r#""shortages""#, shortages)] {
            let text = answer.to_string();
            let received =
                exchange(&parse(call), |message| today(message, &held, call, &text)).await;
            assert!(json!(received.expect(call)) == answer);
        }
    }

    #[tokio::test]
    async fn other_messages_are_refused_or_left_to_the_program() {
        let reply = async |message: &str| {
            let never = |_| ready(Err("it was asked".into()));
            reply(message.as_bytes(), &BufferedResponses::default(), never).await
        };
        assert_eq!(reply(r#"{"usage":{"prefix":"","host":""}}"#).await, None);
        let refusal = async |message| reply(message).await.expect("a call").expect_err("refused").0;
        assert!(refusal(r#"call "later""#).await.contains("upgrade it"));
        assert!(refusal(r#"keep {"offer":[]}"#).await.contains("stop the whole cluster"));
    }
}
