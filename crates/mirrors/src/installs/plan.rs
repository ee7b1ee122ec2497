//! [`InstallPlan`]: decides what to fetch ahead of one client.
//!
//! A document names dependencies, and an audit names all versions of a project. Neither proves that the client wants them: it may have them
//! in its own cache, or only be looking. So, as in a kernel's read-ahead, guesses start only once the client has asked for several of them
//! itself, and each further such request allows a few more. Archives are counted apart from documents and metadata.
use std::collections::{HashMap, HashSet, VecDeque};
use std::hash::{BuildHasher as _, RandomState};

use super::guess::{Guess, Wanted};
use super::item::{InstallItem, Part};
use super::rules::AuditedFiles;

/// How many guesses the client must have asked for before any is fetched.
const MIN_CONFIRMED: usize = 8;
/// How many fetches each confirmed guess allows.
const FETCHES_PER_CONFIRMED: usize = 4;

/// The requests of one client, and the guesses that follow from them.
#[derive(Debug, Default)]
pub struct InstallPlan {
    hasher: RandomState,
    items: HashMap<u64, ItemState>,
    guessed: HashSet<u64>,
    /// By package, the document that came from the service for this client.
    resolved: HashMap<u64, InstallItem>,
    free_guesses: VecDeque<Guess>,
    documents: Window,
    archives: Window,
    /// Whether the client has asked for the archive of a package that it has resolved. Guesses from the latest version are then needless.
    shows_versions: bool,
    has_given_up: bool,
}

#[derive(Debug, Default)]
struct ItemState {
    is_guessed: bool,
    is_requested: bool,
    is_confirmed: bool,
    /// For an archive of an audit, the keys of those before and after it. A client that needs all archives takes them in that order, so
    /// scattered requests show that it has most in its own cache.
    neighbours: [Option<u64>; 2],
}

#[derive(Debug, Default)]
struct Window {
    waiting: VecDeque<Guess>,
    confirmed: usize,
    /// The guesses that are running, or whose bodies came from the service.
    spent: usize,
}

impl InstallPlan {
    /// Maximum number of items that a plan knows, and of the guesses that it ever makes.
    pub(crate) const MAX_ITEMS: usize = 8192;

    /// Notes a request of the client.
    pub fn note_request(&mut self, item: &InstallItem) {
        let Some(state) = self.state(item) else { return };
        let was_requested = std::mem::replace(&mut state.is_requested, true);
        let is_guessed = state.is_guessed;
        self.confirm_around(item);
        let Some(document) = self.resolved.get(&self.hasher.hash_one(&item.package)) else {
            return;
        };
        let is_new_choice = match item.part {
            // An installer that reads the metadata of another version has rejected the one before.
            Part::Metadata if !was_requested => {
                self.archives.waiting.retain(|guess| guess.item.package != item.package);
                true
            }
            Part::Document { .. } | Part::Metadata => false,
            Part::Archive => {
                self.shows_versions = true;
                !is_guessed
            }
        };
        if is_new_choice {
            let wanted = Some(Wanted::Chosen(item.clone()));
            self.add(Guess { wanted, is_free: true, ..Guess::of(document.clone()) });
        }
    }

    /// Whether the client has asked for `item`.
    pub fn is_requested(&self, item: &InstallItem) -> bool {
        self.items.get(&self.hasher.hash_one(item)).is_some_and(|state| state.is_requested)
    }

    /// Notes that the client got a document which is stored, and for which the service was asked. It is expected to choose the latest
    /// version.
    pub fn note_resolved(&mut self, document: &InstallItem) {
        let Some((_, state)) = document.accept().zip(self.state(document)) else { return };
        if !state.is_guessed {
            let wanted = Some(Wanted::Latest);
            self.add(Guess {
                wanted,
                is_certain: false,
                is_free: true,
                ..Guess::of(document.clone())
            });
        }
        self.resolved.insert(self.hasher.hash_one(&document.package), document.clone());
    }

