//! Merges the observations of several instances into one.
//!
//! The merged process is *running* if all instances run, *ready* if all are ready, and *exited* if
//! any has exited. If only some run, and all of those under the newest fence, a start is incomplete
//! and the process counts as *stopped*.

use crate::{
    Fence,
    host::{Observation, Process},
};

/// Merges the observations of a service's keepers, one per instance. Only the first `in_use` belong
/// to instances that are expected to exist.
#[must_use]
pub fn merge_observations(observations: &[Observation], in_use: usize) -> Observation {
    let fence = observations.iter().filter_map(|instance| instance.fence).max();
    // Include an unexpected instance beyond `in_use`, unless it is stopped.
    let is_included = |(number, instance): &(usize, &Observation)| {
        *number < in_use || instance.process != Process::Stopped
    };
    let parts: Vec<Process> = observations
        .iter()
        .enumerate()
        .filter(is_included)
        .map(|(_, instance)| instance.process.clone())
        .collect();
    Observation {
        // Sum over all keepers, so that the counter does not decrease when instances are removed.
        change_count: observations.iter().map(|instance| instance.change_count).sum(),
        process: merge_processes(&parts, fence),
        migration: observations.first().and_then(|first| first.migration.clone()),
        fence,
        beside: None,
        instances: if parts.len() > 1 { parts } else { Vec::new() },
    }
}

fn merge_processes(parts: &[Process], newest: Option<Fence>) -> Process {
    let restarted = parts.iter().map(restarts).sum();
    let exited = parts.iter().find_map(|part| match part {
        Process::Exited { release, fence, exit, note, .. } => Some(Process::Exited {
            release: release.clone(),
            fence: *fence,
            exit: *exit,
            restarts: restarted,
            note: note.clone(),
        }),
        Process::Stopped | Process::Running { .. } => None,
    });
    if let Some(exited) = exited {
        return exited;
    }
    let running: Vec<&Process> = parts.iter().filter(|part| part.is_running()).collect();
    let oldest = running.iter().min_by_key(|part| part.started()).copied();
    let Some(Process::Running { release, fence, pid, .. }) = oldest else {
        return Process::Stopped;
    };
    let is_starting = running.len() < parts.len()
        && running.iter().all(|part| part.started() == Some((*fence, release)))
        && newest == Some(*fence);
    if is_starting {
        return Process::Stopped;
    }
    let unready = running.iter().find(|part| !matches!(part, Process::Running { ready: true, .. }));
    let reporter = unready.or(running.first());
    let status = match reporter {
        Some(Process::Running { status, .. }) => status.clone(),
        _ => None,
    };
    Process::Running {
        release: release.clone(),
        fence: *fence,
        pid: *pid,
        restarts: restarted,
        ready: unready.is_none(),
        readiness_unknown: matches!(
            unready,
            Some(Process::Running { readiness_unknown: true, .. })
        ),
        status,
    }
}

fn restarts(process: &Process) -> u32 {
    match process {
        Process::Running { restarts, .. } | Process::Exited { restarts, .. } => *restarts,
        Process::Stopped => 0,
    }
}
