//! Short ways to write changes, and a ledger that checks itself after each one.
use std::collections::BTreeMap;
use std::ops::Deref;

use straightway_ledger::{
    Action, Addition, Change, ChangeStamp, Command, Discard, Effects, File, FileRole, HistoryNote,
    HoldEnd, HoldOwner, ItemId, LeaseId, LeasePhase, Ledger, LedgerError, LedgerId, MirrorId,
    NewHold, NewTag, Precondition, Purge, Record, Removal, RepositoryId, Text, VersionVector,
};
use straightway_mirrors::record::{ArtifactRecord, RecordKind, RecordReason};

pub(crate) const DAY_MS: u64 = 24 * 3_600_000;

/// A ledger, and what its caches know from its effects.
#[derive(Debug, Clone)]
pub(crate) struct Site {
    ledger: Ledger,
    protected: BTreeMap<Text, u64>,
    pub(crate) time_ms: u64,
}

impl Site {
    pub(crate) fn new(id: u64) -> Self {
        Self { ledger: Ledger::new(LedgerId(id)), protected: BTreeMap::new(), time_ms: 0 }
    }

    pub(crate) fn with(id: u64, additions: impl IntoIterator<Item = Addition>) -> Self {
        let mut site = Self::new(id);
        for addition in additions {
            site.add(addition);
        }
        site
    }

    /// A copy that goes its own way.
    pub(crate) fn branch(&self, id: u64) -> Self {
        let mut copy = self.clone();
        copy.act(Action::Branch(LedgerId(id))).expect("a new ID");
        copy
    }

    /// Applies a change as it would come out of a log, and checks what holds for every change.
    pub(crate) fn act(&mut self, action: Action) -> Result<Effects, LedgerError> {
        let stamp = ChangeStamp { time_ms: self.time_ms, ..ChangeStamp::default() }
            .with_note(HistoryNote::default());
        let change = Change { stamp, action };
        let before = self.ledger.clone();
        let outcome = self.ledger.apply(through_json(&change));
        match &outcome {
            Ok(effects) => {
                assert!(effects.number > before.last_change_number());
                self.protected.retain(|key, _| !effects.unprotected.contains(key));
                self.protected.extend(effects.protected.clone());
                assert!(
                    freed(effects).into_iter().all(|key| !self.protected.contains_key(key)),
                    "{effects:?}"
                );
            }
            Err(error) => {
                assert!(self.ledger == before, "a refused change has had an effect: {error}");
            }
        }
        let restored = Ledger::restore(through_json(self.ledger.snapshot()));
        assert!(restored == self.ledger, "the snapshot or the indexes differ after {change:?}");
        assert!(
            self.ledger
                .protected_keys()
                .eq(self.protected.iter().map(|(key, bytes)| (key, *bytes)))
        );
        outcome
    }

    pub(crate) fn run(&mut self, command: Command) -> Effects {
        self.act(Action::Commit(None, command)).expect("a change")
    }

    pub(crate) fn add(&mut self, addition: Addition) -> Effects {
        self.run(Command::Add {
            additions: vec![addition],
            as_of: self.position().clone(),
            addresses: Vec::new(),
            preconditions: Vec::new(),
        })
    }

    pub(crate) fn remove(&mut self, name: &str) -> Effects {
        self.run(Command::Remove(Removal { items: vec![id(name)], ..Removal::default() }))
    }

    pub(crate) fn lease(&mut self, addition: &Addition) -> LeaseId {
        LeaseId(
            self.act(Action::BeginLease(LeasePhase::Storing, addition.files.clone()))
                .expect("a lease")
                .number,
        )
    }

    pub(crate) fn commit(
        &mut self,
        lease: LeaseId,
        addition: Addition,
    ) -> Result<Effects, LedgerError> {
        self.act(Action::Commit(Some(lease), adding([addition])))
    }

    pub(crate) fn merge(&mut self, joiner: &Self) -> Result<Effects, LedgerError> {
        self.act(Action::Commit(None, Command::Merge(Box::new(joiner.content().clone()))))
    }

    pub(crate) fn has(&self, name: &str) -> bool {
        self.item(&id(name)).is_some()
    }

    /// The day on which the longest hold ends. `Some(u64::MAX)`: never.
    pub(crate) fn held_until_day(&self, name: &str) -> Option<u64> {
        Some(match self.item(&id(name))?.held_until()? {
            HoldEnd::At { time_ms, .. } => time_ms / DAY_MS,
            HoldEnd::Never => u64::MAX,
        })
    }

    /// The versions that `main` of a model has named, the newest first.
    pub(crate) fn main_of(&self, model: &str) -> Vec<&str> {
        self.tag(&repository(model), "main").map(|entry| &*entry.version).collect()
    }

