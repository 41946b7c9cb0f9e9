//! Selects an image in an OCI layout or in the output of `docker save`, and verifies its documents.

use std::{
    fs::{self, File},
    io::{self, BufRead as _, BufReader, Read},
    path::{Path, PathBuf},
};

use flate2::bufread::MultiGzDecoder;
use oci_spec::image::{Descriptor, ImageConfiguration, ImageIndex, ImageManifest, Os};
use serde::{Deserialize, de::DeserializeOwned};
use sha2::{Digest as _, Sha256};

use crate::{
    Config, Error, Platform, config::MAX_JSON_BYTES, hex, invalid, is_directory_release, is_sha256,
    short,
};

const OCI_INDEX: &str = "index.json";
const DOCKER_MANIFEST: &str = "manifest.json";
const NAME_ANNOTATIONS: [&str; 2] =
    ["io.containerd.image.name", "org.opencontainers.image.ref.name"];
const REVISION_LABEL: &str = "org.opencontainers.image.revision";
/// The limit for the indexes and manifests that are read to find an image.
const MAX_DESCRIPTORS: usize = 1024;
const BUFFER_BYTES: usize = 256 << 10;

/// Whether the directory holds images. One with `bin/serve` is a directory release.
#[must_use]
pub fn is_layout(root: &Path) -> bool {
    let is_docker_save =
        || Store { root, is_confined: true }.saved_images().is_ok_and(|images| !images.is_empty());
    !is_directory_release(root) && (root.join("oci-layout").exists() || is_docker_save())
}

/// Chooses among several images.
#[derive(Debug, Clone)]
pub struct Selection {
    pub tag: Option<String>,
    pub platform: Platform,
}

/// One image of a layout.
#[derive(Debug)]
pub struct Layout {
    pub config: Config,
    /// In the order of `config.layers`.
    pub layers: Vec<Blob>,
    /// The commit from the image's revision label. It is not in `config`, because labels must not
    /// affect the release id.
    pub revision: Option<String>,
}

/// A layer as the layout stores it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Blob {
    /// A regular file, without links in its path.
    pub path: PathBuf,
    /// The file's SHA-256 in hex, if the format records it.
    pub digest: Option<String>,
}

impl Layout {
    /// Reads the layout in `root`. With `is_confined`, its links must stay inside it.
    pub fn open(root: &Path, selection: &Selection, is_confined: bool) -> Result<Self, Error> {
        let store = Store { root, is_confined };
        let from_index = root.join(OCI_INDEX).exists().then(|| store.select_in_index(selection));
        let (config, layers) = match from_index {
            Some(Ok(found)) => found,
            // Some versions of Docker write an index without manifests.
            Some(Err(error))
                if !root.join(DOCKER_MANIFEST).exists()
                    || store.index().is_ok_and(|it| !it.is_empty()) =>
            {
                return Err(error);
            }
            _ => store.select_saved(selection)?,
        };
        let labels = config.config().as_ref().and_then(|config| config.labels().as_ref());
        let revision = labels.and_then(|labels| labels.get(REVISION_LABEL)).cloned();
        let config = Config::from_oci(&config)?;
        if config.layers.len() != layers.len() {
            let listed = layers.len();
            let configured = config.layers.len();
            return invalid(format!(
                "its manifest lists {listed} layers, but its configuration {configured}"
            ));
        }
        Ok(Self { config, layers, revision })
    }
}

impl Blob {
    /// Whether the file is compressed with gzip or zstd.
    pub fn is_compressed(&self) -> Result<bool, Error> {
        let mut file = BufReader::new(File::open(&self.path).map_err(Error::io(&self.path))?);
        Ok(compression(file.fill_buf().map_err(Error::io(&self.path))?).is_some())
    }

    /// Passes the uncompressed layer to `consume`, and then checks the file's digest.
    pub fn read<T>(&self, consume: impl FnOnce(&mut dyn Read) -> T) -> Result<T, Error> {
        let read = || {
            let hashing = HashingReader { inner: File::open(&self.path)?, hash: Sha256::new() };
            let mut file = BufReader::with_capacity(BUFFER_BYTES, hashing);
            let consumed = match compression(file.fill_buf()?) {
                Some(Compression::Gzip) => consume(&mut MultiGzDecoder::new(&mut file)),
                Some(Compression::Zstd) => consume(&mut zstd::Decoder::with_buffer(&mut file)?),
                None => consume(&mut file),
            };
            io::copy(&mut file, &mut io::sink())?;
            Ok((consumed, hex(&file.into_inner().hash.finalize())))
        };
        let (consumed, actual) = read().map_err(Error::io(&self.path))?;
        self.check(&actual).map(|()| consumed)
    }

    /// Compares the file's SHA-256, in hex, with its digest.
    pub fn check(&self, actual: &str) -> Result<(), Error> {
        match self.digest.as_ref().filter(|digest| *digest != actual) {
            Some(digest) => {
                invalid(format!("the blob {} does not match its digest", short(digest)))
            }
            None => Ok(()),
        }
    }
}

