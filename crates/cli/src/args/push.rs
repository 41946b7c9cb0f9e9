//! Arguments of `push`.

use std::path::PathBuf;

use clap::Args;

use super::{OperatorArgs, ServiceList, Wait};

#[derive(Debug, Args)]
pub(crate) struct Push {
    /// The release: a folder, archive, Nix store path or container image.
    /// That is, a directory with a deployinator.toml or bin/serve, a .tar.zst, .tar.gz, .tar
    /// or single executable (local, or at s3://BUCKET/KEY or https://HOST/PATH), or a Nix store
    /// path or a link to one, such as ./result. Or a container image: docker-daemon:NAME,
    /// podman:NAME, docker://REGISTRY/NAME, the output of `docker save`, or an OCI layout. Local
    /// files that the hosts lack are uploaded. Use - to read a path or the output of `nix build
    /// --json` from standard input.
    #[arg(required_unless_present = "from_fleet")]
    pub(crate) source: Option<PathBuf>,
    /// Deploy the release that is serving in this saved fleet, with the same id. Needs the role
    /// deployer there.
    #[arg(long, value_name = "FLEET", conflicts_with_all = ["source", "sha256", "no_upload", "exclude", "nix_key", "manifest", "platform"])]
    pub(crate) from_fleet: Option<String>,
    /// SHA-256 of the archive, if its file name does not contain it.
    #[arg(long, value_name = "HEX")]
    pub(crate) sha256: Option<String>,
    /// Upload nothing: the hosts must have the release at the same path, or in a Nix cache.
    #[arg(long)]
    pub(crate) no_upload: bool,
    /// Leave files of the directory out, like a line of .deployinatorignore, in the syntax of
    /// .gitignore. Can be repeated.
    #[arg(long, value_name = "PATTERN", conflicts_with = "no_upload")]
    pub(crate) exclude: Vec<String>,
    /// Sign the Nix closure with this secret key before uploading it.
    #[arg(long, value_name = "FILE", conflicts_with = "no_upload")]
    pub(crate) nix_key: Option<PathBuf>,
    /// Use this deployinator.toml for a container image, in place of the one in its working
    /// directory.
    #[arg(long, value_name = "FILE", conflicts_with = "no_upload")]
    pub(crate) manifest: Option<PathBuf>,
    /// The hosts' platform for a container image, such as linux/arm64. Default: that of the agent
    /// that answers.
    #[arg(long, value_name = "PLATFORM", conflicts_with = "no_upload")]
    pub(crate) platform: Option<ociimage::Platform>,
    #[command(flatten)]
    pub(crate) services: ServiceList,
    /// Stop all hosts, migrate, and then start the new release. Use it if the old release cannot
    /// survive the migration.
    #[arg(long)]
    pub(crate) downtime: bool,
    /// Rename this application to the name in the release's deployinator.toml. The release takes
    /// over its services, secrets and data.
    #[arg(long, value_name = "NAME")]
    pub(crate) rename_from: Option<model::ApplicationName>,
    /// Replace each service's policy with this TOML file, or - for standard input.
    #[arg(long, value_name = "FILE")]
    pub(crate) policy: Option<PathBuf>,
    /// Show the plan and anything that would block it, without changing anything.
    #[arg(long, conflicts_with = "waits")]
    pub(crate) dry_run: bool,
    #[command(flatten)]
    pub(crate) from: ProvenanceArgs,
    #[command(flatten)]
    pub(crate) wait: Wait,
    #[command(flatten)]
    pub(crate) by: OperatorArgs,
}

/// Provenance of a release. Defaults come from the environment of GitHub Actions, GitLab or
/// Buildkite.
#[derive(Debug, Clone, Args)]
pub(crate) struct ProvenanceArgs {
    /// Git revision that the release was built from. Default: that of the CI run, the image's
    /// label or the checkout.
    #[arg(long, value_name = "REV")]
    pub(crate) git_rev: Option<String>,
    /// URL of the CI run that pushes the release. Detected in CI.
    #[arg(long, value_name = "URL")]
    pub(crate) ci_run: Option<String>,
    /// Author of the change. Default in CI: the user who triggered the run.
    #[arg(long, value_name = "NAME")]
    pub(crate) author: Option<String>,
}
