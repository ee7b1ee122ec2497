//! An offline node imports and keeps models and packages, and then its operator takes random steps.
//!
//! After each step, nothing that was removed is served, and each kept artifact is served whole or named by health. With all disks and the
//! routes back, all are whole. `LIFE_SEED` and `LIFE_RUNS` choose other lives.
//!
//! The node's public address changes between starts, and a download that has begun before a stop must end well. An office, which has the
//! node as its origin, must serve the node's newest versions, and at the end also while the node is down.
mod drain;
mod site;

use serde_json::json;
use straightway_testing::{Random, rounds, skips_long_test, wait_until};

use self::site::{MODELS, Site, any_model, artifacts, model_name};

#[derive(Debug, Clone, Copy)]
enum Step {
    Kill,
    Unmount,
    UnmountAll,
    /// A start with a disk left out of the settings.
    Forget,
    MountAll,
    AddDisk,
    Reorder,
    Grow,
    /// Takes the mirrors' routes away, or gives them back.
    ChangeRoutes,
    /// Adds an entry to `allow_hosts` of each route, or removes it.
    EditRoutes,
    Flood,
    Remove,
    Purge,
    /// Imports a model: the other version of a removed one, or the same one again.
    Import,
    BecomeCluster,
}

use Step::{
    AddDisk, BecomeCluster, ChangeRoutes, EditRoutes, Flood, Forget, Grow, Import, Kill, MountAll,
    Purge, Remove, Reorder, Unmount, UnmountAll,
};

const STEPS: &[Step] = &[
    Kill,
    Unmount,
    Unmount,
    UnmountAll,
    Forget,
    MountAll,
    MountAll,
    AddDisk,
    Reorder,
    Grow,
    ChangeRoutes,
    EditRoutes,
    Flood,
    Remove,
    Purge,
    Import,
    Import,
    BecomeCluster,
];

struct Life {
    site: Site,
    random: Random,
    /// For each model, the version that was imported last, and whether it is still kept.
    models: [(usize, bool); MODELS],
}

#[test]
fn kept_models_outlast_random_steps() {
    let setting = |name, usual| std::env::var(name).map_or(usual, |text| text.parse().unwrap());
    let first = setting("LIFE_SEED", 1);
    for seed in first..first + setting("LIFE_RUNS", rounds(1, 4)) {
        let mut random = Random::new(!seed);
        live(seed, &[(); 20].map(|()| random.one_of(STEPS))[..rounds(10, 20)]);
    }
}

#[test]
fn removals_hold_on_a_disk_that_returns_and_all_else_is_back() {
    if skips_long_test() {
        return;
    }
    live(0, &[UnmountAll, Unmount, Remove, Purge, Import, MountAll, AddDisk, Flood, ChangeRoutes]);
}

#[test]
fn kept_models_outlast_the_founding_of_a_cluster_and_its_other_settings() {
    if skips_long_test() {
        return;
    }
    live(0, &[BecomeCluster, ChangeRoutes, ChangeRoutes, EditRoutes, Forget, Remove, Kill]);
}

fn live(seed: u64, steps: &[Step]) {
    // Differs between the fixed lives, which share their seed.
    let mut surroundings = Random::new(seed.rotate_left(32) ^ steps.len() as u64);
    let office_model = any_model(&mut surroundings);
    let site = Site::new(Random::new(surroundings.next_u64()));
    let mut life = Life { site, random: Random::new(seed), models: [(0, true); MODELS] };
    (0..MODELS).for_each(|model| life.site.import(model, 0));
    assert_eq!(life.pull_at_office(office_model), [true; 3]);
    for step in steps {
        println!("LIFE_SEED={seed}: {step:?}");
        life.take(*step);
        life.check();
        if surroundings.one_in(rounds(8, 2)) {
            life.pull_at_office(office_model);
        }
    }
    life.site.has_route = true;
    life.site.mount_all();
    // Random steps seldom give the office anything new, so each life ends with a new public address and another version.
    life.site.stop();
    life.site.start_at(Some("/last"));
    life.check();
    life.remove(office_model);
    life.import(office_model);
    assert_eq!(life.pull_at_office(office_model), [true; 3]);
    life.site.kill();
    life.site.check_office(office_model, life.models[office_model].0, [true; 3]);
}

