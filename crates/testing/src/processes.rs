//! What Linux reports about a process.

/// The value of a field in `/proc/PID/status`. `None` if the process or the field does not exist.
pub fn process_status(pid: u32, name: &str) -> Option<String> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let value = status.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))?;
    Some(value.trim().to_owned())
}
