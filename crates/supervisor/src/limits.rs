//! Applies resource limits (rlimits) to a program.
//!
//! A child inherits its parent's limits, so the keeper applies them to itself during the spawn, and
//! restores its own afterwards. Lowering a hard limit is irreversible without `CAP_SYS_RESOURCE`.
//! In that case the keeper changes only its soft limits, and lowers the child's hard limits after
//! the spawn.

use std::io;

use ports::supervisor::{Account, Limits};
use rustix::{
    process::{Pid, Resource, Rlimit, getrlimit, prlimit, setrlimit},
    thread::{CapabilitySet, capabilities},
};

use crate::account;

/// The limits that a child must inherit, with their configuration keys.
fn inherited(limits: &Limits) -> impl Iterator<Item = (&'static str, Resource, u64)> {
    [
        ("open_files", Resource::Nofile, limits.open_files),
        ("core_bytes", Resource::Core, limits.core_bytes),
    ]
    .into_iter()
    .filter_map(|(name, resource, value)| Some((name, resource, value?)))
}

/// The limit that can be set after the child has started.
fn deferred(limits: &Limits) -> Option<(Resource, u64)> {
    Some((Resource::Nproc, limits.processes?))
}

/// Returns the reason why these limits cannot be set for `account`, if any.
#[must_use]
pub fn obstacle(limits: &Limits, account: Option<&Account>) -> Option<String> {
    // Even root cannot exceed `fs.nr_open`.
    let max = std::fs::read_to_string("/proc/sys/fs/nr_open").ok();
    let max = max.and_then(|max| max.trim().parse::<u64>().ok());
    if let Some((files, max)) = limits.open_files.zip(max).filter(|(files, max)| max < files) {
        return Some(format!(
            "limits.open_files = {files} is more than the {max} that this system allows; raise its sysctl fs.nr_open"
        ));
    }
    if may_raise() {
        return None;
    }
    let requested = inherited(limits)
        .chain(limits.processes.map(|value| ("processes", Resource::Nproc, value)));
    let excessive = requested.filter_map(|(name, resource, value)| {
        let max = getrlimit(resource).maximum.filter(|max| *max < value)?;
        Some(format!("limits.{name} = {value} is more than the {max} that the agent itself is allowed; raise its own limit"))
    });
    let other_user =
        limits.processes.filter(|_| account.is_some_and(|account| !account::is_own(account)));
    let other_user = other_user.map(|_| {
        "limits.processes of another user cannot be set by an agent that lacks CAP_SYS_RESOURCE"
            .to_owned()
    });
    excessive.chain(other_user).next()
}

/// Whether this process may raise hard limits, and set the limits of other users' processes.
fn may_raise() -> bool {
    capabilities(None).is_ok_and(|sets| sets.effective.contains(CapabilitySet::SYS_RESOURCE))
}

/// Restores this process's previous limits when dropped.
#[derive(Debug, Default)]
pub(crate) struct LimitsGuard {
    before: Vec<(Resource, Rlimit)>,
}

impl LimitsGuard {
    /// Applies the inherited limits to this process.
    pub(crate) fn apply(limits: &Limits) -> io::Result<Self> {
        let mut limits_guard = Self::default();
        for (_, resource, value) in inherited(limits) {
            let before = getrlimit(resource);
            let maximum = if may_raise() { Some(value) } else { before.maximum };
            setrlimit(resource, Rlimit { current: Some(value), maximum })?;
            limits_guard.before.push((resource, before));
        }
        Ok(limits_guard)
    }
}

impl Drop for LimitsGuard {
    fn drop(&mut self) {
        for (resource, before) in self.before.drain(..) {
            if let Err(error) = setrlimit(resource, before) {
                tracing::error!(%error, ?resource, "failed to restore the supervisor's own resource limit");
            }
        }
    }
}

/// Sets the remaining limits on a running child. `RLIMIT_NPROC` is skipped if a cgroup already
/// limits its processes.
pub(crate) fn apply_to_child(
    limits: &Limits,
    child: u32,
    cgroup_limits_pids: bool,
) -> io::Result<()> {
    let child = Pid::from_raw(child.cast_signed());
    if let Some((resource, value)) = deferred(limits).filter(|_| !cgroup_limits_pids) {
        prlimit(child, resource, Rlimit { current: Some(value), maximum: Some(value) })?;
    }
    if may_raise() {
        return Ok(());
    }
    for (_, resource, value) in inherited(limits) {
        match prlimit(child, resource, Rlimit { current: Some(value), maximum: Some(value) }) {
            // Another user's process keeps its inherited hard limit.
            Err(rustix::io::Errno::PERM) => {}
            result => drop(result?),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn excessive_open_files_limit_is_detected() {
        let files = |open_files| Limits { open_files: Some(open_files), ..Limits::default() };
        let message = obstacle(&files(u64::MAX >> 1), None).unwrap();
        assert!(message.ends_with("raise its sysctl fs.nr_open"), "{message}");
        assert_eq!(obstacle(&files(256), None), None);
    }
}
