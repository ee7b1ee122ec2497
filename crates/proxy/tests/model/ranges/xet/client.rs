//! [`XetDownload`]: a client like `hf_xet`. It gets a token, lists the terms in batches, fetches them side by side, and checks no hash.
use std::cell::RefCell;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::try_join_all;
use http::header::{AUTHORIZATION, RANGE};
use http::{HeaderName, Request, StatusCode, Uri};
use http_body_util::BodyExt as _;
use serde_json::Value;
use straightway_testing::Random;

use super::scenario::{ClientHabits, TERM_BYTES};
use crate::ranges::site::Site;

/// The pause before each attempt of a request. Like the real client's, they outlast a restart.
const ATTEMPT_DELAYS_MS: [u64; 5] = [0, 50, 150, 400, 800];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Progress {
    Running,
    Complete,
    Failed,
}

pub(super) struct XetDownload<'a> {
    site: &'a Site,
    habits: ClientHabits,
    /// Names the download in the output.
    number: u64,
    random: RefCell<Random>,
    token: Option<String>,
    /// The offset at which the next list of terms begins.
    listed_bytes: usize,
    /// The terms that are listed and not yet fetched.
    terms: Vec<ListedTerm>,
    has_wrong_byte: bool,
}

struct ListedTerm {
    bytes: Range<usize>,
    url: String,
    range_field: String,
}

impl<'a> XetDownload<'a> {
    pub(super) fn new(site: &'a Site, habits: ClientHabits, seed: u64) -> Self {
        Self {
            site,
            habits,
            number: seed % 1000,
            random: RefCell::new(Random::new(seed)),
            token: None,
            listed_bytes: 0,
            terms: Vec::new(),
            has_wrong_byte: false,
        }
    }

    /// Fetches the next terms side by side. Panics if that completes a wrong file.
    pub(super) async fn advance(&mut self) -> Progress {
        if self.fetch_terms().await.is_err() {
            return Progress::Failed;
        }
        if self.listed_bytes < self.site.file.len() || !self.terms.is_empty() {
            return Progress::Running;
        }
        assert!(!self.has_wrong_byte, "a download has completed with a wrong byte");
        Progress::Complete
    }

    pub(super) async fn finish(&mut self) -> Progress {
        loop {
            let progress = self.advance().await;
            if progress != Progress::Running {
                return progress;
            }
        }
    }

    async fn fetch_terms(&mut self) -> Result<(), StatusCode> {
        while self.terms.len() < self.habits.connections && self.listed_bytes < self.site.file.len()
        {
            self.list_terms().await?;
        }
        let count = self.habits.connections.min(self.terms.len());
        let terms: Vec<_> = self.terms.drain(..count).collect();
        let are_right = try_join_all(terms.iter().map(|term| self.fetch_term(term))).await?;
        self.has_wrong_byte |= are_right.contains(&false);
        Ok(())
    }

    async fn list_terms(&mut self) -> Result<(), StatusCode> {
        if self.token.is_none() || self.habits.renews_token {
            let commit = format!("{:040}", 1);
            let url =
                format!("/huggingface/org/demo/resolve/{commit}/weights?xet-read-token={commit}");
            let answer = parse(&self.get("token", &url, &[]).await?);
            self.token = Some(format!("Bearer {}", text(&answer["accessToken"])));
        }
        let end = self.listed_bytes + self.habits.terms_per_list * TERM_BYTES;
        let range = format!("bytes={}-{}", self.listed_bytes, end - 1);
        let fields = [(AUTHORIZATION, self.token.as_deref().expect("a token")), (RANGE, &range)];
        let url = format!("/huggingface/-/xet/v1/reconstructions/{}", self.site.digest);
        let list = parse(&self.get("list", &url, &fields).await?);
        for term in list["terms"].as_array().expect("terms") {
            let source = &list["fetch_info"][text(&term["hash"])][0];
            let start = self.listed_bytes;
            let len = term["unpacked_length"].as_u64().expect("a length");
            self.listed_bytes += usize::try_from(len).expect("a length");
            self.terms.push(ListedTerm {
                bytes: start..self.listed_bytes,
                url: text(&source["url"]).to_owned(),
                range_field: format!("bytes=0-{}", source["url_range"]["end"]),
            });
        }
        if self.habits.shuffles {
            self.terms.sort_by_cached_key(|_| self.random.get_mut().next_u64());
        }
        Ok(())
    }

    /// Returns whether the term's bytes are right.
    async fn fetch_term(&self, term: &ListedTerm) -> Result<bool, StatusCode> {
        let name = format!("term {}", term.bytes.start / TERM_BYTES);
        let body = self.get(&name, &term.url, &[(RANGE, &term.range_field)]).await?;
        let mut bytes = Vec::with_capacity(term.bytes.len());
        let mut rest = &body[..];
        while let Some((header, chunks)) = rest.split_first_chunk::<8>() {
            let len = u32::from_le_bytes([header[1], header[2], header[3], 0]) as usize;
            bytes.extend_from_slice(&chunks[..len]);
            rest = &chunks[len..];
        }
        let is_right = bytes == self.site.file[term.bytes.clone()];
        if !is_right {
            println!("    download {}: {name} is wrong", self.number);
        }
        Ok(is_right)
    }

    /// Repeats a request after a cut or a server's error. Each attempt goes to any member that is present, as behind a load balancer.
    async fn get(
        &self,
        name: &str,
        url: &str,
        fields: &[(HeaderName, &str)],
    ) -> Result<Bytes, StatusCode> {
        let url: Uri = url.parse().expect("a URL");
        let mut request = Request::get(url.path_and_query().expect("a path").as_str());
        for (field, value) in fields {
            request = request.header(field, *value);
        }
        let request = request.body(()).expect("a request").into_parts().0;
        for delay_ms in ATTEMPT_DELAYS_MS {
            // Pause: it is the client's backoff, on the clock of the test.
            tokio::time::sleep(Duration::from_millis(delay_ms)).await;
            let Some(at) = self.choose_member() else { continue };
            let exchange = Box::pin(async {
                let response = self.site.answer(at, request.clone(), false).await;
                Some((response.status(), response.collect().await.ok()?.to_bytes()))
            });
            let answer = self.site.while_present(at, exchange).await.flatten();
            let outcome = answer.as_ref().map_or("cut", |(status, _)| status.as_str());
            println!("    download {}: {name} at member {at}: {outcome}", self.number);
            match answer {
                Some((status, body)) if status.is_success() => return Ok(body),
                Some((status, _)) if status.is_client_error() => return Err(status),
                _ => {}
            }
        }
        Err(StatusCode::SERVICE_UNAVAILABLE)
    }

    fn choose_member(&self) -> Option<usize> {
        let presence = &self.site.presence;
        let present: Vec<_> =
            (0..presence.len()).filter(|at| !presence[*at].borrow().is_away).collect();
        (!present.is_empty()).then(|| self.random.borrow_mut().one_of(&present))
    }
}

fn parse(body: &[u8]) -> Value {
    serde_json::from_slice(body).expect("JSON")
}

fn text(value: &Value) -> &str {
    value.as_str().expect("a string")
}
