//! Kills, terminates, freezes and reloads the nodes, one at a time.
use std::io;
use std::thread;
use std::time::Duration;

use straightway_testing::Random;

use super::deployment::Deployment;
use super::node::SoakNode;
use super::report::Report;

#[derive(Debug, Clone, Copy)]
enum Trouble {
    Kill,
    Terminate,
    Freeze,
    Reload,
}

pub(super) fn run(deployment: &Deployment, report: &Report, mut random: Random) {
    use Trouble::{Freeze, Kill, Reload, Terminate};
    // Members need calm stretches too, in which no error has a cause.
    let mean_pause_ms = if deployment.is_cluster() { 6000 } else { 3000 };
    while report.pause_about(mean_pause_ms, &mut random) {
        for node in deployment.nodes.iter().filter(|node| node.exit().is_some()) {
            report.violation("exit", format_args!("{} ended with {:?}", node.name, node.exit()));
            node.troubled(|| node.start())
                .unwrap_or_else(|error| report.violation("restart", error));
        }
        let node = deployment.pick(&mut random);
        let is_spared = node.name == deployment.nodes[0].name
            && deployment.long_life().contains(&report.progress());
        let trouble = match (is_spared, deployment.is_cluster()) {
            (true, true) => random.one_of(&[Freeze, Reload]),
            (true, false) => Reload,
            (false, true) => random.one_of(&[Kill, Kill, Terminate, Freeze, Reload]),
            (false, false) => random.one_of(&[Kill, Kill, Kill, Terminate, Reload]),
        };
        let (counter, result) = match trouble {
            Kill => ("kills", node.troubled(|| kill(node))),
            Terminate => ("terminations", node.troubled(|| node.terminate().and(node.start()))),
            Freeze => ("freezes", node.troubled(|| freeze(node, &mut random))),
            Reload => {
                let written = node.write_settings(&deployment.settings(random.below(1000)));
                ("reloads", written.and_then(|()| node.signal("HUP")))
            }
        };
        report.count(counter);
        result.unwrap_or_else(|error| {
            report.violation("restart", format_args!("{trouble:?}: {error}"));
        });
    }
}

fn kill(node: &SoakNode) -> io::Result<()> {
    node.kill();
    node.start()
}

/// Stops the process, for less or more than a serve lease lasts.
fn freeze(node: &SoakNode, random: &mut Random) -> io::Result<()> {
    node.signal("STOP")?;
    thread::sleep(Duration::from_millis(500 + random.below(4500)));
    node.signal("CONT")?;
    node.wait_until_ready()
}