impl Life {
    fn take(&mut self, step: Step) {
        let site = &mut self.site;
        let random = &mut self.random;
        let disk = random.one_of(&site.present());
        let model = any_model(random);
        match step {
            Kill => {
                site.kill();
                site.restart();
            }
            Unmount | Forget if site.present().len() > 1 => {
                site.stop();
                site.take_away(disk, matches!(step, Forget));
                site.restart();
            }
            UnmountAll => site.start_on_empty_mount_points(),
            MountAll | AddDisk | EditRoutes => {
                // A reload takes further disks only at the end of the list.
                let can_reload =
                    !matches!(step, MountAll) || site.disks.iter().all(|disk| disk.is_listed);
                match step {
                    AddDisk => site.add_disk(),
                    MountAll => site.mount_all(),
                    _ => site.allows_more = !site.allows_more,
                }
                if random.one_in(2) && can_reload { site.reload() } else { site.restart() }
            }
            Reorder | Grow | ChangeRoutes | BecomeCluster => {
                match step {
                    Reorder => site.disks.rotate_left(1),
                    Grow => site.disks[disk].mib += 8,
                    ChangeRoutes => site.has_route = !site.has_route,
                    _ => site.is_cluster = true,
                }
                site.restart();
            }
            Flood => site.flood(),
            Remove if site.has_route => self.remove(model),
            Purge if site.has_route => {
                for folder in ["hub", "hub/api/models"] {
                    let prefix = format!("{}/{folder}/{}/", site.origin, model_name(model));
                    site.purge(&json!({ "prefix": prefix }));
                }
                // A purge by name fails if nothing matches.
                for name in artifacts(model)[1..].iter().filter(|_| self.models[model].1) {
                    site.run(&["purge", "--prefix", name]);
                }
                self.models[model].1 = false;
            }
            Import if site.has_route => {
                let model = self.models.iter().position(|(_, is_kept)| !is_kept).unwrap_or(model);
                self.import(model);
            }
            Unmount | Forget | Remove | Purge | Import => {}
        }
    }

    fn remove(&mut self, model: usize) {
        if self.models[model].1 {
            for name in artifacts(model) {
                self.site.run(&["rm", &name]);
            }
            self.models[model].1 = false;
        }
    }

    fn import(&mut self, model: usize) {
        let (version, is_kept) = self.models[model];
        self.models[model] = (version ^ usize::from(!is_kept), true);
        self.site.import(model, self.models[model].0);
    }

    /// Returns which of the model's artifacts the node serves. The office must serve those too.
    fn pull_at_office(&self, model: usize) -> [bool; 3] {
        let version = self.models[model].0;
        let served = self.site.pulls(self.site.puller(), model, version);
        self.site.check_office(model, version, served);
        served
    }

    fn check(&self) {
        let site = &self.site;
        let is_all_back = site.has_route && site.present().len() == site.disks.len();
        for (model, (version, is_kept)) in self.models.into_iter().enumerate() {
            let removed = site.served(model, version ^ 1, false);
            let [exact, newest] =
                [false, true].map(|as_newest| site.served(model, version, as_newest));
            for (at, name) in artifacts(model).into_iter().enumerate() {
                assert!(!removed[at].contains(&true), "a removed version of {name} is served");
                let served = [&exact[at][..], &newest[at]].concat();
                if !is_kept {
                    assert!(
                        !served.contains(&true),
                        "{name} was removed, and is served: {served:?}"
                    );
                } else if served.contains(&false) {
                    assert!(!is_all_back, "{name} is lost: {served:?}");
                    wait_until(&format!("health names {name}, which has {served:?}"), || {
                        site.named_by_health().contains(&name)
                    });
                }
            }
        }
        if is_all_back {
            wait_until("health names no keep", || site.named_by_health().is_empty());
        }
    }
}