enum Compression {
    Gzip,
    Zstd,
}

/// Detects the compression from the magic bytes, because `docker save` records no media type.
fn compression(start: &[u8]) -> Option<Compression> {
    match start {
        [0x1f, 0x8b, ..] => Some(Compression::Gzip),
        [0x28, 0xb5, 0x2f, 0xfd, ..] | [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..] => {
            Some(Compression::Zstd)
        }
        _ => None,
    }
}

struct HashingReader {
    inner: File,
    hash: Sha256,
}

impl Read for HashingReader {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        let count = self.inner.read(buf)?;
        self.hash.update(&buf[..count]);
        Ok(count)
    }
}

/// An entry of Docker's `manifest.json`.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct SavedImage {
    config: String,
    repo_tags: Option<Vec<String>>,
    layers: Vec<String>,
}

type Parts = (ImageConfiguration, Vec<Blob>);

/// The files of a layout.
struct Store<'a> {
    root: &'a Path,
    is_confined: bool,
}

impl Store<'_> {
    fn index(&self) -> Result<Vec<Descriptor>, Error> {
        Ok(parse::<ImageIndex>(&self.file(OCI_INDEX, None)?, OCI_INDEX)?.manifests().clone())
    }

    fn saved_images(&self) -> Result<Vec<SavedImage>, Error> {
        parse(&self.file(DOCKER_MANIFEST, None)?, DOCKER_MANIFEST)
    }

    fn select_saved(&self, selection: &Selection) -> Result<Parts, Error> {
        let tags = |image: &SavedImage| image.repo_tags.clone().unwrap_or_default();
        let images = with_tag(self.saved_images()?, selection, tags, |image| image.config.clone())?;
        let file_with_digest = |name: &str| {
            let digest = name.rsplit(['/', ':']).next().map(|name| name.trim_end_matches(".json"));
            self.file(name, digest.filter(|digest| is_sha256(digest)))
        };
        let layer = |name: &String| match name.starts_with("blobs/") {
            true => file_with_digest(name),
            // Older tools name a layer by the hash of its uncompressed content, or by no hash.
            false => self.file(name, None),
        };
        let layers =
            images[0].layers.iter().map(layer).collect::<Result<_, _>>().map_err(add_pull_hint)?;
        Ok((parse(&file_with_digest(&images[0].config)?, "configuration")?, layers))
    }

    fn select_in_index(&self, selection: &Selection) -> Result<Parts, Error> {
        let tags = |descriptor: &Descriptor| {
            let annotations = descriptor.annotations().iter();
            annotations
                .flat_map(|all| NAME_ANNOTATIONS.iter().filter_map(|key| all.get(*key).cloned()))
                .collect::<Vec<_>>()
        };
        // Entries with the same name, or without one, are the platforms of one image.
        let name = |descriptor: &Descriptor| match descriptor.platform() {
            Some(_) => tags(descriptor).into_iter().next().unwrap_or_default(),
            None => descriptor.digest().to_string(),
        };
        let listed = self.index()?.into_iter().filter(is_runnable).collect();
        let manifests = self.manifests(with_tag(listed, selection, tags, name)?)?;
        let descriptor = for_platform(&manifests, &selection.platform)?;
        let manifest: ImageManifest = parse(&self.blob(descriptor)?, "manifest")?;
        let layers = manifest
            .layers()
            .iter()
            .map(|layer| self.blob(layer))
            .collect::<Result<_, _>>()
            .map_err(add_pull_hint)?;
        Ok((parse(&self.blob(manifest.config())?, "configuration")?, layers))
    }

    /// Replaces each index with its manifests.
    fn manifests(&self, mut pending: Vec<Descriptor>) -> Result<Vec<Descriptor>, Error> {
        let mut manifests: Vec<Descriptor> = Vec::new();
        pending.reverse();
        for _ in 0..MAX_DESCRIPTORS {
            let Some(descriptor) = pending.pop() else {
                // Docker's index lists all platforms, also those that it has not pulled.
                let present: Vec<_> =
                    manifests.iter().filter(|it| self.blob(it).is_ok()).cloned().collect();
                return Ok(if present.is_empty() { manifests } else { present });
            };
            let media_type = descriptor.media_type().to_string();
            if media_type.contains("image.index") || media_type.contains("manifest.list") {
                let index: ImageIndex = parse(&self.blob(&descriptor)?, "index")?;
                pending
                    .extend(index.manifests().iter().rev().filter(|it| is_runnable(it)).cloned());
            } else if manifests.iter().all(|known| known.digest() != descriptor.digest()) {
                manifests.push(descriptor);
            }
        }
        invalid(format!("its index has more than {MAX_DESCRIPTORS} entries"))
    }

    fn blob(&self, descriptor: &Descriptor) -> Result<Blob, Error> {
        match descriptor.digest().to_string().strip_prefix("sha256:") {
            Some(digest) => self.file(&format!("blobs/sha256/{digest}"), Some(digest)),
            None => invalid(format!(
                "it uses {} digests; only sha256 is supported",
                descriptor.digest().algorithm()
            )),
        }
    }

    fn file(&self, name: &str, digest: Option<&str>) -> Result<Blob, Error> {
        let root = fs::canonicalize(self.root).map_err(Error::io(self.root))?;
        // One message for all cases, so that it does not reveal which files a host has.
        let path = fs::canonicalize(root.join(name)).ok();
        match path.filter(|path| path.is_file() && (!self.is_confined || path.starts_with(&root))) {
            Some(path) => Ok(Blob { path, digest: digest.map(str::to_owned) }),
            None => invalid(format!("{name:?} is missing from it")),
        }
    }
}

