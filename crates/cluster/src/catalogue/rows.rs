//! Encodes the catalogue's state as rows for the database and for snapshots. A row's value is an rkyv archive followed by a checksum of the
//! key and the archive, so that corruption is detected when the row is read.
use bytes::Bytes;
use redb::TableDefinition;
use rkyv::rend::unaligned::u64_ule;
use rkyv::{Archive, Deserialize, Serialize};
use straightway_wire::{Crc32c, crc32c};

use super::archive::{Archivable, append, view};
use super::entry::{ArchivedEntryRecord, EntryRecord, ObjectEntry};
use super::op::{Op, Role, examples};
use super::outcome::{ArchivedOutcome, Outcome};
use super::records::{
    AnswerWindow, ArchivedAnswerWindow, ArchivedMember, ArchivedTicket, Member, Ticket,
};
use super::state::{CatalogueMeta, CatalogueState, Mark};
use crate::ids::{ClusterId, RaftId};

/// The version of the row format. A database with a different version is rejected.
pub(super) const VERSION: u16 = 1;
/// Key of the row that names the format.
pub(super) const FORMAT_KEY: &[u8] = b"format";
/// Key of the row that holds the [`CatalogueMeta`].
pub(super) const STATE_KEY: &[u8] = b"state";
/// Maximum length of a row's value in bytes.
pub(super) const MAX_VALUE_BYTES: usize = 256 * 1024;
const SUM_BYTES: usize = 4;

/// The tables of the catalogue's database, in the order in which they are loaded and sent in a snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub(super) enum CatalogueTable {
    Meta,
    Entries,
    Members,
    Tickets,
    Windows,
    Answers,
}

impl CatalogueTable {
    pub(super) const ALL: [Self; 6] =
        [Self::Meta, Self::Entries, Self::Members, Self::Tickets, Self::Windows, Self::Answers];

    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Meta => "meta",
            Self::Entries => "entries",
            Self::Members => "members",
            Self::Tickets => "tickets",
            Self::Windows => "windows",
            Self::Answers => "answers",
        }
    }

    pub(super) const fn definition(self) -> TableDefinition<'static, &'static [u8], &'static [u8]> {
        TableDefinition::new(self.name())
    }

    pub(super) fn from_number(number: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|table| *table as u8 == number)
    }
}

/// The row count of each table except [`CatalogueTable::Meta`]. Used to detect rows lost with a database page, which per-row checksums
/// cannot reveal.
pub(super) type RowCounts = [u64; 5];

#[derive(Debug, Archive, Serialize, Deserialize)]
struct MetaRecord {
    cluster: Option<[u8; 16]>,
    index: u64,
    term: u64,
    next_id: u64,
    counts: RowCounts,
    conf_state: Vec<u8>,
}

/// Returns the identifier of this build's row format: magic bytes, the version, and a checksum that changes with the layout of any row.
pub(super) fn format_id() -> [u8; 10] {
    let mut bytes = Vec::new();
    let [_, Op::Put(put), ..] = examples() else {
        return [0; 10];
    };
    let entry = ObjectEntry {
        key: put.key.as_str().into(),
        object: put.object,
        len: put.len,
        digest: put.digest,
        content_type: put.content_type.as_str().into(),
        content_encoding: put.content_encoding.as_str().into(),
        tags: put.tags.iter().map(|tag| tag.as_str().into()).collect(),
        expires_ms: put.expires_ms,
        last_modified_ms: put.last_modified_ms,
        holders: put.holders.into(),
        copies: put.copies,
        evicted: 31,
        index: 30,
    };
    append(&EntryRecord::from(&entry), &mut bytes);
    append(&Member::example(), &mut bytes);
    let ticket =
        Ticket { hash: [1; 32], expires_ms: 2, role: Role::Learner, left: 16, used_by: Some(3) };
    append(&ticket, &mut bytes);
    append(&AnswerWindow { boot: 4, floor: 5 }, &mut bytes);
    append(&Outcome::Refused(super::outcome::Refusal::LastMember), &mut bytes);
    let meta = MetaRecord {
        cluster: Some([6; 16]),
        index: 7,
        term: 8,
        next_id: 9,
        counts: [10, 11, 12, 13, 14],
        conf_state: vec![15; 3],
    };
    append(&meta, &mut bytes);
    let mut format = *b"SWCT\0\0\0\0\0\0";
    format[4..6].copy_from_slice(&VERSION.to_le_bytes());
    format[6..].copy_from_slice(&crc32c(&bytes).to_le_bytes());
    format
}

fn row_checksum(key: &[u8], archive: &[u8]) -> [u8; SUM_BYTES] {
    let mut hasher = Crc32c::default();
    hasher.update(key);
    hasher.update(archive);
    hasher.sum().to_le_bytes()
}

/// Builds a row's stored value by adding a checksum to `archive`.
#[cfg(test)]
pub(super) fn sealed(key: &[u8], archive: &[u8]) -> Vec<u8> {
    [archive, &row_checksum(key, archive)].concat()
}

