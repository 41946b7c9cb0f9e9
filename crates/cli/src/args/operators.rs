//! Arguments of the operator commands. Those that override a safety check require a reason and a confirmation.

use std::{path::PathBuf, time::Duration};

use clap::{Arg, Args, Subcommand, ValueEnum};
use model::{HostId, ServiceName};

use super::{By, Which};

/// Options of a command that overrides a safety check.
#[derive(Debug, Args)]
pub(crate) struct OnYourWord {
    /// Name to record in the event log. Default: your user name.
    #[arg(long, value_name = "NAME")]
    pub(crate) by: Option<String>,
    /// Reason to record in the event log. Required.
    #[arg(long, value_name = "WHY", value_parser = reason)]
    pub(crate) reason: String,
    /// Skip the confirmation prompt.
    #[arg(long)]
    pub(crate) yes: bool,
}

/// Makes the reason of [`By`] required.
pub(super) fn require_reason(arg: Arg) -> Arg {
    if arg.get_id() != "reason" {
        return arg;
    }
    arg.default_value(None)
        .required(true)
        .value_parser(reason)
        .help("Reason to record in the event log. Required")
}

fn reason(text: &str) -> Result<String, String> {
    let text = text.trim();
    if text.is_empty() { Err("must not be empty".into()) } else { Ok(text.to_owned()) }
}

#[derive(Debug, Subcommand)]
pub(crate) enum Locks {
    /// List locks, their holders, and what would release them.
    #[command(alias = "ls")]
    List(OneOrAll),
    /// Force-release a lock. Stop its holder first: a live host continues its update or migration.
    Break(Break),
}

/// One service, or all of them.
#[derive(Debug, Args)]
pub(crate) struct OneOrAll {
    /// Show only this service.
    #[arg(value_name = "SERVICE", conflicts_with = "service")]
    named: Option<ServiceName>,
    /// Same as the SERVICE argument.
    #[arg(long, value_name = "SERVICE")]
    service: Option<ServiceName>,
}

impl OneOrAll {
    /// The service to filter by, if any.
    pub(crate) fn only(self) -> Option<ServiceName> {
        self.named.or(self.service)
    }
}

