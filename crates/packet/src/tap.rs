//! TAP devices: network interfaces whose frames this program reads and writes (Linux).
use std::fs::{File, OpenOptions};
use std::io::{self, IoSlice, Read, Write};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::fs::OpenOptionsExt;
use std::time::Duration;

use crate::error::PacketError;
use crate::sys::{sockopt, tun};

/// A TAP device. It exists as long as this value. Frames have no extra header, and need no offloads.
///
/// Every call carries one frame. Needs root, or `CAP_NET_ADMIN` and access to `/dev/net/tun`.
#[derive(Debug)]
pub struct Tap {
    file: File,
    name: String,
}

/// Size in bytes of the TAP device's send buffer. The default of 212 KB drops frames in bursts.
const SEND_BUFFER_BYTES: i32 = 4 << 20;

impl Tap {
    /// Creates a device. The kernel chooses its name if none is given. The device is down at first. Bring it up and give it
    /// addresses with `ip link` and `ip addr`. Reads and writes never block; use [`Self::wait_readable`] to wait.
    ///
    /// # Errors
    /// [`PacketError::Io`]: without permission, when the driver is missing, or when the name is taken.
    pub fn create(name: Option<&str>) -> Result<Self, PacketError> {
        let failed = |source: io::Error| {
            let hint = match source.kind() {
                io::ErrorKind::PermissionDenied => "run as root, or with CAP_NET_ADMIN",
                io::ErrorKind::NotFound => "load the tun driver: modprobe tun",
                io::ErrorKind::ResourceBusy => "the name is taken, choose another",
                _ => "see the system's answer",
            };
            let name = name.unwrap_or("tap%d");
            PacketError::Io {
                operation: format!("making TAP device {name} failed; {hint}"),
                source,
            }
        };
        let opened = OpenOptions::new()
            .read(true)
            .write(true)
            .custom_flags(libc::O_NONBLOCK)
            .open("/dev/net/tun");
        let file = opened.map_err(failed)?;
        let name = tun::attach(&file, name.unwrap_or("")).map_err(failed)?;
        tun::no_offload(&file).map_err(failed)?;
        tun::set_send_buffer(&file, SEND_BUFFER_BYTES).map_err(failed)?;
        Ok(Self { file, name })
    }

    /// The device's name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Reads one frame into `into`, and returns its length, or `None` if no frame is waiting. A frame longer than `into` is
    /// truncated.
    ///
    /// # Errors
    /// [`PacketError::Io`]: the device is down, or gone.
    pub fn try_read(&self, into: &mut [u8]) -> Result<Option<usize>, PacketError> {
        match (&self.file).read(into) {
            Ok(len) => Ok(Some(len)),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(None),
            Err(source) => Err(self.io_error("reading from", source)),
        }
    }

    /// Writes the concatenated slices as one frame. Returns `false` if the write would block.
    ///
    /// # Errors
    /// [`PacketError::Io`] if the device is down or was removed, or the bytes are not a valid frame.
    pub fn try_write(&self, frame: &[IoSlice<'_>]) -> Result<bool, PacketError> {
        match (&self.file).write_vectored(frame) {
            Ok(_) => Ok(true),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(false),
            Err(source) => Err(self.io_error("writing to", source)),
        }
    }

    /// Waits until a frame can be read, with a timeout. Returns `false` after the timeout.
    ///
    /// # Errors
    /// [`PacketError::Io`].
    pub fn wait_readable(&self, at_most: Duration) -> Result<bool, PacketError> {
        sockopt::poll(self.as_fd(), false, Some(at_most))
            .map_err(|source| self.io_error("waiting for", source))
    }

    fn io_error(&self, what: &str, source: io::Error) -> PacketError {
        let operation = format!(
            "{what} TAP device {} failed; is it up? (ip link set {} up)",
            self.name, self.name
        );
        PacketError::Io { operation, source }
    }
}

impl AsFd for Tap {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.file.as_fd()
    }
}
