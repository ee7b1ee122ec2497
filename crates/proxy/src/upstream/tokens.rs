//! Logs in at the token service of a registry, and keeps the tokens. Clients never see them.
use std::borrow::Cow;
use std::time::Duration;

use futures_util::future::BoxFuture;
use http::header::{AUTHORIZATION, USER_AGENT, WWW_AUTHENTICATE};
use http::{HeaderMap, HeaderValue, Method, Response, StatusCode, Uri};
use http_auth::{ChallengeParser, ChallengeRef};
use http_body_util::{BodyExt as _, Limited};
use parking_lot::Mutex;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;
use straightway_mirrors::Sha256;
use tokio::time::timeout;

use super::follow::{ChallengeHandler, LoginOutcome, RedirectCredentials, has_client_certificate};
use super::status::{StatusClass, advisory_headers};
use super::{OriginClient, OriginError};
use crate::bounded_table::BoundedTable;
use crate::route::Route;

/// The `User-Agent` of the requests that a mirror makes.
pub(crate) const NODE_USER_AGENT: HeaderValue =
    HeaderValue::from_static(concat!("straightway/", env!("CARGO_PKG_VERSION")));
/// Maximum number of cached registry tokens.
const MAX_TOKENS: usize = 1024;
/// Maximum size in bytes of a token service's response.
const MAX_RESPONSE_BYTES: usize = 32 * 1024;
/// The lifetime assumed for a token without `expires_in`.
const DEFAULT_LIFETIME: Duration = Duration::from_mins(1);
/// Maximum time for which a token is cached, because a token may stay valid after its user's permissions are revoked.
const MAX_LIFETIME: Duration = Duration::from_mins(5);

/// Maximum number of authentication challenges answered for one request, including its redirects.
const MAX_LOGINS: usize = 4;

/// A response extension that means that a token service has refused the credentials.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LoginRefused;

/// Handles registry token authentication for one request, at every server in its redirect chain.
pub(crate) struct TokenLogin<'a> {
    cache: &'a TokenCache,
    registry: Cow<'a, str>,
    /// The scope to request a token for. If this is `None`, the credentials are sent directly to the origin instead of being exchanged for
    /// a token.
    scope: Option<&'a str>,
    credentials: Option<&'a HeaderValue>,
    granted_tokens: Mutex<Vec<GrantedToken>>,
}

/// The `Authorization` value obtained for an authentication challenge, with its key in the token cache.
struct GrantedToken {
    key: [u8; 32],
    service_url: Option<Uri>,
    value: HeaderValue,
}

/// Caches the `Authorization` values that registries have issued or accepted, with their lifetimes. Each entry stores its full SHA-256 key,
/// so that a table collision cannot give one client another client's token.
#[derive(Debug, Default)]
pub(crate) struct TokenCache(BoundedTable<([u8; 32], HeaderValue, Duration), MAX_TOKENS>);

#[derive(Deserialize)]
struct TokenResponse {
    token: Option<String>,
    access_token: Option<String>,
    expires_in: Option<u64>,
}

impl<'a> TokenLogin<'a> {
    pub(crate) fn new(
        cache: &'a TokenCache,
        registry: Cow<'a, str>,
        scope: Option<&'a str>,
        credentials: Option<&'a HeaderValue>,
    ) -> Self {
        Self { cache, registry, scope, credentials, granted_tokens: Mutex::default() }
    }

    /// Returns the token's cache key, a hash of the registry, server, scope and credentials. `elsewhere` is `None` for the origin, and
    /// otherwise the URL of another server. That server must not receive the credentials, so its key omits them.
    fn key(&self, elsewhere: Option<&Uri>) -> [u8; 32] {
        let server =
            elsewhere.and_then(|url| Some(format!("{}://{}", url.scheme()?, url.authority()?)));
        let credentials = self.credentials.filter(|_| elsewhere.is_none());
        let parts = [
            self.registry.as_bytes(),
            server.as_deref().unwrap_or_default().as_bytes(),
            self.scope.unwrap_or_default().as_bytes(),
            credentials.map_or_default(HeaderValue::as_bytes),
        ];
        Sha256::digest(parts.join(&b'\n'))
    }

    async fn log_in(
        &self,
        (client, route): (&OriginClient, &Route),
        elsewhere: Option<&Uri>,
        challenge: &HeaderMap,
        rejected_auth: Option<&HeaderValue>,
    ) -> Result<LoginOutcome, OriginError> {
        let key = self.key(elsewhere);
        let service_url =
            token_url(challenge, self.scope).map(|url| route.with_configured_address(url));
        let (login_count, earlier_token) = {
            let granted_tokens = self.granted_tokens.lock();
            let matching_token = granted_tokens
                .iter()
                .find(|token| token.key == key && token.service_url == service_url);
            (granted_tokens.len(), matching_token.map(|token| token.value.clone()))
        };
        if let Some(value) = earlier_token {
            let was_rejected = rejected_auth == Some(&value);
            return Ok(if was_rejected {
                LoginOutcome::Denied
            } else {
                LoginOutcome::Retry(value)
            });
        }
        let is_forbidden = match elsewhere {
            None => self.scope.is_none(),
            Some(_) => {
                has_client_certificate(route)
                    && service_url.as_ref().is_some_and(|url| route.is_origin(url))
            }
        };
        let credentials = self.credentials.filter(|_| elsewhere.is_none());
        let (mut value, lifetime) = match (&service_url, credentials) {
            _ if is_forbidden || login_count == MAX_LOGINS => return Ok(LoginOutcome::Denied),
            (Some(url), _) => match request_token(client, route, url, credentials).await? {
                Ok(token) => token,
                Err(refusal) => return Ok(LoginOutcome::TokenServiceError(refusal)),
            },
            (None, Some(login)) if rejected_auth != Some(login) => (login.clone(), MAX_LIFETIME),
            (None, _) => return Ok(LoginOutcome::Denied),
        };
        value.set_sensitive(true);
        self.cache.0.insert(key, (key, value.clone(), lifetime));
        self.granted_tokens.lock().push(GrantedToken { key, service_url, value: value.clone() });
        Ok(LoginOutcome::Retry(value))
    }
}

