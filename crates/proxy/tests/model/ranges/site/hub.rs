//! The answers of a [`Site`]'s hub.
use std::future::ready;

use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::stream::once;
use http::header::{CONTENT_LENGTH, CONTENT_RANGE, RANGE};
use http::request::Parts;
use http::{Method, Response, StatusCode};
use http_body::Frame;
use http_body_util::{BodyExt as _, Full, StreamBody};
use straightway_caching::range::{Decision, decide};
use straightway_proxy::ProxyError;

use super::{Body, Fault, LEAD_LEN, LeadTrouble, Site, unfinished_body};

impl Site {
    pub(super) async fn answer_as_hub(&self, request: &Parts) -> Response<Body> {
        let tag = format!("\"{}\"", self.digest);
        let mut head =
            Response::builder().header("x-linked-etag", &tag).header("accept-ranges", "bytes");
        let len = self.file.len();
        let mut bytes = 0..len;
        let range = request.headers.get(RANGE).map(|range| decide(range.as_bytes(), len as u64));
        if let Some(Decision::Single(part)) = range {
            bytes =
                part.start.try_into().expect("an offset")..part.end.try_into().expect("an offset");
            let range = format!("bytes {}-{}/{len}", part.start, part.end - 1);
            head = head.status(StatusCode::PARTIAL_CONTENT).header(CONTENT_RANGE, range);
        }
        let is_lead = bytes.len() == LEAD_LEN;
        let lead_trouble = self.lead_trouble.lock().filter(|_| is_lead);
        head = match lead_trouble {
            None => head.header("etag", tag),
            Some(LeadTrouble::OtherTag) => head.header("etag", "\"other\""),
            Some(LeadTrouble::Refused) => head.status(StatusCode::BAD_REQUEST),
        };
        let mut body = self.file[bytes.clone()].to_vec();
        if request.method == Method::GET {
            let sent = if is_lead { &self.sent_as_leads } else { &self.sent };
            *sent.lock() += body.len();
            if bytes.contains(&self.wrong_at) && self.is_wrong(body.len()) {
                body[self.wrong_at - bytes.start] ^= 1;
            }
            let (late_starts, delay) = self.late_heads.lock().clone();
            if late_starts.contains(&bytes.start) && !is_lead {
                // Pause: it models a slow link on the clock of the test.
                tokio::time::sleep(delay).await;
            }
        }
        let mut body = Bytes::from(body);
        let mut withholds = self.withholds_end.subscribe();
        let mut pauses = self.pauses_at.subscribe();
        let pause_offset = *pauses.borrow();
        let body = if let Some(ends) = self.broken_ends.lock().as_mut() {
            ends.push(bytes.end);
            unfinished_body(Bytes::new(), false)
        } else if bytes.end == len && *withholds.borrow() {
            body.truncate(body.len() - 1);
            let cut = async move {
                drop(withholds.changed().await);
                Err(ProxyError::NotStored)
            };
            StreamBody::new(once(ready(Ok(Frame::data(body)))).chain(once(cut))).boxed_unsync()
        } else if let Some(offset) = pause_offset.filter(|offset| bytes.contains(offset)) {
            let first = body.split_to(offset - bytes.start);
            let rest = async move {
                drop(pauses.changed().await);
                Ok::<_, ProxyError>(Frame::data(body))
            };
            StreamBody::new(once(ready(Ok(Frame::data(first)))).chain(once(rest))).boxed_unsync()
        } else {
            Full::new(body).map_err(|never| match never {}).boxed_unsync()
        };
        head.header(CONTENT_LENGTH, bytes.len()).body(body).expect("a response")
    }

    fn is_wrong(&self, len: usize) -> bool {
        let mut fault = self.fault.lock();
        match *fault {
            Fault::Never => false,
            Fault::Always => true,
            Fault::ShortRanges => len <= 1 << 20,
            Fault::Once => {
                *fault = Fault::Never;
                true
            }
        }
    }
}
