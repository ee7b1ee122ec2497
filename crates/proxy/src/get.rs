//! `GET` and `HEAD` behind a route: from the cache, from a request that is under way, or from the origin.
//!
//! Futures of rare cases are boxed, because every miss allocates and copies as much state as its largest case needs.
use std::ops::Range;
use std::sync::Arc;

use http::header::AUTHORIZATION;
use http::{Extensions, Method};
use straightway_caching::{CacheStatus, Forward, Lookup, Outcome, remove_hop_by_hop};
use tokio::sync::oneshot;

use crate::boxed;
use crate::collapse::fetch::Fetch;
use crate::collapse::in_flight::{Collapse, FetchState, authorized, ranges_of};
use crate::collapse::shared_body::Reader;
use crate::hot;
use crate::proxy::Proxy;
use crate::request::{CacheResult, ProxyError, ProxyRequest, ProxyResponse, no_body};
use crate::served::Served;
use crate::slice::read::{Progress, SliceReader, Unread, Walk};
use crate::store::responses::now;
use crate::store::stored_response::{Found, Slices, StoredResponse};
use crate::upstream::{OriginClient, OriginError};

/// Times that a client waits for the same question before it gives up: each time, the origin has failed.
const MAX_WAITS: u32 = 3;

impl Proxy {
    /// Answers `GET` or `HEAD` from the cache or the origin. To be called on network thread number `worker`. `about` builds the client
    /// information that is sent to the origin.
    pub async fn get(
        self: &Arc<Self>,
        worker: usize,
        question: &ProxyRequest,
        about: impl FnOnce() -> Extensions,
    ) -> Result<ProxyResponse, ProxyError> {
        let found = self.find(question).await?;
        let now = now();
        if let Lookup::Serve(entry) =
            question.policy().look_up(&question.head(), found.entry.as_slice(), now)
        {
            if question.is_plain {
                hot::note(question, &found, entry);
            }
            return Ok(hit(entry, now));
        }
        let question = ProxyRequest { extensions: about(), ..question.clone() };
        // Boxed: a connection that is served from the cache does not carry the state of a question.
        boxed::in_place(|| self.ask(worker, question, found)).await
    }

