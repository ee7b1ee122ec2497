//! One request to an origin on behalf of all clients that wait for the response.
//!
//! It runs in its own task, so it continues if the client that caused it leaves.
use std::ops::Range;
use std::sync::Arc;

use http::header::AUTHORIZATION;
use http::{Method, Response, StatusCode};
use straightway_caching::{
    CacheStatus, Forward, NotStored, Outcome, Storable, Stored, Timestamp, remove_hop_by_hop,
};
use tokio::sync::oneshot;

use crate::boxed;
use crate::collapse::body::{BodyWriter, Resume, receive};
use crate::collapse::in_flight::{FetchState, LeaderGuard, authorized, ranges_of};
use crate::proxy::Proxy;
use crate::request::{CacheResult, ProxyError, ProxyRequest, ProxyResponse, no_body};
use crate::served::Served;
use crate::store::responses::now;
use crate::store::stored_response::StoredResponse;
use crate::upstream::{OriginBody, OriginClient, OriginError};

/// The channel for the reply to the client that caused the question.
pub(crate) type LeaderSender = oneshot::Sender<Result<ProxyResponse, ProxyError>>;

/// A question under way.
pub(crate) struct Fetch {
    pub(crate) origins: Arc<Proxy>,
    pub(crate) client: OriginClient,
    pub(crate) question: ProxyRequest,
    /// The stored response that is to be validated.
    pub(crate) asked: Option<StoredResponse>,
    pub(crate) why: Forward,
    pub(crate) place: LeaderGuard,
    /// The request as the client sent it, if only the piece is asked for in which its range begins. `question` has the range of the
    /// piece.
    pub(crate) part: Option<Box<ProxyRequest>>,
}

/// The action to take for an origin's response.
enum Verdict {
    /// Serve the stored response with this newer head.
    Confirmed(StoredResponse, Box<Stored>),
    /// Serve the stored response as it is: the origin has failed.
    Stale(StoredResponse),
    /// Serve the response, and store it if that is allowed.
    New,
    /// Ask again without conditions.
    Repeat,
    /// Serve the response without storing it. If `outdated`, the stored one is wrong.
    Pass { outdated: bool },
}

impl Fetch {
    /// Asks in a task of its own.
    pub(crate) fn start(self, own: LeaderSender) {
        // Boxed, because this is large, and a task copies what it runs whenever its state changes.
        tokio::spawn(boxed::in_place(|| self.run(own)));
    }

    /// Sends the request, and handles the response until its last byte is stored.
    async fn run(mut self, mut own: LeaderSender) {
        loop {
            let mut headers = match self.part {
                Some(_) => self.question.headers.clone(),
                None => self.question.whole_headers(),
            };
            if let Some(entry) = &self.asked {
                entry.head.make_conditional(&Method::GET, &mut headers);
            }
            let request = self.question.request(headers, no_body());
            let requested = now();
            let mut response = match self.origins.send(&self.client, &self.question, request).await
            {
                Ok(response) => response,
                Err(error) => return self.failed(error, own),
            };
            let received = now();
            remove_hop_by_hop(response.headers_mut());
            match self.judge(&response, (requested, received)) {
                Verdict::Confirmed(entry, head) => {
                    let entry = Box::pin(self.origins.store.renewed(&entry, *head)).await;
                    let status = CacheStatus::forwarded(self.why).status(response.status());
                    return self.answer(
                        entry,
                        CacheResult { status, served: Served::Revalidated },
                        own,
                    );
                }
                Verdict::Stale(entry) => return self.stale(entry, received, own),
                Verdict::New => return self.replaced(response, (requested, received), own).await,
                Verdict::Repeat => self.asked = None,
                Verdict::Pass { outdated } => {
                    if outdated {
                        self.invalidate().await;
                    }
                    // After one repeat, the client has its answer. An origin may answer 304 to that, too.
                    let is_of_client = response.status() == StatusCode::NOT_MODIFIED
                        && self.asked.is_none()
                        && !own.is_closed();
                    if !is_of_client || !self.place.is_waited_for() {
                        return self.pass(response, own).await;
                    }
                    // For the others, the whole response is fetched. It answers their own conditions as well.
                    let (unused, _) = oneshot::channel();
                    self.give(response, std::mem::replace(&mut own, unused));
                    self.question = self.question.without_conditions();
                    self.part = None;
                }
            }
        }
    }

