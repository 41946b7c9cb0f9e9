//! Bounds the disk use of finished jobs, for all services of a host together.

use std::{collections::BTreeMap, fs, io, path::Path};

use supervisor::runs;

/// The limit for all runs except each job's last.
const MAX_BYTES: u64 = 256 << 20;
/// A run counts as at least this much. That bounds the number of records, which each start reads.
const MIN_RUN_BYTES: u64 = 256 << 10;

/// Deletes old runs. `is_unreported` says, by a run's id, whether the fleet still needs its result.
pub fn prune(state_dir: &Path, is_unreported: impl Fn(&str) -> bool) -> io::Result<()> {
    let mut jobs = BTreeMap::<_, Vec<_>>::new();
    for service in fs::read_dir(state_dir.join("services"))? {
        let dir = service?.path().join(super::FOLDER);
        for (run, status) in runs::list(&dir)? {
            let Some(grant) = status.about.job else { continue };
            if status.exit.is_some() && !is_unreported(&run.id()) {
                jobs.entry((dir.clone(), grant.job)).or_default().push((run.output_bytes(), run));
            }
        }
    }
    excess(jobs.into_values()).iter().try_for_each(runs::Run::remove)
}

/// Takes each job's runs with their sizes, oldest first. The job that uses most loses its runs
/// first, so that a verbose one does not erase the history of the others.
fn excess<R>(jobs: impl Iterator<Item = Vec<(u64, R)>>) -> Vec<R> {
    let mut earlier = Vec::new();
    for runs in jobs {
        let mut job_total = 0;
        for (bytes, run) in runs.into_iter().rev().skip(1) {
            let bytes = bytes.max(MIN_RUN_BYTES);
            job_total += bytes;
            earlier.push((job_total, bytes, run));
        }
    }
    earlier.sort_by_key(|(job_total, ..)| *job_total);

    let mut total = 0;
    let over_limit = earlier.into_iter().skip_while(|(_, bytes, _)| {
        total += bytes;
        total <= MAX_BYTES
    });
    over_limit.map(|(.., run)| run).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn verbose_job_loses_its_oldest_runs_first() {
        let half = MAX_BYTES / 2;
        let jobs = [
            vec![(1, "quiet 1"), (1, "quiet 2")],
            vec![(half, "verbose 1"), (half, "verbose 2"), (half, "verbose 3")],
            vec![(2 * MAX_BYTES, "only run")],
        ];
        assert_eq!(excess(jobs.into_iter()), ["verbose 1"]);
    }

    #[test]
    fn empty_runs_are_bounded_too() {
        let deleted = excess(std::iter::repeat_n(vec![(0, ()); 33], 200)).len();
        assert_eq!(200 * 33 - deleted, 200 + 1024);
    }
}
