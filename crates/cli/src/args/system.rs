//! Arguments of `system`. Most subcommands reuse those of a service command, with the service fixed
//! to `@system`.

use clap::{Arg, Args, Subcommand};
use model::ServiceName;

use super::{
    Abort, Approve, Events, History, OperatorArgs, Push, Rollback, RolloutControl, Sign, Status,
    Wait, Watch,
};

#[derive(Debug, Subcommand)]
pub(crate) enum System {
    /// Deploy a system. A host that it breaks goes back by itself.
    #[command(mut_args(for_system))]
    Push(Box<Push>),
    /// Roll the hosts back to their previous system.
    #[command(mut_args(for_system))]
    Rollback(Rollback),
    /// Drain and reboot the hosts, one wave at a time.
    #[command(mut_args(for_system))]
    Reboot(Reboot),
    /// Combine NixOS systems into an index for `system push`, and print its store path.
    Pack(crate::commands::SystemPack),
    /// Sign a system release with your SSH key.
    #[command(mut_args(for_system))]
    Sign(Sign),
    /// Show each host's system, and why a rollout waits.
    #[command(mut_args(for_system))]
    Status(Status),
    /// List the recent system rollouts and reboots.
    #[command(mut_args(for_system))]
    History(History),
    /// Follow a system rollout or reboot, and exit with its exit code.
    #[command(mut_args(for_system))]
    Watch(Watch),
    /// Show the system's events.
    #[command(mut_args(for_system))]
    Events(Events),
    /// Pause the rollout; hosts that are changing finish first.
    #[command(mut_args(for_system))]
    Pause(RolloutControl),
    /// Resume a paused or halted rollout.
    #[command(mut_args(for_system))]
    Resume(RolloutControl),
    /// Abort the rollout, and roll back the changed hosts.
    #[command(mut_args(for_system))]
    Abort(Abort),
    /// Approve a rollout that waits at a gate.
    #[command(mut_args(for_system))]
    Approve(Approve),
}

#[derive(Debug, Args)]
pub(crate) struct Reboot {
    /// Skip hosts that need no reboot to finish an update.
    #[arg(long)]
    pub(crate) if_needed: bool,
    #[command(flatten)]
    pub(crate) wait: Wait,
    #[command(flatten)]
    pub(crate) by: OperatorArgs,
}

/// Adapts an argument that a `system` subcommand reuses from a service command: hides, shows or
/// rewords it.
fn for_system(arg: Arg) -> Arg {
    const NO_SERVICE: &str = "system commands take no service";
    match arg.get_id().as_str() {
        "service" => arg.hide(true).default_value(api::SYSTEM).value_parser(|name: &str| {
            name.parse().ok().filter(ServiceName::is_system).ok_or(NO_SERVICE)
        }),
        "named" => arg.hide(true).value_parser(|_: &str| Err::<ServiceName, _>(NO_SERVICE)),
        "downtime" | "manifest" | "platform" | "urgent" | "with_staged_secrets" => arg.hide(true),
        "witness" => arg.hide(false),
        "source" => arg.help(
            "A NixOS system or an index of systems, such as ./result; or a directory or archive with bin/apply. \
             Local files that the hosts lack are uploaded",
        ),
        "of" => arg.value_name("ROLLOUT").num_args(0..=1).help("Rollout, such as r12. Default: the current or last one"),
        "policy" => arg.help("Replace the system's policy with this TOML file, or - for standard input"),
        "dry_run" => arg.help("Show the plan, without changing anything"),
        "check" => arg.help("Exit with 1 if a host is damaged, stuck or lost"),
        _ => arg,
    }
}
