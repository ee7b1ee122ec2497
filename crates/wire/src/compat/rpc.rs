//! RPC requests and responses that own their fields.
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::error::WireError;
use crate::rpc::{RpcRequestView, RpcResponseView, put_names, put_reply_status};
use crate::segments::Segments;

/// An RPC request that owns its fields; [`RpcRequestView`] is the form without copies.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct RpcRequest {
    /// The name of the service.
    pub service: String,
    /// The name of the method.
    pub method: String,
    /// The encoded arguments of the call.
    pub payload: Vec<u8>,
}

impl RpcRequest {
    /// Encodes this request and appends it to `out`, without a frame header.
    ///
    /// # Errors
    /// [`WireError::TooLarge`] for names of more than 255 bytes.
    pub fn encode(&self, out: &mut Segments) -> Result<(), WireError> {
        put_names(out, &self.service, &self.method)?;
        out.push_copy(&self.payload);
        Ok(())
    }

    /// Decodes an RPC request from a frame's payload, copying its fields.
    ///
    /// # Errors
    /// As [`RpcRequestView::decode`].
    pub fn decode(payload: &Bytes) -> Result<Self, WireError> {
        let view = RpcRequestView::decode(payload.clone())?;
        Ok(Self {
            service: view.service().to_owned(),
            method: view.method().to_owned(),
            payload: view.payload().to_vec(),
        })
    }
}

/// An RPC response that owns its fields; [`RpcResponseView`] is the form without copies.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct RpcResponse {
    /// Whether the call succeeded.
    pub success: bool,
    /// The encoded result of the call, if any.
    pub payload: Option<Vec<u8>>,
    /// The error message.
    pub error: Option<String>,
}

impl RpcResponse {
    /// Encodes this response and appends it to `out`, without a frame header.
    pub fn encode(&self, out: &mut Segments) {
        put_reply_status(out, self.success, self.payload.is_some(), self.error.as_deref());
        out.push_copy(self.payload.as_deref().unwrap_or_default());
    }

    /// Decodes an RPC response from a frame's payload, copying its fields.
    ///
    /// # Errors
    /// As [`RpcResponseView::decode`].
    pub fn decode(payload: &Bytes) -> Result<Self, WireError> {
        let view = RpcResponseView::decode(payload.clone())?;
        Ok(Self {
            success: view.success(),
            payload: view.payload().map(|payload| payload.to_vec()),
            error: view.error().map(str::to_owned),
        })
    }
}
