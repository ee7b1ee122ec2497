//! A node as the mirror of registries and hubs, in front of stand-ins for them.
mod digests;
mod documents;
mod hosts;
mod hub_queries;
mod last_good;
mod names;
mod node;
mod outages;
mod own_requests;
mod pages;
mod presets;
mod private;
mod rights;
mod transfers;
mod versions;