    /// Decides how the response affects the stored one.
    fn judge(
        &self,
        response: &Response<OriginBody>,
        (requested, received): (Timestamp, Timestamp),
    ) -> Verdict {
        let (policy, head, newer) = (self.question.policy(), self.question.head(), response.into());
        match policy.reconcile(&head, self.asked.as_slice(), &newer, received) {
            Outcome::Unchanged(entry) => {
                let updated = entry.head.updated(policy, &head, &newer, requested, received);
                Verdict::Confirmed(entry.clone(), Box::new(updated))
            }
            Outcome::Stale(entry) => Verdict::Stale(entry.clone()),
            Outcome::Replaced => Verdict::New,
            Outcome::Repeat | Outcome::Extended(..) if self.asked.is_some() => Verdict::Repeat,
            Outcome::Outdated(_) => Verdict::Pass { outdated: true },
            _ => Verdict::Pass { outdated: false },
        }
    }

    /// Serves a new response, and stores it if that is allowed.
    pub(crate) async fn replaced(
        &mut self,
        response: Response<OriginBody>,
        (requested, received): (Timestamp, Timestamp),
        own: LeaderSender,
    ) {
        let (policy, head) = (self.question.policy(), self.question.head());
        let stored = policy.store(&head, &(&response).into(), requested, received);
        let stored = match stored {
            Ok(Storable::Whole(stored)) => stored,
            Ok(Storable::Part(stored, range)) if self.part.is_some() => {
                return Box::pin(self.first_piece(response, stored, range, own)).await;
            }
            Ok(Storable::Part(..)) => return self.pass(response, own).await,
            Err(reason) => {
                tracing::debug!(key = self.place.key, %reason, "a response is not stored");
                let is_refusal = self.question.may_be_refused(response.status());
                if self.asked.is_some() && !is_refusal {
                    self.invalidate().await;
                }
                let (fills, key) = (self.place.fills(), &self.place.key);
                if reason == NotStored::Authorization {
                    fills.note_unshared(&authorized(key));
                } else if response.status().is_success()
                    && reason != NotStored::RequestNoStore
                    && !self.is_part(&response)
                {
                    fills.note_unshared(key);
                }
                return self.pass(response, own).await;
            }
        };
        let len = http_body::Body::size_hint(response.body()).exact();
        let limit = self.question.route.settings.max_object;
        // Without a known length the first byte would be too much.
        let is_too_large = limit.is_some_and(|limit| len.map_or(limit == 0, |len| len > limit));
        if is_too_large {
            return self.pass(response, own).await;
        }
        let Some(room) = self.place.fills().room().take(len).await else {
            tracing::debug!(
                key = self.place.key,
                "a response is not stored: too many others are being stored"
            );
            return self.pass(response, own).await;
        };
        if self.place.fill.is_outdated() {
            return self.pass(response, own).await;
        }
        let store = &self.origins.store;
        let by_language = policy.match_language;
        let begun = match store
            .begin(&self.place.key, &self.question.headers, &stored, len, by_language)
            .await
        {
            Ok(begun) => begun,
            Err(error) => {
                tracing::debug!(key = self.place.key, %error, "a response cannot be stored");
                return self.pass(response, own).await;
            }
        };
        let begun = BodyWriter::new(&self.place, store, (Arc::new(stored), len), begun, room);
        let status = CacheStatus::forwarded(self.why).stored();
        let status = if self.asked.is_some() { status.status(response.status()) } else { status };
        // A client that has left does not end it.
        let account = CacheResult { status, served: Served::Miss };
        let (parts, body) = response.into_parts();
        // The fields of a 206 are about another range than the client's.
        let headers = (parts.status != StatusCode::PARTIAL_CONTENT).then_some(parts.headers);
        let reader = begun.arrival.reader(0, None);
        let _ = own.send(Ok(ProxyResponse::Arriving(reader, headers, account)));
        receive(&*self, &self.place, limit, begun, body, 0).await;
    }

