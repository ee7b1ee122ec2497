//! Clusters of processes. nextest runs two of these tests at a time (.config/nextest.toml).
//!
//! One binary for all of them, because each binary links the whole program.
#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test stops at the first surprise")]
mod artifacts;
mod bundles;
mod catalogue;
mod checksums;
mod clocks;
mod disks;
mod failures;
mod fetch;
mod headers;
mod health;
mod history;
mod import;
mod keeps;
mod learners;
mod linearize;
mod lists;
mod load;
mod members;
mod mirror_clients;
mod mirror_codings;
mod mirror_installs;
mod mirror_links;
mod mirror_refusals;
mod mirror_s3;
mod mirror_xet;
mod mirrors;
mod namespaces;
mod nodes;
mod objects;
mod offline;
mod origins;
#[path = "../../../mirrors/tests/mirrors/packing.rs"]
#[allow(dead_code, reason = "other tests use the rest")]
mod packing;
mod partition;
mod peers;
#[path = "../process/mod.rs"]
mod process;
mod protocols;
mod relay;
mod repair;
mod replicas;
#[path = "../proxy/origins/mod.rs"]
mod scripted;
mod soft_purges;
mod stripes;
#[path = "../support/mod.rs"]
mod support;
mod tls;
mod upgrade;
mod watch;
