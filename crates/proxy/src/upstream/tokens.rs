//! Logs in at the token service of a registry, and keeps the tokens. Clients never see them.
use std::time::Duration;

use http::header::{AUTHORIZATION, USER_AGENT, WWW_AUTHENTICATE};
use http::{HeaderMap, HeaderValue, Method, StatusCode, Uri};
use http_auth::{ChallengeParser, ChallengeRef};
use http_body_util::{BodyExt as _, Limited};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;
use sha2::{Digest as _, Sha256};
use tokio::time::timeout;

use super::{OriginClient, OriginError};
use crate::bounded_table::BoundedTable;
use crate::route::Route;

/// The `User-Agent` of the requests that a mirror makes.
pub(crate) const OWN_AGENT: HeaderValue =
    HeaderValue::from_static(concat!("straightway/", env!("CARGO_PKG_VERSION")));
/// Tokens that are kept.
const MAX_TOKENS: usize = 1024;
/// Longest answer of a token service, in bytes.
const MAX_ANSWER_BYTES: usize = 32 * 1024;
/// The lifetime of a token that states none, and the longest that one is used. A token may outlast the rights of its user.
const DEFAULT_LIFETIME: Duration = Duration::from_mins(1);
const MAX_LIFETIME: Duration = Duration::from_mins(5);

/// What a token is for.
pub(crate) struct TokenRequest<'a> {
    pub(crate) registry: &'a str,
    pub(crate) scope: &'a str,
    pub(crate) credentials: Option<&'a HeaderValue>,
}

/// The values of `Authorization` that registries have accepted or given out, with their lifetimes. Each has the SHA-256 of its
/// [`TokenRequest`], so that a collision in the table gives no client the token of another.
#[derive(Debug, Default)]
pub(crate) struct Tokens(BoundedTable<([u8; 32], HeaderValue, Duration), MAX_TOKENS>);

#[derive(Deserialize)]
struct Granted {
    token: Option<String>,
    access_token: Option<String>,
    expires_in: Option<u64>,
}

impl Tokens {
    pub(crate) fn find(&self, request: &TokenRequest<'_>) -> Option<HeaderValue> {
        let key = request.key();
        let ((own, value, lifetime), age) = self.0.get(key)?;
        (own == key && age < lifetime).then_some(value)
    }

    /// The `Authorization` that answers the challenge in these fields of a 401. The inner error is the status for the client.
    pub(crate) async fn renew(
        &self,
        client: &OriginClient,
        route: &Route,
        request: &TokenRequest<'_>,
        challenge: &HeaderMap,
    ) -> Result<Result<HeaderValue, StatusCode>, OriginError> {
        let granted = match token_url(challenge, request.scope) {
            Some(url) => ask(client, route, &url, request.credentials).await?,
            None => request
                .credentials
                .map(|own| (own.clone(), MAX_LIFETIME))
                .ok_or(StatusCode::UNAUTHORIZED),
        };
        Ok(granted.map(|(mut value, lifetime)| {
            value.set_sensitive(true);
            let key = request.key();
            self.0.insert(key, (key, value.clone(), lifetime));
            value
        }))
    }
}

impl TokenRequest<'_> {
    fn key(&self) -> [u8; 32] {
        let credentials = self.credentials.map(HeaderValue::as_bytes).unwrap_or_default();
        Sha256::digest([self.registry.as_bytes(), self.scope.as_bytes(), credentials].join(&b'\n'))
            .into()
    }
}

/// Where a `Bearer` challenge says to get a token.
fn token_url(fields: &HeaderMap, scope: &str) -> Option<Uri> {
    let lines = fields.get_all(WWW_AUTHENTICATE).iter().filter_map(|line| line.to_str().ok());
    let mut challenges = lines.flat_map(ChallengeParser::new).flatten();
    let ChallengeRef { params, .. } =
        challenges.find(|one| one.scheme.eq_ignore_ascii_case("bearer"))?;
    let named = |name: &str| {
        params
            .iter()
            .find(|(own, _)| own.eq_ignore_ascii_case(name))
            .map(|(_, value)| value.to_unescaped())
    };
    let mut url = named("realm")?;
    // The registry knows best, such as the full name of a repository behind an alias.
    let scope = named("scope").unwrap_or_else(|| scope.to_owned());
    for (name, value) in [("service", named("service")), ("scope", Some(scope))] {
        let Some(value) = value else { continue };
        let separator = if url.contains('?') { '&' } else { '?' };
        url = format!("{url}{separator}{name}={}", utf8_percent_encode(&value, NON_ALPHANUMERIC));
    }
    url.parse().ok()
}

async fn ask(
    client: &OriginClient,
    route: &Route,
    url: &Uri,
    credentials: Option<&HeaderValue>,
) -> Result<Result<(HeaderValue, Duration), StatusCode>, OriginError> {
    let mut fields = HeaderMap::from_iter([(USER_AGENT, OWN_AGENT)]);
    fields.extend(credentials.map(|credentials| (AUTHORIZATION, credentials.clone())));
    let response = client.send_to(route, url, Method::GET, fields, false).await?;
    let status = response.status();
    match status.as_u16() {
        403 | 429 | 500.. => return Ok(Err(status)),
        408 => return Err(OriginError::TimedOut),
        400.. => return Ok(Err(StatusCode::UNAUTHORIZED)),
        _ => {}
    }
    let body = Limited::new(response.into_body(), MAX_ANSWER_BYTES).collect();
    let body =
        timeout(route.settings.response_timeout, body).await.map_err(|_| OriginError::TimedOut)?;
    let granted = serde_json::from_slice(&body.map_err(OriginError::Broken)?.to_bytes()).ok();
    let token = granted.and_then(|Granted { token, access_token, expires_in }| {
        let token = token.filter(|token| !token.is_empty()).or(access_token)?;
        let lifetime = expires_in.map_or(DEFAULT_LIFETIME, Duration::from_secs).min(MAX_LIFETIME);
        Some((format!("Bearer {token}").try_into().ok()?, lifetime))
    });
    token.map(Ok).ok_or_else(|| {
        OriginError::Refused(format!("its token service answers {status} without a token").into())
    })
}