    /// Guesses the archives that an audit names.
    pub fn note_audit(&mut self, files: AuditedFiles) {
        self.extend(files.native.into_iter().map(Guess::of));
        let archives = files.portable;
        let keys: Vec<_> = archives.iter().map(|archive| self.hasher.hash_one(archive)).collect();
        // An earlier install says nothing about another project, which may only be audited.
        if keys.iter().any(|key| !self.items.contains_key(key)) {
            self.archives.confirmed = 0;
            self.archives.spent = 0;
        }
        for (index, archive) in archives.into_iter().enumerate() {
            if let Some(state) = self.state(&archive) {
                state.neighbours =
                    [index.wrapping_sub(1), index + 1].map(|index| keys.get(index).copied());
                self.add(Guess::of(archive));
            }
        }
    }

    /// Returns a guess that may start now.
    pub fn next_guess(&mut self) -> Option<Guess> {
        while !self.has_given_up {
            let guess = self
                .free_guesses
                .pop_front()
                .or_else(|| self.documents.pop())
                .or_else(|| self.archives.pop())?;
            let is_overtaken = guess.wanted.is_none() && self.is_requested(&guess.item);
            if !is_overtaken && (guess.is_certain || !self.shows_versions) {
                return Some(guess);
            }
            self.note_free(&guess);
        }
        None
    }

    /// Notes that a guess needed no body from the service.
    pub fn note_free(&mut self, guess: &Guess) {
        let window = self.window(&guess.item);
        window.spent = window.spent.saturating_sub(usize::from(!guess.is_free));
    }

    /// Ends the guessing, because the service fails or has a quota.
    pub fn give_up(&mut self) {
        self.has_given_up = true;
    }

    fn add(&mut self, guess: Guess) {
        if self.guessed.len() >= Self::MAX_ITEMS
            || !self.guessed.insert(self.hasher.hash_one(&guess))
        {
            return;
        }
        if guess.is_free {
            return self.free_guesses.push_back(guess);
        }
        let Some(state) = self.state(&guess.item) else { return };
        state.is_guessed = true;
        // The client's request may be quicker than the guess.
        self.confirm_around(&guess.item);
        self.window(&guess.item).waiting.push_back(guess);
    }

    /// Counts `item` and its neighbours as confirmed, if they have just become so.
    fn confirm_around(&mut self, item: &InstallItem) {
        let key = self.hasher.hash_one(item);
        let neighbours = self.items.get(&key).map_or_default(|state| state.neighbours);
        for key in neighbours.into_iter().flatten().chain([key]) {
            let is_requested = |key| self.items.get(key).is_some_and(|state| state.is_requested);
            let confirms = self.items.get(&key).is_some_and(|state| {
                let is_in_run = state.neighbours == [None; 2]
                    || state.neighbours.iter().flatten().any(is_requested);
                state.is_guessed && state.is_requested && is_in_run && !state.is_confirmed
            });
            if confirms {
                self.items.entry(key).or_default().is_confirmed = true;
                self.window(item).confirmed += 1;
            }
        }
    }

    /// `None` for a new item if the plan is full.
    fn state(&mut self, item: &InstallItem) -> Option<&mut ItemState> {
        let key = self.hasher.hash_one(item);
        if self.items.len() < Self::MAX_ITEMS {
            Some(self.items.entry(key).or_default())
        } else {
            self.items.get_mut(&key)
        }
    }

    fn window(&mut self, item: &InstallItem) -> &mut Window {
        match item.part {
            Part::Document { .. } | Part::Metadata => &mut self.documents,
            Part::Archive => &mut self.archives,
        }
    }
}

impl Window {
    fn pop(&mut self) -> Option<Guess> {
        if self.confirmed < MIN_CONFIRMED || self.spent >= self.confirmed * FETCHES_PER_CONFIRMED {
            return None;
        }
        self.waiting.pop_front().inspect(|_| self.spent += 1)
    }
}

impl Extend<Guess> for InstallPlan {
    /// Adds the guesses that [follow](super::InstallRules::follow) from another, except those that the plan has had.
    fn extend<T: IntoIterator<Item = Guess>>(&mut self, guesses: T) {
        guesses.into_iter().for_each(|guess| self.add(guess));
    }
}
