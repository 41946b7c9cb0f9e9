//! Arguments of the commands that start, follow, show and stop rollouts.

use std::{path::PathBuf, time::Duration};

use api::v1::Cursor;
use clap::{ArgGroup, Args, ValueEnum};
use model::{RolloutId, ServiceName};

use super::{OneOrAll, Services, Which};

#[derive(Debug, Args)]
pub(crate) struct Push {
    /// The release: a directory with bin/serve and optionally bin/migrate, a .tar.zst, .tar.gz or single executable (local, or at
    /// s3://BUCKET/KEY or https://HOST/PATH), or a Nix store path or a link to one, such as ./result. Local files that the hosts lack are uploaded. Use - to read a path or the output of
    /// `nix build --json` from standard input.
    pub(crate) source: PathBuf,
    /// SHA-256 of the archive, if its file name does not contain it.
    #[arg(long, value_name = "HEX")]
    pub(crate) sha256: Option<String>,
    /// Upload nothing: the hosts must have the release at the same path, or in a Nix cache.
    #[arg(long)]
    pub(crate) no_upload: bool,
    /// Sign the Nix closure with this secret key before uploading it.
    #[arg(long, value_name = "FILE", conflicts_with = "no_upload")]
    pub(crate) nix_key: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) services: Services,
    /// Stop all hosts, migrate, and then start the new release. Use it if the old release cannot survive the migration.
    #[arg(long)]
    pub(crate) downtime: bool,
    /// Replace each service's policy with this TOML file, or - for standard input.
    #[arg(long, value_name = "FILE")]
    pub(crate) policy: Option<PathBuf>,
    /// Show the plan and anything that would block it, without changing anything.
    #[arg(long, conflicts_with = "waits")]
    pub(crate) dry_run: bool,
    #[command(flatten)]
    pub(crate) from: From,
    #[command(flatten)]
    pub(crate) wait: Wait,
    #[command(flatten)]
    pub(crate) by: By,
}

#[derive(Debug, Args)]
pub(crate) struct Pack {
    /// Release directory, with bin/serve and optionally bin/migrate.
    pub(crate) dir: PathBuf,
    /// Output file or directory. The default file name contains the archive's SHA-256.
    #[arg(short = 'o', long = "to", value_name = "FILE")]
    pub(crate) to: Option<PathBuf>,
}

/// Provenance of a release. Defaults come from the environment of GitHub Actions, GitLab or Buildkite.
#[derive(Debug, Args)]
pub(crate) struct From {
    /// Git revision that the release was built from. Detected in CI.
    #[arg(long, value_name = "REV")]
    pub(crate) git_rev: Option<String>,
    /// URL of the CI run that pushes the release. Detected in CI.
    #[arg(long, value_name = "URL")]
    pub(crate) ci_run: Option<String>,
    /// Author of the change. Default in CI: the user who triggered the run.
    #[arg(long, value_name = "NAME")]
    pub(crate) author: Option<String>,
}

/// Arguments of a rollout to a release that the fleet already knows.
#[derive(Debug, Args)]
pub(crate) struct Begin {
    #[command(flatten)]
    pub(crate) which: Which,
    #[command(flatten)]
    pub(crate) wait: Wait,
    #[command(flatten)]
    pub(crate) by: By,
}

/// Arguments of a rollback to a completed release.
#[derive(Debug, Args)]
pub(crate) struct Rollback {
    /// Release to roll back to: an id, a git revision, or a prefix of either. Default: the previous completed release,
    /// skipping any that was itself rolled back.
    #[arg(long, value_name = "RELEASE")]
    pub(crate) to: Option<String>,
    /// Roll back only if the service is still on this release; otherwise do nothing and exit with 0. Use it in scripts.
    #[arg(long, value_name = "RELEASE")]
    pub(crate) from: Option<String>,
    /// Also quarantine the release that the service leaves. Needs --reason and the role operator.
    #[arg(long, conflicts_with = "until")]
    pub(crate) quarantine: bool,
    /// Show the target release and the migrations that ran after it, without changing anything.
    #[arg(long, conflicts_with = "waits")]
    pub(crate) dry_run: bool,
    #[command(flatten)]
    pub(crate) services: Services,
    #[command(flatten)]
    pub(crate) wait: Wait,
    #[command(flatten)]
    pub(crate) by: By,
}

/// Selects the current rollout of a service.
#[derive(Debug, Args)]
pub(crate) struct Of {
    #[command(flatten)]
    pub(crate) which: Which,
    #[command(flatten)]
    pub(crate) by: By,
}

