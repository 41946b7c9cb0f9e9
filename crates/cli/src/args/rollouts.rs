//! What begins rollouts, follows them, shows them and stops them.

use std::{path::PathBuf, time::Duration};

use api::v1::Cursor;
use clap::{ArgGroup, Args, ValueEnum};
use model::{RolloutId, ServiceName};

use super::{OneOrAll, Which};

#[derive(Debug, Args)]
pub(crate) struct Push {
    /// The release: a directory with bin/serve and, optionally, bin/migrate; or an archive of one, as s3://BUCKET/KEY or https://HOST/PATH; or a
    /// Nix store path, or a link to one such as ./result; or - for standard input: a path, or what `nix build --json` prints.
    pub(crate) source: PathBuf,
    /// The SHA-256 of an archive that does not have it in its name.
    #[arg(long, value_name = "HEX")]
    pub(crate) sha256: Option<String>,
    #[command(flatten)]
    pub(crate) which: Which,
    /// The policy of the service from now on, as a TOML file, or - for standard input.
    #[arg(long, value_name = "FILE")]
    pub(crate) policy: Option<PathBuf>,
    /// Only say what would happen, and what stands against it now. Nothing is changed.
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
    /// A directory with bin/serve and, optionally, bin/migrate.
    pub(crate) dir: PathBuf,
    /// The archive to write, or the directory to write it to. Its own name has its SHA-256 in it.
    #[arg(short = 'o', long = "to", value_name = "FILE")]
    pub(crate) to: Option<PathBuf>,
}

/// Where the release comes from, for the record. What is not said is taken from the environment of GitHub Actions, GitLab or Buildkite.
#[derive(Debug, Args)]
pub(crate) struct From {
    /// The revision that the release was built from; in CI: the one that it runs for.
    #[arg(long, value_name = "REV")]
    pub(crate) git_rev: Option<String>,
    /// The run of CI that pushes it, as its address; in CI: this run.
    #[arg(long, value_name = "URL")]
    pub(crate) ci_run: Option<String>,
    /// Who made the change; in CI: who caused the run.
    #[arg(long, value_name = "WHO")]
    pub(crate) author: Option<String>,
}

/// What begins a rollout to a release that the fleet knows already.
#[derive(Debug, Args)]
pub(crate) struct Begin {
    #[command(flatten)]
    pub(crate) which: Which,
    #[command(flatten)]
    pub(crate) wait: Wait,
    #[command(flatten)]
    pub(crate) by: By,
}

/// What goes back to a release that has completed before.
#[derive(Debug, Args)]
pub(crate) struct Rollback {
    /// The release to go back to: its id or git revision, or the beginning of one. Without it: the completed release before the present
    /// one that was not rolled away from.
    #[arg(long, value_name = "RELEASE")]
    pub(crate) to: Option<String>,
    /// Only leave this release: do nothing, and end with 0, if the service has left it already. Use it in scripts.
    #[arg(long, value_name = "RELEASE")]
    pub(crate) from: Option<String>,
    /// Only say where it would go, and which migrations have run since. Nothing is changed.
    #[arg(long, conflicts_with = "waits")]
    pub(crate) dry_run: bool,
    #[command(flatten)]
    pub(crate) begin: Begin,
}

/// The rollout under way of one service, and who asks.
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
    /// Leave changed hosts on the new release, and the fleet mixed.
    #[arg(long)]
    pub(crate) leave: bool,
}

#[derive(Debug, Args)]
#[group(skip)]
#[command(group(ArgGroup::new("waits").multiple(true).args(["wait", "until"])))]
pub(crate) struct Wait {
    /// Follow the rollout to its end, and end with its exit code.
    #[arg(long)]
    pub(crate) wait: bool,
    /// Follow the rollout until then: `canary` ends with 0 as soon as the first wave has soaked, while the rollout goes on.
    #[arg(long, value_enum)]
    pub(crate) until: Option<Until>,
    /// Give up waiting after this time, with exit code 75; the rollout goes on.
    #[arg(long, value_parser = humantime::parse_duration, requires = "waits")]
    pub(crate) timeout: Option<Duration>,
}

impl Wait {
    /// Until when the rollout is followed; not at all when nobody asked for it.
    pub(crate) fn until(&self) -> Option<Until> {
        self.until.or(self.wait.then_some(Until::Done))
    }
}

/// Until when a rollout is followed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Until {
    /// The first wave has soaked.
    Canary,
    /// The rollout is over.
    Done,
}

/// Who asks, where a reason is welcome.
#[derive(Debug, Args)]
pub(crate) struct By {
    /// Who asks, for the record; the user of this shell when absent.
    #[arg(long)]
    pub(crate) by: Option<String>,
    /// Why, for the record.
    #[arg(long, default_value = "", value_name = "WHY")]
    pub(crate) reason: String,
}

/// What is watched, in a word.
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
    /// The rollout, such as r12, or the service, or both. Without a rollout: the one under way, or else the last.
    #[arg(value_name = "ROLLOUT|SERVICE", num_args = 0..=2)]
    pub(crate) of: Vec<Watched>,
    /// The service, as an option. Not needed where the fleet has one only.
    #[arg(long)]
    pub(crate) service: Option<ServiceName>,
    /// Follow it until then.
    #[arg(long, value_enum, default_value_t = Until::Done)]
    pub(crate) until: Until,
    /// Give up after this time, with exit code 75; the rollout goes on.
    #[arg(long, value_parser = humantime::parse_duration)]
    pub(crate) timeout: Option<Duration>,
}

#[derive(Debug, Args)]
pub(crate) struct Status {
    #[command(flatten)]
    pub(crate) service: OneOrAll,
    /// A line for every host, however many there are.
    #[arg(long)]
    pub(crate) all: bool,
    /// End with exit code 1 if a service is down or degraded.
    #[arg(long)]
    pub(crate) check: bool,
}

#[derive(Debug, Args)]
pub(crate) struct History {
    #[command(flatten)]
    pub(crate) which: Which,
    /// At most this many rollouts.
    #[arg(long, default_value_t = 20)]
    pub(crate) limit: u32,
}

#[derive(Debug, Args)]
pub(crate) struct Events {
    #[command(flatten)]
    pub(crate) service: OneOrAll,
    /// Stay, and print what happens next.
    #[arg(short, long)]
    pub(crate) follow: bool,
    /// Only what came after this place, such as 42.0.
    #[arg(long)]
    pub(crate) after: Option<Cursor>,
}
