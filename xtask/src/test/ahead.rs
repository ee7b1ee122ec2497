//! Builds for later steps while the tests run, which leave a processor idle whenever they wait for a timer or the disk.
use std::process::Stdio;

/// The arguments of cargo, and its variables. They name a target folder of its own, so that it does not hold the lock of the tests.
pub(super) type Build<'a> = (&'a [&'a str], &'a [(&'a str, &'a str)]);

/// Runs `work`, and beside it the builds with the lowest priority. Their errors are left to their steps, which build again.
pub(super) fn beside(builds: &[Build<'_>], work: impl FnOnce()) {
    std::thread::scope(|scope| {
        scope.spawn(|| {
            for (args, environment) in builds {
                let mut command = crate::build_command("chrt");
                command.args(["--idle", "0", "cargo"]).args(*args);
                command.envs(environment.iter().copied());
                drop(command.stdout(Stdio::null()).stderr(Stdio::null()).status());
            }
        });
        work();
    });
}
