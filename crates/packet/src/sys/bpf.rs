//! The XDP program that AF_XDP needs for receiving. It redirects each frame to the socket registered for its queue, or else passes the
//! frame to the network stack.
use std::ffi::c_long;
use std::io;
use std::os::fd::{AsRawFd, BorrowedFd, FromRawFd, OwnedFd};

/// Calls `bpf(2)`. `attributes` is the `bpf_attr` union as 32-bit words, laid out as `command` expects.
fn bpf(command: c_long, attributes: &mut [u32; 32]) -> io::Result<usize> {
    let len = size_of_val(attributes);
    // SAFETY: bpf(2) reads at most `len` bytes at the pointer, which are those of `attributes`; pointers within them are
    // the caller's, see there.
    let answer = unsafe { libc::syscall(libc::SYS_bpf, command, attributes.as_mut_ptr(), len) };
    usize::try_from(answer).map_err(|_| io::Error::last_os_error())
}

fn owned(fd: usize) -> io::Result<OwnedFd> {
    let fd = i32::try_from(fd).map_err(io::Error::other)?;
    // SAFETY: bpf(2) has just returned this new descriptor, so nothing else owns it.
    Ok(unsafe { OwnedFd::from_raw_fd(fd) })
}

fn word(fd: BorrowedFd<'_>) -> u32 {
    u32::from_ne_bytes(fd.as_raw_fd().to_ne_bytes())
}

/// Splits a pointer into two 32-bit words in native order, for a 64-bit field of `bpf_attr`.
fn pointer<T>(to: *const T) -> [u32; 2] {
    let address = to as u64;
    let half = |bits: u64| u32::try_from(bits & u64::from(u32::MAX)).unwrap_or(0);
    let low = half(address);
    let high = half(address >> 32);
    if cfg!(target_endian = "little") { [low, high] } else { [high, low] }
}

/// Creates a map from queue numbers to AF_XDP sockets.
pub(super) fn socket_map(queues: u32) -> io::Result<OwnedFd> {
    const MAP_CREATE: c_long = 0;
    const XSKMAP: u32 = 17;
    let mut attributes = [0; 32];
    // These are the fields `map_type`, `key_size`, `value_size` and `max_entries` of `bpf_attr`.
    attributes[..4].copy_from_slice(&[XSKMAP, 4, 4, queues]);
    owned(bpf(MAP_CREATE, &mut attributes)?)
}

/// Registers `socket` in the BPF `map` as the receiver for `queue`.
pub(super) fn put(map: BorrowedFd<'_>, queue: u32, socket: BorrowedFd<'_>) -> io::Result<()> {
    const MAP_UPDATE: c_long = 2;
    let key = queue;
    let value = word(socket);
    let mut attributes = [0; 32];
    attributes[0] = word(map);
    attributes[2..4].copy_from_slice(&pointer(&raw const key));
    attributes[4..6].copy_from_slice(&pointer(&raw const value));
    // The kernel can safely read both pointers: `key` and `value` have the four bytes that the map expects, and outlive the call.
    bpf(MAP_UPDATE, &mut attributes).map(drop)
}

/// Loads the XDP program that redirects frames to the sockets in `map`.
pub(super) fn load(map: BorrowedFd<'_>) -> io::Result<OwnedFd> {
    const PROG_LOAD: c_long = 5;
    const XDP: u32 = 6;
    // Encodes one eBPF instruction: opcode, registers (source in the upper four bits, destination in the lower four), offset and immediate
    // value.
    let instruction = |operation: u8, registers: u8, offset: i16, value: u32| {
        let [low, high] = offset.to_ne_bytes();
        let [a, b, c, d] = value.to_ne_bytes();
        u64::from_ne_bytes([operation, registers, low, high, a, b, c, d])
    };
    let program = [
        // r2 = context.rx_queue_index
        instruction(0x61, 0x12, 16, 0),
        // r1 = map (a two-slot load whose immediate is the map's file descriptor)
        instruction(0x18, 0x11, 0, word(map)),
        instruction(0, 0, 0, 0),
        // r3 = XDP_PASS: the action for frames of a queue that is not in the map
        instruction(0xb7, 0x03, 0, 2),
        // return bpf_redirect_map(r1, r2, r3)
        instruction(0x85, 0, 0, 51),
        instruction(0x95, 0, 0, 0),
    ];
    let license = c"MIT OR Apache-2.0";
    let mut attributes = [0; 32];
    attributes[0] = XDP;
    attributes[1] = 6;
    attributes[2..4].copy_from_slice(&pointer(program.as_ptr()));
    attributes[4..6].copy_from_slice(&pointer(license.as_ptr()));
    // The kernel can safely read both pointers: the six instructions and the licence string outlive the call.
    owned(bpf(PROG_LOAD, &mut attributes)?)
}

/// Attaches an XDP program to `interface` in generic mode, which works with every driver. Closing the returned descriptor detaches the
/// program.
pub(super) fn attach(program: BorrowedFd<'_>, interface: u32) -> io::Result<OwnedFd> {
    const LINK_CREATE: c_long = 28;
    const ATTACH_XDP: u32 = 37;
    const GENERIC: u32 = 2;
    let mut attributes = [0; 32];
    attributes[..4].copy_from_slice(&[word(program), interface, ATTACH_XDP, GENERIC]);
    owned(bpf(LINK_CREATE, &mut attributes)?)
}
