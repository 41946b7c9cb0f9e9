//! The writable folders of a container image. They are mounted into it, so it needs no mirror.

use std::{
    collections::HashMap,
    fs::{self, File, Permissions},
    io,
    os::unix::fs::{MetadataExt as _, PermissionsExt as _, lchown, symlink},
    path::{Path, PathBuf},
    sync::PoisonError,
};

use config::Definition;
use ociimage::{Directory, Files as _};
use ports::supervisor::Mount;

use super::{
    Folders, LOCK, assets, at, copy_file, create_below, create_folder, mirror_of, replace_with_folder,
};
use crate::{data::flat_name, images::Image, sharing::Sharing};

/// An image with a read-only root can write there. It is on the disk, and shared with command probes, like a host's.
const TEMPORARY: &str = "/tmp";

impl Folders<'_> {
    pub(crate) fn image_mounts(&self, image: &Image, definition: &Definition) -> io::Result<Vec<Mount>> {
        let mirror = mirror_of(self.state, self.service, &image.release);
        let writable = writable_targets(image, definition)?;
        let is_outermost =
            |target: &&PathBuf| !writable.iter().any(|outer| outer != *target && target.starts_with(outer));
        let mount = |source, target| Mount { source, target, is_writable: true };
        let writable =
            writable.iter().filter(is_outermost).map(|it| Ok(mount(mirror.join(flat_name(it)), it.clone())));
        let persistent = definition
            .persistent
            .iter()
            .map(|it| Ok(mount(self.locate(definition, it), target_of(image, it)?)));
        writable.chain(persistent).collect()
    }

    /// A copy of the image's assets, which can get more files while the container runs. An overlay's lower layer cannot.
    pub(crate) fn assets_mount(&self, image: &Image, definition: &Definition) -> io::Result<Option<Mount>> {
        let Some(folder) = &definition.assets else { return Ok(None) };
        let source = mirror_of(self.state, self.service, &image.release).join(assets::FOLDER);
        Ok(Some(Mount { source, target: target_of(image, folder)?, is_writable: false }))
    }

    /// Creates the missing folders, with the image's content, as Docker does for a volume. Persistent ones wait for the
    /// first start.
    pub(crate) fn create_for_image(
        &self,
        image: &Image,
        definition: &Definition,
        starts: bool,
    ) -> io::Result<()> {
        let _guard = LOCK.lock().unwrap_or_else(PoisonError::into_inner);
        if starts
            && let Some(obstacle) = self.obstacle(definition).or_else(|| self.order_obstacle(definition))
        {
            return Err(io::Error::other(obstacle));
        }
        let mirror = mirror_of(self.state, self.service, &image.release);
        Self::create_parents(&mirror)?;
        if !mirror.exists() {
            create_folder(&mirror, 0o700).map_err(at(&mirror))?;
        }
        if let Some(mount) = self.assets_mount(image, definition)?.filter(|mount| !mount.source.exists()) {
            replace_with_folder(&mount.source, |draft| {
                let own = image.root.join(mount.target.strip_prefix("/").unwrap_or(&mount.target));
                FolderCopy::default().content(&own, draft)?;
                fs::set_permissions(draft, Permissions::from_mode(0o755))?;
                Ok(rustix::fs::syncfs(File::open(draft)?)?)
            })?;
        }
        if starts {
            self.link_aliases(definition);
            if definition.container {
                Sharing::staged(self.state, &image.release, &[])?.link(
                    self.state,
                    self.service,
                    &image.release,
                )?;
            }
        }
        for Mount { mut source, target, .. } in self.image_mounts(image, definition)? {
            let is_writable = source.starts_with(&mirror);
            if is_writable && !source.exists() {
                source = self.place_writable(&source, &target, &image.release, definition)?;
            } else if is_writable && starts {
                // After a failure the folder stays in use, and `Data::rescue` protects it.
                let _ = self.keep_existing(&source, &target, &image.release, definition);
            }
            if (is_writable || starts) && source.symlink_metadata().is_err() {
                Self::create_parents(&source)?;
                // Only root can enter the mirror.
                let is_hidden = if is_writable { source.starts_with(&mirror) } else { self.close_parent()? };
                let mask = if is_hidden { 0o3777 } else { 0o770 };
                replace_with_folder(&source, |draft| {
                    self.fill_from_image(draft, (image, &target), definition, mask)
                })?;
                atomicfile::sync_parent(&source)?;
            }
        }
        Ok(())
    }

    fn fill_from_image(
        &self,
        draft: &Path,
        (image, target): (&Image, &Path),
        definition: &Definition,
        mask: u32,
    ) -> io::Result<()> {
        let own = image.root.join(target.strip_prefix("/").unwrap_or(target));
        let found = own.symlink_metadata().ok().filter(fs::Metadata::is_dir);
        let mut copy = FolderCopy::default();
        found.iter().try_for_each(|_| copy.content(&own, draft))?;
        writable_targets(image, definition)?
            .iter()
            .filter_map(|it| it.strip_prefix(target).ok())
            .try_for_each(|it| create_below(draft, it))?;
        let mode = found.as_ref().map_or(0o755, |found| found.mode() | 0o700);
        let mode = if target == Path::new(TEMPORARY) { 0o1777 } else { mode };
        fs::set_permissions(draft, Permissions::from_mode(mode & mask))?;
        // A program that starts as root may change to the user that the image gave the folder to.
        match found
            .filter(|found| self.uid() == image.first_id || (definition.container && self.can_write(found)))
        {
            Some(found) => adopt_new(draft, (found.uid(), found.gid()))?,
            None => self.hand_over(draft)?,
        }
        if copy.files.is_empty() { Ok(()) } else { Ok(rustix::fs::syncfs(File::open(draft)?)?) }
    }
}

