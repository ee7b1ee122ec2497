//! The roster: which disks belong together, and which have left. Each disk has a copy in its superblock.
//!
//! A returning disk gets a new ID, so a departed ID never becomes a member again. Copies of the roster can therefore be merged in any
//! order: an ID has departed if any copy says so.
use std::io::{self, IoSliceMut, Write as _};
use std::path::Path;

use super::folders::DiskFolders;
use crate::cache::RawDiskCache;
use crate::error::CacheError;
use crate::format::superblock::Superblock;
use crate::format::{BLOCK_BYTES, FieldReader, FormatError, crc32c};
use crate::open::write_superblock;

/// Maximum number of former member disks that are remembered. A forgotten disk is treated as part of another cache, so its stale objects
/// are still not served.
const MAX_DEPARTED: usize = 350;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Roster {
    /// The cache's random secret, as returned by [`super::Disks::secret`].
    pub(super) secret: [u8; 16],
    /// The IDs of the disks in use, in order.
    pub(super) members: Vec<u64>,
    /// The IDs of the disks that have left the set and so missed changes, in order of departure.
    pub(super) departed: Vec<u64>,
    /// The ID of the disk that stores this copy of the list. `None`: the disk still has the ID that it got when it was formatted.
    pub(super) disk_id: Option<u64>,
    /// The time until which at least one object is protected from eviction, in milliseconds since the Unix epoch. 0 if no object is
    /// protected. Only the external copy of the disk list, written by [`Self::write_file`], sets this field.
    pub(super) kept_until_ms: u64,
    /// Rises at each start and stop, which tells a disk from its backup.
    pub(super) stamp: DiskProgress,
    /// The folders of the disks in use, and of those that are away. The external copy leaves them out.
    pub(super) folders: DiskFolders,
}

/// One disk's copy of a rising number that is written to all disks in two rounds. A crash leaves no disk's `reached` below another one's
/// `confirmed`, so only a restored disk can be that far behind.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct DiskProgress {
    pub(super) reached: u64,
    /// A number that all disks in use have reached.
    pub(super) confirmed: u64,
}

impl Roster {
    /// Adds the current and former disks of `other` to this list. If a current disk of either list is missing, a later call of
    /// [`Self::with_members`] marks it as departed.
    pub(super) fn merge(&mut self, other: &Self) {
        add_new(&mut self.members, &other.members);
        add_new(&mut self.departed, &other.departed);
        self.stamp.reached = self.stamp.reached.max(other.stamp.reached);
    }

    /// Returns a copy with `members` as its member disks. Previous members that are not in `members` are marked as departed.
    pub(super) fn with_members(&self, members: Vec<u64>) -> Self {
        let mut departed = self.departed.clone();
        add_new(&mut departed, self.members.iter().filter(|id| !members.contains(id)));
        departed.drain(..departed.len().saturating_sub(MAX_DEPARTED));
        Self {
            secret: self.secret,
            members,
            departed,
            stamp: self.stamp,
            folders: self.folders.clone(),
            ..Self::default()
        }
    }

    /// Whether a disk is a member, or has been one.
    pub(super) fn has_or_had_member(&self, id: u64) -> bool {
        self.members.contains(&id) || self.departed.contains(&id)
    }

    /// Reads the list of member disks from a disk's superblock. Returns `None` if the disk has never been part of a multi-disk cache.
    /// Blocks.
    pub(super) fn read(cache: &RawDiskCache) -> Result<Option<Self>, CacheError> {
        let result = read_superblock(cache).and_then(|superblock| {
            let bytes = Some(superblock.roster).filter(|bytes| !bytes.is_empty());
            bytes.map(|bytes| Self::decode(&bytes).map_err(io::Error::other)).transpose()
        });
        result.map_err(|source| cache.io_error("reading the list of disks", source))
    }

    /// Durably writes this list of member disks to the superblock of `cache`. Blocks.
    pub(super) fn write(&self, cache: &RawDiskCache) -> Result<(), CacheError> {
        let disk = &cache.engine().disk;
        let result = read_superblock(cache).and_then(|superblock| {
            let superblock = Superblock { roster: self.encode(), ..superblock };
            write_superblock(&*disk.device, &superblock, &disk.memory.short)
        });
        result.map_err(|source| cache.io_error("writing the list of disks", source))
    }

    /// Reads the copy of the disk list that [`Self::write_file`] wrote. Blocks.
    ///
    /// Returns `Ok(None)` if the file is missing. A read error is logged and also returns `Ok(None)`, because the node must be able to
    /// start even if the file's disk is broken.
    pub(super) fn read_file(path: &Path) -> Result<Option<Self>, FormatError> {
        match std::fs::read(path) {
            Ok(bytes) => Self::decode_file(&bytes).map(Some),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => {
                tracing::warn!(path = %path.display(), %error, "the list of disks cannot be read, so a missing or outdated disk may go unnoticed; check --data-dir");
                Ok(None)
            }
        }
    }

