//! [`Site`]: the machines of a node or a cluster, with their service and their time.
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use crate::cluster::link::Network;
use crate::cluster::log::Log;
use crate::node::machine::Machine;
use crate::node::routes::MirrorSettings;
use crate::node::start::{MemberSettings, StartError};
use crate::scenario::setting::Setting;
use crate::scenario::{Activation, CatchUp, Pick, Setup, Variety};
use crate::world::service::Service;
use crate::world::time::{Task, Timeline};

const CACHE_BYTES: u64 = 8 << 20;
pub(crate) const ROOMY_CACHE_BYTES: u64 = 20 << 20;
/// The simulated time within which a command or a request ends.
pub(crate) const TASK_LIMIT: Duration = Duration::from_mins(10);

pub(crate) struct Site {
    pub(crate) setup: Setup,
    /// The settings of the routes that differ from the usual ones.
    pub(crate) edits: BTreeSet<Setting>,
    pub(crate) machines: Vec<Machine>,
    /// `None`: the site is a single node.
    pub(crate) log: Option<Arc<Log>>,
    pub(crate) network: Arc<Network>,
    pub(crate) service: Service,
    pub(crate) timeline: Timeline,
    machines_made: usize,
    clusters_founded: usize,
}

impl Site {
    pub(crate) fn start(setup: Setup) -> Result<Self, StartError> {
        let mut site = Self {
            setup,
            edits: BTreeSet::new(),
            machines: Vec::new(),
            log: None,
            network: Arc::new(Network::new(setup.network.unwrap_or_default())),
            service: Service::start(),
            timeline: Timeline::default(),
            machines_made: 0,
            clusters_founded: 0,
        };
        if setup.members > 1 {
            site.found_cluster();
        }
        for index in 0..setup.members {
            let mut machine = site.new_machine();
            if index == 0 {
                (1..setup.disks).for_each(|_| machine.add_disk());
            }
            site.add(machine)?;
        }
        Ok(site)
    }

    /// A machine with an empty disk, which is not a part of the site yet.
    pub(crate) fn new_machine(&mut self) -> Machine {
        let size = match self.setup.variety {
            Variety::UnequalSizes if self.machines_made % 2 == 1 => 2 * CACHE_BYTES,
            Variety::OneLarge if self.machines_made == 0 => 3 * CACHE_BYTES,
            Variety::OneLarge => CACHE_BYTES / 4,
            Variety::Roomy => ROOMY_CACHE_BYTES,
            _ => CACHE_BYTES,
        };
        self.machines_made += 1;
        Machine::new(self.machines_made, size)
    }

    /// Begins a new log, which has no members yet.
    pub(crate) fn found_cluster(&mut self) {
        self.clusters_founded += 1;
        self.log = Some(Log::new(format!("cluster-{}", self.clusters_founded)));
    }

    /// Starts a machine that is down, as a new member if there is a cluster.
    pub(crate) fn add(&mut self, mut machine: Machine) -> Result<(), StartError> {
        let number = if self.setup.variety == Variety::EqualNames { 0 } else { machine.number };
        machine.is_cut_off = false;
        machine.cluster = self.log.clone().map(|log| {
            let id = log.join(&format!("node{number}"), machine.address().port());
            MemberSettings { id, log, network: self.network.clone() }
        });
        self.machines.push(machine);
        self.start_machine(self.machines.len() - 1)
    }

    pub(crate) fn start_machine(&mut self, index: usize) -> Result<(), StartError> {
        let mirrors = self.mirrors();
        self.machines[index].start(&self.timeline, mirrors)
    }

    pub(crate) fn kill(&mut self, index: usize) {
        self.machines[index].kill(&self.timeline);
    }

    pub(crate) fn set_cut_off(&mut self, index: usize, is_cut_off: bool) {
        let machine = &mut self.machines[index];
        machine.is_cut_off = is_cut_off;
        match &machine.cluster {
            Some(cluster) if is_cut_off => cluster.log.cut_off(cluster.id),
            Some(cluster) => cluster.log.reconnect(cluster.id),
            None => {}
        }
    }

    /// Starts and reconnects all absent members.
    pub(crate) fn return_all(&mut self, catch_up: CatchUp) -> Result<(), StartError> {
        if let Some(log) = self.log.as_ref().filter(|_| catch_up == CatchUp::BySnapshot) {
            log.compact();
        }
        for index in 0..self.machines.len() {
            self.set_cut_off(index, false);
            if self.machines[index].node().is_none() {
                self.start_machine(index)?;
            }
        }
        Ok(())
    }

    /// Gives one running member after the other the site's routes.
    pub(crate) fn activate(&mut self, activation: Activation) -> Result<(), StartError> {
        for index in 0..self.machines.len() {
            let machine = &self.machines[index];
            if activation == Activation::Restart && machine.is_present() {
                self.kill(index);
                self.start_machine(index)?;
            } else if machine.node().is_some() {
                let mirrors = self.mirrors();
                let reloading = machine.spawn(|node| async move { node.set_mirrors(&mirrors) });
                self.finish(reloading).expect("a reload does not panic");
            }
        }
        Ok(())
    }

    /// Stores other objects until the cache of each present member has turned over.
    pub(crate) fn flood(&self) {
        let present = self.machines.iter().filter(|machine| machine.is_present());
        let floods: Vec<_> = present
            .map(|machine| machine.spawn(|node| async move { node.flood().await }))
            .collect();
        for flood in floods {
            self.finish(flood);
        }
    }

    pub(crate) fn mirrors(&self) -> MirrorSettings {
        MirrorSettings {
            service_url: self.service.url(),
            is_offline: self.setup.is_offline,
            edits: self.edits.clone(),
        }
    }

    /// The indices of the machines that run and reach each other. They are a majority between two steps.
    pub(crate) fn present(&self) -> Vec<usize> {
        (0..self.machines.len()).filter(|index| self.machines[*index].is_present()).collect()
    }

    /// The numbers of the other machines.
    pub(crate) fn absent(&self) -> Vec<usize> {
        let absent = self.machines.iter().filter(|machine| !machine.is_present());
        absent.map(|machine| machine.number).collect()
    }

    pub(crate) fn pick_present(&self, pick: Pick) -> usize {
        let present = self.present();
        present[pick % present.len()]
    }

    /// Whether a majority is left if one more member is absent.
    pub(crate) fn can_spare_member(&self) -> bool {
        2 * (self.present().len() - 1) > self.machines.len()
    }

    /// Lets time pass until a task has ended. `None`: it has not, or has no output.
    pub(crate) fn finish<T>(&self, mut task: Task<T>) -> Option<T> {
        self.timeline.run_until(TASK_LIMIT, || task.has_ended());
        task.output()
    }
}
