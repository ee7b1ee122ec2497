//! The program `straightway` as a process: its commands, settings, signals and files.
//!
//! One binary for all of them, because each binary links the whole program.
#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test stops at the first surprise")]
mod access;
mod activation;
mod admin_tls;
mod artifacts;
mod behind_routes;
mod bench_command;
mod buckets;
mod bundles;
mod cache_file;
mod cache_size;
mod catalogue;
mod command_line;
mod configuration;
mod connections;
mod documents;
mod du;
mod env;
mod examples;
mod explain;
mod feed_many;
mod health;
mod kill_nine;
mod listeners;
mod lock_files;
mod lock_indexes;
mod lost_artifacts;
mod manual;
mod many_files;
mod memory;
mod mirrors;
#[path = "../../../packet/tests/netns/mod.rs"]
mod netns;
mod office_rules;
mod offline;
mod operator_life;
mod origin_accounts;
mod origin_logins;
#[path = "../proxy/origins/mod.rs"]
mod origins;
mod own_names;
mod own_packages;
mod own_versions;
mod probe;
#[path = "../process/mod.rs"]
mod process;
mod prune;
mod public_address;
mod pushes;
mod reaching_nodes;
mod redaction;
mod reload;
mod reload_command;
mod routes;
mod samples;
mod settings;
mod several_disks;
mod silent_nodes;
mod slips;
#[path = "../support/mod.rs"]
mod support;
mod tokens;
mod traffic;
mod under_stress;
mod upgrade;
mod verify;
mod version_rules;
mod warm;
mod warm_keeps;
mod warm_quotas;
mod warm_results;
mod watching;
mod watching_requests;
mod who_pulled;
mod withdrawn;