/// The absolute path in the image. It has no links, so it is safe to open below the image's root.
fn target_of(image: &Image, folder: &Path) -> io::Result<PathBuf> {
    let resolved = Directory(&image.root).resolve(&image.config.working_directory.join(folder));
    let resolved = resolved
        .ok_or_else(|| io::Error::other(format!("{} is a loop of links in the image", folder.display())))?;
    Ok(Path::new("/").join(resolved))
}

fn writable_targets(image: &Image, definition: &Definition) -> io::Result<Vec<PathBuf>> {
    // The whole root is writable then, and a mount would outlive the start.
    if definition.container {
        return Ok(Vec::new());
    }
    let folders = definition.writable.iter().map(PathBuf::as_path).chain([Path::new(TEMPORARY)]);
    let mut targets = folders.map(|folder| target_of(image, folder)).collect::<io::Result<Vec<_>>>()?;
    targets.sort();
    targets.dedup();
    Ok(targets)
}

/// Gives `owner` the folders that were created rather than copied, which belong to the host's root.
fn adopt_new(path: &Path, owner: (u32, u32)) -> io::Result<()> {
    let found = path.symlink_metadata()?;
    if found.is_dir() {
        fs::read_dir(path)?.try_for_each(|entry| adopt_new(&entry?.path(), owner))?;
    }
    if found.uid() == 0 { lchown(path, Some(owner.0), Some(owner.1)) } else { Ok(()) }
}

/// A copy of a folder that keeps hard links, so it is never larger than the image.
#[derive(Default)]
struct FolderCopy {
    /// By the inode of their original.
    files: HashMap<u64, PathBuf>,
}

impl FolderCopy {
    fn content(&mut self, from: &Path, to: &Path) -> io::Result<()> {
        for entry in fs::read_dir(from)? {
            let entry = entry?;
            let (found, copy) = (entry.metadata()?, to.join(entry.file_name()));
            if found.is_dir() {
                create_folder(&copy, found.mode() & 0o3777)?;
                self.content(&entry.path(), &copy)?;
            } else if let Some(first) = self.files.get(&found.ino()) {
                fs::hard_link(first, &copy)?;
            } else if found.is_file() {
                copy_file(&entry.path(), &found, &copy)?;
                self.files.insert(found.ino(), copy.clone());
            } else if found.is_symlink() {
                symlink(fs::read_link(entry.path())?, &copy)?;
            } else {
                continue;
            }
            lchown(&copy, Some(found.uid()), Some(found.gid()))?;
        }
        Ok(())
    }
}