/// Encodes row values into a reusable buffer.
#[derive(Debug, Default)]
pub(super) struct RowEncoder {
    buffer: Vec<u8>,
}

impl RowEncoder {
    fn encode(&mut self, key: &[u8], record: &impl Archivable) -> &[u8] {
        self.buffer.clear();
        append(record, &mut self.buffer);
        self.seal(key)
    }

    fn seal(&mut self, key: &[u8]) -> &[u8] {
        let checksum = row_checksum(key, &self.buffer);
        self.buffer.extend_from_slice(&checksum);
        &self.buffer
    }

    pub(super) fn format(&mut self) -> &[u8] {
        self.buffer.clear();
        self.buffer.extend_from_slice(&format_id());
        self.seal(FORMAT_KEY)
    }

    pub(super) fn meta(&mut self, meta: &CatalogueMeta, counts: RowCounts) -> &[u8] {
        let record = MetaRecord {
            cluster: meta.cluster.map(|ClusterId(id)| id),
            index: meta.applied.index,
            term: meta.applied.term,
            next_id: meta.next_member_id,
            counts,
            conf_state: meta.conf_state.to_vec(),
        };
        self.encode(STATE_KEY, &record)
    }

    pub(super) fn entry(&mut self, entry: &ObjectEntry) -> &[u8] {
        self.encode(entry.key.as_bytes(), &EntryRecord::from(entry))
    }

    pub(super) fn member(&mut self, member: &Member) -> &[u8] {
        self.encode(&node_key(member.id), member)
    }

    pub(super) fn ticket(&mut self, ticket: &Ticket) -> &[u8] {
        self.encode(&ticket.hash, ticket)
    }

    pub(super) fn window(&mut self, node: RaftId, window: AnswerWindow) -> &[u8] {
        self.encode(&node_key(node), &window)
    }

    pub(super) fn answer(&mut self, request: (RaftId, u64), outcome: Outcome) -> &[u8] {
        self.encode(&request_key(request), &outcome)
    }
}

/// Encodes a member ID as a database key. The key is big-endian, so that rows sort by ID.
pub(super) fn node_key(node: RaftId) -> [u8; 8] {
    node.to_be_bytes()
}

pub(super) fn request_key((node, serial): (RaftId, u64)) -> [u8; 16] {
    let mut key = [0; 16];
    key[..8].copy_from_slice(&node.to_be_bytes());
    key[8..].copy_from_slice(&serial.to_be_bytes());
    key
}

impl CatalogueState {
    /// Returns the row count of each table except [`CatalogueTable::Meta`].
    pub(super) fn counts(&self) -> RowCounts {
        let (windows, answers) = self.requests.counts();
        [self.index.len(), self.members.len(), self.tickets.len(), windows, answers]
            .map(|count| count as u64)
    }

    /// Calls `visit` with the table, key and value of each row, in database order.
    #[cfg(test)]
    pub(super) fn each_row(&self, mut visit: impl FnMut(CatalogueTable, &[u8], &[u8])) {
        let mut encoder = RowEncoder::default();
        visit(CatalogueTable::Meta, FORMAT_KEY, encoder.format());
        visit(CatalogueTable::Meta, STATE_KEY, encoder.meta(&self.meta, self.counts()));
        for entry in self.index.values() {
            visit(CatalogueTable::Entries, entry.key.as_bytes(), encoder.entry(entry));
        }
        for member in self.members.values() {
            visit(CatalogueTable::Members, &node_key(member.id), encoder.member(member));
        }
        for ticket in self.tickets.values() {
            visit(CatalogueTable::Tickets, &ticket.hash, encoder.ticket(ticket));
        }
        for (node, window) in self.requests.windows() {
            visit(CatalogueTable::Windows, &node_key(node), encoder.window(node, window));
        }
        for (request, outcome) in self.requests.answers() {
            visit(CatalogueTable::Answers, &request_key(request), encoder.answer(request, outcome));
        }
    }
}

/// Verifies the checksum of a stored row and returns its archive. Returns `None` on a mismatch.
pub(super) fn verify_row<'a>(key: &[u8], value: &'a [u8]) -> Option<&'a [u8]> {
    let (archive, stored_checksum) = value.split_last_chunk::<SUM_BYTES>()?;
    (*stored_checksum == row_checksum(key, archive)).then_some(archive)
}

/// A message that explains why the stored rows could not be loaded.
pub(super) type RowError = String;

/// Rebuilds the catalogue's in-memory state from database rows, which arrive table by table.
#[derive(Debug, Default)]
pub(super) struct StateLoader {
    state: CatalogueState,
    has_format_row: bool,
    /// The number of rows that each table should have, according to the metadata row. `None` until that row is loaded.
    expected_counts: Option<RowCounts>,
}

