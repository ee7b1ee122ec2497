//! What the S3 listener asks of a hub's mirror, besides the bytes of files.
use std::mem::take;
use std::sync::Arc;

use http::{Method, Response, StatusCode};
use straightway_mirrors::ListSearch;

use super::reader::{OwnReader, read_body};
use super::service::MirrorService;
use super::steps::StepSource;
use crate::error::ProxyError;
use crate::request::ProxyRequest;
use crate::request::mirrored::MirrorStep;
use crate::upstream::OriginError;

impl MirrorService {
    /// See [`Proxy::read_document`](crate::Proxy::read_document).
    pub(crate) async fn read_document(
        self: &Arc<Self>,
        client: &ProxyRequest,
    ) -> Result<Response<Vec<u8>>, ProxyError> {
        let preset = client.preset().ok_or(ProxyError::NotStored)?;
        let mut request = client.derived(client.method.clone(), client.headers.clone());
        // This thread reads the bytes, and must not touch the mapping.
        request.client.takes_mapped = false;
        let mut response = self.get_for_client(&Arc::new(request), preset).await?;
        let head = take(&mut response.head);
        let mut bytes = Vec::new();
        if client.method == Method::GET && head.status() == StatusCode::OK {
            let reading = read_body(response, ListSearch::MAX_PAGE_BYTES, |piece| {
                bytes.extend_from_slice(piece);
            });
            let why = "the list or description of the model is too long, or incomplete";
            reading.await.map_err(|_| OriginError::Broken(why.into()))?;
        }
        Ok(head.map(|()| bytes))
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
