//! The format of a parcel: one zstd stream with [`MAGIC`], one line of JSON that lists the paths,
//! and their NARs in that order.

use std::{
    fmt::Write as _,
    fs::{self, File},
    io::{self, BufRead as _, BufReader, Read, Write},
    path::Path,
    process::{Command, Stdio},
};

use model::StageProgress;
use ports::{parcels::ClosurePath, store::Progress};
use serde::{Deserialize, Serialize};

use crate::{info::name_of, path::StorePath};

const MAGIC: &[u8] = b"deployinator nix parcel 1\n";
/// Size limit of the path list, which is held in memory. Enough for about 20,000 paths.
const MAX_LIST_BYTES: u64 = 16 << 20;
const PROGRESS_STEP_BYTES: u64 = 4 << 20;

/// The metadata of a store path, with the field names of `nix path-info --json`.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct PathInfo {
    #[serde(default)]
    pub(super) path: String,
    pub(super) nar_hash: String,
    pub(super) nar_size: u64,
    pub(super) references: Vec<String>,
    #[serde(default)]
    pub(super) signatures: Vec<String>,
    #[serde(default)]
    pub(super) ca: Option<String>,
}

impl PathInfo {
    pub(super) fn summary(&self) -> ClosurePath {
        ClosurePath {
            path: self.path.clone(),
            signed_by: self
                .signatures
                .iter()
                .map(|signature| name_of(signature).to_owned())
                .collect(),
            is_content_addressed: self.ca.is_some(),
        }
    }

    /// Renders the path's narinfo. The receiver generates it, so that a sender cannot choose its
    /// `URL` field.
    fn narinfo(&self, path: &StorePath, is_root: bool) -> io::Result<String> {
        let mut fields =
            self.references.iter().chain(&self.signatures).chain(&self.ca).chain([&self.nar_hash]);
        if fields.any(|field| field.contains(char::is_control)) {
            return Err(invalid(format!("the metadata of {path} contains a control character")));
        }
        let references: Vec<&str> =
            self.references.iter().filter_map(|path| path.rsplit('/').next()).collect();
        let mut text = format!(
            "StorePath: {path}\nURL: {}.nar\nCompression: none\nNarHash: {}\nNarSize: {}\nReferences: {}\n",
            path.hash(),
            self.nar_hash,
            self.nar_size,
            references.join(" ")
        );
        for signature in &self.signatures {
            let _ = writeln!(text, "Sig: {signature}");
        }
        // Omit `CA` for the root: Nix accepts content-addressed paths unsigned, and anyone can
        // create one. A dependency may keep it, because the signature of the referring path
        // covers the dependency.
        if let Some(ca) = self.ca.as_ref().filter(|_| !is_root) {
            let _ = writeln!(text, "CA: {ca}");
        }
        Ok(text)
    }
}

fn invalid(why: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why.into())
}

pub(super) fn total_bytes(paths: &[PathInfo]) -> u64 {
    paths.iter().fold(0, |sum, info| sum.saturating_add(info.nar_size))
}

pub(super) fn write(
    paths: &[PathInfo],
    dump: impl Fn(&str) -> Command,
    to: impl Write,
    progress: &Progress,
) -> io::Result<()> {
    let mut out = zstd::Encoder::new(to, zstd::DEFAULT_COMPRESSION_LEVEL)?;
    out.write_all(&[MAGIC, &serde_json::to_vec(paths)?, b"\n"].concat())?;
    let mut totals = StageProgress { bytes: total_bytes(paths), ..StageProgress::default() };
    for info in paths {
        let mut child = dump(&info.path).stderr(Stdio::null()).spawn()?;
        let mut nar = child.stdout.take().expect("piped");
        let end = totals.bytes_done + info.nar_size;
        let copied = loop {
            match io::copy(&mut nar.by_ref().take(PROGRESS_STEP_BYTES), &mut out) {
                Ok(bytes @ 1..) => totals.bytes_done += bytes,
                result => break result,
            }
            progress.report(totals);
        };
        // Close the pipe, so that the child exits even after a failed write.
        drop(nar);
        let status = child.wait()?;
        copied?;
        if !status.success() || totals.bytes_done != end {
            return Err(invalid(format!(
                "{0} is damaged; check it with `nix-store --verify-path {0}`",
                info.path
            )));
        }
    }
    out.finish()?.flush()
}

/// A parcel whose list of paths has been read.
pub(super) struct Reader {
    pub(super) paths: Vec<PathInfo>,
    nars: Box<dyn Read>,
}

impl Reader {
    pub(super) fn open(parcel: impl Read + 'static) -> io::Result<Self> {
        let mut input = BufReader::new(zstd::Decoder::new(parcel)?);
        let mut magic = [0; MAGIC.len()];
        let mut list = Vec::new();
        input.read_exact(&mut magic)?;
        if magic != MAGIC {
            return Err(invalid("it is not a Nix closure"));
        }
        input.by_ref().take(MAX_LIST_BYTES).read_until(b'\n', &mut list)?;
        if !list.ends_with(b"\n") {
            return Err(invalid("its list of store paths is truncated or too long"));
        }
        Ok(Self { paths: serde_json::from_slice(&list)?, nars: Box::new(input) })
    }

    /// Writes a binary cache to the new folder `to`.
    pub(super) fn unpack(
        &mut self,
        store_dir: &Path,
        root: &StorePath,
        to: &Path,
    ) -> io::Result<()> {
        fs::create_dir(to)?;
        fs::write(
            to.join("nix-cache-info"),
            format!("StoreDir: {}\nPriority: 1\n", store_dir.display()),
        )?;
        for info in &self.paths {
            let path = StorePath::parse(store_dir, &info.path);
            let path = path.map_err(|problem| invalid(format!("{:?} {problem}", info.path)))?;
            let narinfo = info.narinfo(&path, path.hash() == root.hash())?;
            let mut nar = File::create_new(to.join(format!("{}.nar", path.hash())))?;
            if io::copy(&mut self.nars.by_ref().take(info.nar_size), &mut nar)? != info.nar_size {
                return Err(invalid(format!("it is truncated in {path}")));
            }
            fs::write(to.join(format!("{}.narinfo", path.hash())), narinfo)?;
        }
        Ok(())
    }
}
