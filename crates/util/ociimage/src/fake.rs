//! Writes layers and layouts for tests. Every function panics if it fails.

use std::{fs, io::Write as _, path::Path};

use flate2::{Compression, write::GzEncoder};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
pub use tar::EntryType;
use tar::{Builder, Header};

use crate::{Platform, hex};

/// An uncompressed layer. Names are written as they are, valid or not.
pub struct Layer {
    tar: Builder<Vec<u8>>,
    owner: u64,
}

impl Default for Layer {
    fn default() -> Self {
        Self { tar: Builder::new(Vec::new()), owner: 0 }
    }
}

impl Layer {
    /// Sets the user and group of the entries that follow.
    #[must_use]
    pub fn owner(self, owner: u64) -> Self {
        Self { owner, ..self }
    }

    #[must_use]
    pub fn file(self, name: &str, mode: u32, content: impl AsRef<[u8]>) -> Self {
        self.add(EntryType::Regular, name, mode, "", content.as_ref())
    }

    #[must_use]
    pub fn folder(self, name: &str, mode: u32) -> Self {
        self.add(EntryType::Directory, name, mode, "", &[])
    }

    #[must_use]
    pub fn link(self, name: &str, target: &str) -> Self {
        self.special(EntryType::Symlink, name, target)
    }

    /// An entry without content, such as a hard link or a device.
    #[must_use]
    pub fn special(self, kind: EntryType, name: &str, target: &str) -> Self {
        self.add(kind, name, 0o644, target, &[])
    }

    fn add(mut self, kind: EntryType, name: &str, mode: u32, target: &str, content: &[u8]) -> Self {
        let mut header = Header::new_ustar();
        let fields = header.as_old_mut();
        for (key, text, field) in
            [("path", name, &mut fields.name), ("linkpath", target, &mut fields.linkname)]
        {
            match field.get_mut(..text.len()) {
                Some(field) => field.copy_from_slice(text.as_bytes()),
                None => self
                    .tar
                    .append_pax_extensions([(key, text.as_bytes())])
                    .expect("write to memory"),
            }
        }
        header.set_entry_type(kind);
        header.set_mode(mode);
        header.set_uid(self.owner);
        header.set_gid(self.owner);
        header.set_mtime(1_700_000_000);
        header.set_size(content.len() as u64);
        header
            .set_device_major(1)
            .and_then(|()| header.set_device_minor(3))
            .expect("a ustar header");
        header.set_cksum();
        self.tar.append(&header, content).expect("write to memory");
        self
    }

    #[must_use]
    pub fn finish(self) -> Vec<u8> {
        self.tar.into_inner().expect("write to memory")
    }
}

#[derive(Debug, Clone)]
pub struct Image {
    pub architecture: String,
    /// The object `config` of its configuration.
    pub config: Value,
    pub layers: Vec<Vec<u8>>,
}

impl Image {
    /// An image for this machine.
    #[must_use]
    pub fn new(config: Value, layers: Vec<Vec<u8>>) -> Self {
        Self { architecture: Platform::native().architecture, config, layers }
    }

    fn configuration(&self) -> Vec<u8> {
        let ids: Vec<String> =
            self.layers.iter().map(|layer| format!("sha256:{}", sha256(layer))).collect();
        let rootfs = json!({ "type": "layers", "diff_ids": ids });
        let all = json!({ "architecture": self.architecture, "os": "linux", "config": self.config, "rootfs": rootfs });
        all.to_string().into_bytes()
    }

    /// The archive that `docker save` wrote before Docker 25. It stores a repeated layer as a link.
    #[must_use]
    pub fn docker_archive(&self) -> Vec<u8> {
        let config = self.configuration();
        let name = format!("{}.json", sha256(&config));
        let mut archive = Layer::default().file(&name, 0o644, config);
        let mut paths = Vec::new();
        for (number, layer) in self.layers.iter().enumerate() {
            let path = format!("{number:064}/layer.tar");
            archive = match self.layers[..number].iter().position(|earlier| earlier == layer) {
                Some(earlier) => archive.link(&path, &format!("../{}", paths[earlier])),
                None => archive.file(&path, 0o644, layer),
            };
            paths.push(path);
        }
        let manifest = json!([{ "Config": name, "RepoTags": ["shop:latest"], "Layers": paths }]);
        archive.file("manifest.json", 0o644, manifest.to_string()).finish()
    }

    /// Writes the image's blobs, with layers in gzip, and returns the descriptor of its manifest.
    pub fn add_to(&self, layout: &Path) -> Value {
        let layer = |layer: &Vec<u8>| {
            let mut gzip = GzEncoder::new(Vec::new(), Compression::fast());
            gzip.write_all(layer).expect("write to memory");
            add_blob(layout, "layer.v1.tar+gzip", &gzip.finish().expect("write to memory"))
        };
        let layers: Vec<Value> = self.layers.iter().map(layer).collect();
        let config = add_blob(layout, "config.v1+json", &self.configuration());
        let manifest = json!({ "schemaVersion": 2, "config": config, "layers": layers });
        let mut descriptor = add_blob(layout, "manifest.v1+json", manifest.to_string().as_bytes());
        descriptor["platform"] = json!({ "os": "linux", "architecture": self.architecture });
        descriptor
    }

    /// Writes an OCI layout that has only this image, named `latest`.
    pub fn write_layout(&self, layout: &Path) {
        write_index(layout, &[named(self.add_to(layout), "latest")]);
    }
}

/// Returns the blob's descriptor. `kind` is the end of its media type.
pub fn add_blob(layout: &Path, kind: &str, content: &[u8]) -> Value {
    let folder = layout.join("blobs/sha256");
    let digest = sha256(content);
    fs::create_dir_all(&folder)
        .and_then(|()| fs::write(folder.join(&digest), content))
        .expect("write a blob");
    json!({ "mediaType": format!("application/vnd.oci.image.{kind}"), "digest": format!("sha256:{digest}"), "size": content.len() })
}

#[must_use]
pub fn named(mut descriptor: Value, name: &str) -> Value {
    descriptor["annotations"] = json!({ "org.opencontainers.image.ref.name": name });
    descriptor
}

#[must_use]
pub fn index(manifests: &[Value]) -> Vec<u8> {
    json!({ "schemaVersion": 2, "manifests": manifests }).to_string().into_bytes()
}

pub fn write_index(layout: &Path, manifests: &[Value]) {
    fs::write(layout.join("oci-layout"), r#"{"imageLayoutVersion":"1.0.0"}"#)
        .expect("write the layout");
    fs::write(layout.join("index.json"), index(manifests)).expect("write the index");
}

#[must_use]
pub fn sha256(bytes: &[u8]) -> String {
    hex(&Sha256::digest(bytes))
}
