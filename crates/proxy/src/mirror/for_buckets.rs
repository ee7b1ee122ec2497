//! What the S3 listener asks of a hub's mirror, besides the bytes of files.
use std::sync::Arc;

use bytes::Bytes;
use http::header::CONTENT_LENGTH;
use http::{Method, Response, StatusCode};

use super::document_reader::DocumentError;
use super::reader::OwnReader;
use super::service::MirrorService;
use super::steps::StepSource;
use crate::cache::response::{CacheResult, ProxyBody, ProxyResponse};
use crate::error::ProxyError;
use crate::request::ProxyRequest;
use crate::request::mirrored::{MirrorStep, parsed};

impl MirrorService {
    /// See [`Proxy::read_document`](crate::Proxy::read_document).
    pub(crate) async fn read_document(
        self: &Arc<Self>,
        client: &ProxyRequest,
    ) -> Result<(Response<Bytes>, CacheResult), DocumentError> {
        let preset = client.preset().ok_or(ProxyError::NotStored)?;
        let mut request = client.derived(client.method.clone(), client.headers.clone());
        // This thread reads the bytes, and must not touch the mapping.
        request.client.takes_mapped = false;
        let ProxyResponse { head, body, result } =
            self.get_for_client(&Arc::new(request), preset).await?;
        let bytes = match body {
            _ if client.method != Method::GET || head.status() != StatusCode::OK => Bytes::new(),
            // A list that is made from a record has one page of any length.
            ProxyBody::Bytes(bytes) => bytes,
            body => match body.into_delivery() {
                Some(body) => {
                    self.documents.read(parsed(head.headers(), &CONTENT_LENGTH), body).await?
                }
                None => Bytes::new(),
            },
        };
        Ok((head.map(|()| bytes), result))
    }

    /// See [`Proxy::is_stored_for_all`](crate::Proxy::is_stored_for_all).
    pub(crate) async fn is_stored_for_all(self: &Arc<Self>, client: &ProxyRequest) -> bool {
        let target = &client.original.path_and_query;
        let source = StepSource::Cache;
        let reader =
            OwnReader { mirrors: self, client, host: None, credentials: None, source: &source };
        let below = target.as_str().strip_prefix(&client.route.settings.path);
        let Some(path) = below.and_then(|below| reader.locate(below)) else { return false };
        client.route.refusal(target, false).is_none()
            && reader.known(&path, MirrorStep::Name).await.is_some()
    }
}
