//! Command-line arguments. Doc comments on commands and options are the `--help` text.
//!
//! A command's own arguments are in the module of its name. Those that several commands use are in
//! `shared`.

mod abort;
mod agents;
mod approve;
mod ban;
mod ca;
#[cfg(test)]
mod checks;
mod cluster;
mod completions;
mod contract;
mod data;
mod events;
mod explain;
mod fleets;
mod freeze;
mod gate;
mod help;
mod history;
mod hosts;
mod init;
mod invocation;
mod locks;
mod logs;
mod man;
mod migration;
mod pack;
mod people;
mod policy;
mod push;
mod quarantine;
mod recover;
mod remove;
mod restart;
mod rollback;
mod run;
mod runs;
mod schema;
mod secrets;
mod shared;
mod sign;
mod start;
mod status;
mod stop;
mod suggestions;
mod system;
mod ui;
mod watch;

use clap::{Args, Parser, Subcommand, ValueEnum};

pub(crate) use provision::options::{Destination, Setup, SshArgs};

pub(crate) use self::{
    abort::*,
    agents::*,
    approve::*,
    ban::*,
    ca::*,
    cluster::*,
    completions::*,
    contract::*,
    data::*,
    events::*,
    explain::*,
    fleets::*,
    freeze::*,
    gate::*,
    help::{parser, short_parser, with_examples},
    history::*,
    hosts::*,
    init::*,
    invocation::Invocation,
    locks::*,
    logs::*,
    man::*,
    migration::*,
    pack::*,
    people::*,
    policy::*,
    push::*,
    quarantine::*,
    recover::*,
    remove::*,
    restart::*,
    rollback::*,
    run::*,
    runs::*,
    schema::*,
    secrets::*,
    shared::*,
    sign::*,
    start::*,
    status::*,
    stop::*,
    suggestions::add_suggestions,
    system::*,
    ui::*,
    watch::*,
};

/// Roll out releases to a fleet of Linux hosts.
#[derive(Debug, Parser)]
#[command(
    name = "deployinator",
    version,
    subcommand_required = true,
    arg_required_else_help = true
)]
pub(crate) struct Arguments {
    #[command(flatten)]
    pub(crate) common: GlobalOptions,
    #[command(subcommand)]
    pub(crate) command: Command,
}

#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "Global options")]
pub(crate) struct GlobalOptions {
    /// Agent to connect to, as ADDRESS or ADDRESS:PORT. Any agent works; several are tried in
    /// order. `ec2:CLUSTER` finds them by their tag, and `ec2-public:CLUSTER` uses their
    /// public addresses. Default: DEPLOYINATOR_AGENTS, then the default fleet, then this host's
    /// agent.
    // Not clap's `env`, which would show the option as required in every usage line.
    #[arg(
        long = "agent",
        global = true,
        display_order = 900,
        value_name = "ADDRESS",
        value_delimiter = ','
    )]
    pub(crate) agents: Vec<String>,
    /// Fleet to connect to, as saved by `fleets add`. With `--agent`, connect only to that agent.
    #[arg(long, global = true, display_order = 900, value_name = "FLEET", value_parser = fleets::fleet)]
    pub(crate) fleet: Option<String>,
    /// Your credentials: a certificate folder from `ca person`, or `aws:CLUSTER` to use your AWS
    /// identity. Default: those of `--fleet`, then DEPLOYINATOR_TLS, then those of the default
    /// fleet.
    // Not clap's `env`, for the same reason as `--agent`.
    #[arg(long, global = true, display_order = 900, value_name = "FOLDER|aws:CLUSTER")]
    pub(crate) tls: Option<String>,
    /// Authenticate with an OIDC token, for CI. Verify the agents with `--tls aws:CLUSTER/ARN` or
    /// `--tls ca:FLEET:FILE`. Default: DEPLOYINATOR_OIDC.
    #[arg(long, global = true, display_order = 900, value_name = "github|env:VARIABLE")]
    pub(crate) oidc: Option<String>,
    /// Trust the agent that has this key, for use during an AWS outage.
    #[arg(
        long = "agent-key",
        global = true,
        display_order = 900,
        value_name = "SHA256",
        value_delimiter = ','
    )]
    pub(crate) agent_keys: Vec<model::key::KeyId>,
    /// Print every host, step and id, instead of a summary.
    #[arg(long, global = true, display_order = 901)]
    pub(crate) details: bool,
    /// Ask nothing: go ahead despite warnings, even of uploading credentials or removing gates.
    /// Optional extras are declined. With DEPLOYINATOR_STRICT set, a script needs it wherever a
    /// terminal would ask.
    // Commands that need a confirmation also declare it, so that their help shows it.
    #[arg(long, global = true, display_order = 901)]
    pub(crate) yes: bool,
    /// Output format. `json` prints one object, or one per line for a stream.
    #[arg(long, global = true, display_order = 901, hide_possible_values = true, value_name = "text|json", value_enum, default_value_t = Output::Text)]
    pub(crate) output: Output,
    /// When to use colour. `auto` uses it on a terminal, unless NO_COLOR is set.
    #[arg(long, global = true, display_order = 902, hide_possible_values = true, value_name = "auto|always|never", value_enum, default_value_t = Color::Auto)]
    pub(crate) color: Color,
}