    /// Atomically writes an extra copy of the disk list to `path`, without `secret`. Creates the parent directory but no higher ones,
    /// because those may belong on a disk that is not mounted. Blocks.
    pub(super) fn write_file(&self, path: &Path) -> io::Result<()> {
        let path = std::path::absolute(path)?;
        let folder = path.parent().unwrap_or(&path);
        let temp_path = path.with_extension("new");
        if !folder.exists() {
            std::fs::create_dir(folder)?;
        }
        let mut file = std::fs::File::create(&temp_path)?;
        let copy =
            Self { secret: self.checksum(), folders: DiskFolders::default(), ..self.clone() };
        file.write_all(&copy.encode())?;
        file.sync_all()?;
        std::fs::rename(&temp_path, &path)?;
        path.ancestors().skip(1).take(2).try_for_each(crate::sys::file::sync_folder)
    }

    /// Computes the checksum of the external copy of the disk list, where it takes the place of `secret`. It leaves out `stamp`, because
    /// releases without that field would take the file for damaged.
    fn checksum(&self) -> [u8; 16] {
        let bytes = Self { stamp: DiskProgress::default(), ..self.clone() }.encode();
        u128::from(crc32c(&bytes[self.secret.len()..])).to_le_bytes()
    }

    fn decode_file(bytes: &[u8]) -> Result<Self, FormatError> {
        let roster = Self::decode(bytes)?;
        let is_of_earlier_release = roster.secret == [0; 16] && !roster.members.is_empty();
        if !is_of_earlier_release && roster.secret != roster.checksum() {
            return Err(FormatError::Checksum { what: "the list of disks" });
        }
        Ok(Self { secret: [0; 16], ..roster })
    }

    fn encode(&self) -> Vec<u8> {
        let mut bytes = self.secret.to_vec();
        for list in [&self.members, &self.departed] {
            bytes.extend(u16::try_from(list.len()).unwrap_or(u16::MAX).to_le_bytes());
            bytes.extend(list.iter().flat_map(|id| id.to_le_bytes()));
        }
        bytes.extend(self.disk_id.unwrap_or(0).to_le_bytes());
        bytes.extend(self.kept_until_ms.to_le_bytes());
        if self.stamp.reached > 0 {
            let DiskProgress { reached, confirmed } = self.stamp;
            // The third number checks the others, because the file's checksum leaves them out.
            bytes.extend([reached, confirmed, reached ^ confirmed].map(u64::to_le_bytes).concat());
            self.folders.encode(&mut bytes);
        }
        bytes
    }

    fn decode(bytes: &[u8]) -> Result<Self, FormatError> {
        let mut reader = FieldReader::new(bytes, "the list of disks");
        let secret = reader.array()?;
        let mut read_list = || -> Result<Vec<u64>, FormatError> {
            let len = reader.u16()?;
            (0..len).map(|_| reader.u64()).collect()
        };
        let members = read_list()?;
        let departed = read_list()?;
        let (disk_id, kept_until_ms) =
            if reader.is_empty() { (0, 0) } else { (reader.u64()?, reader.u64()?) };
        let (reached, confirmed) =
            if reader.is_empty() { (0, 0) } else { (reader.u64()?, reader.u64()?) };
        if reached > 0 && reader.u64()? != reached ^ confirmed {
            return Err(FormatError::Checksum { what: "the list of disks" });
        }
        Ok(Self {
            secret,
            members,
            departed,
            disk_id: (disk_id != 0).then_some(disk_id),
            kept_until_ms,
            stamp: DiskProgress { reached, confirmed },
            folders: DiskFolders::decode(&mut reader)?,
        })
    }
}

fn add_new<'a>(list: &mut Vec<u64>, ids: impl IntoIterator<Item = &'a u64>) {
    for id in ids {
        if !list.contains(id) {
            list.push(*id);
        }
    }
}

/// Reads the first undamaged copy of the superblock. The first copy is written first, so it is never the older one.
fn read_superblock(cache: &RawDiskCache) -> io::Result<Superblock> {
    let disk = &cache.engine().disk;
    let read_copy = |offset: u64| {
        let mut buffer = disk.short_buffer(BLOCK_BYTES).map_err(io::Error::other)?;
        buffer.set_len(BLOCK_BYTES).map_err(io::Error::other)?;
        disk.device.read_direct(&mut [IoSliceMut::new(&mut buffer[..])], offset)?;
        let block = buffer.first_chunk().ok_or(io::ErrorKind::UnexpectedEof)?;
        Superblock::decode(block).map_err(io::Error::other)
    };
    read_copy(0).or_else(|_| read_copy(BLOCK_BYTES as u64))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_cut_and_flipped_bit_of_the_file_is_noticed() {
        let roster = Roster {
            members: vec![1, 2],
            departed: vec![3],
            kept_until_ms: 4,
            ..Roster::default()
        };
        let bytes = Roster { secret: roster.checksum(), ..roster.clone() }.encode();
        assert_eq!(Roster::decode_file(&bytes).expect("sound"), roster);
        assert_eq!(Roster::decode_file(&roster.encode()).expect("of an earlier release"), roster);
        assert!(Roster::decode_file(&vec![0; bytes.len()]).is_err());
        for bit in 0..bytes.len() * 8 {
            let mut flipped = bytes.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert!(Roster::decode_file(&flipped).is_err(), "bit {bit}");
            assert!(Roster::decode_file(&bytes[..bit / 8]).is_err(), "cut before bit {bit}");
        }
    }
}
