//! The command line's arguments: one file for what moves and shows rollouts, one for what operators do beside them.

mod ban;
mod ca;
mod fleets;
mod logs;
mod meant;
#[cfg(test)]
mod named;
mod operators;
#[cfg(test)]
mod owed;
#[cfg(test)]
mod private;
mod rollouts;
#[cfg(test)]
mod runbooks;
mod sign;
mod which;

use clap::{Args, Parser, Subcommand, ValueEnum};

pub(crate) use self::{
    ban::*, ca::*, fleets::*, logs::*, meant::explain, operators::*, rollouts::*, sign::*, which::*,
};

/// Moves services of a fleet to releases, and shows how that goes.
#[derive(Debug, Parser)]
#[command(name = "deployinator", version, after_help = EXIT_CODES, subcommand_required = true, arg_required_else_help = true)]
pub(crate) struct Arguments {
    #[command(flatten)]
    pub(crate) common: Common,
    #[command(subcommand)]
    pub(crate) command: Command,
}

const EXIT_CODES: &str = "Exit codes: 0 done, 1 failed or rolled back or aborted, 2 the roll back failed as well, \
3 halted until an operator decides, 4 superseded, 5 rejected, 64 wrong usage, 69 no agent or no quorum, 75 gave up waiting, \
130 interrupted.";

#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "Everywhere")]
pub(crate) struct Common {
    /// An agent, as ADDRESS or ADDRESS:PORT. Any agent will do; several are tried in turn. Without it: those of DEPLOYINATOR_AGENTS, else
    /// those of the fleet in use, else this host's.
    // Read by the parser, the variable would stand in every usage line as if it were required.
    #[arg(long = "agent", global = true, display_order = 900, value_name = "ADDRESS", value_delimiter = ',')]
    pub(crate) agents: Vec<String>,
    /// A fleet that `fleets add` has given a name. With `--agent`, only that agent of it is asked.
    #[arg(long, global = true, display_order = 900, value_name = "FLEET", value_parser = fleets::fleet)]
    pub(crate) fleet: Option<String>,
    /// A folder with your certificate, as `ca person` makes it; or `aws:CLUSTER`, for who you are at AWS. Without it: that of `--fleet`,
    /// else that of DEPLOYINATOR_TLS, else that of the fleet in use.
    // As above.
    #[arg(long, global = true, display_order = 900, value_name = "FOLDER|aws:CLUSTER")]
    pub(crate) tls: Option<String>,
    /// For CI: say who you are by an OIDC token. `--tls aws:CLUSTER/ARN` or `--tls ca:FLEET:FILE` then says who the agents are. Without it: as
    /// DEPLOYINATOR_OIDC says.
    #[arg(long, global = true, display_order = 900, value_name = "github|env:VARIABLE")]
    pub(crate) oidc: Option<String>,
    /// While AWS is down: trust the agent with this key.
    #[arg(
        long = "agent-key",
        global = true,
        display_order = 900,
        value_name = "SHA256",
        value_delimiter = ','
    )]
    pub(crate) agent_keys: Vec<model::key::KeyId>,
    /// How to print: `text` for people; `json` for programs, one object, or one object a line for what goes on.
    #[arg(long, global = true, display_order = 901, hide_possible_values = true, value_name = "text|json", value_enum, default_value_t = Output::Text)]
    pub(crate) output: Output,
    /// When to use colour: `auto` on a terminal, unless NO_COLOR is set.
    #[arg(long, global = true, display_order = 902, hide_possible_values = true, value_name = "auto|always|never", value_enum, default_value_t = Color::Auto)]
    pub(crate) color: Color,
}

/// How to print.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Output {
    /// For people.
    Text,
    /// For programs: one object, or one object a line for what goes on.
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
    /// Move a service to a release.
    #[command(alias = "deploy")]
    Push(Push),
    /// Make an archive of a release, for a bucket or a web server that hosts fetch it from. Prints its name.
    Pack(Pack),
    /// Sign a release with your SSH key, for hosts that require signatures.
    Sign(Sign),
    /// Follow a rollout to its end, and end with its exit code.
    Watch(Watch),
    /// How the cluster is now, and why whatever waits does.
    Status(Status),
    /// The last rollouts of a service.
    History(History),
    /// Move a service back to the completed release before the present one.
    Rollback(Rollback),
    /// Restart the present release of a service on all its hosts, under the same slots.
    Restart(Begin),
    /// Drain and stop a service on all its hosts, and keep it stopped until `start`.
    Stop(Stop),
    /// Start a stopped service again.
    Start(Start),
    /// Freeze a rollout and its deadlines; hosts in mid-step finish.
    Pause(Of),
    /// End a pause or a halt.
    Resume(Of),
    /// Give a rollout up: what was changed is taken back.
    Abort(Abort),
    /// What happened, in order.
    Events(Events),
    /// What bin/serve and bin/migrate of a service wrote, on all its hosts.
    #[command(alias = "log")]
    Logs(Logs),
    /// Who holds which lock, and how to free one whose holder does not.
    #[command(subcommand)]
    Locks(Locks),
    /// The hosts of the fleet, and what operators do to them.
    #[command(subcommand)]
    Hosts(Hosts),
    /// What is known of migrations, and how to say what nobody saw.
    #[command(subcommand)]
    Migration(Migration),
    /// Releases that failed and are kept from use.
    #[command(subcommand)]
    Quarantine(Quarantine),
    /// How a service is rolled.
    #[command(subcommand)]
    Policy(Policy),
    /// Who carries the log, how to form a cluster without a lost host, and how to rebuild one that lost its majority.
    #[command(subcommand)]
    Cluster(Cluster),
    /// Names for fleets, so that nobody has to type where their agents are.
    #[command(subcommand)]
    Fleets(Fleets),
    /// Certificates for hosts and people, for those who have nobody else to make them.
    #[command(subcommand)]
    Ca(Ca),
    /// Revoke the access of a person, a host or a key.
    #[command(subcommand)]
    Ban(Ban),
    /// Who you are to the agents, and what you may do.
    Whoami,
    /// What a reason to wait means, and what to do about it. `status` names them.
    Explain(Explain),
    /// Print a script that completes this command line, for a shell to read.
    Completions(Completions),
    /// Print this command line's manual page, or write all of its pages to a directory.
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
    fn the_arguments_contradict_nothing() {
        Arguments::command().debug_assert();
    }

    #[test]
    fn a_timeout_without_a_wait_is_wrong_usage() {
        let parsed =
            Arguments::try_parse_from(["deployinator", "push", "x", "--service", "web", "--timeout", "5s"]);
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
        let Command::Push(push) = parsed.unwrap().command else { panic!("another command") };
        assert_eq!(push.wait.timeout, Some(Duration::from_secs(5)));
    }

    #[test]
    fn a_service_is_named_in_a_word_or_in_an_option() {
        for typed in [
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
                let typed = format!("deployinator {typed}{named}");
                assert!(Arguments::try_parse_from(typed.split(' ')).is_ok(), "{typed}");
            }
            let twice = format!("deployinator {typed} web --service api");
            assert!(Arguments::try_parse_from(twice.split(' ')).is_err() || typed == "watch", "{twice}");
        }
    }

    #[test]
    fn names_are_checked_before_anybody_is_asked() {
        assert!(Arguments::try_parse_from(["deployinator", "history", "--service", "a b"]).is_err());
        assert!(Arguments::try_parse_from(["deployinator", "watch", "r1 x", "--service", "web"]).is_err());
    }
}
