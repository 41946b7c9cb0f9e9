//! Arguments that several commands share.

use std::time::Duration;

use clap::{Arg, ArgGroup, Args, ValueEnum};
use model::{HostId, ServiceName};

/// The service, as the last argument or as `--service`.
#[derive(Debug, Clone, Default, Args)]
pub(crate) struct ServiceArg {
    /// Service name. Default: from ./deployinator.toml, or the fleet's only service.
    #[arg(value_name = "SERVICE", conflicts_with = "service")]
    pub(crate) named: Option<ServiceName>,
    /// Same as the SERVICE argument.
    #[arg(long, value_name = "SERVICE")]
    pub(crate) service: Option<ServiceName>,
}

impl ServiceArg {
    pub(crate) fn name(&self) -> Option<ServiceName> {
        self.named.as_ref().or(self.service.as_ref()).cloned()
    }
}

/// One service as the last argument, or several as `--service`.
#[derive(Debug, Clone, Args)]
pub(crate) struct ServiceList {
    /// Service name. Default: the services that deployinator.toml defines, or the fleet's only
    /// service.
    #[arg(value_name = "SERVICE", conflicts_with = "service")]
    pub(crate) named: Option<ServiceName>,
    /// Same as the SERVICE argument. Repeat it for services that share a release and a database:
    /// they change in this order.
    #[arg(long, value_name = "SERVICE")]
    service: Vec<ServiceName>,
}

impl ServiceList {
    /// The service names, in command-line order.
    pub(crate) fn names(&self) -> Vec<ServiceName> {
        self.named.iter().chain(&self.service).cloned().collect()
    }
}

/// Describes the arguments of a command that also takes an application.
pub(super) fn or_application(arg: Arg) -> Arg {
    let help = arg.get_help().map(ToString::to_string).unwrap_or_default();
    match arg.get_id().as_str() {
        "named" => {
            let help = help.replace("Service name", "Application or service name");
            arg.value_name("NAME").help(help.replace("this service", "this application or service"))
        }
        "service" => arg
            .help(help.replace("Same as the SERVICE argument", "Like NAME, but always a service")),
        _ => arg,
    }
}

/// Selects the current rollout of a service.
#[derive(Debug, Args)]
pub(crate) struct RolloutControl {
    #[command(flatten)]
    pub(crate) service_arg: ServiceArg,
    #[command(flatten)]
    pub(crate) by: OperatorArgs,
}

#[derive(Debug, Clone, Copy, Args)]
#[group(skip)]
#[command(group(ArgGroup::new("waits").multiple(true).args(["wait", "until", "witness"])))]
pub(crate) struct Wait {
    /// Wait for the rollout to finish, and exit with its exit code.
    #[arg(long)]
    pub(crate) wait: bool,
    /// In a fleet of one host: confirm from this machine that the host is still reachable. Implies
    /// --wait.
    #[arg(long, hide = true, conflicts_with = "until")]
    pub(crate) witness: bool,
    /// Wait until this point. `canary` exits with 0 once the first wave has soaked, and `held`
    /// with 3 once the rollout needs action. Neither ends it. `stable` also waits for the probation.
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
    /// The rollout has finished, or needs action, such as an approval.
    Held,
    /// The rollout has finished.
    Done,
    /// The rollout has finished, and so has its probation.
    Stable,
}

/// The caller's name and an optional reason.
#[derive(Debug, Clone, Args)]
pub(crate) struct OperatorArgs {
    /// Name to record in the event log. Default: your user name.
    #[arg(long, value_name = "NAME")]
    pub(crate) by: Option<String>,
    /// Reason to record in the event log.
    #[arg(long, default_value = "", hide_default_value = true, value_name = "WHY")]
    pub(crate) reason: String,
}

/// Options of a command that overrides a safety check.
#[derive(Debug, Args)]
pub(crate) struct OverrideArgs {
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

/// Makes the reason of [`OperatorArgs`] required.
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

/// One service, or all of them.
#[derive(Debug, Args)]
pub(crate) struct ServiceFilter {
    /// Show only this service.
    #[arg(value_name = "SERVICE", conflicts_with = "service")]
    pub(crate) named: Option<ServiceName>,
    /// Same as the SERVICE argument.
    #[arg(long, value_name = "SERVICE")]
    pub(crate) service: Option<ServiceName>,
}

impl ServiceFilter {
    /// The service to filter by, if any.
    pub(crate) fn name(self) -> Option<ServiceName> {
        self.named.or(self.service)
    }
}

#[derive(Debug, Args)]
pub(crate) struct WaitFor {
    /// Wait until the change has taken effect.
    #[arg(long)]
    pub(crate) wait: bool,
    /// Stop waiting after this time and exit with 75, or with 69 if no majority of the voters is
    /// reachable. The request stays in effect. Default: no limit, or one minute without a
    /// majority.
    #[arg(long, value_parser = humantime::parse_duration, requires = "wait")]
    pub(crate) timeout: Option<Duration>,
}

/// All hosts of a fleet, or some of them.
#[derive(Debug, Args)]
pub(crate) struct HostFilter {
    /// Only on this host. Can be repeated. Default: all hosts.
    #[arg(long = "host", value_name = "NAME", value_delimiter = ',')]
    pub(crate) hosts: Vec<HostId>,
}
