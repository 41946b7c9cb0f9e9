use std::{fs, os::unix::fs::symlink, path::Path};

use serde_json::{Value, json};

use crate::{
    Layout, Selection,
    fake::{self, Image, Layer},
    is_layout,
};

fn image(architecture: &str, name: &str) -> Image {
    let layers = vec![Layer::default().file(name, 0o755, architecture).finish()];
    Image { architecture: architecture.into(), config: json!({ "Cmd": [name] }), layers }
}

fn open(layout: &Path, tag: Option<&str>, platform: &str) -> Result<Layout, String> {
    let selection = Selection { tag: tag.map(Into::into), platform: platform.parse().unwrap() };
    Layout::open(layout, &selection, true).map_err(|error| error.to_string())
}

fn path_of(layout: &Path, descriptor: &Value) -> std::path::PathBuf {
    layout.join("blobs").join(descriptor["digest"].as_str().unwrap().replace(':', "/"))
}

#[test]
fn nested_index_yields_the_platform_and_never_an_attestation() {
    let dir = tempfile::tempdir().unwrap();
    let layout = dir.path();
    let mut attestation = image("unknown", "sbom").add_to(layout);
    attestation["platform"]["os"] = "unknown".into();
    let manifests =
        [attestation, image("arm64", "a").add_to(layout), image("amd64", "a").add_to(layout)];
    fake::write_index(layout, &[fake::add_blob(layout, "index.v1+json", &fake::index(&manifests))]);
    for architecture in ["amd64", "arm64"] {
        assert_eq!(
            open(layout, None, &format!("linux/{architecture}")).unwrap().config.architecture,
            architecture
        );
    }
    let problem = open(layout, None, "linux/riscv64").unwrap_err();
    assert!(
        problem.contains(r#"only for ["linux/arm64", "linux/amd64"]; build it with --platform"#),
        "{problem}"
    );

    // `docker save` omits the manifests of platforms that were not pulled, although the index still
    // lists them.
    fs::remove_file(path_of(layout, &manifests[2])).unwrap();
    assert_eq!(open(layout, None, "linux/amd64").unwrap().config.architecture, "arm64");
}

#[test]
fn layout_with_several_images_requires_tag() {
    let dir = tempfile::tempdir().unwrap();
    let add = |name| {
        fake::named(image("amd64", name).add_to(dir.path()), &format!("example.com/{name}:latest"))
    };
    fake::write_index(dir.path(), &[add("web"), add("worker")]);
    assert!(open(dir.path(), None, "linux/amd64").unwrap_err().contains("it has several images"));
    assert_eq!(open(dir.path(), Some("worker"), "linux/amd64").unwrap().config.cmd, ["worker"]);
    assert!(
        open(dir.path(), Some("orker"), "linux/amd64")
            .unwrap_err()
            .contains("it has no image \"orker\"")
    );
}

#[test]
fn blob_must_exist_inside_the_layout_and_match_its_digest() {
    let dir = tempfile::tempdir().unwrap();
    let layout = dir.path().join("layout");
    let outside = dir.path().join("outside");
    let manifest = image("amd64", "a").add_to(&layout);
    fake::write_index(&layout, std::slice::from_ref(&manifest));
    let problem = || open(&layout, None, "linux/amd64").unwrap_err();
    let layer = open(&layout, None, "linux/amd64").unwrap().layers.remove(0);
    fs::rename(&layer.path, &outside).unwrap();
    assert!(problem().contains("is missing from it; pull or build the image again"));
    symlink(&outside, &layer.path).unwrap();
    assert!(problem().contains("is missing from it"));

    fs::write(&outside, "other").unwrap();
    assert!(layer.read(|_| ()).unwrap_err().to_string().contains("does not match its digest"));
    fs::write(path_of(&layout, &manifest), "{}").unwrap();
    assert!(problem().contains("does not match its digest"));
}

#[test]
fn empty_index_falls_back_to_docker_manifest() {
    let dir = tempfile::tempdir().unwrap();
    let descriptor = image("amd64", "a").add_to(dir.path());
    let manifest: Value =
        serde_json::from_slice(&fs::read(path_of(dir.path(), &descriptor)).unwrap()).unwrap();
    let name = |descriptor| path_of(Path::new(""), descriptor);
    let saved = json!([{ "Config": name(&manifest["config"]), "RepoTags": null, "Layers": [name(&manifest["layers"][0])] }]);
    fs::write(dir.path().join("manifest.json"), saved.to_string()).unwrap();
    fs::write(dir.path().join("index.json"), r#"{ "schemaVersion": 2, "manifests": null }"#)
        .unwrap();
    assert_eq!(open(dir.path(), None, "linux/amd64").unwrap().config.cmd, ["a"]);
}

#[test]
fn directory_release_is_not_detected_as_layout() {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("manifest.json"), r#"{ "name": "a web application" }"#).unwrap();
    assert!(!is_layout(dir.path()));
    image("amd64", "a").write_layout(dir.path());
    assert!(is_layout(dir.path()));
    fs::create_dir_all(dir.path().join("bin/serve")).unwrap();
    assert!(!is_layout(dir.path()));
}