/// Adds advice to an error about a missing layer. `docker save` silently omits the layers that
/// Docker has only in unpacked form.
fn add_pull_hint(error: Error) -> Error {
    match error {
        Error::Invalid(problem) => {
            Error::Invalid(format!("{problem}; pull or build the image again, and then save it"))
        }
        Error::Io { .. } => error,
    }
}

/// Whether the descriptor may be a Linux image, and not an attestation, a signature or an image for
/// another OS.
fn is_runnable(descriptor: &Descriptor) -> bool {
    let is_reference = |key: &String| {
        key == "vnd.docker.reference.type" || key == "io.containerd.manifest.subject"
    };
    descriptor.platform().as_ref().is_none_or(|platform| *platform.os() == Os::Linux)
        && descriptor.artifact_type().as_ref().is_none_or(|kind| kind.to_string().contains("image"))
        && !descriptor.annotations().iter().any(|all| all.keys().any(is_reference))
}

/// The entries of the selected image; at least one. Entries with the same `identity` belong to one
/// image.
fn with_tag<T>(
    mut entries: Vec<T>,
    selection: &Selection,
    tags: impl Fn(&T) -> Vec<String>,
    identity: impl Fn(&T) -> String,
) -> Result<Vec<T>, Error> {
    let names: Vec<String> =
        entries.iter().filter_map(|entry| tags(entry).into_iter().next()).collect();
    if let Some(tag) = &selection.tag {
        let is_named = |name: &String| {
            [tag.clone(), format!("{tag}:latest")]
                .iter()
                .any(|tag| name == tag || name.ends_with(&format!("/{tag}")))
        };
        entries.retain(|entry| tags(entry).iter().any(is_named));
    }
    match (entries.first(), &selection.tag) {
        (None, Some(tag)) => invalid(format!("it has no image {tag:?}, only {names:?}")),
        (None, None) => invalid("it has no image for Linux"),
        (Some(first), _) if entries.iter().any(|other| identity(other) != identity(first)) => {
            invalid(format!(
                "it has several images, {names:?}; save only one, or select it with oci:FOLDER:NAME, oci-archive:FILE:NAME or docker-archive:FILE:NAME"
            ))
        }
        _ => Ok(entries),
    }
}

/// Selects the manifest for `wanted`. A sole manifest always matches, as the caller may not know
/// the hosts' platform.
fn for_platform<'a>(
    manifests: &'a [Descriptor],
    wanted: &Platform,
) -> Result<&'a Descriptor, Error> {
    let platform = |descriptor: &Descriptor| {
        let platform = descriptor.platform().as_ref()?;
        Some(Platform {
            architecture: platform.architecture().to_string(),
            variant: platform.variant().clone(),
        })
    };
    let exact = manifests.iter().find(|it| platform(it).as_ref() == Some(wanted));
    let similar = manifests
        .iter()
        .find(|it| platform(it).is_some_and(|it| it.architecture == wanted.architecture));
    let offered: Vec<String> =
        manifests.iter().filter_map(platform).map(|it| it.to_string()).collect();
    match (exact.or(similar), manifests) {
        (Some(found), _) | (None, [found]) => Ok(found),
        (None, []) => invalid("it has no image for Linux"),
        (None, _) => invalid(format!(
            "it has no image for {wanted}, only for {offered:?}; build it with --platform {wanted}, or name the hosts' platform with `push --platform`"
        )),
    }
}

fn parse<T: DeserializeOwned>(blob: &Blob, document: &str) -> Result<T, Error> {
    let mut bytes = Vec::new();
    let read = File::open(&blob.path)
        .and_then(|file| file.take(MAX_JSON_BYTES + 1).read_to_end(&mut bytes));
    if read.map_err(Error::io(&blob.path))? as u64 > MAX_JSON_BYTES {
        return invalid(format!("its {document} is larger than {} MiB", MAX_JSON_BYTES >> 20));
    }
    blob.check(&hex(&Sha256::digest(&bytes)))?;
    serde_json::from_slice(&bytes)
        .or_else(|error| invalid(format!("its {document} is invalid: {:.200}", error.to_string())))
}
