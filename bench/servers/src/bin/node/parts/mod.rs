//! The parts of the benchmark. Each starts its servers, measures its cases, and removes the servers.
mod herd;
mod hits;
mod mirrored;
mod pulls;
mod requests;
mod rounds;
mod stores;
mod workloads;

use std::io;

use crate::report::Report;
use crate::rig::Rig;

type Part = fn(&Rig, &mut Report) -> io::Result<()>;

pub const ALL: [(&str, Part); 15] = [
    ("mirrored", mirrored::workloads),
    ("requests", requests::requests),
    ("workloads", workloads::on_the_disk),
    ("throttled", workloads::throttled),
    ("hits", hits::sizes),
    ("tls", hits::tls),
    ("connections", hits::connections),
    ("workers", hits::workers),
    ("misses", stores::misses),
    ("ranges", stores::ranges),
    ("cold", stores::cold),
    ("restart", pulls::after_a_start),
    ("fleet", pulls::through_a_cluster),
    ("put", stores::put),
    ("herd", herd::herd),
];
