//! The writable folders of a container image. They are mounted into the container, so the image's
//! mirror directory holds only those folders and its assets.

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
    Folders, LOCK, assets, copy_file, create_below, create_folder, mirror_of, replace_with_folder,
    with_path,
};
use crate::{data::flat_name, images::Image, sharing::Sharing};

/// Writable even in an image with a read-only root. Like a host's `/tmp`, it is on disk and shared
/// with command probes.
const TMP_DIR: &str = "/tmp";

impl Folders<'_> {
    pub(crate) fn image_mounts(
        &self,
        image: &Image,
        definition: &Definition,
    ) -> io::Result<Vec<Mount>> {
        let mirror = mirror_of(self.state, self.service, &image.release);
        let writable = writable_targets(image, definition)?;
        let is_outermost = |target: &&PathBuf| {
            !writable.iter().any(|outer| outer != *target && target.starts_with(outer))
        };
        let mount = |source, target| Mount { source, target, is_writable: true };
        let writable = writable
            .iter()
            .filter(is_outermost)
            .map(|it| Ok(mount(mirror.join(flat_name(it)), it.clone())));
        let persistent = definition
            .persistent
            .iter()
            .map(|it| Ok(mount(self.locate(definition, it), target_of(image, it)?)));
        writable.chain(persistent).collect()
    }

    /// The mount for a copy of the image's assets. Other releases' assets are added while the
    /// container runs, which is not allowed in the image itself, the lower layer of an overlay.
    pub(crate) fn assets_mount(
        &self,
        image: &Image,
        definition: &Definition,
    ) -> io::Result<Option<Mount>> {
        let Some(folder) = &definition.assets else { return Ok(None) };
        let source = mirror_of(self.state, self.service, &image.release).join(assets::FOLDER);
        Ok(Some(Mount { source, target: target_of(image, folder)?, is_writable: false }))
    }

    /// Creates the missing folders, with the image's content, as Docker does for a volume.
    /// Persistent folders are created only if `is_starting`.
    pub(crate) fn create_for_image(
        &self,
        image: &Image,
        definition: &Definition,
        is_starting: bool,
    ) -> io::Result<()> {
        let _guard = LOCK.lock().unwrap_or_else(PoisonError::into_inner);
        if is_starting
            && let Some(obstacle) =
                self.obstacle(definition).or_else(|| self.order_obstacle(definition))
        {
            return Err(io::Error::other(obstacle));
        }
        let mirror = mirror_of(self.state, self.service, &image.release);
        Self::create_parents(&mirror)?;
        if !mirror.exists() {
            create_folder(&mirror, 0o700).map_err(with_path(&mirror))?;
        }
        if let Some(mount) =
            self.assets_mount(image, definition)?.filter(|mount| !mount.source.exists())
        {
            replace_with_folder(&mount.source, |draft| {
                let in_image =
                    image.root.join(mount.target.strip_prefix("/").unwrap_or(&mount.target));
                FolderCopy::default().copy_contents(&in_image, draft)?;
                fs::set_permissions(draft, Permissions::from_mode(0o755))?;
                Ok(rustix::fs::syncfs(File::open(draft)?)?)
            })?;
        }
        if is_starting {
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
            } else if is_writable && is_starting {
                // If the move fails, the folder is used in place, and `Data::preserve_mirror` saves
                // its data later.
                let _ = self.retain_existing(&source, &target, &image.release, definition);
            }
            if (is_writable || is_starting) && source.symlink_metadata().is_err() {
                Self::create_parents(&source)?;
                // Keep the image's mode only if other accounts cannot reach the folder. Only root
                // can enter the mirror.
                let is_hidden =
                    if is_writable { source.starts_with(&mirror) } else { self.close_parent()? };
                let mask = if is_hidden { 0o3777 } else { 0o770 };
                replace_with_folder(&source, |draft| {
                    self.fill_from_image(draft, (image, &target), definition, mask)
                })?;
                atomicfile::sync_parent(&source)?;
            }
        }
        if is_starting {
            self.record_disks(definition);
        }
        Ok(())
    }

    pub(super) fn fill_from_image(
        &self,
        draft: &Path,
        (image, target): (&Image, &Path),
        definition: &Definition,
        mask: u32,
    ) -> io::Result<()> {
        let in_image = image.root.join(target.strip_prefix("/").unwrap_or(target));
        let metadata = in_image.symlink_metadata().ok().filter(fs::Metadata::is_dir);
        let mut copy = FolderCopy::default();
        metadata.iter().try_for_each(|_| copy.copy_contents(&in_image, draft))?;
        writable_targets(image, definition)?
            .iter()
            .filter_map(|it| it.strip_prefix(target).ok())
            .try_for_each(|it| create_below(draft, it))?;
        let mode = metadata.as_ref().map_or(0o755, |metadata| metadata.mode() | 0o700);
        let mode = if target == Path::new(TMP_DIR) { 0o1777 } else { mode };
        fs::set_permissions(draft, Permissions::from_mode(mode & mask))?;
        // Keep the image's owner where possible: a program that starts as root may switch to that
        // user.
        match metadata.filter(|metadata| {
            self.uid() == image.first_id || (definition.container && self.can_write(metadata))
        }) {
            Some(metadata) => chown_created(draft, (metadata.uid(), metadata.gid()))?,
            None => self.chown_to_service(draft)?,
        }
        if copy.files.is_empty() { Ok(()) } else { Ok(rustix::fs::syncfs(File::open(draft)?)?) }
    }
}

