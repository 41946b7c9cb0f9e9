//! Parses container image references, and saves an image to a file with `docker`, `podman` or
//! `skopeo`.

use std::{
    fs::File,
    io,
    path::{Path, PathBuf},
    process::Stdio,
};

use ociimage::Platform;
use tokio::process::Command;

use crate::failure::Failure;

/// The name of the saved image in the scratch directory.
const SAVED: &str = "saved";

/// The location of an image, written with one of skopeo's transport prefixes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ImageSource {
    /// An image in the store of `docker` or `podman`.
    Engine { program: &'static str, name: String },
    /// The whole reference, with `docker://`.
    Registry(String),
    /// An archive or a layout, and the name of an image in it.
    Path(PathBuf, Option<String>),
}

impl ImageSource {
    /// `None` for a source without one of the prefixes.
    pub(super) fn parse(source: &str) -> Option<Self> {
        let (prefix, rest) = source.split_once(':')?;
        Some(match prefix {
            "docker-daemon" => Self::Engine { program: "docker", name: rest.into() },
            "podman" | "containers-storage" => {
                Self::Engine { program: "podman", name: rest.into() }
            }
            "docker" if rest.starts_with("//") => Self::Registry(source.into()),
            "oci" | "oci-archive" | "docker-archive" => match rest.split_once(':') {
                Some((path, tag)) => Self::Path(path.into(), Some(tag.into())),
                None => Self::Path(rest.into(), None),
            },
            _ => return None,
        })
    }

    /// Returns the archive or layout, which a tool may first have to write into `scratch`.
    pub(crate) async fn save(
        &self,
        platform: &Platform,
        scratch: &Path,
    ) -> Result<PathBuf, Failure> {
        let saved = scratch.join(SAVED);
        match self {
            Self::Path(path, _) => return Ok(path.clone()),
            Self::Engine { program, name } => {
                let mut command = Command::new(program);
                // Redirect standard output, because Docker installed as a snap cannot open the
                // scratch directory.
                let output = File::create(&saved).map_err(|error| {
                    tool_failure(program, &error.to_string(), "set TMPDIR to a writable directory")
                })?;
                command.args(["save", "--"]).arg(with_tag(name)).stdout(output);
                let next =
                    format!("check that `{program} images` lists it, or push an archive of it");
                run(command, program, &next).await?;
            }
            Self::Registry(reference) => {
                let mut command = Command::new("skopeo");
                command.args(["--override-os", "linux", "--override-arch", &platform.architecture]);
                command.args(
                    platform.variant.iter().flat_map(|variant| ["--override-variant", variant]),
                );
                command
                    .args(["copy", "--remove-signatures", reference])
                    .arg(format!("oci:{}:image", saved.display()));
                command.stdout(io::stderr());
                run(
                    command,
                    "skopeo",
                    "check the name, and sign in with `skopeo login` if the image is private",
                )
                .await?;
            }
        }
        Ok(saved)
    }
}

/// Without a tag, `docker save` would write every image of that name.
fn with_tag(name: &str) -> String {
    let is_id = name.len() >= 12 && name.bytes().all(|byte| byte.is_ascii_hexdigit());
    let has_tag = name.rsplit('/').next().is_some_and(|last| last.contains(':'));
    if is_id || has_tag { name.to_owned() } else { format!("{name}:latest") }
}

async fn run(mut command: Command, program: &str, next: &str) -> Result<(), Failure> {
    let child = command.stdin(Stdio::null()).stderr(Stdio::piped()).kill_on_drop(true).spawn();
    let child = child.map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => {
            let next = format!(
                "install {program}, or push an archive of the image, such as the output of `docker save`"
            );
            tool_failure(program, "it is not installed", &next)
        }
        _ => tool_failure(program, &error.to_string(), next),
    })?;
    let output = child
        .wait_with_output()
        .await
        .map_err(|error| tool_failure(program, &error.to_string(), next))?;
    if output.status.success() {
        return Ok(());
    }
    let stderr = String::from_utf8_lossy(&output.stderr);
    let last_line = stderr.lines().map(str::trim).rfind(|line| !line.is_empty());
    Err(tool_failure(
        program,
        &last_line.map_or_else(
            || output.status.to_string(),
            |line| model::output::sanitize(line).to_string(),
        ),
        next,
    ))
}

fn tool_failure(program: &str, why: &str, next: &str) -> Failure {
    Failure::rejected(format!("push: read the image with {program}: {why}"), next)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_selects_the_source() {
        for (source, expected) in [
            (
                "docker-daemon:shop:v2",
                Some(ImageSource::Engine { program: "docker", name: "shop:v2".into() }),
            ),
            ("podman:shop", Some(ImageSource::Engine { program: "podman", name: "shop".into() })),
            (
                "docker://example.com:5000/shop",
                Some(ImageSource::Registry("docker://example.com:5000/shop".into())),
            ),
            (
                "docker-archive:all.tar:shop:v2",
                Some(ImageSource::Path("all.tar".into(), Some("shop:v2".into()))),
            ),
            ("oci:out", Some(ImageSource::Path("out".into(), None))),
            ("shop:v2", None),
            ("s3://releases/shop.tar", None),
        ] {
            assert_eq!(ImageSource::parse(source), expected, "{source}");
        }
    }

    #[test]
    fn a_name_without_a_tag_means_latest() {
        let names = ["shop", "shop:v2", "example.com:5000/shop", "0123456789ab", "shop@sha256:01"]
            .map(with_tag);
        assert_eq!(
            names,
            [
                "shop:latest",
                "shop:v2",
                "example.com:5000/shop:latest",
                "0123456789ab",
                "shop@sha256:01"
            ]
        );
    }
}
