//! The encoding of commands. Each entry of the log holds one command, which makes one change of the catalogue.
//!
//! ```text
//!  0  0xC7   1 version = 1   2 kind   3 layout of archives   4 fingerprint u32      8 rkyv archive of a `Command`
//! ```
//! rkyv's validation does not check an archive's type, so the same bytes can be valid as two types. The header therefore holds a version,
//! the operation's `kind`, and a fingerprint, which is a checksum of all limits and of one archived example of each operation.
//!
//! A purge or no-op command may carry application data, an *attachment*, between the header and the archive. It consists of
//! `ATTACHMENT_MARKER`, a `u32` length and the bytes. rkyv reads an archive from its end, so a release without attachment support ignores
//! it.
use std::cell::RefCell;
use std::sync::LazyLock;

use bytes::Bytes;
use straightway_wire::crc32c;

use super::archive::{FORMAT, append, view};
use super::limits;
use super::op::{
    ArchivedCommand, ArchivedOp, Command, PurgeScope, RequestId, SOFT_PURGE_BOOT, examples,
};
use crate::error::ClusterError;

/// Length of the header that precedes a command's rkyv archive, in bytes.
pub const HEADER_BYTES: usize = 8;
const MAGIC: u8 = 0xC7;

/// Marks the start of attached application data, directly after a command's header. In a command without an attachment, the header is
/// followed by a member ID or a string, such as a user-supplied purge key. Neither can be mistaken for the marker, because the marker is
/// invalid both as an ID and as UTF-8.
const ATTACHMENT_MARKER: &[u8] = b"\xffattach\xff";
/// The version of commands that this build writes and reads.
pub const VERSION: u8 = 1;

/// Why bytes could not be decoded as a catalogue command.
#[derive(Debug)]
pub(super) enum CommandDecodeError {
    /// The bytes are invalid for every build of this command version, so all members reject them alike.
    Malformed(&'static str),
    /// The command has a version or layout that this build does not support. It must not be skipped, because members that support it would
    /// apply it and the states would diverge.
    Unsupported(String),
}

impl From<CommandDecodeError> for ClusterError {
    fn from(error: CommandDecodeError) -> Self {
        let reason = match error {
            CommandDecodeError::Malformed(reason) => reason.into(),
            CommandDecodeError::Unsupported(reason) => reason,
        };
        Self::Invalid { what: "a command", reason }
    }
}

thread_local! {
    static SCRATCH: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
}

impl Command {
    /// Encodes the command for the Raft log. The buffer has no spare capacity, because it stays in memory with the log entry.
    ///
    /// # Errors
    /// [`ClusterError::Invalid`], if a part is over its limit.
    pub fn encode(&self) -> Result<Bytes, ClusterError> {
        self.encode_with(&[])
    }

    /// Encodes the command for the Raft log, together with the opaque application data in `attachment`. An empty attachment is omitted.
    pub(crate) fn encode_with(&self, attachment: &[u8]) -> Result<Bytes, ClusterError> {
        SCRATCH.with(|scratch| match scratch.try_borrow_mut() {
            Ok(mut scratch) => self.encode_with_scratch(attachment, &mut scratch),
            Err(_) => self.encode_with_scratch(attachment, &mut Vec::new()),
        })
    }

    /// Encodes the command without checking its limits.
    #[cfg(test)]
    pub(super) fn encode_unchecked(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        self.append_to(&[], &mut bytes);
        bytes
    }

    fn append_to(&self, attachment: &[u8], bytes: &mut Vec<u8>) {
        bytes.extend_from_slice(&[MAGIC, VERSION, self.op.kind(), FORMAT]);
        bytes.extend_from_slice(&FINGERPRINT.to_le_bytes());
        if !attachment.is_empty() {
            bytes.extend_from_slice(ATTACHMENT_MARKER);
            bytes.extend_from_slice(
                &u32::try_from(attachment.len()).unwrap_or(u32::MAX).to_le_bytes(),
            );
            bytes.extend_from_slice(attachment);
        }
        append(self, bytes);
    }

    fn encode_with_scratch(
        &self,
        attachment: &[u8],
        scratch: &mut Vec<u8>,
    ) -> Result<Bytes, ClusterError> {
        scratch.clear();
        self.append_to(attachment, scratch);
        // Check the archive itself, because that is what the log will hold.
        limits::check(Self::open(scratch)?)?;
        let bytes = Bytes::copy_from_slice(scratch);
        scratch.shrink_to(64 * 1024);
        Ok(bytes)
    }