impl StateLoader {
    /// Verifies a row's checksum, decodes the row and adds it to the state.
    pub(super) fn load_row(
        &mut self,
        table: CatalogueTable,
        key: &[u8],
        value: &[u8],
    ) -> Result<(), RowError> {
        let archive = verify_row(key, value)
            .ok_or_else(|| format!("the checksum of a row of table {} is wrong", table.name()))?;
        let invalid_row = || format!("a row of table {} is not a valid record", table.name());
        match table {
            CatalogueTable::Meta if key == FORMAT_KEY => {
                self.has_format_row = true;
                return check_format(archive);
            }
            CatalogueTable::Meta if key != STATE_KEY => return Err(invalid_row()),
            CatalogueTable::Meta => {
                let (meta, counts) = read_meta(archive).ok_or_else(invalid_row)?;
                self.state.meta = meta;
                self.expected_counts = Some(counts);
            }
            CatalogueTable::Entries => {
                let key = std::str::from_utf8(key).map_err(|_| invalid_row())?.into();
                let record =
                    view::<ArchivedEntryRecord<'static>>(archive).ok_or_else(invalid_row)?;
                let entry = record.to_entry(key, |text| self.state.index.intern(text));
                if self.state.index.by_object(entry.object).is_some() {
                    return Err("two keys have the same object".into());
                }
                self.state.index.insert(entry.into());
            }
            CatalogueTable::Members => {
                let member: Member = deserialize_archive::<Member, ArchivedMember>(archive)
                    .ok_or_else(invalid_row)?;
                if key != node_key(member.id) || member.id >= self.state.meta.next_member_id {
                    return Err(invalid_row());
                }
                self.state.members.insert(member.id, member.into());
            }
            CatalogueTable::Tickets => {
                let ticket: Ticket = deserialize_archive::<Ticket, ArchivedTicket>(archive)
                    .ok_or_else(invalid_row)?;
                if key != ticket.hash {
                    return Err(invalid_row());
                }
                self.state.tickets.insert(ticket.hash, ticket);
            }
            CatalogueTable::Windows => {
                let node = RaftId::from_be_bytes(key.try_into().map_err(|_| invalid_row())?);
                let window = deserialize_archive::<AnswerWindow, ArchivedAnswerWindow>(archive)
                    .ok_or_else(invalid_row)?;
                self.state.requests.restore_window(node, window);
            }
            CatalogueTable::Answers => {
                let (node, serial) = key.split_first_chunk::<8>().ok_or_else(invalid_row)?;
                let serial = u64::from_be_bytes(serial.try_into().map_err(|_| invalid_row())?);
                let outcome = deserialize_archive::<Outcome, ArchivedOutcome>(archive)
                    .ok_or_else(invalid_row)?;
                let node = RaftId::from_be_bytes(*node);
                if !self.state.requests.restore_outcome(node, serial, outcome) {
                    return Err(invalid_row());
                }
            }
        }
        Ok(())
    }

    /// Returns the loaded state. Fails if the metadata is missing or the row counts differ from the recorded counts.
    pub(super) fn finish(self) -> Result<CatalogueState, RowError> {
        let actual_counts = self.state.counts();
        match self.expected_counts {
            None => Err("it does not say what has been applied".into()),
            Some(_) if !self.has_format_row => Err("it does not say what its format is".into()),
            Some(expected_counts) if expected_counts != actual_counts => Err(format!(
                "its tables hold {actual_counts:?} rows, {expected_counts:?} should be there"
            )),
            Some(_) => Ok(self.state),
        }
    }
}

fn deserialize_archive<T, A>(archive: &[u8]) -> Option<T>
where
    A: rkyv::Portable
        + for<'a> rkyv::bytecheck::CheckBytes<rkyv::api::low::LowValidator<'a, rkyv::rancor::Failure>>
        + Deserialize<T, rkyv::api::low::LowDeserializer<rkyv::rancor::Failure>>,
{
    rkyv::api::low::deserialize::<T, rkyv::rancor::Failure>(view::<A>(archive)?).ok()
}

/// Checks that the format identifier `stored_format` matches the row format of this build.
pub(super) fn check_format(stored_format: &[u8]) -> Result<(), RowError> {
    let expected_format = format_id();
    if stored_format == expected_format {
        return Ok(());
    }
    match stored_format.strip_prefix(b"SWCT").and_then(|rest| rest.split_first_chunk::<2>()) {
        Some((version, _)) => Err(format!(
            "its format is version {}, this build reads version {VERSION} of another layout; use the release that \
             wrote it",
            u16::from_le_bytes(*version)
        )),
        None => Err("it is no catalogue".into()),
    }
}

/// Reads the catalogue's metadata and the expected numbers of rows. Returns `None` if the archive is not valid.
pub(super) fn read_meta(archive: &[u8]) -> Option<(CatalogueMeta, RowCounts)> {
    let record = view::<ArchivedMetaRecord>(archive)?;
    let meta = CatalogueMeta {
        cluster: record.cluster.as_ref().map(|id| ClusterId(*id)),
        applied: Mark { index: record.index.to_native(), term: record.term.to_native() },
        conf_state: Bytes::copy_from_slice(&record.conf_state),
        next_member_id: record.next_id.to_native(),
    };
    Some((meta, record.counts.map(u64_ule::to_native)))
}
