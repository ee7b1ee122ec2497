//! AF_XDP: sends and receives frames on one queue of an interface, without the kernel's network stack (Linux, feature
//! `xdp`).
//!
//! It uses copy mode and a generic program, so it works with every driver, including veth. This is the fastest way in this
//! crate to send single raw frames. Zero-copy mode would need support by the driver.
use std::io;
use std::time::Duration;

use crate::error::PacketError;
use crate::sys::sockopt::poll;
use crate::sys::xsk::{self, Xsk};

/// A raw socket on one queue of an interface. While it is open, it takes all frames that the queue receives, including ARP.
/// Needs root, or `CAP_NET_ADMIN`, `CAP_NET_RAW` and `CAP_BPF`.
#[derive(Debug)]
pub struct XdpSocket {
    socket: Xsk,
    interface: String,
}

/// Maximum length in bytes of a sent frame. Frames up to this length also always fit a receive buffer.
pub const MAX_FRAME: usize = xsk::MAX_FRAME;

impl XdpSocket {
    /// Opens an AF_XDP socket on `queue` of `interface`. `entries` is each ring's capacity in packets, a power of two up to 32768.
    ///
    /// # Errors
    /// [`PacketError::BadField`] if `entries` is invalid. [`PacketError::Io`] if permission is denied, the interface or queue does not
    /// exist, or another program uses the queue.
    pub fn open(interface: &str, queue: u32, entries: u32) -> Result<Self, PacketError> {
        if !entries.is_power_of_two() || entries > 1 << 15 {
            return Err(PacketError::BadField {
                layer: "xdp",
                field: "entries",
                value: u64::from(entries),
                rule: "must be a power of two up to 32768",
            });
        }
        let socket = Xsk::open(interface, queue, entries).map_err(|source| {
            let hint = match source.raw_os_error() {
                Some(libc::EPERM | libc::EACCES) => {
                    "run as root, or with CAP_NET_ADMIN and CAP_BPF"
                }
                Some(libc::ENODEV | libc::ENXIO) => {
                    "there is no such interface; ip link lists them"
                }
                Some(libc::EINVAL) => "there may be no such queue",
                Some(libc::EBUSY) => "another program has the queue",
                _ => "see the system's answer",
            };
            let operation =
                format!("opening queue {queue} of {interface} for AF_XDP failed; {hint}");
            PacketError::Io { operation, source }
        })?;
        Ok(Self { socket, interface: interface.to_owned() })
    }

    /// Queues as many frames as fit, and tells the kernel to send them. Returns the number of queued frames.
    ///
    /// # Errors
    /// [`PacketError::TooLong`] when the first frame is over [`MAX_FRAME`] (a later one ends the batch before it);
    /// [`PacketError::Io`].
    pub fn send<'a>(
        &mut self,
        frames: impl IntoIterator<Item = &'a [u8]>,
    ) -> Result<usize, PacketError> {
        let mut taken = 0;
        for frame in frames {
            if frame.len() > MAX_FRAME {
                if taken > 0 {
                    // Send the frames queued so far, and return their count. The caller gets the error on its next call, which starts with
                    // the oversized frame.
                    break;
                }
                return Err(PacketError::TooLong {
                    layer: "xdp frame",
                    len: frame.len(),
                    max: MAX_FRAME,
                });
            }
            if !self.socket.queue(frame).map_err(|source| self.io_error("sending on", source))? {
                break;
            }
            taken += 1;
        }
        self.socket.kick().map_err(|source| self.io_error("sending on", source))?;
        Ok(taken)
    }

    /// Tells the kernel to continue with the queued frames. Returns the number of frames that are not sent yet.
    ///
    /// # Errors
    /// [`PacketError::Io`].
    pub fn flush(&mut self) -> Result<usize, PacketError> {
        self.socket.kick().map_err(|source| self.io_error("sending on", source))?;
        Ok(self.socket.in_flight())
    }

    /// Waits for frames, with a timeout, and passes each to `take`. Returns their number.
    ///
    /// # Errors
    /// [`PacketError::Io`].
    pub fn receive(
        &mut self,
        at_most: Duration,
        mut take: impl FnMut(&[u8]),
    ) -> Result<usize, PacketError> {
        let polled = poll(self.socket.fd(), false, Some(at_most));
        polled.map_err(|source| self.io_error("receiving on", source))?;
        let mut received = 0;
        while self
            .socket
            .receive(&mut take)
            .map_err(|source| self.io_error("receiving on", source))?
            .is_some()
        {
            received += 1;
        }
        Ok(received)
    }

    /// Frames that were lost since the socket was opened: the program did not read earlier ones in time, or they exceeded
    /// the kernel's limit of 3840 bytes.
    ///
    /// # Errors
    /// [`PacketError::Io`].
    pub fn dropped(&self) -> Result<u64, PacketError> {
        self.socket.dropped().map_err(|source| self.io_error("reading the statistics of", source))
    }

    fn io_error(&self, what: &str, source: io::Error) -> PacketError {
        PacketError::Io { operation: format!("{what} {} by AF_XDP failed", self.interface), source }
    }
}
