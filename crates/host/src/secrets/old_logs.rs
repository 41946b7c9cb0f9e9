//! Overwrites deleted secrets in a service's log files, because a restarted agent could no longer
//! mask them.

use std::{
    fs::{self, File, OpenOptions},
    io,
    ops::Range,
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
};

use model::secrets::MAX_VALUE_BYTES;
use rustix::{fs::SeekFrom, io::Errno};

use crate::{
    instances,
    masking::{MASK, Mask, merge},
    runs,
};

const CHUNK_BYTES: usize = 1 << 20;

/// Overwrites the `deleted` values in all logs below the directory `service`. If a `known` secret
/// overlaps a deleted value, it is overwritten too, because its remaining part could no longer be
/// recognized and masked.
pub(crate) fn erase(service: &Path, deleted: &Mask, known: &Mask) -> io::Result<()> {
    let sides = [service.to_owned(), instances::beside_dir(service)];
    let keepers = sides.iter().flat_map(|side| instances::dirs_in(side).into_values());
    let entries =
        |dir: PathBuf| fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    let folders =
        keepers.map(|keeper| keeper.join("logs")).chain(entries(service.join(runs::FOLDER)));
    for path in
        folders.flat_map(entries).filter(|path| path.extension().is_some_and(|it| it == "log"))
    {
        match erase_in(&path, deleted, known) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                return Err(io::Error::new(
                    error.kind(),
                    format!("overwrite {}: {error}", path.display()),
                ));
            }
            _ => (),
        }
    }
    Ok(())
}

/// Keeps all offsets and line breaks, because the program may still append, and readers hold
/// positions.
fn erase_in(path: &Path, deleted: &Mask, known: &Mask) -> io::Result<()> {
    let file = OpenOptions::new().read(true).write(true).open(path)?;
    let metadata = file.metadata()?;
    let hits = find_in(&file, deleted)?;
    if hits.is_empty() {
        return Ok(());
    }
    for range in merge([hits.clone(), find_in(&file, known)?].concat()) {
        let next_hit = hits.get(hits.partition_point(|hit| hit.start < range.start));
        if next_hit.is_some_and(|hit| hit.start < range.end) {
            let mut bytes = vec![0; range.len()];
            file.read_exact_at(&mut bytes, range.start as u64)?;
            let mut mask = MASK.bytes();
            for byte in bytes.iter_mut().filter(|byte| **byte != b'\n') {
                *byte = mask.next().unwrap_or(b' ');
            }
            file.write_all_at(&bytes, range.start as u64)?;
        }
    }
    file.set_modified(metadata.modified()?)?;
    file.sync_data()
}

fn find_in(file: &File, mask: &Mask) -> io::Result<Vec<Range<usize>>> {
    // A trimmed log begins with a hole of any size.
    let first = match rustix::fs::seek(file, SeekFrom::Data(0)) {
        Err(Errno::NXIO) => return Ok(Vec::new()),
        first => first?,
    };
    let mut buffer = vec![0; CHUNK_BYTES + MAX_VALUE_BYTES];
    let mut found = Vec::new();
    for start in (first..file.metadata()?.len()).step_by(CHUNK_BYTES) {
        let read = file.read_at(&mut buffer, start)?;
        let mut offset = usize::try_from(start).map_err(io::Error::other)?;
        for text in buffer[..read].utf8_chunks() {
            found.extend(
                mask.find(text.valid(), false).iter().map(|it| offset + it.start..offset + it.end),
            );
            offset += text.valid().len() + text.invalid().len();
        }
    }
    Ok(merge(found))
}

#[cfg(test)]
mod tests {
    use ports::supervisor::EnvironmentFile;

    use super::*;
    use crate::masking::Masks;

    #[test]
    fn erasure_handles_chunks_holes_and_invalid_text() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("env");
        let logs = dir.path().join("beside/instances/1/logs");
        fs::write(&path, "A=hunter2-hunter2\n").unwrap();
        let mask = Masks::default().add_files(&[EnvironmentFile { path, optional: false }]);
        fs::create_dir_all(&logs).unwrap();
        fs::write(logs.join("empty.log"), "").unwrap();
        let text = |value: &[u8]| [&vec![b'.'; CHUNK_BYTES - 4], value, b"\n\xff", value].concat();
        let log = logs.join("serve.log");
        let hole = 1 << 16;
        fs::File::create(&log)
            .unwrap()
            .write_all_at(&text(b"hunter2-hunter2"), hole as u64)
            .unwrap();
        erase(dir.path(), &mask, &mask).unwrap();
        assert!(fs::read(log).unwrap()[hole..] == text(b"[secret]       "));
    }
}