#[derive(Debug, Args)]
pub(crate) struct Break {
    /// Host whose slot to release.
    #[arg(required_unless_present = "migration")]
    pub(crate) host: Option<HostId>,
    /// Release the migration lock instead. The migration's result becomes unknown.
    #[arg(long, conflicts_with = "host")]
    pub(crate) migration: bool,
    /// Service name. Optional if the fleet has only one service.
    #[arg(long)]
    pub(crate) service: Option<ServiceName>,
    #[command(flatten)]
    pub(crate) word: OnYourWord,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Hosts {
    /// List hosts, whether they are reachable, and what they run.
    #[command(alias = "ls")]
    List,
    /// Take a host out of service for maintenance, until `hosts admit`.
    Drain(HostAct),
    /// Put a drained host back into service.
    #[command(alias = "undrain")]
    Admit(HostAct),
    /// Skip a host in rollouts, and do not count it as unavailable.
    Exclude(HostWord),
    /// Include an excluded host in rollouts again.
    Include(HostBy),
    /// Remove a dead host permanently. Releases its locks, and frees its name for another machine.
    Remove(Remove),
}

#[derive(Debug, Args)]
pub(crate) struct HostAct {
    /// Host name.
    pub(crate) host: HostId,
    /// Apply to this service only. Default: all services of the host.
    #[arg(long)]
    pub(crate) service: Option<ServiceName>,
    #[command(flatten)]
    pub(crate) wait: WaitFor,
    #[command(flatten)]
    pub(crate) by: By,
}

#[derive(Debug, Args)]
pub(crate) struct WaitFor {
    /// Wait until the change has taken effect.
    #[arg(long)]
    pub(crate) wait: bool,
    /// Stop waiting after this time and exit with 75, or with 69 if no majority of the voters is reachable. The request
    /// stays in effect. Default: no limit, or one minute without a majority.
    #[arg(long, value_parser = humantime::parse_duration, requires = "wait")]
    pub(crate) timeout: Option<Duration>,
}

#[derive(Debug, Args)]
pub(crate) struct Stop {
    #[command(flatten)]
    pub(crate) which: Which,
    #[command(flatten)]
    pub(crate) wait: WaitFor,
    #[command(flatten)]
    pub(crate) word: OnYourWord,
}

#[derive(Debug, Args)]
pub(crate) struct Start {
    #[command(flatten)]
    pub(crate) which: Which,
    #[command(flatten)]
    pub(crate) wait: WaitFor,
    #[command(flatten)]
    pub(crate) by: By,
}

#[derive(Debug, Args)]
pub(crate) struct HostBy {
    /// Host name.
    pub(crate) host: HostId,
    /// Apply to this service only. Default: all services of the host.
    #[arg(long)]
    pub(crate) service: Option<ServiceName>,
    #[command(flatten)]
    pub(crate) by: By,
}

#[derive(Debug, Args)]
pub(crate) struct HostWord {
    /// Host name.
    pub(crate) host: HostId,
    /// Apply to this service only. Default: all services of the host.
    #[arg(long)]
    pub(crate) service: Option<ServiceName>,
    #[command(flatten)]
    pub(crate) word: OnYourWord,
}

#[derive(Debug, Args)]
pub(crate) struct Remove {
    /// Host name.
    pub(crate) host: HostId,
    #[command(flatten)]
    pub(crate) word: OnYourWord,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Migration {
    /// List migrations, contracts and the last backup, with the last output of failed ones.
    #[command(aliases = ["list", "ls"])]
    Show(MigrationShow),
    /// Record the result of an interrupted migration or contract, or retry one.
    Resolve(Resolve),
}

#[derive(Debug, Args)]
pub(crate) struct MigrationShow {
    /// Show only this release (id or prefix) or this service.
    #[arg(value_name = "RELEASE|SERVICE")]
    pub(crate) of: Option<String>,
    /// Show only this service.
    #[arg(long)]
    pub(crate) service: Option<ServiceName>,
}

#[derive(Debug, Args)]
pub(crate) struct Resolve {
    /// Release id or a prefix of it, as shown by `deployinator status`.
    pub(crate) release: String,
    /// The result that you found in the database.
    #[arg(value_enum)]
    pub(crate) verdict: Verdict,
    /// Service name. Optional if the fleet has only one service.
    #[arg(long)]
    pub(crate) service: Option<ServiceName>,
    #[command(flatten)]
    pub(crate) word: OnYourWord,
}

/// An operator's verdict on a migration.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Verdict {
    /// The migration completed; continue the rollout.
    Succeeded,
    /// The migration failed; quarantine the release.
    Failed,
    /// Run the migration again.
    Retry,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Quarantine {
    /// List quarantined releases, and why they failed.
    #[command(alias = "ls")]
    List(OneOrAll),
    /// Block a release from being deployed again. For the current one, use `rollback --quarantine`.
    Add(QuarantineAdd),
    /// Allow a quarantined release to be deployed again.
    #[command(name = "lift", alias = "release")]
    Release(QuarantineRelease),
}

#[derive(Debug, Args)]
#[command(mut_args(require_reason))]
pub(crate) struct QuarantineAdd {
    /// Release: an id, a git revision, or a prefix of either, as shown by `deployinator history`.
    pub(crate) release: String,
    #[command(flatten)]
    pub(crate) which: Which,
    #[command(flatten)]
    pub(crate) by: By,
}

#[derive(Debug, Args)]
pub(crate) struct QuarantineRelease {
    /// Release id or a prefix of it, as shown by `deployinator status`.
    pub(crate) release: String,
    /// Service name. Optional if the fleet has only one service.
    #[arg(long)]
    pub(crate) service: Option<ServiceName>,
    #[command(flatten)]
    pub(crate) word: OnYourWord,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Policy {
    /// Print the policy of a service, as TOML for `policy set`.
    Show(OneOrAll),
    /// Replace the policy of a service.
    Set(PolicySet),
}

#[derive(Debug, Args)]
pub(crate) struct PolicySet {
    /// TOML file with the whole policy, or - for standard input. Missing keys are reset to their defaults.
    pub(crate) file: PathBuf,
    #[command(flatten)]
    pub(crate) which: Which,
    #[command(flatten)]
    pub(crate) by: By,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Cluster {
    /// Show the voters, the leader and silent hosts.
    Show,
    /// Form a new cluster without waiting for lost hosts.
    Bootstrap(Bootstrap),
    /// Back up the cluster's state and its list of voters.
    Backup(Backup),
    /// Rebuild a cluster that lost its majority, from a surviving voter or a backup.
    Recover(Recover),
    /// Let the fleet level rise, and give up rollbacks to systems with older agents.
    RaiseLevel(OnYourWord),
    /// Disable plaintext on all agents, once every host has TLS.
    RequireTls {
        /// Allow plaintext again on hosts that set transport.insecure.
        #[arg(long)]
        undo: bool,
        #[command(flatten)]
        by: By,
    },
}

#[derive(Debug, Args)]
pub(crate) struct Backup {
    /// File to write, atomically. Default: standard output.
    #[arg(long, value_name = "FILE")]
    pub(crate) to: Option<PathBuf>,
}

#[derive(Debug, Args)]
pub(crate) struct Recover {
    /// The lost voters: list every unreachable voter, and no others. With --from, list all voters of the backup, and
    /// the unreachable voters of the agent's current cluster.
    #[arg(long, required = true, value_name = "HOST", num_args = 1..)]
    pub(crate) lost: Vec<HostId>,
    /// Restore from this backup, if every voter's disk is lost.
    #[arg(long, value_name = "FILE")]
    pub(crate) from: Option<PathBuf>,
    /// Show what would be kept and what would be lost, without changing anything.
    #[arg(long)]
    pub(crate) dry_run: bool,
    #[command(flatten)]
    pub(crate) word: OnYourWord,
}

#[derive(Debug, Args)]
pub(crate) struct Bootstrap {
    /// Lost host to leave out. Can be repeated.
    #[arg(long, required = true, value_name = "HOST")]
    pub(crate) without: Vec<HostId>,
    #[command(flatten)]
    pub(crate) word: OnYourWord,
}

#[derive(Debug, Args)]
pub(crate) struct Explain {
    /// Name of the hold, such as `host_silent`. Omit it to list all holds.
    pub(crate) hold: Option<String>,
}

#[derive(Debug, Args)]
pub(crate) struct Completions {
    /// Shell to generate the script for.
    #[arg(value_enum)]
    pub(crate) shell: clap_complete::Shell,
}

#[derive(Debug, Args)]
pub(crate) struct Man {
    /// Write one page per command to this directory, creating it if needed.
    #[arg(long)]
    pub(crate) dir: Option<PathBuf>,
}