    /// Whether the response is the range of a piece, which says little about the whole.
    fn is_part(&self, response: &Response<OriginBody>) -> bool {
        self.part.is_some() && response.status() == StatusCode::PARTIAL_CONTENT
    }

    /// Gives the response to the client that caused the question. The others ask for themselves.
    pub(crate) async fn pass(&self, response: Response<OriginBody>, own: LeaderSender) {
        let is_part = self.is_part(&response);
        if is_part {
            self.place.fills().note_unshared(&ranges_of(&self.place.key));
        }
        if self.question.is_error_for_one(response.status()) {
            // The others with credentials may get one each, so they do not wait for each other.
            self.place.fills().note_unshared(&authorized(&self.place.key));
        }
        let is_own = is_part
            || matches!(response.status().as_u16(), 304 | 412 | 416)
            || self.question.forbids_storing()
            || self.question.headers.contains_key(AUTHORIZATION);
        self.place.enter(if is_own { FetchState::Again } else { FetchState::Unshared });
        if let Some(question) = self.part.as_ref().filter(|_| is_part) {
            // It is the range of a piece, not the client's.
            let status = CacheStatus::forwarded(self.why);
            let reply = self.origins.alone(&self.client, question, status).await;
            let _ = own.send(reply);
            return;
        }
        self.give(response, own);
    }

    /// Gives the response to the client that caused the question.
    fn give(&self, response: Response<OriginBody>, own: LeaderSender) {
        let status = CacheStatus::forwarded(self.why);
        let status = if self.asked.is_some() { status.status(response.status()) } else { status };
        let account = CacheResult { status, served: Served::Bypass };
        let _ = own.send(Ok(ProxyResponse::Passing(Box::new(response), account)));
    }

    fn failed(self, error: OriginError, own: LeaderSender) {
        let received = now();
        let usable = |entry: &&StoredResponse| self.question.may_be_stale(&entry.head, received);
        if let Some(entry) = self.asked.as_ref().filter(usable).cloned() {
            tracing::debug!(key = self.place.key, %error, "a stale response is served");
            return self.stale(entry, received, own);
        }
        let error = Arc::new(error);
        self.place.enter(FetchState::Failed(error.clone()));
        let _ = own.send(Err(match self.asked {
            Some(_) => ProxyError::Unconfirmed(error),
            None => ProxyError::Origin(error),
        }));
    }

    fn stale(self, entry: StoredResponse, now: Timestamp, own: LeaderSender) {
        let status = CacheStatus::hit(entry.head.freshness().ttl_seconds(now));
        let account = CacheResult { status: status.detail("origin-error"), served: Served::Stale };
        self.answer(entry, account, own);
    }

    fn answer(self, entry: StoredResponse, account: CacheResult, own: LeaderSender) {
        self.place.enter(FetchState::Stored(entry.clone(), account.status));
        let _ = own.send(Ok(ProxyResponse::Stored(entry, account)));
    }

    async fn invalidate(&self) {
        if let Err(error) = Box::pin(self.origins.store.invalidate(&self.place.key, true)).await {
            tracing::warn!(key = self.place.key, %error, "an outdated response was not removed");
        }
    }
}

impl Resume for Fetch {
    async fn rest(
        &self,
        head: &Stored,
        range: Range<u64>,
    ) -> Result<Option<OriginBody>, OriginError> {
        let mut headers = self.question.whole_headers();
        if !head.make_partial(&range, &mut headers) {
            return Ok(None);
        }
        let mut request = self.question.request(headers, no_body());
        // The question may have been a POST.
        *request.method_mut() = Method::GET;
        let response = self.origins.send(&self.client, &self.question, request).await?;
        if is_about_the_request(response.status()) {
            return Err(OriginError::Broken(format!("it answers {}", response.status()).into()));
        }
        let sent = head.combines_with(&(&response).into());
        Ok(sent.is_some_and(|sent| sent.bytes() == range).then(|| response.into_body()))
    }
}

/// Whether a status says nothing about the object: the server failed, or refused the client.
fn is_about_the_request(status: StatusCode) -> bool {
    status.is_server_error() || matches!(status.as_u16(), 401 | 403 | 407 | 408 | 429)
}