    /// Asks the origin, or waits for another client that does so. `found` is the result of the last look-up; a response that was stored
    /// after it is found as well.
    pub(crate) async fn ask(
        self: &Arc<Self>,
        worker: usize,
        question: ProxyRequest,
        mut found: Found,
    ) -> Result<ProxyResponse, ProxyError> {
        let client = &self.clients[worker % self.clients.len()];
        let mut waits = 0;
        loop {
            if let Some(arrival) = self.fills.ended(&question) {
                // Only the last step of storing it is under way.
                arrival.settled().await;
                found = self.find(&question).await?;
            }
            let (now, head) = (now(), question.head());
            let looked_up = question.policy().look_up(&head, found.entry.as_slice(), now);
            let (asked, why) = match looked_up {
                Lookup::Serve(entry) => return Ok(hit(entry, now)),
                Lookup::ServeAndValidate(entry) => {
                    self.validate_behind(client, &question, entry, &found);
                    let ProxyResponse::Stored(entry, account) = hit(entry, now) else { continue };
                    return Ok(ProxyResponse::Stored(
                        entry,
                        CacheResult { served: Served::Stale, ..account },
                    ));
                }
                Lookup::Validate(entry, why) => (Some(entry.clone()), why),
                Lookup::Forward(_) if found.variants.is_some() => (None, Forward::VaryMiss),
                Lookup::Forward(why) => (None, why),
                Lookup::Unavailable => return Err(ProxyError::NotStored),
            };
            if question.method == Method::HEAD {
                return Box::pin(self.directly(client, &question, asked, why)).await;
            }
            if let Some(reply) = self.apart(client, &question, asked.as_ref(), why).await? {
                return Ok(reply);
            }
            let (key, headers) = (&question.target.key, &question.headers);
            let known = found.variants.as_deref();
            match self.fills.enter(key, headers, question.policy(), known, found.purges) {
                Collapse::Bypass => {
                    return self.alone(client, &question, CacheStatus::forwarded(why)).await;
                }
                Collapse::Leader(place) => {
                    // Another client's question may have ended after the look-up.
                    let again = self.find_again(&question).await?;
                    let (head, known) = (question.head(), again.entry.as_slice());
                    if matches!(question.policy().look_up(&head, known, now), Lookup::Serve(_)) {
                        // Clients that have joined repeat their lookup too.
                        place.enter(FetchState::Again);
                        found = again;
                        continue;
                    }
                    let (sender, own) = oneshot::channel();
                    let (origins, client) = (self.clone(), client.clone());
                    let at = question.begins_at().filter(|_| asked.is_none());
                    if at.is_some() && self.fills.is_unshared(&ranges_of(&question.target.key)) {
                        // The other clients cannot use the response to this request.
                        place.enter(FetchState::Again);
                        drop(place);
                        return self.alone(&client, &question, CacheStatus::forwarded(why)).await;
                    }
                    let piece = at.and_then(|at| question.for_piece(at, self.store.piece_len()));
                    let (question, part) = match piece {
                        Some(piece) => (piece, Some(Box::new(question))),
                        None => (question, None),
                    };
                    let asking = Fetch { origins, client, question, asked, why, place, part };
                    asking.start(sender);
                    // The sender is only dropped unused if the node ends.
                    return own.await.unwrap_or(Err(ProxyError::Ending));
                }
                Collapse::Outdated => {}
                Collapse::Follower(fill) => {
                    let status = CacheStatus::forwarded(why);
                    match fill.stage().await {
                        FetchState::Arriving(arrival) if question.fits(&arrival.head) => {
                            let reader = arrival.reader(0, None);
                            if reader.is_too_late() {
                                let status = status.collapsed(false);
                                return self.alone(client, &question, status).await;
                            }
                            return Ok(joined(reader, status));
                        }
                        FetchState::Stored(entry, status)
                            if question.fits(&entry.head) && question.accepts(&entry.head, now) =>
                        {
                            let account = CacheResult {
                                status: status.collapsed(true),
                                served: Served::Joined,
                            };
                            return Ok(ProxyResponse::Stored(entry, account));
                        }
                        FetchState::Unshared => {
                            return self.alone(client, &question, status.collapsed(false)).await;
                        }
                        FetchState::Failed(error) => {
                            waits += 1;
                            if waits == MAX_WAITS || matches!(*error, OriginError::TimedOut) {
                                return Err(error.into());
                            }
                        }
                        _ => {}
                    }
                }
            }
            found = self.find(&question).await?;
        }
    }

    /// Begins to read the body of a stored response that lies in pieces, or a part of it. Missing pieces are fetched, and the account says
    /// so; `None`: all are in the cache. `is_bare`: whether the client's socket can send slices of the mapping.
    pub async fn read_pieces(
        self: &Arc<Self>,
        worker: usize,
        question: ProxyRequest,
        entry: &StoredResponse,
        pieces: Slices,
        range: Range<u64>,
        is_bare: bool,
    ) -> Result<(SliceReader, Option<CacheResult>), Unread> {
        let (origins, entry) = (self.clone(), entry.clone());
        let client = self.clients[worker % self.clients.len()].clone();
        let progress = Progress::default();
        let mut walk = Walk { origins, client, question, entry, pieces, range, is_bare, progress };
        let account = walk.begin().await?;
        Ok((SliceReader::new(walk), account))
    }

    /// Sends a separate request if the response cannot be shared or the client wants only its end. `None`: the client uses the shared
    /// request.
    async fn apart(
        &self,
        client: &OriginClient,
        question: &ProxyRequest,
        asked: Option<&StoredResponse>,
        why: Forward,
    ) -> Result<Option<ProxyResponse>, ProxyError> {
        let key = &question.target.key;
        let is_private = || {
            question.headers.contains_key(AUTHORIZATION) && self.fills.is_unshared(&authorized(key))
        };
        let Some(entry) = asked else {
            let is_alone = question.forbids_storing() || question.wants_the_end() || is_private();
            if !is_alone {
                return Ok(None);
            }
            return self.alone(client, question, CacheStatus::forwarded(why)).await.map(Some);
        };
        if !is_private() {
            return Ok(None);
        }
        let reply = Box::pin(self.directly(client, question, Some(entry.clone()), why)).await?;
        let reply = match reply {
            ProxyResponse::Passing(response, account)
                if question.is_error_for_one(response.status()) =>
            {
                let account = CacheResult { served: Served::Bypass, ..account };
                return Ok(Some(ProxyResponse::Passing(response, account)));
            }
            // The origin has failed, which says nothing about the credentials.
            ProxyResponse::Stored(_, CacheResult { served: Served::Stale, .. }) => {
                return Ok(Some(reply));
            }
            // A new response is fetched once for all.
            ProxyResponse::Passing(..) => None,
            confirmed => Some(confirmed),
        };
        self.fills.note_shared(&authorized(key));
        Ok(reply)
    }

