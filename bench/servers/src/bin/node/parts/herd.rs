//! Many clients ask for the same new object while the origin sends it slowly.
use std::io;
use std::time::Instant;

use bench_servers::processes::median;

use super::rounds::interleave;
use crate::client::{RequestPattern, StopCondition};
use crate::data::{MIB, size_name};
use crate::engines;
use crate::floor::HERD_PACE;
use crate::network::ClientLocation;
use crate::report::Report;
use crate::rig::Rig;

const CLIENTS: usize = 50;

pub fn herd(rig: &Rig, report: &mut Report) -> io::Result<()> {
    let size = rig.options.data_bytes.min(100 * MIB);
    let contestants: Vec<_> =
        engines::proxies(rig, 1)?.into_iter().chain([engines::varnish(rig, 1)?]).collect();
    let all = interleave(rig, report, "herd", &contestants, |contestant, round| {
        let _awake = contestant.server.wake();
        let mut client = rig.connect(ClientLocation::Remote, contestant.listener, CLIENTS)?;
        let prefix = format!("herd/{round}");
        let requests = RequestPattern::get(&prefix, size, 1);
        let before = rig.origin_requests();
        let began = Instant::now();
        let done = client.run(requests, StopCondition::Count(CLIENTS as u64))?;
        let first_byte =
            median(client.first_heads().map(|arrived| (arrived - began).as_secs_f64()));
        let asked = rig.origin_requests() - before;
        client.run(requests.compared(), StopCondition::Count(1))?;
        Ok([asked as f64, first_byte, done.seconds])
    })?;
    let mut table = format!(
        "{CLIENTS} clients ask for a new object of {}, of which the origin sends {HERD_PACE} MiB a second:\n\n\
         | server | requests to the origin | first byte, median | all have it |\n|---|---|---|---|\n",
        size_name(size)
    );
    for rounds in all {
        let [asked, first_byte, seconds] =
            [0, 1, 2].map(|column| median(rounds.results.iter().map(|result| result[column])));
        table += &format!("| {} | {asked} | {first_byte:.2} s | {seconds:.1} s |\n", rounds.name);
    }
    report.add_table(table);
    Ok(())
}
