//! Finds the processes and files of services that were removed from the configuration.

use std::{
    fs,
    path::{Path, PathBuf},
};

use config::Settings;
use model::orphan_notice;

/// The deepest keeper directories below a service's directory are those of additional instances on
/// side B.
const MAX_DEPTH: usize = 4;

/// The names and directories of services that are not in the configuration.
pub fn removed(settings: &Settings) -> impl Iterator<Item = (String, PathBuf)> {
    let entries =
        fs::read_dir(settings.agent.state_dir.join("services")).into_iter().flatten().flatten();
    let named =
        entries.filter_map(|entry| Some((entry.file_name().into_string().ok()?, entry.path())));
    named.filter(|(name, _)| !settings.services.keys().any(|known| known.as_str() == name))
}

/// Stops the check responders of removed services, to free their ports. A removed service that is
/// still running keeps its responder, so that it stays in the balancer.
pub fn retire_responders(settings: &Settings) {
    for (_, dir) in removed(settings).filter(|(_, dir)| running_pid(dir).is_none()) {
        crate::responder::retire(&dir);
    }
}

/// One message for each removed service, with the command that deletes it.
pub fn notices(settings: &Settings) -> Vec<String> {
    let notice = |(name, dir): (String, PathBuf)| {
        orphan_notice::text(&name, &settings.agent.host, running_pid(&dir))
    };
    let mut notices: Vec<String> = removed(settings).map(notice).collect();
    notices.sort();
    notices
}

fn running_pid(dir: &Path) -> Option<u32> {
    keepers(dir).iter().find_map(|keeper| supervisor::running_service(keeper))
}

/// The directories of all keepers of the service in `dir`.
pub(crate) fn keepers(dir: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    let mut pending = vec![(dir.to_owned(), 0)];
    while let Some((dir, depth)) = pending.pop() {
        for entry in fs::read_dir(&dir).into_iter().flatten().flatten() {
            let is_folder = entry.file_type().is_ok_and(|kind| kind.is_dir());
            if entry.file_name() == supervisor::RECORD_FILE {
                found.push(dir.clone());
            } else if is_folder && depth < MAX_DEPTH && entry.file_name() != crate::runs::FOLDER {
                pending.push((entry.path(), depth + 1));
            }
        }
    }
    found
}
