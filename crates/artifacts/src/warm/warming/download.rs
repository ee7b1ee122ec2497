//! Makes the node fetch one item. The bodies are discarded.
use http::Method;

use super::{WarmItem, WarmRun};
use crate::client::error::WarmError;
use crate::client::hash_check::HashCheck;
use crate::client::listing::WantedResponse;
use crate::client::requests::{CacheOutcome, ClientRequest, ResponseSummary};

impl WarmRun<'_> {
    /// Fetches an item, and its alias path if any. Each request has its own retries, so that a failed alias repeats no download.
    pub(super) async fn fetch_item(
        &self,
        item: &WarmItem,
    ) -> Result<Vec<ResponseSummary>, WarmError> {
        let receipt = match item.verified_len() {
            Some(len) => self.refresh_stored(item, len).await?,
            None => self.download(item).await?,
        };
        let mut receipts = vec![receipt];
        if let Some(alias) = &item.response.alias {
            receipts.push(self.ask(alias).await?);
        }
        Ok(receipts)
    }

    /// Asks only for the headers of a stored file. The node may have its body from another path, and must know it by this one too.
    async fn refresh_stored(
        &self,
        item: &WarmItem,
        len: u64,
    ) -> Result<ResponseSummary, WarmError> {
        let head = ClientRequest { method: Method::HEAD, ..item.response.request.clone() };
        let mut receipt = self.ask(&head).await?;
        receipt.outcome = CacheOutcome::Present;
        receipt.body_len = len;
        self.observer.advance(len);
        Ok(receipt)
    }

    async fn ask(&self, request: &ClientRequest) -> Result<ResponseSummary, WarmError> {
        let attempt =
            || async { self.retries.open(self.requests, request).await?.read(|_| Ok(())).await };
        Ok(self.retries.run(attempt).await?.0)
    }

    async fn download(&self, item: &WarmItem) -> Result<ResponseSummary, WarmError> {
        let request = &item.response.request;
        let result = self.retries.run(|| self.download_once(item)).await;
        // After the headers, the node can report a wrong digest only by disconnecting.
        if matches!(result, Err(WarmError::IncompleteResponse { .. }))
            && let Ok(Some(report)) = self.requests.check_cached(request).await
            && report.has_wrong_digest
        {
            let reason = "does not have the digest that its origin promises, so it is not stored; check the file at the origin, and any proxy on the way";
            return Err(WarmError::unusable(&request.path, reason));
        }
        result
    }

    async fn download_once(&self, item: &WarmItem) -> Result<ResponseSummary, WarmError> {
        let WantedResponse { request, is_file, allowed_hashes, .. } = &item.response;
        let response = self.retries.open(self.requests, request).await?;
        self.capacity.check_file_fits(
            &request.path,
            response.len().unwrap_or_default(),
            item.max_object,
        )?;
        let mut hash_check = HashCheck::new(&request.path, allowed_hashes);
        let on_chunk = |chunk: &[u8]| {
            hash_check.update(chunk)?;
            self.observer.advance(if *is_file { chunk.len() as u64 } else { 0 });
            Ok(())
        };
        let (receipt, _) = response.read(on_chunk).await?;
        hash_check.finish().await?;
        Ok(receipt)
    }
}
