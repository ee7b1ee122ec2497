//! The steps of `get_or_fetch`. A fetch lasts over several steps, so stores, removals, purges and faults happen during it.
use std::cell::Cell;
use std::rc::Rc;

use straightway_testing::Random;
use tokio::sync::oneshot;

use super::world::{FetchCall, World};
use crate::CacheError;

impl World {
    /// Begins a fetch of `key`, or ends the one that is running.
    pub(super) fn fetch(&mut self, key: &str, random: &mut Random) {
        match self.fetching.take() {
            None => self.fetching = self.call(key, random).filter(|call| call.has_fetched.get()),
            Some(first) => self.end_fetch(first, random),
        }
    }

    /// Calls `get_or_fetch`. Returns the call unless it is a hit.
    fn call(&mut self, key: &str, random: &mut Random) -> Option<FetchCall> {
        let version = self.model.begin_fetch(key, random.one_of(&[0, 1, 5, 16, 40]));
        self.note(format!("get or fetch {version:?}"));
        let (gate, is_success) = oneshot::channel();
        let has_fetched = Rc::new(Cell::new(false));
        let started = has_fetched.clone();
        let body = version.body();
        let fetch = async move || {
            started.set(true);
            if is_success.await == Ok(true) { Ok(body) } else { Err("an outage") }
        };
        let cache = self.cache().clone();
        let owned_key = key.to_owned();
        let mut future = Box::pin(async move { cache.get_or_fetch(&owned_key, fetch).await });
        match self.attempt(future.as_mut()) {
            None => return Some(FetchCall { version, future, gate, has_fetched }),
            Some(Ok(body)) => assert!(self.model.allows(key, &body), "a wrong hit of {key}"),
            Some(Err(error)) => self.refused(&error),
        }
        None
    }

    /// Lets a second caller come, and then cancels, fails or completes the fetch of the `first`.
    fn end_fetch(&mut self, first: FetchCall, random: &mut Random) {
        let FetchCall { version, future, gate, .. } = first;
        let is_outdated = self.model.is_outdated(&version);
        let second = self.call(&version.key, random);
        let ending = random.one_of(&[None, Some(false), Some(true), Some(true)]);
        self.note(format!("end the fetch of version {}: {ending:?}", version.id));
        if let Some(is_success) = ending {
            if is_success {
                self.model.offer(&version);
            }
            gate.send(is_success).expect("the fetch waits");
            match self.drive(future) {
                Ok(body) => assert!(is_success && body == version.body()),
                Err(error) => assert!(!is_success && matches!(error, CacheError::Fetch { .. })),
            }
        } else {
            drop(future);
        }
        let Some(second) = second else { return };
        self.model.offer(&second.version);
        second.gate.send(true).expect("the call waits");
        match self.drive(second.future) {
            Ok(body) if second.has_fetched.get() => assert!(body == second.version.body()),
            Ok(body) => {
                let is_shared = ending == Some(true) && !is_outdated && body == version.body();
                assert!(is_shared || self.model.allows(&version.key, &body), "an outdated body");
            }
            Err(error) => self.refused(&error),
        }
    }
}