    pub(crate) fn protected(&self) -> Vec<&str> {
        texts(self.protected.keys())
    }
}

impl Deref for Site {
    type Target = Ledger;

    fn deref(&self) -> &Ledger {
        &self.ledger
    }
}

/// A command that has read nothing of the ledger.
pub(crate) fn adding(additions: impl IntoIterator<Item = Addition>) -> Command {
    Command::Add {
        additions: additions.into_iter().collect(),
        as_of: VersionVector::default(),
        addresses: Vec::new(),
        preconditions: Vec::new(),
    }
}

/// As [`adding`], with preconditions.
pub(crate) fn renewing(addition: Addition, preconditions: Vec<Precondition>) -> Command {
    Command::Add {
        additions: vec![addition],
        as_of: VersionVector::default(),
        addresses: Vec::new(),
        preconditions,
    }
}

pub(crate) fn mirror(root: &str) -> MirrorId {
    MirrorId::new("huggingface", root)
}

pub(crate) fn repository(name: &str) -> RepositoryId {
    RepositoryId { mirror: mirror("hub/"), name: name.into() }
}

/// `MODEL@VERSION`, or the name of held paths.
pub(crate) fn id(name: &str) -> ItemId {
    match name.split_once('@') {
        Some((model, version)) => repository(model).version(version),
        None => ItemId::Paths(name.into()),
    }
}

/// An item with one file of ten bytes for each blob. Their keys are `NAME/BLOB` and `#BLOB`.
pub(crate) fn item(name: &str, blobs: &[&str]) -> Addition {
    let file = |blob: &&str| File {
        key: format!("{name}/{blob}").into(),
        blob: Some(format!("#{blob}").into()),
        bytes: 10,
        url: format!("/{name}/{blob}").into(),
        role: FileRole::Distinct,
        purge_tags: [Text::from(format!("tag-{blob}"))].into(),
        ..File::default()
    };
    let files = blobs.iter().map(file).collect();
    Addition { files, ..Addition::to(id(name)) }
}

pub(crate) fn purging(purge: Purge) -> Command {
    Command::Purge { purges: vec![purge], tagged_keys: Vec::new() }
}

/// The keys and stems that a change has freed.
pub(crate) fn freed(effects: &Effects) -> Vec<&str> {
    let keys = effects.discards.iter().filter_map(|discard| match discard {
        Discard::Key(key) | Discard::Stem(key) => Some(key),
        _ => None,
    });
    texts(keys)
}

pub(crate) fn lock(name: &str) -> HoldOwner {
    HoldOwner::Lock(name.into())
}

pub(crate) fn texts<'a>(texts: impl IntoIterator<Item = &'a Text>) -> Vec<&'a str> {
    texts.into_iter().map(|text| &**text).collect()
}

/// The options of the command that makes an addition.
pub(crate) trait Options: Sized {
    fn held(self, owner: HoldOwner, days: Option<u64>) -> Self;
    fn recorded(self, reason: RecordReason, is_own: bool) -> Self;
    fn on_main(self) -> Self;

    fn kept(self) -> Self {
        self.held(HoldOwner::Bundle("bundle".into()), None)
    }

    fn imported(self) -> Self {
        self.recorded(RecordReason::Imported, false)
    }

    fn own(self) -> Self {
        self.recorded(RecordReason::Imported, true)
    }
}

impl Options for Addition {
    fn held(self, owner: HoldOwner, days: Option<u64>) -> Self {
        let name = self.item.to_string().into();
        let typed_names =
            if let HoldOwner::Name(typed) = &owner { [typed.clone()].into() } else { [].into() };
        Self {
            hold: Some(NewHold {
                owner,
                name,
                typed_names,
                length_ms: days.map(|days| days * DAY_MS),
            }),
            ..self
        }
    }

    fn recorded(self, reason: RecordReason, is_own: bool) -> Self {
        let artifact = ArtifactRecord {
            is_own,
            ..ArtifactRecord::new(RecordKind::HuggingFace, String::new(), String::new())
        };
        Self { records: vec![Record::new(&artifact, reason)], ..self }
    }

    fn on_main(self) -> Self {
        let model = &self.item.repository().expect("a version").name;
        let keys = [Text::from(format!("{model}/main"))].into();
        Self { tags: vec![NewTag { name: "main".into(), signature: None, keys }], ..self }
    }
}

fn through_json<T: serde::Serialize + serde::de::DeserializeOwned>(value: &T) -> T {
    serde_json::from_slice(&serde_json::to_vec(value).expect("JSON")).expect("the same value")
}
