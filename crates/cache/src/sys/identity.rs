//! [`FileIdentity`] tells files apart, whatever their paths are.

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FileIdentity {
    /// A regular file, identified by its device and inode numbers. The inode number cannot be reused while the file is open.
    File(u64, u64),
    /// A block device, identified by its device number. The inode is unsuitable, because the node in `/dev` may be recreated.
    #[cfg_attr(windows, allow(dead_code, reason = "a cache is always a file there"))]
    BlockDevice(u64),
}