/// Output format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Output {
    /// Human-readable text.
    Text,
    /// One JSON object, or one per line for a stream.
    Json,
}

/// When to use colour.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Color {
    /// On a terminal, unless NO_COLOR is set.
    Auto,
    /// Always.
    Always,
    /// Never.
    Never,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Install a fleet over SSH, add hosts to it, or serve it over HTTPS.
    Setup(Box<Setup>),
    /// Write a deployinator.toml for the project in the current folder.
    Init(Init),
    /// Deploy a release to one or more services.
    #[command(alias = "deploy")]
    Push(Box<Push>),
    /// Pack a release directory into an archive, and print its name.
    Pack(Pack),
    /// Sign a release with your SSH key.
    Sign(Sign),
    /// Follow a rollout, and exit with its exit code.
    Watch(Watch),
    /// Show services, hosts and rollouts, and why a rollout waits.
    #[command(mut_args(or_application))]
    Status(Status),
    /// Open a live, read-only web page of the fleet.
    Ui(Ui),
    /// List the recent rollouts of a service.
    #[command(mut_args(or_application))]
    History(History),
    /// Roll services back to their previous release.
    #[command(mut_args(or_application))]
    Rollback(Rollback),
    /// Do a rolling restart of a service.
    #[command(mut_args(or_application))]
    Restart(Restart),
    /// Set, import, unset or list the secrets of services.
    #[command(subcommand)]
    Secrets(Secrets),
    /// Drain and stop a service on all hosts, until `start`.
    #[command(mut_args(or_application))]
    Stop(Stop),
    /// Start a stopped service.
    #[command(mut_args(or_application))]
    Start(Start),
    /// Remove a service from some hosts, or from the fleet.
    Remove(Remove),
    /// Save, restore or move the persistent folders of a service.
    #[command(subcommand)]
    Data(Data),
    /// Pause a rollout; hosts that are being updated finish first.
    #[command(mut_args(or_application))]
    Pause(RolloutControl),
    /// Resume a paused or halted rollout.
    #[command(mut_args(or_application))]
    Resume(RolloutControl),
    /// Abort a rollout, and roll back the updated hosts.
    #[command(mut_args(or_application))]
    Abort(Abort),
    /// Approve a rollout that waits at a gate.
    #[command(mut_args(or_application))]
    Approve(Approve),
    /// Override a gate, an alarm or the freeze for one rollout.
    #[command(subcommand)]
    Gate(Gate),
    /// Block all rollouts of the fleet, except rollbacks, until `thaw`.
    Freeze(Freeze),
    /// End the freeze.
    #[command(alias = "unfreeze")]
    Thaw(OperatorArgs),
    /// Show the event log.
    #[command(mut_args(or_application))]
    Events(Events),
    /// Show the output of a service and its migrations.
    #[command(alias = "log")]
    #[command(mut_args(or_application))]
    Logs(Logs),
    /// Run a command with the release, user and variables of a service.
    #[command(mut_args(or_application))]
    Run(Run),
    /// List or stop jobs and the commands of `run`, or show their output.
    #[command(subcommand)]
    Runs(Runs),
    /// Deploy or roll back the hosts' whole system, or reboot them.
    #[command(
        subcommand,
        after_help = "Other commands, such as policy, gate, locks and quarantine, take --service @system."
    )]
    System(System),
    /// List or force-release slots, migration locks and job locks.
    #[command(subcommand)]
    Locks(Locks),
    /// List, drain, remove, configure, upgrade or uninstall hosts.
    #[command(subcommand)]
    Hosts(Hosts),
    /// Show migrations, and resolve interrupted ones.
    #[command(subcommand)]
    Migration(Migration),
    /// Run the waiting bin/contract now; older releases then cannot run.
    Contract(Contract),
    /// Show the minimum schema version, or record a database restore.
    #[command(subcommand)]
    Schema(Schema),
    /// List, add or lift quarantines of releases.
    #[command(subcommand)]
    Quarantine(Quarantine),
    /// Show or set the rollout policy of a service.
    #[command(subcommand)]
    Policy(Policy),
    /// Repair a fleet from setup after the loss of a host, a log or your laptop.
    Recover(Box<RecoverFleet>),
    /// Show, bootstrap, back up or recover the cluster.
    #[command(subcommand)]
    Cluster(Cluster),
    /// Save agent addresses and credentials under a fleet name.
    #[command(subcommand)]
    Fleets(Fleets),
    /// Add or remove a person, or join a fleet.
    #[command(subcommand)]
    People(People),
    /// Create a CA, and issue or renew certificates of hosts and people.
    #[command(subcommand)]
    Ca(Ca),
    /// Revoke the access of a person, a host or a key.
    #[command(subcommand)]
    Ban(Ban),
    /// Show your identity and role.
    Whoami,
    /// Explain a blocker shown by `status`, and how to clear it.
    Explain(Explain),
    /// Print a shell completion script.
    Completions(Completions),
    /// Print the man page, or write all man pages to a directory.
    Man(Man),
}

