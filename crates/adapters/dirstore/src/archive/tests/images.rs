//! Container images as releases.

use std::os::unix::fs::MetadataExt as _;

use ociimage::fake::{self, Image, Layer};
use ports::{Parcels as _, parcels::Missing};
use serde_json::{Value, json};

use super::{
    parcels::{open, parcel},
    *,
};

fn base() -> Vec<u8> {
    Layer::default()
        .file("bin/sh", 0o755, "a shell")
        .file("app/data", 0o644, "")
        .link("proc2", "/proc")
        .finish()
}

fn image(name: &str) -> Image {
    let top = Layer::default().file("app/name", 0o644, name).finish();
    Image::new(
        json!({ "Cmd": ["sh"], "WorkingDir": "/app", "ExposedPorts": { "3000/tcp": {} } }),
        vec![base(), top],
    )
}

fn base_layer(root: &Path) -> PathBuf {
    root.join(ociimage::layer_path(&fake::sha256(&base())))
}

impl TestStore {
    async fn stage_image(&self, image: &Image) -> (Release, PathBuf) {
        let release = self.resolve(&self.origin.put(image.docker_archive())).await;
        self.store.stage(&release, &Progress::ignored()).await.unwrap();
        let root = self.store.verify(&release.id).await.unwrap();
        (release, root)
    }
}

#[tokio::test]
async fn archive_and_layout_produce_same_image_id() {
    let host = TestStore::new();
    let mut image = image("one");
    image.layers.push(base());
    let (release, _) = host.stage_image(&image).await;
    let layout = host.folder.path().join("layout");
    let options = ImageOptions::default();
    image.write_layout(&layout);
    let local =
        LocalRelease::from_layout(&layout, &layout.with_extension("release"), &options, drop)
            .unwrap();
    assert!(release.id.is_image() && local.id() == release.id);
    let defined = release.service(&"any".parse().unwrap()).unwrap();
    assert_eq!((defined.keys["port"].as_str(), host.temp_dirs()), ("3000", Vec::new()));
}

#[tokio::test]
async fn only_new_layers_are_transferred() {
    let host = TestStore::new();
    let (first, first_root) = host.stage_image(&image("one")).await;
    let file = host.folder.path().join("two.tar");
    fs::write(&file, image("two").docker_archive()).unwrap();
    let local = tokio::task::spawn_blocking(move || open(&file)).await.unwrap();
    let bases = [first.id];
    let Ok(Some(Missing::Files(base))) = host.store.missing(&local.id(), &bases, &[]).await else {
        panic!()
    };
    let (bytes, layers) = parcel(&local, base.as_ref());
    let uploaded = host.receive(&local.id(), &bases, bytes).await.unwrap();
    let (_, downloaded) = host.stage_image(&image("three")).await;
    let inode = |root: &Path| base_layer(root).metadata().unwrap().ino();
    assert_eq!(
        (layers, inode(&uploaded), inode(&downloaded)),
        (1, inode(&first_root), inode(&first_root))
    );
}

#[tokio::test]
async fn damaged_layer_is_detected_and_not_reused() {
    let host = TestStore::new();
    let (first, root) = host.stage_image(&image("one")).await;
    fs::set_permissions(base_layer(&root), Permissions::from_mode(0o600)).unwrap();
    fs::write(base_layer(&root), "damaged").unwrap();
    assert!(host.store.verify(&first.id).await.is_err());
    let (_, next) = host.stage_image(&image("two")).await;
    assert_eq!(fs::read(base_layer(&next)).unwrap(), base());
}

#[tokio::test]
async fn layer_with_mismatched_digest_is_not_staged() {
    let host = TestStore::new();
    let (_, staged) = host.stage_image(&image("one")).await;
    let forged = host.folder.path().join("forged");
    assert!(
        std::process::Command::new("cp")
            .arg("-r")
            .args([&staged, &forged])
            .status()
            .unwrap()
            .success()
    );
    fs::set_permissions(base_layer(&forged), Permissions::from_mode(0o600)).unwrap();
    fs::write(base_layer(&forged), Layer::default().finish()).unwrap();
    let release = host.resolve(forged.to_str().unwrap()).await;
    let fault = host.store.stage(&release, &Progress::ignored()).await.unwrap_err();
    assert!(Chain(&fault).to_string().contains("not those of an image"), "{fault:?}");
    atomicfile::remove_tree(&forged).unwrap();
}

