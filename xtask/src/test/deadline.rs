//! Ends a step that hangs, and the processes that it has started.
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::time::Duration;

/// The result of `work`. `None` if it has panicked, or still runs after `timeout`.
pub(super) fn within<T: Send + 'static>(
    timeout: Duration,
    work: impl FnOnce() -> T + Send + 'static,
) -> Option<T> {
    let (sender, result) = mpsc::sync_channel(1);
    std::thread::spawn(move || sender.send(work()));
    result.recv_timeout(timeout).ok()
}

/// Kills all processes below `root`. A process group would not do, because nextest gives each test its own.
pub(super) fn kill_descendants(root: u32) {
    let listed = Command::new("ps").args(["-A", "-o", "pid=", "-o", "ppid="]).output();
    let listed = listed.map_or_default(|output| output.stdout);
    let numbers: Vec<u32> =
        String::from_utf8_lossy(&listed).split_whitespace().flat_map(str::parse).collect();
    let mut parents = vec![root];
    let mut found = Vec::new();
    while let Some(parent) = parents.pop() {
        for [child, _] in numbers.as_chunks().0.iter().filter(|[_, ppid]| *ppid == parent) {
            parents.push(*child);
            found.push(child.to_string());
        }
    }
    drop(Command::new("kill").arg("-KILL").args(found).stderr(Stdio::null()).status());
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;

    use straightway_testing::{PATIENCE, Process};

    use super::*;

    #[test]
    fn a_step_that_hangs_is_given_up_and_its_processes_are_killed() {
        let mut command = Command::new("sh");
        command.args(["-c", "(sh -c 'echo; exec cat'; :); :"]);
        let mut step =
            Process::spawn(command.stdin(Stdio::piped()).stdout(Stdio::piped())).unwrap();
        let mut output = step.stdout.take().unwrap();
        output.read_exact(&mut [0]).unwrap();
        let (sender, end) = mpsc::channel();
        let follow = move || sender.send(output.read(&mut [0]).unwrap());
        assert_eq!(within(Duration::ZERO, follow), None);
        kill_descendants(step.id());
        assert_eq!(end.recv_timeout(PATIENCE), Ok(0), "no process holds the pipe");
    }
}
