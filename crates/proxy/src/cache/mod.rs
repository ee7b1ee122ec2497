//! The HTTP cache: looks up, collapses, fetches and responds. [`get`] has the steps of a request in their order.
mod checked;
pub(crate) mod decision;
mod fetch;
mod forward;
pub(crate) mod get;
mod heat;
pub(crate) mod hot;
pub(crate) mod kept;
pub(crate) mod lookup;
mod pass;
mod plan;
mod relay;
pub(crate) mod respond;
pub(crate) mod response;
pub(crate) mod revoke;
pub(crate) mod service;
mod stripes;
