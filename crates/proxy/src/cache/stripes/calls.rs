//! What a member asks all members about a striped body, and how each answers.
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use http::header::CACHE_CONTROL;
use http::{Method, StatusCode};
use http_body_util::{BodyExt as _, Limited};
use straightway_caching::Stored;
use tokio::time::timeout;

use super::source::{ANY_STORED, fields_for};
use crate::body::delivery::stream::Delivery;
use crate::cache::response::{ProxyBody, ProxyResponse};
use crate::cache::service::HttpCache;
use crate::origin::peers::ask_stored;
use crate::request::ProxyRequest;
use crate::request::stripe::{STRIPE, StripeRole, Stripes};
use crate::shared::collapse::hints::UrlHint;
use crate::store::held::HeldSlices;
use crate::store::stored_response::{SlicedBody, StoredResponse};

/// How long a member may take to answer.
const CALL_TIMEOUT: Duration = Duration::from_secs(3);
/// The same for `warm`, for which it also waits for its disk.
const WARM_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a member waits for slices that are being stored.
const STORE_TIMEOUT: Duration = Duration::from_secs(10);
/// Enough for the most slices that a member looks for.
const MAX_ANSWER_BYTES: usize = 1 << 20;

impl HttpCache {
    /// Whether this member keeps the whole body, as the owner of a kept response does. It then fills the slices that it lacks.
    pub(crate) fn keeps_whole(&self, request: &ProxyRequest) -> bool {
        let members = self.bodies.origins.members.as_ref();
        members.is_none_or(|members| {
            self.bodies.store.is_kept(request.key())
                && !members.has_other_owner(request.placement())
        })
    }

    /// The body of a response, if the members hold it together.
    pub(crate) fn striped_body(
        &self,
        request: &ProxyRequest,
        entry: &StoredResponse,
    ) -> Option<SlicedBody> {
        entry.is_striped().then(|| entry.sliced().filter(|_| !self.keeps_whole(request)))?
    }

    /// The slices that the members have. For a request of `warm`, they favor these and make them durable.
    pub(crate) async fn survey(
        &self,
        request: &ProxyRequest,
        head: &Stored,
        stripes: Stripes,
    ) -> HeldSlices {
        let mut all = HeldSlices::none(head, stripes);
        for held in self.call_all(request, head, StripeRole::Survey).await {
            all.add(&held);
        }
        all
    }

    /// Makes a call of all members that answer, this one included.
    pub(super) async fn call_all(
        &self,
        request: &ProxyRequest,
        head: &Stored,
        role: StripeRole,
    ) -> Vec<HeldSlices> {
        let mut fields = fields_for(request, head);
        fields.insert(CACHE_CONTROL, ANY_STORED);
        let mut call = request.derived(Method::GET, fields);
        call.stripe = role;
        let (call, origins) = (&call, &self.bodies.origins);
        let Some(members) = &origins.members else { return Vec::new() };
        // Connections live on the event loop that has opened them, and this may be no network thread.
        let client = &origins.client_for(call).another();
        let limit = if call.is_warming() { WARM_TIMEOUT } else { CALL_TIMEOUT };
        let of_others = members.others(&call.route.settings).into_iter().map(|member| async move {
            let answer = async {
                let outgoing = call.to_member(&call.as_outgoing());
                let response = ask_stored(members, client, &member, outgoing).await?;
                // A member of an earlier version sends the body.
                let body = response.headers().contains_key(STRIPE).then(|| response.into_body())?;
                let bytes = Limited::new(body, MAX_ANSWER_BYTES).collect().await.ok()?.to_bytes();
                serde_json::from_slice::<HeldSlices>(&bytes).ok()
            };
            timeout(limit, answer).await.ok()?
        });
        let of_others = join_all(of_others);
        let (own, others) = tokio::join!(self.carry_out(call), of_others);
        others.into_iter().chain([own]).flatten().collect()
    }

    /// Answers the call of another member.
    pub(in crate::cache) async fn answer_call(&self, request: &ProxyRequest) -> ProxyResponse {
        let held = self.carry_out(request).await;
        let mut response = ProxyResponse::without_content(request);
        if let Some(text) = held.and_then(|held| serde_json::to_vec(&held).ok()) {
            *response.head.status_mut() = StatusCode::OK;
            response
                .head
                .headers_mut()
                .extend(request.stripe.to_value().map(|role| (STRIPE, role)));
            response.body = ProxyBody::Stream(Delivery::of(Bytes::from(text)));
        }
        response
    }

    async fn carry_out(&self, call: &ProxyRequest) -> Option<HeldSlices> {
        let (bodies, store) = (&self.bodies, self.bodies.store.uncounted());
        match call.stripe {
            StripeRole::WrongDigest => bodies.note_wrong_bytes(call),
            StripeRole::Outdated => bodies.hints.note(call.key(), UrlHint::NoStripes),
            _ => {}
        }
        let body = self.look_up_in(&store, call, true).await.response?.entry()?.sliced()?;
        if call.stripe != StripeRole::Survey {
            // A whole body has had its own check.
            if body.slices.is_striped && !(self.keeps_whole(call) && store.has_each_slice(&body)) {
                store.remove_sliced(&body).await;
            }
            return None;
        }
        drop(timeout(STORE_TIMEOUT, self.wait_for_slices(&body, call.is_warming())).await);
        let held = store.held_slices(&body);
        if call.is_warming() {
            store.favor_slices(&body, &held);
            store.flush().await.then_some(())?;
        }
        Some(held)
    }

    /// Waits until the slices that have arrived are stored. `all`: also for those that still arrive.
    async fn wait_for_slices(&self, body: &SlicedBody, all: bool) {
        let Some(fill) = self.bodies.fills.find(body.slices.number).await else { return };
        let slices: Vec<_> =
            fill.state.lock().fetched.values().map(|slice| slice.body.clone()).collect();
        for slice in slices {
            if all || slice.has_ended() {
                slice.is_stored().await;
            }
        }
    }
}
