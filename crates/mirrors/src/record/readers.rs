//! [`FileReaders`]: who could read a recorded file, so that a lost one is restored for the same clients.
use serde::{Deserialize, Serialize};

/// Which clients of a key scope can read a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Audience {
    /// At most the logins that have a proof of their own in the cache.
    Logins,
    /// The clients of a route, while it has credentials.
    Route,
    /// All clients, because the file was imported or fetched anonymously.
    All,
}

/// The [`Audience`] of a file in each key scope. It is a list and no map, because a version can have 250,000 files with one entry each.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct FileReaders(Box<[(String, Audience)]>);

impl FileReaders {
    /// The readers that a command has found in one scope.
    pub fn new(scope: String, audience: Audience) -> Self {
        Self([(scope, audience)].into())
    }

    /// Whether no command has noted any, as in the records of earlier releases.
    pub fn is_unknown(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether clients needed no login in any scope in which the file was imported or kept.
    pub fn needed_no_login(&self) -> bool {
        !self.is_unknown() && self.0.iter().all(|(_, audience)| *audience != Audience::Logins)
    }

    /// The audience in `scope`.
    pub fn audience(&self, scope: &str) -> Audience {
        let entry = self.0.iter().find(|(known_scope, _)| known_scope == scope);
        entry.map_or(Audience::Logins, |(_, audience)| *audience)
    }

    /// Adds the scopes that only `earlier` has.
    pub(super) fn inherit(&mut self, earlier: &Self) {
        let mut entries = std::mem::take(&mut self.0).into_vec();
        for (scope, earlier_audience) in &earlier.0 {
            match entries.iter_mut().find(|(known_scope, _)| known_scope == scope) {
                // A keep cannot tell an import from a download with the route's credentials.
                Some((_, audience @ Audience::Route)) if *earlier_audience == Audience::All => {
                    *audience = Audience::All;
                }
                Some(_) => {}
                None => entries.push((scope.clone(), *earlier_audience)),
            }
        }
        self.0 = entries.into();
    }
}