    /// Sends a request for one client. The answer tells whether the stored response is still right, and is not stored.
    async fn directly(
        &self,
        client: &OriginClient,
        question: &ProxyRequest,
        asked: Option<StoredResponse>,
        why: Forward,
    ) -> Result<ProxyResponse, ProxyError> {
        let mut headers = question.headers.clone();
        if let Some(entry) = &asked {
            entry.head.make_conditional(&question.method, &mut headers);
        }
        let requested = now();
        let sent = self.send(client, question, question.request(headers, no_body())).await;
        let mut response = match (sent, asked.as_ref()) {
            (Ok(response), _) => response,
            (Err(_), Some(entry)) if question.may_be_stale(&entry.head, now()) => {
                return Ok(stale(entry.clone(), now()));
            }
            (Err(error), Some(_)) => return Err(ProxyError::Unconfirmed(Arc::new(error))),
            (Err(error), None) => return Err(error.into()),
        };
        let received = now();
        remove_hop_by_hop(response.headers_mut());
        let status = CacheStatus::forwarded(why);
        let (head, newer) = (question.head(), (&response).into());
        match question.policy().reconcile(&head, asked.as_slice(), &newer, received) {
            Outcome::Unchanged(entry) => {
                let updated =
                    entry.head.updated(question.policy(), &head, &newer, requested, received);
                let entry = self.store.renewed(entry, updated).await;
                let account = CacheResult {
                    status: status.status(response.status()),
                    served: Served::Revalidated,
                };
                return Ok(ProxyResponse::Stored(entry, account));
            }
            Outcome::Stale(entry) => return Ok(stale(entry.clone(), received)),
            Outcome::Outdated(_) if !question.may_be_refused(response.status()) => {
                self.invalidate(&question.target.key).await;
            }
            _ => {}
        }
        Ok(ProxyResponse::Passing(Box::new(response), CacheResult { status, served: Served::Miss }))
    }

    /// Validates a stale response that is being served meanwhile.
    fn validate_behind(
        self: &Arc<Self>,
        client: &OriginClient,
        question: &ProxyRequest,
        entry: &StoredResponse,
        found: &Found,
    ) {
        let headers = entry.head.selecting();
        let question = ProxyRequest { headers, method: Method::GET, ..question.clone() };
        let (key, known) = (&question.target.key, found.variants.as_deref());
        let part = self.fills.enter(key, &question.headers, question.policy(), known, found.purges);
        if let Collapse::Leader(place) = part {
            let (origins, client) = (self.clone(), client.clone());
            let asked = Some(entry.clone());
            let why = Forward::Stale;
            let asking = Fetch { origins, client, question, asked, why, place, part: None };
            asking.start(oneshot::channel().0);
        }
    }
}

/// A stale response that stands in for an origin that failed.
fn stale(entry: StoredResponse, now: straightway_caching::Timestamp) -> ProxyResponse {
    let status = CacheStatus::hit(entry.head.freshness().ttl_seconds(now));
    ProxyResponse::Stored(
        entry,
        CacheResult { status: status.detail("origin-error"), served: Served::Stale },
    )
}

fn hit(entry: &StoredResponse, now: straightway_caching::Timestamp) -> ProxyResponse {
    let status = CacheStatus::hit(entry.head.freshness().ttl_seconds(now));
    ProxyResponse::Stored(entry.clone(), CacheResult { status, served: Served::Hit })
}

fn joined(reader: Reader, status: CacheStatus) -> ProxyResponse {
    let account = CacheResult { status: status.collapsed(true), served: Served::Joined };
    ProxyResponse::Arriving(reader, None, account)
}