    /// Validates an encoded command, including its size limits, and returns a zero-copy view. Call this on a peer's proposal before it
    /// enters the log.
    ///
    /// # Errors
    /// [`ClusterError::Invalid`].
    pub fn view(bytes: &[u8]) -> Result<&ArchivedCommand, ClusterError> {
        let command = Self::open(bytes)?;
        limits::check(command)?;
        Ok(command)
    }

    /// Returns the scope and value of an encoded purge, or `None` if the command is not a purge.
    pub fn purge_in(bytes: &[u8]) -> Option<(PurgeScope, &str)> {
        match &Self::open(bytes).ok()?.op {
            ArchivedOp::Purge(purge) => {
                Some((PurgeScope::from(&purge.scope), purge.value.as_str()))
            }
            _ => None,
        }
    }

    /// Returns the request ID and the attached application data of an encoded command, or `None` if nothing is attached.
    pub(crate) fn attachment_in(bytes: &[u8]) -> Option<(RequestId, &[u8])> {
        let (len, rest) =
            bytes.get(HEADER_BYTES..)?.strip_prefix(ATTACHMENT_MARKER)?.split_first_chunk()?;
        let command = Self::view(bytes)
            .ok()
            .filter(|command| matches!(command.op, ArchivedOp::Noop | ArchivedOp::Purge(_)))?;
        Some((command.request.get(), rest.get(..usize::try_from(u32::from_le_bytes(*len)).ok()?)?))
    }

    /// Whether the encoded purge is soft: it marks cached data as stale and leaves the catalogue unchanged.
    pub(crate) fn is_soft(bytes: &[u8]) -> bool {
        Self::open(bytes).is_ok_and(|command| command.request.get().boot == SOFT_PURGE_BOOT)
    }

    /// Returns the request ID of an encoded command, or `None` if `bytes` is not a command.
    #[cfg(test)]
    pub(super) fn request_of(bytes: &[u8]) -> Option<RequestId> {
        Self::open(bytes).ok().map(|command| command.request.get())
    }

    /// Reads a command in place without checking its limits.
    pub(super) fn open(bytes: &[u8]) -> Result<&ArchivedCommand, CommandDecodeError> {
        let malformed = |reason| Err(CommandDecodeError::Malformed(reason));
        if bytes.len() > limits::COMMAND {
            return malformed("it is longer than a command may be");
        }
        let Some((&[magic, version, kind, format, a, b, c, d], archive)) =
            bytes.split_first_chunk::<HEADER_BYTES>()
        else {
            return malformed("it is shorter than a command's header");
        };
        if magic != MAGIC {
            return malformed("it does not begin like a command");
        }
        if version != VERSION {
            return Err(CommandDecodeError::Unsupported(format!(
                "its version is {version}, this build knows {VERSION}; bring all members to the same release"
            )));
        }
        let fingerprint = u32::from_le_bytes([a, b, c, d]);
        if (format, fingerprint) != (FORMAT, *FINGERPRINT) {
            return Err(CommandDecodeError::Unsupported(format!(
                "its layout is {format:#04x} {fingerprint:#010x}, this build's {FORMAT:#04x} {:#010x}; bring all \
                 members to the same release",
                *FINGERPRINT
            )));
        }
        match view::<ArchivedCommand>(archive) {
            Some(command) if command.op.kind() == kind => Ok(command),
            Some(_) => malformed("its header names another operation than its archive"),
            None => malformed("its archive is damaged"),
        }
    }
}

/// A checksum of the commands' binary layout and size limits, used to detect incompatible builds. The limits are included because members
/// with different limits would reject different commands and diverge. A test pins the value.
static FINGERPRINT: LazyLock<u32> = LazyLock::new(|| {
    let mut bytes = Vec::new();
    for limit in limits::ALL {
        bytes.extend_from_slice(&(limit as u64).to_le_bytes());
    }
    for op in examples() {
        append(&Command { request: RequestId { node: 1, boot: 2, serial: 3 }, op }, &mut bytes);
    }
    crc32c(&bytes)
});

/// Returns the checksum that identifies this build's command format and limits.
#[cfg(test)]
pub(super) fn fingerprint() -> u32 {
    *FINGERPRINT
}
