//! Maintains `STATE_DIR/current/SERVICE`, a link to the service's current release.
//!
//! The link moves only when a change has succeeded. If it moved earlier, a cron job that uses the
//! link could run a broken or unsigned release.

use std::{
    fs::{self, Permissions},
    io,
    os::unix::fs::{PermissionsExt as _, symlink},
    path::Path,
};

use model::{ServiceName, host::Ledger};

use crate::driver::World;

pub(crate) const FOLDER: &str = "current";

/// Points the link at the ledger's serving release, or removes it if there is none or it is below
/// the schema floor. A failure must not stop the service, and is retried at the next ledger write.
pub(crate) fn update(world: &World, service: &ServiceName, ledger: &Ledger) {
    let directories = &world.context.directories;
    let assigned = world.context.assignments.borrow().clone();
    let meets_floor = |release| assigned.meets_floor(service, release, ledger.is_idle());
    let Some(is_linked) = ledger.serving.as_ref().map_or(Some(false), meets_floor) else { return };
    let release = ledger.serving.as_ref().filter(|_| is_linked);
    let target = release.map(|release| world.resolver().root(release));
    if let Err(error) = set(&directories.state.join(FOLDER), service, target.as_deref()) {
        tracing::warn!(%service, %error, "cannot update the link to the current release");
    }
}

fn set(dir: &Path, service: &ServiceName, target: Option<&Path>) -> io::Result<()> {
    let link = dir.join(service.as_str());
    if fs::read_link(&link).ok().as_deref() == target {
        return Ok(());
    }
    let Some(target) = target else { return fs::remove_file(link) };
    fs::create_dir_all(dir)?;
    fs::set_permissions(dir, Permissions::from_mode(0o755))?;
    // Renamed into place, so that readers never miss the link. A crash may have left a draft.
    let draft = dir.join(format!(".{service}~"));
    let _ = fs::remove_file(&draft);
    atomicfile::reserve::retry(&draft, || symlink(target, &draft))?;
    atomicfile::reserve::retry(&link, || fs::rename(&draft, &link))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_link_is_created_replaced_and_removed() {
        let dir = tempfile::tempdir().unwrap();
        for target in [None, Some("/a"), Some("/b"), None].map(|it| it.map(Path::new)) {
            set(dir.path(), &"web".parse().unwrap(), target).unwrap();
            assert_eq!(fs::read_link(dir.path().join("web")).ok().as_deref(), target);
        }
    }
}