#[tokio::test]
async fn wrong_or_oversized_layer_is_refused() {
    let host =
        TestStore::with_limits(Limits { bytes: 100_000, reserve_bytes: 0, ..Limits::default() });
    let mut changed = image("one").docker_archive();
    let at = changed.windows(7).position(|bytes| bytes == b"a shell").unwrap();
    changed[at] = b'A';
    assert!(
        host.resolve_error(&host.origin.put(changed)).await.contains("does not match its digest")
    );

    let mut large = image("one");
    let layout = host.folder.path().join("layout");
    large.layers.push(Layer::default().file("zeros", 0, vec![0; 200_000]).finish());
    large.write_layout(&layout);
    let mut archive = tar::Builder::new(Vec::new());
    archive.append_dir_all(".", &layout).unwrap();
    let problem = host.resolve_error(&host.origin.put(archive.into_inner().unwrap())).await;
    assert!(problem.starts_with("the uncompressed image contains more than"), "{problem}");
    assert_eq!(host.temp_dirs(), [""; 0]);
}

#[tokio::test]
async fn image_that_cannot_run_is_refused() {
    let host = TestStore::new();
    let service = "version = 1\n[service.web]\n";
    let cases: [(Value, String, &str); 14] = [
        (
            json!({ "Cmd": ["sh"] }),
            format!("{service}[job.cleanup]\ncommand = ['rake']\nschedule = '@daily'"),
            "job.cleanup: the image has no program",
        ),
        (json!({ "Cmd": ["/bash.sh"] }), String::new(), "has no \"/bin/bash\", the interpreter"),
        (json!({ "Cmd": ["/crlf.sh"] }), String::new(), "Windows line endings"),
        (json!({}), String::new(), "has no CMD or ENTRYPOINT"),
        (json!({ "Cmd": ["node"] }), String::new(), "has no program \"node\""),
        (json!({ "Cmd": ["/app/data"] }), String::new(), "is not executable"),
        (json!({ "Cmd": ["sh"], "User": "app" }), String::new(), "not in the image's /etc/passwd"),
        (json!({ "Cmd": ["sh"], "StopSignal": "SIGRTMIN+3" }), String::new(), "set stop_signal"),
        (
            json!({ "Cmd": ["sh"] }),
            format!("{service}container = {{}}\nentrypoint = []"),
            "set command too",
        ),
        (
            json!({ "Entrypoint": ["sh", "-c", "app"] }),
            format!("migrate = ['sh']\n{service}container = {{}}"),
            "migrate: the image's ENTRYPOINT is in shell form",
        ),
        (
            json!({ "Entrypoint": ["sh"] }),
            format!("{service}command = ['work']"),
            "begin it with \"sh\"",
        ),
        (
            json!({ "Cmd": ["sh"] }),
            format!("migrate = ['rake']\n{service}"),
            "migrate: the image has no program",
        ),
        (
            json!({ "Cmd": ["sh"] }),
            format!("{service}writable = ['/app/data/x']"),
            "is a file in the image",
        ),
        (
            json!({ "Cmd": ["sh"] }),
            format!("{service}writable = ['proc2/sys']"),
            "cannot be made a writable folder",
        ),
    ];
    for (config, manifest, expected) in cases {
        let scripts = Layer::default().file("bash.sh", 0o755, "#!/bin/bash -e\n").file(
            "crlf.sh",
            0o755,
            "#!/bin/sh\r\n",
        );
        let top = scripts.file(manifest::FILE, 0o644, manifest).finish();
        let problem = host
            .resolve_error(&host.origin.put(Image::new(config, vec![base(), top]).docker_archive()))
            .await;
        assert!(problem.contains(expected), "{problem} does not contain {expected}");
    }
}

#[test]
fn oversized_layer_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let [layout, release] = ["layout", "release"].map(|name| dir.path().join(name));
    image("one").write_layout(&layout);
    let options = ImageOptions::default();
    let blob = &ociimage::Layout::open(&layout, &options.selection, false).unwrap().layers[0];
    fs::File::create(&blob.path).unwrap().set_len(Limits::default().bytes + 1).unwrap();
    let error = LocalRelease::from_layout(&layout, &release, &options, drop).err().unwrap();
    assert!(format!("{error:?}").contains("the uncompressed image"), "{error:?}");
}
