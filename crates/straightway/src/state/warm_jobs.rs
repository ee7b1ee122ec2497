//! [`WarmJobs`], the running and recently finished cache warming jobs of a node.
use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;
use serde::Serialize;
use straightway_artifacts::TagChanges;
use straightway_artifacts::keep::messages::KeepEnd;
use tokio::sync::Semaphore;

/// Maximum number of warm jobs that download concurrently. More would hardly be faster, and would evict each other's files.
const MAX_FETCHING: usize = 2;
/// Maximum number of unfinished warm jobs, including queued jobs.
const MAX_RUNNING: usize = 16;
/// Maximum number of jobs that are remembered, running or ended.
const MAX_JOBS: usize = 64;

/// The status of a cache warming job, as reported by `/api/warm`.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct WarmJob {
    pub(crate) id: u64,
    pub(crate) names: Vec<String>,
    pub(crate) state: JobState,
    /// The total size of the job's files in bytes, or `None` while some sizes are unknown.
    pub(crate) bytes: Option<u64>,
    pub(crate) done_bytes: u64,
    /// The job's error messages, one per line, or `None` if nothing has failed. Further errors are dropped once a size limit is reached.
    pub(crate) error: Option<String>,
    /// The first warnings that `warm` would print, apart from those of `tags`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) warnings: Vec<String>,
    /// When the first of the job's keeps ends.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) kept: Option<KeepEnd>,
    #[serde(flatten)]
    pub(crate) tags: TagChanges,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum JobState {
    Running,
    Done,
    Failed,
}

/// The running and recently finished cache warming jobs of a node.
#[derive(Debug)]
pub(crate) struct WarmJobs {
    /// The running and the ended jobs, the newest one first.
    entries: Mutex<VecDeque<Arc<Mutex<WarmJob>>>>,
    /// Limits the number of jobs that download concurrently to [`MAX_FETCHING`].
    pub(crate) fetch_permits: Semaphore,
}

impl Default for WarmJobs {
    fn default() -> Self {
        Self { entries: Mutex::default(), fetch_permits: Semaphore::new(MAX_FETCHING) }
    }
}

impl WarmJobs {
    /// Registers a new running job, dropping the oldest finished job if the list is full. Returns `None` if too many jobs are running.
    pub(crate) fn add(&self, names: Vec<String>) -> Option<Arc<Mutex<WarmJob>>> {
        let mut entries = self.entries.lock();
        let is_running = |job: &Arc<Mutex<WarmJob>>| job.lock().state == JobState::Running;
        if entries.iter().filter(|job| is_running(job)).count() >= MAX_RUNNING {
            return None;
        }
        let id = entries.front().map_or(1, |job| job.lock().id + 1);
        if entries.len() >= MAX_JOBS {
            let oldest_finished = entries.iter().rposition(|job| !is_running(job))?;
            entries.remove(oldest_finished);
        }
        let job = WarmJob {
            id,
            names,
            state: JobState::Running,
            bytes: None,
            done_bytes: 0,
            error: None,
            warnings: Vec::new(),
            kept: None,
            tags: TagChanges::default(),
        };
        entries.push_front(Arc::new(Mutex::new(job)));
        entries.front().cloned()
    }

    /// A snapshot of all jobs, the newest one first.
    pub(crate) fn list(&self) -> Vec<WarmJob> {
        self.entries.lock().iter().map(|job| job.lock().clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn running_jobs_are_limited_and_outlast_the_history() {
        let jobs = WarmJobs::default();
        jobs.add(Vec::new());
        for _ in 0..2 * MAX_JOBS {
            jobs.add(Vec::new()).expect("room").lock().state = JobState::Done;
        }
        assert_eq!(std::iter::from_fn(|| jobs.add(Vec::new())).count(), MAX_RUNNING - 1);
        let listed = jobs.list();
        assert_eq!((listed.len(), listed[MAX_JOBS - 1].id), (MAX_JOBS, 1));
    }
}
