//! Finds services that still run after their removal from the configuration.

use std::{fs, path::Path};

use config::Settings;

/// The deepest keeper directories below a service's directory are those of additional instances on side B.
const MAX_DEPTH: usize = 4;

/// One message for each such service, with the fix.
pub fn notices(settings: &Settings) -> Vec<String> {
    let entries = fs::read_dir(settings.agent.state_dir.join("services")).into_iter().flatten().flatten();
    let notice = |entry: fs::DirEntry| {
        let name = entry.file_name().into_string().ok()?;
        let is_configured = settings.services.keys().any(|known| known.as_str() == name);
        let pid = (!is_configured).then(|| running(&entry.path(), MAX_DEPTH))??;
        Some(format!(
            "still runs service {name} (pid {pid}), which is not in its configuration: add it again and reload, then run \
             `deployinator stop {name} --reason WHY` or drain the host before you remove it"
        ))
    };
    let mut notices: Vec<String> = entries.filter_map(notice).collect();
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
