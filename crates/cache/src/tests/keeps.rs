//! The steps that make and release keeps, and their part of the model.
use std::collections::BTreeMap;

use straightway_testing::Random;

use super::world::World;
use super::writes::CrashPoint;
use crate::{CacheError, Clock, Keep, KeepStem};

pub(super) const NAMES: [&str; 2] = ["one", "other"];

/// The keeps that each name may have, and the objects that must not be lost.
#[derive(Debug, Default)]
pub(super) struct KeepModel {
    /// The keeps that each name may have. `None`: no keep. A name without an entry never had one.
    allowed: BTreeMap<&'static str, Vec<Option<Keep>>>,
    /// Keys that had an object when a keep of them was answered, with its name. Any change of either ends this.
    guarded: Vec<(String, &'static str)>,
}

impl KeepModel {
    pub(super) fn unguard(&mut self, is_changed: impl Fn(&str) -> bool) {
        self.guarded.retain(|(key, _)| !is_changed(key));
    }

    pub(super) fn guarded(&self) -> impl Iterator<Item = &String> {
        self.guarded.iter().map(|(key, _)| key)
    }

    /// Panics if a name must not have this keep. A disk that is not sound may lose a keep, but may bring none back.
    pub(super) fn judge(&self, name: &str, found: Option<&Keep>, now_ms: u64, is_sound: bool) {
        let is_live = |keep: &&Keep| now_ms < keep.until_ms;
        let found = found.filter(is_live);
        let allowed = self.allowed.get(name).map_or(&[None][..], Vec::as_slice);
        assert!(
            allowed.iter().any(|keep| keep.as_ref().filter(is_live) == found)
                || found.is_none() && !is_sound,
            "the keep {name} is {found:?}; allowed: {allowed:?}"
        );
    }
}

impl World {
    /// Makes, replaces or releases a keep.
    pub(super) fn change_keep(&mut self, random: &mut Random, cut: CrashPoint) {
        self.check_keeps();
        let name = random.one_of(&NAMES);
        let keep = (!random.one_in(4)).then(|| self.any_keep(name, random));
        self.note(format!("keep {name}: {keep:?}"));
        self.catch_up();
        let model = &mut self.model.keeps;
        model.guarded.retain(|(_, keep)| *keep != name);
        model.allowed.entry(name).or_insert_with(|| vec![None]).push(keep.clone());
        let outcome = match keep.clone() {
            Some(keep) => self.drive(self.cache().keep(keep)),
            None => self.drive(self.cache().release(name)).map(drop),
        };
        if matches!(
            outcome,
            Err(CacheError::KeepTooLarge { .. } | CacheError::KeepOverLimit { .. })
        ) {
            return;
        }
        // If the earlier record could not be removed, it takes the place of a damaged one.
        let is_final = self.disk.errors() == 0 || keep.is_none();
        self.answer(&outcome, cut, |model| {
            if is_final {
                model.keeps.allowed.insert(name, vec![keep.clone()]);
            }
        });
        let lasting =
            keep.filter(|keep| keep.until_ms == Keep::FOREVER && outcome.is_ok() && cut.is_none());
        for KeepStem { stem, .. } in lasting.into_iter().flat_map(|keep| keep.stems) {
            if self.look_up(&stem).is_some_and(|(_, object)| object.meta().expires_ms.is_none()) {
                self.model.keeps.guarded.push((stem, name));
            }
        }
    }

    fn any_keep(&mut self, name: &str, random: &mut Random) -> Keep {
        let stems = [(); 2].map(|()| {
            let stem = self.any_key(random);
            let len = self.look_up(&stem).map_or(0, |(_, object)| object.len());
            KeepStem { stem, bytes: len + 10_000 }
        });
        let soon = self.clock.now_ms() + random.below(40);
        let until_ms = if random.one_in(4) { soon } else { Keep::FOREVER };
        let note = self.history.len().to_string().into();
        Keep { name: name.to_owned(), until_ms, stems: stems.into(), note }
    }

    /// Compares the keeps of the running cache with the model, and reads the objects that they guard.
    pub(super) fn check_keeps(&mut self) {
        for name in NAMES {
            match self.drive(self.cache().read_keep(name)) {
                Ok(found) => {
                    self.model.keeps.judge(
                        name,
                        found.as_ref(),
                        self.clock.now_ms(),
                        self.is_sound(),
                    );
                }
                Err(error) => self.refused(&error),
            }
        }
        for key in self.model.keeps.guarded().cloned().collect::<Vec<_>>() {
            assert!(self.read_whole(&key) || !self.is_sound(), "the kept object {key} is lost");
        }
    }
}