impl ChallengeHandler for TokenLogin<'_> {
    fn known(&self, elsewhere: Option<&Uri>) -> Option<HeaderValue> {
        if elsewhere.is_none() && self.scope.is_none() {
            return self.credentials.cloned();
        }
        let key = self.key(elsewhere);
        let ((stored_key, value, lifetime), age) = self.cache.0.get(key)?;
        (stored_key == key && age < lifetime).then_some(value)
    }

    fn answer<'a>(
        &'a self,
        via: (&'a OriginClient, &'a Route),
        elsewhere: Option<&'a Uri>,
        challenge: &'a HeaderMap,
        rejected_auth: Option<&'a HeaderValue>,
    ) -> BoxFuture<'a, Result<LoginOutcome, OriginError>> {
        Box::pin(self.log_in(via, elsewhere, challenge, rejected_auth))
    }
}

/// Builds the token request URL from the `Bearer` challenge in `headers`. `scope` is used if the challenge specifies no scope.
fn token_url(headers: &HeaderMap, scope: Option<&str>) -> Option<Uri> {
    let lines = headers.get_all(WWW_AUTHENTICATE).iter().filter_map(|line| line.to_str().ok());
    let mut challenges = lines.flat_map(ChallengeParser::new).flatten();
    let ChallengeRef { params, .. } =
        challenges.find(|challenge| challenge.scheme.eq_ignore_ascii_case("bearer"))?;
    let param_value = |name: &str| {
        params
            .iter()
            .find(|(parameter, _)| parameter.eq_ignore_ascii_case(name))
            .map(|(_, value)| value.to_unescaped())
    };
    let mut url = param_value("realm")?;
    // Prefer the scope in the registry's challenge. For example, it has the full name of a repository that was requested by an alias.
    let scope = param_value("scope").or_else(|| scope.map(str::to_owned));
    for (name, value) in [("service", param_value("service")), ("scope", scope)] {
        let Some(value) = value else { continue };
        let separator = if url.contains('?') { '&' } else { '?' };
        url = format!("{url}{separator}{name}={}", utf8_percent_encode(&value, NON_ALPHANUMERIC));
    }
    url.parse().ok()
}

/// Requests a token from the token service at `url`, and returns it with its lifetime. If the service responds with an error, the inner
/// `Err` holds the status and headers to send to the client.
async fn request_token(
    client: &OriginClient,
    route: &Route,
    url: &Uri,
    credentials: Option<&HeaderValue>,
) -> Result<Result<(HeaderValue, Duration), Response<()>>, OriginError> {
    let mut headers = HeaderMap::from_iter([(USER_AGENT, NODE_USER_AGENT)]);
    headers.extend(credentials.map(|credentials| (AUTHORIZATION, credentials.clone())));
    let first_response = client.send_to(route, url, Method::GET, headers.clone(), false).await?;
    let response = client
        .follow(
            route,
            &Method::GET,
            headers,
            first_response,
            RedirectCredentials::OriginalRequest,
            None,
        )
        .await?
        .response;
    let status = response.status();
    let class = StatusClass::from_status(response.status());
    if class != StatusClass::Found {
        let forwards_status = class == StatusClass::Outage || status == StatusCode::FORBIDDEN;
        let mut refusal = Response::new(());
        *refusal.status_mut() = if forwards_status { status } else { StatusCode::UNAUTHORIZED };
        *refusal.headers_mut() = advisory_headers(response.headers());
        if status == StatusCode::UNAUTHORIZED && credentials.is_some() {
            refusal.extensions_mut().insert(LoginRefused);
        }
        return Ok(Err(refusal));
    }
    let body = Limited::new(response.into_body(), MAX_RESPONSE_BYTES).collect();
    let body =
        timeout(route.settings.response_timeout, body).await.map_err(|_| OriginError::TimedOut)?;
    let token_response =
        serde_json::from_slice(&body.map_err(OriginError::Broken)?.to_bytes()).ok();
    let token = token_response.and_then(|TokenResponse { token, access_token, expires_in }| {
        let token = token.filter(|token| !token.is_empty()).or(access_token)?;
        let lifetime = expires_in.map_or(DEFAULT_LIFETIME, Duration::from_secs).min(MAX_LIFETIME);
        Some((format!("Bearer {token}").try_into().ok()?, lifetime))
    });
    token.map(Ok).ok_or_else(|| {
        OriginError::ResponseRejected(
            format!("its token service answers {status} without a token").into(),
        )
    })
}
