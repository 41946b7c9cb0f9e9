//! `pack`: creates a release archive. Works offline.

use std::{
    fs::{self, File, Metadata},
    io::{self, BufWriter},
    path::{Path, PathBuf},
};

use api::Exit;
use ports::{fault::Chain, store::ResolveSourceError};

use super::{
    Context,
    shared::{
        folder::{Folder, HOW_TO_EXCLUDE},
        scratch::{self, Scratch},
    },
};
use crate::{
    args::Pack,
    failure::Failure,
    render::{self, PackResult, ProgressMeter},
};

pub(super) async fn run(context: &mut Context, args: &Pack) -> Result<u8, Failure> {
    let read_error = |error: io::Error| {
        let next = "name a directory with an executable bin/serve, or bin/apply for a system";
        Failure::rejected(format!("pack {}: {error}", args.dir.display()), next)
    };
    let root = args.dir.canonicalize().map_err(read_error)?;
    if !root.is_dir() {
        let text = format!("pack {}: it is not a directory", args.dir.display());
        let next = "an archive, also one of an image, needs no packing: push it, or put it in a bucket as it is";
        return Err(Failure::rejected(text, next));
    }
    let (folder, name) = match &args.to {
        Some(to) if !to.is_dir() => (parent_dir(to), to.file_name()),
        to => (to.clone().unwrap_or_default(), None),
    };
    let write_error = |path: &Path| {
        let path = path.display().to_string();
        move |error: io::Error| Failure::new(Exit::Failed, format!("write {path}: {error}"), None)
    };
    if or_current_dir(&folder).canonicalize().map_err(write_error(&folder))?.starts_with(&root) {
        let text = "pack: the archive would be inside the directory being packed";
        return Err(Failure::usage(text, "choose a path outside it with --to FILE"));
    }
    let source = Folder::open(&root, &args.exclude)?;
    source.check_commands(&format!("pack {}", args.dir.display()))?;
    source.warnings(None).iter().for_each(|warning| render::warn(warning));
    let archived = scratch::with_cleanup(async {
        // Write to a temporary file, so that a partial archive never appears under the final name.
        let scratch = Scratch::inside(or_current_dir(&folder)).map_err(write_error(&folder))?;
        let draft = scratch.path().join("archive");
        let file = File::create(&draft).map_err(write_error(&draft))?;
        let packed = scratch::blocking(move || write_archive(&source, file)).await?;
        let default_name = || format!("{}-{}.tar.zst", stem(&root), packed.sha256);
        let path = folder.join(name.map_or_else(|| default_name().into(), PathBuf::from));
        fs::rename(&draft, &path).map_err(write_error(&path))?;
        Ok::<_, Failure>(PackResult { path, packed })
    })
    .await?;
    context.printer.packed(&archived);
    Ok(Exit::Done.code())
}

fn write_archive(source: &Folder, to: File) -> Result<dirstore::Packed, Failure> {
    let mut meter = ProgressMeter::begin();
    let include = |path: &Path, metadata: &Metadata| source.includes(path, metadata);
    let packed = dirstore::pack(source.root(), &include, BufWriter::new(to), |progress| {
        meter.show("packed", progress);
    });
    drop(meter);
    let packed = packed.map_err(failure)?;
    source.changes().iter().for_each(|changes| render::warn(changes));
    Ok(packed)
}

fn failure(error: ResolveSourceError) -> Failure {
    match error {
        ResolveSourceError::Invalid { source_name, problem, next } => Failure::rejected(
            format!("pack {source_name}: {problem}"),
            &format!("{next}; {HOW_TO_EXCLUDE}"),
        ),
        ResolveSourceError::Fault(fault) => {
            Failure::new(Exit::Failed, Chain(&fault).to_string(), None)
        }
    }
}

fn parent_dir(file: &Path) -> PathBuf {
    file.parent().map(Path::to_owned).unwrap_or_default()
}

fn or_current_dir(folder: &Path) -> &Path {
    if folder.as_os_str().is_empty() { Path::new(".") } else { folder }
}

/// The directory's name, made safe for use in a URL.
fn stem(root: &Path) -> String {
    let name = root.file_name().unwrap_or_default().to_string_lossy();
    let plain = |letter: char| letter.is_ascii_alphanumeric() || "-._".contains(letter);
    let name: String =
        name.chars().map(|letter| if plain(letter) { letter } else { '-' }).collect();
    let name = name.trim_start_matches('.');
    if name.is_empty() { "release".to_owned() } else { name.to_owned() }
}
