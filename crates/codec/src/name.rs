//! The number that stands for the name of a type.

/// Hashes a type name to the id used in message headers (32-bit FNV-1a). The registry rejects names whose ids collide.
pub const fn type_id(name: &str) -> u32 {
    let bytes = name.as_bytes();
    let mut hash = 0x811c_9dc5_u32;
    let mut at = 0;
    while at < bytes.len() {
        hash = (hash ^ bytes[at] as u32).wrapping_mul(0x0100_0193);
        at += 1;
    }
    hash
}