impl Arguments {
    pub(crate) fn is_json(&self) -> bool {
        self.common.output == Output::Json
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use clap::CommandFactory as _;

    #[test]
    fn argument_definitions_are_consistent() {
        Arguments::command().debug_assert();
    }

    #[test]
    fn timeout_requires_wait() {
        let parsed = Arguments::try_parse_from([
            "deployinator",
            "push",
            "x",
            "--service",
            "web",
            "--timeout",
            "5s",
        ]);
        assert!(parsed.is_err());
        let parsed = Arguments::try_parse_from([
            "deployinator",
            "push",
            "x",
            "--service",
            "web",
            "--wait",
            "--timeout",
            "5s",
        ]);
        let Command::Push(push) = parsed.unwrap().command else {
            panic!("expected a push command")
        };
        assert_eq!(push.wait.timeout, Some(Duration::from_secs(5)));
    }

    #[test]
    fn service_is_positional_or_option() {
        for input in [
            "status",
            "history",
            "logs",
            "logs -f",
            "events",
            "watch",
            "restart",
            "rollback",
            "pause",
            "resume",
            "abort",
            "locks list",
            "quarantine list",
            "policy show",
            "push ./release",
            "push https://example.com/web.tar.zst",
            "policy set policy.toml",
        ] {
            for named in ["", " web", " --service web"] {
                let input = format!("deployinator {input}{named}");
                assert!(Arguments::try_parse_from(input.split(' ')).is_ok(), "{input}");
            }
            let twice = format!("deployinator {input} web --service api");
            assert!(
                Arguments::try_parse_from(twice.split(' ')).is_err() || input == "watch",
                "{twice}"
            );
        }
    }

    #[test]
    fn aliases_select_the_same_command() {
        let parsed = |input: &str| {
            let argv = ["deployinator"].into_iter().chain(input.split(' '));
            format!("{:?}", Arguments::try_parse_from(argv).unwrap().command)
        };
        for (alias, name) in [
            ("quarantine release dir-1 --reason x", "quarantine lift dir-1 --reason x"),
            ("hosts undrain h1", "hosts admit h1"),
            ("migration list", "migration show"),
            ("ban ls", "ban list"),
        ] {
            assert_eq!(parsed(alias), parsed(name));
        }
    }

    #[test]
    fn names_are_validated_by_the_parser() {
        assert!(
            Arguments::try_parse_from(["deployinator", "history", "--service", "a b"]).is_err()
        );
        assert!(
            Arguments::try_parse_from(["deployinator", "watch", "r1 x", "--service", "web"])
                .is_err()
        );
    }
}
