//! Reads an archive on this machine, and sends it to a host.

use std::{
    fs::File,
    io::{self, IsTerminal as _, Read as _},
    os::fd::AsFd as _,
    path::{Path, PathBuf},
};

use api::{DATA_CHUNK_BYTES, archive::Label};
use model::ServiceName;
use tokio::sync::mpsc;

use super::transfer;
use crate::failure::Failure;

const DECOMPRESSORS: [(&[u8], &str); 3] =
    [(b"\x1f\x8b", "gunzip"), (b"\xfd7zXZ", "unxz"), (b"\x28\xb5\x2f\xfd", "unzstd")];

pub(super) struct Archive {
    path: PathBuf,
    file: File,
    /// The first chunk, because standard input cannot be read twice.
    head: Vec<u8>,
    pub(super) label: Option<Label>,
}

impl Archive {
    pub(super) fn open(path: &Path) -> Result<Self, Failure> {
        let file = open_file(path).map_err(unreadable(path))?;
        let head = read_chunk(&file).map_err(unreadable(path))?;
        if let Some((_, program)) = DECOMPRESSORS.iter().find(|(magic, _)| head.starts_with(magic))
        {
            let next = format!("pipe it through {program}, and pass `--from -`");
            return Err(Failure::rejected("the archive is compressed", &next));
        }
        Ok(Self { path: path.to_owned(), file, label: Label::read(&head), head })
    }

    /// An archive without a label may still begin with its service's name.
    pub(super) fn service(&self) -> Option<ServiceName> {
        if let Some(label) = &self.label {
            return Some(label.service.clone());
        }
        str::from_utf8(self.head.split(|byte| *byte == b'/').next()?).ok()?.parse().ok()
    }

    pub(super) fn send(self, chunks: &mpsc::Sender<Vec<u8>>) -> Result<(), Failure> {
        let mut count = transfer::meter("sent", self.file.metadata().map_or(0, |it| it.len()));
        let mut chunk = self.head;
        loop {
            count(&chunk);
            // If the host has stopped reading, its response says why.
            if chunk.is_empty() || chunks.blocking_send(chunk).is_err() {
                return Ok(());
            }
            chunk = read_chunk(&self.file).map_err(unreadable(&self.path))?;
        }
    }
}

fn open_file(path: &Path) -> io::Result<File> {
    if path != Path::new("-") {
        return File::open(path);
    }
    if io::stdin().is_terminal() {
        return Err(io::Error::other("standard input is a terminal"));
    }
    Ok(io::stdin().as_fd().try_clone_to_owned()?.into())
}

fn read_chunk(file: &File) -> io::Result<Vec<u8>> {
    let mut chunk = Vec::with_capacity(DATA_CHUNK_BYTES);
    file.take(DATA_CHUNK_BYTES as u64).read_to_end(&mut chunk)?;
    Ok(chunk)
}

fn unreadable(path: &Path) -> impl Fn(io::Error) -> Failure {
    |error| {
        Failure::usage(
            format!("read {}: {error}", path.display()),
            "name a tar archive with --from",
        )
    }
}
