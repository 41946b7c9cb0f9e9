//! `pack`: creates a release archive. Works offline.

use std::{
    fs::{self, File},
    io::{self, BufWriter},
    path::{Path, PathBuf},
};

use api::Exit;
use ports::{fault::Chain, store::NotARelease};

use super::{Context, shared::shebangs};
use crate::{
    args::Pack,
    failure::Failure,
    render::{Archived, Meter},
};

pub(super) fn pack(context: &mut Context, args: &Pack) -> Result<u8, Failure> {
    let unread = |error: io::Error| {
        let next = "name a directory with an executable bin/serve, or bin/apply for a system";
        Failure::new(Exit::Rejected, format!("pack {}: {error}", args.dir.display()), Some(next))
    };
    let root = args.dir.canonicalize().map_err(unread)?;
    let (folder, name) = match &args.to {
        Some(to) if !to.is_dir() => (around(to), to.file_name()),
        to => (to.clone().unwrap_or_default(), None),
    };
    let written = |path: &Path| {
        let path = path.display().to_string();
        move |error: io::Error| Failure::new(Exit::Failed, format!("write {path}: {error}"), None)
    };
    if here(&folder).canonicalize().map_err(written(&folder))?.starts_with(&root) {
        let text = "pack: the archive would be inside the directory being packed";
        return Err(Failure::new(Exit::Usage, text, Some("choose a path outside it with --to FILE")));
    }
    // Write to a temporary name, so that a partial archive never has the final one.
    let draft = folder.join(format!(".{}.{}.new", stem(&root), std::process::id()));
    let file = File::create(&draft).map_err(written(&draft))?;
    let mut meter = Meter::begin();
    let packed = dirstore::pack(&root, BufWriter::new(file), |so_far| meter.show("packed", so_far));
    drop(meter);
    let done = packed.map_err(failure).and_then(|packed| {
        let own = || format!("{}-{}.tar.zst", stem(&root), packed.sha256);
        let path = folder.join(name.map_or_else(|| own().into(), PathBuf::from));
        fs::rename(&draft, &path).map_err(written(&path))?;
        Ok(Archived { path, packed })
    });
    let archived = done.inspect_err(|_| {
        // Ignore a cleanup error, and report the original one.
        let _ = fs::remove_file(&draft);
    })?;
    shebangs::warn(&root);
    context.printer.packed(&archived);
    Ok(Exit::Done.code())
}

fn failure(error: NotARelease) -> Failure {
    match error {
        NotARelease::Invalid { source_name, problem, next } => {
            Failure::new(Exit::Rejected, format!("pack {source_name}: {problem}"), Some(&next))
        }
        NotARelease::Fault(fault) => Failure::new(Exit::Failed, Chain(&fault).to_string(), None),
    }
}

fn around(file: &Path) -> PathBuf {
    file.parent().map(Path::to_owned).unwrap_or_default()
}

fn here(folder: &Path) -> &Path {
    if folder.as_os_str().is_empty() { Path::new(".") } else { folder }
}

/// The directory's name, made safe for use in a URL.
fn stem(root: &Path) -> String {
    let name = root.file_name().unwrap_or_default().to_string_lossy();
    let plain = |letter: char| letter.is_ascii_alphanumeric() || "-._".contains(letter);
    let name: String = name.chars().map(|letter| if plain(letter) { letter } else { '-' }).collect();
    let name = name.trim_start_matches('.');
    if name.is_empty() { "release".to_owned() } else { name.to_owned() }
}
