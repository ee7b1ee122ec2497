//! Requests with other methods than `GET` and `HEAD`: they go to the origin, and may make stored responses invalid.
use std::sync::Arc;

use futures_util::future::join_all;
use http::Response;
use straightway_caching::{CacheStatus, Forward, invalidated_uris, remove_hop_by_hop};
use tokio::sync::oneshot;

use crate::collapse::fetch::Fetch;
use crate::collapse::in_flight::Collapse;
use crate::proxy::Proxy;
use crate::request::{CacheResult, ProxyError, ProxyRequest, ProxyResponse};
use crate::served::Served;
use crate::store::responses::now;
use crate::upstream::{OriginBody, RequestBody};

impl Proxy {
    /// Sends a request that only the origin can answer, and removes what its response invalidates.
    pub async fn forward(
        self: &Arc<Self>,
        worker: usize,
        question: &ProxyRequest,
        body: RequestBody,
    ) -> Result<ProxyResponse, ProxyError> {
        let client = &self.clients[worker % self.clients.len()];
        let request = question.request(question.headers.clone(), body);
        let requested = now();
        let mut response: Response<OriginBody> = self.send(client, question, request).await?;
        let received = now();
        remove_hop_by_hop(response.headers_mut());
        let mut outdated = Vec::new();
        for uri in invalidated_uris(&question.head(), &(&response).into()) {
            let is_target = uri == question.uri;
            let key = if is_target { question.target.key.clone() } else { uri.to_string() };
            self.invalidate(&key).await;
            outdated.push(key);
        }
        if let Some(members) = &self.members {
            join_all(outdated.iter().map(|key| members.invalidate(key))).await;
        }
        let purges = self.fills.purges();
        let stored =
            question.policy().store(&question.head(), &(&response).into(), requested, received);
        if stored.is_ok()
            && let Collapse::Leader(place) = self.fills.enter(
                &question.target.key,
                &question.headers,
                question.policy(),
                None,
                purges,
            )
        {
            // The response to a POST can be the one to a later GET (RFC 9110 §9.3.3).
            let (sender, own) = oneshot::channel();
            let (origins, client, question) = (self.clone(), client.clone(), question.clone());
            let mut asking = Fetch {
                origins,
                client,
                question,
                asked: None,
                why: Forward::Method,
                place,
                part: None,
            };
            tokio::spawn(Box::pin(async move {
                asking.replaced(response, (requested, received), sender).await;
            }));
            return own.await.unwrap_or(Err(ProxyError::Ending));
        }
        let status = CacheStatus::forwarded(Forward::Method);
        Ok(ProxyResponse::Passing(
            Box::new(response),
            CacheResult { status, served: Served::Bypass },
        ))
    }
}
