//! The writable folders of a container image. They are mounted into it, so it needs no mirror.

use std::{
    fs::{self, File, Permissions},
    io,
    os::unix::fs::{MetadataExt as _, PermissionsExt as _, lchown, symlink},
    path::{Path, PathBuf},
    sync::PoisonError,
};

use config::Definition;
use ociimage::{Directory, Files as _};
use ports::supervisor::Mount;

use super::{Folders, LOCK, at, create_below, create_folder, flat_name, mirror_of, replace_with_folder};
use crate::images::Image;

/// Every image can write there. It is on the disk, and shared with command probes, like a host's.
const TEMPORARY: &str = "/tmp";

impl Folders<'_> {
    pub(crate) fn image_mounts(&self, image: &Image, definition: &Definition) -> Vec<Mount> {
        let mirror = mirror_of(self.state, self.service, &image.release);
        let writable = writable_targets(image, definition);
        let is_outermost =
            |target: &&PathBuf| !writable.iter().any(|outer| outer != *target && target.starts_with(outer));
        let writable =
            writable.iter().filter(is_outermost).map(|it| (mirror.join(flat_name(it)), it.clone()));
        let persistent =
            definition.persistent.iter().map(|it| (self.data_of(self.service, it), target_of(image, it)));
        writable
            .chain(persistent)
            .map(|(source, target)| Mount { source, target, is_writable: true })
            .collect()
    }

    /// Creates the missing folders, with the image's content, as Docker does for a volume.
    pub(crate) fn create_for_image(&self, image: &Image, definition: &Definition) -> io::Result<()> {
        let _guard = LOCK.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(obstacle) = self.obstacle(definition) {
            return Err(io::Error::other(obstacle));
        }
        let mirror = mirror_of(self.state, self.service, &image.release);
        Self::create_parents(&mirror)?;
        if !mirror.exists() {
            create_folder(&mirror, 0o700).map_err(at(&mirror))?;
        }
        let inner = writable_targets(image, definition);
        for Mount { source, target, .. } in self.image_mounts(image, definition) {
            if source.symlink_metadata().is_ok() {
                continue;
            }
            Self::create_parents(&source)?;
            let own = image.root.join(target.strip_prefix("/").unwrap_or(&target));
            // Only root can enter the mirror, but other accounts could reach a persistent folder.
            let mask = if source.starts_with(&mirror) { 0o1777 } else { 0o770 };
            replace_with_folder(&source, |draft| {
                copy_content(&own, draft)?;
                let mut inside = inner.iter().filter_map(|it| it.strip_prefix(&target).ok());
                inside.try_for_each(|folder| create_below(draft, folder))?;
                let found = own.symlink_metadata().ok().filter(fs::Metadata::is_dir);
                let mode = found.as_ref().map_or(0o755, |found| found.mode() | 0o700);
                let mode = if target == Path::new(TEMPORARY) { 0o1777 } else { mode };
                fs::set_permissions(draft, Permissions::from_mode(mode & mask))?;
                // A program that starts as root may change to the user that the image gave the folder to.
                match found.filter(|_| self.uid() == image.first_id) {
                    Some(found) => adopt_new(draft, (found.uid(), found.gid())),
                    None => self.hand_over(draft),
                }
            })?;
            atomicfile::sync_parent(&source)?;
        }
        Ok(())
    }
}

/// The absolute path in the image, without links.
fn target_of(image: &Image, folder: &Path) -> PathBuf {
    let named = image.config.working_directory.join(folder);
    Directory(&image.root).resolve(&named).map_or(named, |resolved| Path::new("/").join(resolved))
}

fn writable_targets(image: &Image, definition: &Definition) -> Vec<PathBuf> {
    let folders = definition.writable.iter().map(PathBuf::as_path).chain([Path::new(TEMPORARY)]);
    let mut targets: Vec<PathBuf> = folders.map(|folder| target_of(image, folder)).collect();
    targets.sort();
    targets.dedup();
    targets
}

/// Gives `owner` the folders that were created rather than copied, which belong to the host's root.
fn adopt_new(path: &Path, owner: (u32, u32)) -> io::Result<()> {
    let found = path.symlink_metadata()?;
    if found.is_dir() {
        fs::read_dir(path)?.try_for_each(|entry| adopt_new(&entry?.path(), owner))?;
    }
    if found.uid() == 0 { lchown(path, Some(owner.0), Some(owner.1)) } else { Ok(()) }
}

fn copy_content(from: &Path, to: &Path) -> io::Result<()> {
    for entry in fs::read_dir(from).into_iter().flatten() {
        let entry = entry?;
        let (found, copy) = (entry.metadata()?, to.join(entry.file_name()));
        if found.is_dir() {
            create_folder(&copy, found.mode() & 0o1777)?;
            copy_content(&entry.path(), &copy)?;
        } else if found.is_file() {
            fs::copy(entry.path(), &copy)?;
            let file = File::open(&copy)?;
            file.set_modified(found.modified()?)?;
            file.sync_all()?;
        } else if found.is_symlink() {
            symlink(fs::read_link(entry.path())?, &copy)?;
        } else {
            continue;
        }
        lchown(&copy, Some(found.uid()), Some(found.gid()))?;
    }
    Ok(())
}