#[derive(Debug, Args)]
pub(crate) struct Abort {
    #[command(flatten)]
    pub(crate) of: Of,
    /// Do not roll back: updated hosts keep the new release, the others the old one.
    #[arg(long)]
    pub(crate) leave: bool,
}

#[derive(Debug, Clone, Copy, Args)]
#[group(skip)]
#[command(group(ArgGroup::new("waits").multiple(true).args(["wait", "until", "witness"])))]
pub(crate) struct Wait {
    /// Wait for the rollout to finish, and exit with its exit code.
    #[arg(long)]
    pub(crate) wait: bool,
    /// In a fleet of one host: confirm from this machine that the host is still reachable. Implies --wait.
    #[arg(long, hide = true, conflicts_with = "until")]
    pub(crate) witness: bool,
    /// Wait until this point. `canary` exits with 0 once the first wave has soaked, and `held` with 3 once only a
    /// person can continue. Neither ends the rollout.
    #[arg(long, value_enum)]
    pub(crate) until: Option<Until>,
    /// Stop waiting after this time, such as 10m, and exit with 75. The rollout continues.
    #[arg(long, value_parser = humantime::parse_duration, requires = "waits")]
    pub(crate) timeout: Option<Duration>,
}

impl Wait {
    /// The point at which to stop waiting, or `None` to return immediately.
    pub(crate) fn until(&self) -> Option<Until> {
        self.until.or((self.wait || self.witness).then_some(Until::Done))
    }
}

/// The point at which to stop following a rollout.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Until {
    /// The first wave has soaked.
    Canary,
    /// The rollout has finished, or needs a person, such as an approver.
    Held,
    /// The rollout has finished.
    Done,
}

/// The caller's name and an optional reason.
#[derive(Debug, Args)]
pub(crate) struct By {
    /// Name to record in the event log. Default: your user name.
    #[arg(long, value_name = "NAME")]
    pub(crate) by: Option<String>,
    /// Reason to record in the event log.
    #[arg(long, default_value = "", hide_default_value = true, value_name = "WHY")]
    pub(crate) reason: String,
}

/// A positional argument of `watch`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Watched {
    Rollout(RolloutId),
    Service(ServiceName),
}

impl std::str::FromStr for Watched {
    type Err = model::ids::InvalidId;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        text.parse().map(Self::Rollout).or_else(|_| text.parse().map(Self::Service))
    }
}

#[derive(Debug, Args)]
pub(crate) struct Watch {
    /// Rollout, such as r12, or service, or both. Default: the current rollout, or else the last one.
    #[arg(value_name = "ROLLOUT|SERVICE", num_args = 0..=2)]
    pub(crate) of: Vec<Watched>,
    /// Service name. Optional if the fleet has only one service.
    #[arg(long)]
    pub(crate) service: Option<ServiceName>,
    /// In a fleet of one host: confirm from this machine that the host is still reachable.
    #[arg(long, hide = true)]
    pub(crate) witness: bool,
    /// Stop following at this point.
    #[arg(long, value_enum, default_value_t = Until::Done)]
    pub(crate) until: Until,
    /// Stop waiting after this time, such as 10m, and exit with 75. The rollout continues.
    #[arg(long, value_parser = humantime::parse_duration)]
    pub(crate) timeout: Option<Duration>,
}

#[derive(Debug, Args)]
pub(crate) struct Status {
    #[command(flatten)]
    pub(crate) service: OneOrAll,
    /// Show one line per host, even in a large fleet.
    #[arg(long)]
    pub(crate) all: bool,
    /// Exit with 1 if a service is down or degraded.
    #[arg(long)]
    pub(crate) check: bool,
    /// Keep the status up to date. A pipe gets only the changes.
    #[arg(long, short, conflicts_with = "check")]
    pub(crate) follow: bool,
}

#[derive(Debug, Args)]
pub(crate) struct History {
    #[command(flatten)]
    pub(crate) which: Which,
    /// Maximum number of rollouts to show.
    #[arg(long, default_value_t = 20)]
    pub(crate) limit: u32,
}

#[derive(Debug, Args)]
pub(crate) struct Events {
    #[command(flatten)]
    pub(crate) service: OneOrAll,
    /// Keep printing new events.
    #[arg(short, long)]
    pub(crate) follow: bool,
    /// Show only events after this position, such as 42.0.
    #[arg(long)]
    pub(crate) after: Option<Cursor>,
}
