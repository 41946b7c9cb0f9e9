//! Overwrites deleted secrets in a service's log files, because a restarted agent could no longer mask them.

use std::{
    fs::{self, OpenOptions},
    io,
    os::unix::fs::FileExt as _,
    path::Path,
};

use model::secrets::MAX_VALUE_BYTES;
use rustix::{fs::SeekFrom, io::Errno};

use crate::{
    instances,
    masking::{MASK, Mask},
};

const CHUNK_BYTES: usize = 1 << 20;

pub(super) fn erase(service: &Path, mask: &Mask) -> io::Result<()> {
    let sides = [service.to_owned(), instances::beside_dir(service)];
    let keepers = sides.iter().flat_map(|side| instances::dirs_in(side).into_values());
    let files = keepers.flat_map(|keeper| fs::read_dir(keeper.join("logs")).into_iter().flatten().flatten());
    for path in files.map(|file| file.path()).filter(|path| path.extension().is_some_and(|it| it == "log")) {
        match erase_in(&path, mask) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                return Err(io::Error::new(error.kind(), format!("overwrite {}: {error}", path.display())));
            }
            _ => (),
        }
    }
    Ok(())
}

/// Keeps all offsets and line breaks, because the program may still append, and readers hold positions.
fn erase_in(path: &Path, mask: &Mask) -> io::Result<()> {
    let file = OpenOptions::new().read(true).write(true).open(path)?;
    let metadata = file.metadata()?;
    // A trimmed log begins with a hole of any size.
    let first = match rustix::fs::seek(&file, SeekFrom::Data(0)) {
        Err(Errno::NXIO) => return Ok(()),
        first => first?,
    };
    let (mut buffer, mut is_changed) = (vec![0; CHUNK_BYTES + MAX_VALUE_BYTES], false);
    for start in (first..metadata.len()).step_by(CHUNK_BYTES) {
        let (read, mut offset) = (file.read_at(&mut buffer, start)?, start);
        for text in buffer[..read].utf8_chunks() {
            for range in mask.find(text.valid(), false) {
                let rest = text.valid().as_bytes()[range.clone()].iter().skip(MASK.len());
                let blanks = rest.map(|byte| if *byte == b'\n' { b'\n' } else { b' ' });
                file.write_all_at(&Vec::from_iter(MASK.bytes().chain(blanks)), offset + range.start as u64)?;
                is_changed = true;
            }
            offset += (text.valid().len() + text.invalid().len()) as u64;
        }
    }
    if is_changed {
        file.set_modified(metadata.modified()?)?;
        file.sync_data()?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use ports::supervisor::EnvironmentFile;

    use super::*;
    use crate::masking::Masks;

    #[test]
    fn a_value_is_erased_across_chunks_and_after_a_hole_or_invalid_text() {
        let dir = tempfile::tempdir().unwrap();
        let (path, logs) = (dir.path().join("env"), dir.path().join("beside/instances/1/logs"));
        fs::write(&path, "A=hunter2-hunter2\n").unwrap();
        let mask = Masks::default().with(&[EnvironmentFile { path, optional: false }]);
        fs::create_dir_all(&logs).unwrap();
        fs::write(logs.join("empty.log"), "").unwrap();
        let text = |value: &[u8]| [&vec![b'.'; CHUNK_BYTES - 4], value, b"\n\xff", value].concat();
        let (log, hole) = (logs.join("serve.log"), 1 << 16);
        fs::File::create(&log).unwrap().write_all_at(&text(b"hunter2-hunter2"), hole as u64).unwrap();
        erase(dir.path(), &mask).unwrap();
        assert!(fs::read(log).unwrap()[hole..] == text(b"[secret]       "));
    }
}