/// The absolute path in the image. It has no links, so it is safe to open below the image's root.
pub(crate) fn target_of(image: &Image, folder: &Path) -> io::Result<PathBuf> {
    let resolved = Directory(&image.root).resolve(&image.config.working_directory.join(folder));
    let resolved = resolved.ok_or_else(|| {
        io::Error::other(format!("{} is a loop of links in the image", folder.display()))
    })?;
    Ok(Path::new("/").join(resolved))
}

fn writable_targets(image: &Image, definition: &Definition) -> io::Result<Vec<PathBuf>> {
    // With `container`, the whole root is writable and is reset at each start. A mounted folder
    // would not be reset.
    if definition.container {
        return Ok(Vec::new());
    }
    let folders = definition.writable.iter().map(PathBuf::as_path).chain([Path::new(TMP_DIR)]);
    let mut targets =
        folders.map(|folder| target_of(image, folder)).collect::<io::Result<Vec<_>>>()?;
    targets.sort();
    targets.dedup();
    Ok(targets)
}

/// Gives `owner` the folders that were created rather than copied, which belong to the host's root.
fn chown_created(path: &Path, owner: (u32, u32)) -> io::Result<()> {
    let metadata = path.symlink_metadata()?;
    if metadata.is_dir() {
        fs::read_dir(path)?.try_for_each(|entry| chown_created(&entry?.path(), owner))?;
    }
    if metadata.uid() == 0 { lchown(path, Some(owner.0), Some(owner.1)) } else { Ok(()) }
}

/// A copy of a folder that keeps hard links, so it is never larger than the image.
#[derive(Default)]
struct FolderCopy {
    /// The copied files, by the inode of their original.
    files: HashMap<u64, PathBuf>,
}

impl FolderCopy {
    fn copy_contents(&mut self, from: &Path, to: &Path) -> io::Result<()> {
        for entry in fs::read_dir(from)? {
            let entry = entry?;
            let metadata = entry.metadata()?;
            let copy = to.join(entry.file_name());
            if metadata.is_dir() {
                create_folder(&copy, metadata.mode() & 0o3777)?;
                self.copy_contents(&entry.path(), &copy)?;
            } else if let Some(first) = self.files.get(&metadata.ino()) {
                fs::hard_link(first, &copy)?;
            } else if metadata.is_file() {
                copy_file(&entry.path(), &metadata, &copy)?;
                self.files.insert(metadata.ino(), copy.clone());
            } else if metadata.is_symlink() {
                symlink(fs::read_link(entry.path())?, &copy)?;
            } else {
                continue;
            }
            lchown(&copy, Some(metadata.uid()), Some(metadata.gid()))?;
        }
        Ok(())
    }
}
