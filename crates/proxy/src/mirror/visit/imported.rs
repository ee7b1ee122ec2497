//! The document of an npm package with imported versions. Its links name the node, so it is made for each client.
use std::sync::Arc;

use http::header::CONTENT_TYPE;
use http::{HeaderValue, Response};
use straightway_mirrors::bundle::{BundleKind, npm};
use straightway_mirrors::{Form, Resource};

use super::Visit;
use crate::mirror::lists::bytes_of;
use crate::mirror::reader::NodePath;
use crate::request::mirrored::MirrorStep;
use crate::route::Located;

/// Longest document that is read into memory. The imported versions take the place of a longer one of the service.
const MAX_DOCUMENT_BYTES: usize = 16 << 20;

impl Visit<'_> {
    /// The imported versions, with those of the service's last document. `None`: none was imported.
    pub(super) async fn imported_package(&self) -> Option<Response<String>> {
        let is_npm = BundleKind::of(self.client.preset()?.about().name) == Some(BundleKind::Npm);
        let located = &self.own.located;
        located.resource.rewrite().filter(|_| is_npm)?;
        let reader = self.reader();
        let full = reader.locate(&located.place.path)?;
        let resource = Resource { form: Form::Document(None), ..full.located.resource.clone() };
        let located = Arc::new(Located { resource, ..(*full.located).clone() });
        let unchanged = NodePath { located, ..full };
        let imported = reader.anonymous().stored(&unchanged, MirrorStep::Whole).await?;
        let _permit = self.mirrors.lessons.searches.acquire().await.ok()?;
        let imported = bytes_of(imported, MAX_DOCUMENT_BYTES).await.ok()?;
        let stored = match reader.known(&self.node_path(), MirrorStep::Whole).await {
            None => self.stored_elsewhere().await,
            stored => stored,
        };
        let stored = match stored {
            Some(stored) => bytes_of(stored, MAX_DOCUMENT_BYTES).await.unwrap_or_default(),
            None => Vec::new(),
        };
        let base = format!("{}{}", self.client.node_url(), self.client.route.settings.path);
        let merging =
            tokio::task::spawn_blocking(move || npm::for_client(&imported, &stored, &base));
        let mut response = Response::new(merging.await.ok()??);
        response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
        Some(response)
    }
}
