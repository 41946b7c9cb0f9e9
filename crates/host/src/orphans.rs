//! Finds the processes of services that were removed from the configuration.

use std::{
    fs,
    path::{Path, PathBuf},
};

use config::Settings;

/// The deepest keeper directories below a service's directory are those of additional instances on side B.
const MAX_DEPTH: usize = 4;

/// The names and directories of services that are not in the configuration.
fn removed(settings: &Settings) -> impl Iterator<Item = (String, PathBuf)> {
    let entries = fs::read_dir(settings.agent.state_dir.join("services")).into_iter().flatten().flatten();
    let named = entries.filter_map(|entry| Some((entry.file_name().into_string().ok()?, entry.path())));
    named.filter(|(name, _)| !settings.services.keys().any(|known| known.as_str() == name))
}

/// Frees the check ports of removed services. One that still runs keeps its responder, and so its place in the balancer.
pub fn retire_responders(settings: &Settings) {
    for (_, dir) in removed(settings).filter(|(_, dir)| running(dir, MAX_DEPTH).is_none()) {
        crate::responder::retire(&dir);
    }
}

/// One message for each removed service that still runs, with the fix.
pub fn notices(settings: &Settings) -> Vec<String> {
    let notice = |(name, dir): (String, PathBuf)| {
        let pid = running(&dir, MAX_DEPTH)?;
        Some(format!(
            "still runs service {name} (pid {pid}), which is not in its configuration: add it again and reload, then run \
             `deployinator stop {name} --reason WHY` or drain the host before you remove it"
        ))
    };
    let mut notices: Vec<String> = removed(settings).filter_map(notice).collect();
    notices.sort();
    notices
}

fn running(dir: &Path, depth: usize) -> Option<u32> {
    supervisor::running_service(dir).or_else(|| {
        let below = fs::read_dir(dir).ok().filter(|_| 0 < depth)?.flatten();
        let mut below = below.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
        below.find_map(|entry| running(&entry.path(), depth - 1))
    })
}
