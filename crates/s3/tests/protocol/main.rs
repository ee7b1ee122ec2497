//! The protocol as a listener uses it.
#![cfg(test)]
mod any_request;
mod listings;
mod requests;
mod signatures;
