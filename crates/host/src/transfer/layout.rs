//! Finds the persistent folder to which an entry of an archive belongs.

use std::{
    io,
    path::{Component, Path, PathBuf},
};

use super::{Folder, distinct};
use crate::data;

/// An entry's folder, that folder's name in the archive, and the entry's path in it.
pub(super) type Place<'a> = (&'a Folder, PathBuf, PathBuf);

pub(super) struct Layout<'a> {
    folders: &'a [Folder],
    /// Whether the names are `FOLDER/...`, and not `SERVICE/FOLDER/...`. The first entry in a folder
    /// decides.
    is_plain: Option<bool>,
    distinct: Vec<&'a Folder>,
}

impl<'a> Layout<'a> {
    pub(super) fn new(folders: &'a [Folder]) -> Self {
        Self { folders, is_plain: None, distinct: distinct(folders) }
    }

    /// Returns `None` for an entry to skip.
    pub(super) fn place(&mut self, name: &Path, is_dir: bool) -> io::Result<Option<Place<'a>>> {
        let name = normalise(name)?;
        let standard = self.standard_top(&name);
        // A save has no entry for its service, which may have had the name of a folder.
        let is_plain = self.is_plain.unwrap_or(standard.is_none());
        if let Some((folder, top)) = if is_plain { self.plain_top(&name) } else { standard } {
            self.is_plain = Some(is_plain);
            let inner = name.iter().skip(top.iter().count()).collect();
            return Ok(Some((folder, top, inner)));
        }

        let is_parent = name.iter().count() < 2
            || self.folders.iter().any(|it| relative(it).starts_with(&name));
        if (is_dir && is_parent) || is_from_macos(&name) {
            return Ok(None);
        }
        Err(self.refusal(&name))
    }

    /// The service may have been renamed since the save, or changed between a folder and an image.
    fn standard_top(&self, name: &Path) -> Option<(&'a Folder, PathBuf)> {
        let folder = PathBuf::from(name.iter().nth(1)?.to_string_lossy().replace('+', "/"));
        let top: PathBuf = name.iter().take(2).collect();
        let found = match self.folders.iter().find(|it| it.archive_name() == top) {
            Some(exact) => self.only(|it| it.path == exact.path),
            None => self.only(|it| it.name == folder || data::is_alias(&it.name, &folder)),
        };
        Some((found.filter(|_| !is_from_macos(&top))?, top))
    }

    fn plain_top(&self, name: &Path) -> Option<(&'a Folder, PathBuf)> {
        if self.folders.iter().any(|it| name == Path::new(it.service.as_str())) {
            return None;
        }
        let mut tops = name.ancestors().filter(|top| top.file_name().is_some());
        tops.find_map(|top| {
            let exact = self.only(|it| relative(it) == top);
            Some((exact.or_else(|| self.only(|it| it.name.ends_with(top)))?, top.to_owned()))
        })
    }

    fn only(&self, matches: impl Fn(&Folder) -> bool) -> Option<&'a Folder> {
        let mut found = self.distinct.iter().copied().filter(|it| matches(it));
        found.next().filter(|_| found.next().is_none())
    }

    fn refusal(&self, name: &Path) -> io::Error {
        let top: PathBuf = name.iter().take(2).collect();
        let names: Vec<_> =
            self.distinct.iter().map(|it| it.archive_name().display().to_string()).collect();
        let first = names.first().map_or("", String::as_str);
        io::Error::other(format!(
            "the archive has {}, which is not a persistent folder; expected {}. If it has the content of \
             {first}, repack it as root: `mkdir repack && mkdir -p repack/{first} && tar --numeric-owner \
             -xf FILE -C repack/{first} && tar -cf repacked.tar -C repack .`. If that content is in a top \
             folder, add --strip-components=1 after FILE",
            top.display(),
            names.join(", ")
        ))
    }
}

fn relative(folder: &Folder) -> &Path {
    folder.name.strip_prefix("/").unwrap_or(&folder.name)
}

fn is_from_macos(name: &Path) -> bool {
    let last = name.file_name().unwrap_or_default();
    name.starts_with("__MACOSX")
        || last == ".DS_Store"
        || last.as_encoded_bytes().starts_with(b"._")
}

pub(super) fn normalise(name: &Path) -> io::Result<PathBuf> {
    let parts = name.components().filter(|part| *part != Component::CurDir);
    if !parts.clone().all(|part| matches!(part, Component::Normal(_))) {
        return Err(io::Error::other(format!("{} is outside its folder", name.display())));
    }
    Ok(parts.collect())
}
