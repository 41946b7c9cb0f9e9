//! `policy`: shows and sets a service's rollout policy.

use std::path::Path;

use api::{
    Exit, Operation,
    v1::{AfterCanary, SetPolicyRequest},
};
use model::{Policy, RolloutId, ServiceName, fleet::since, policy::DEFAULTS};

use super::{
    Context, operator,
    shared::{application::for_each, confirm, fleet_level, input},
    status_exit_code,
};
use crate::{
    args::{self, PolicySet, ServiceFilter},
    failure::Failure,
    render::{self, Done},
};

pub(super) async fn run(context: &mut Context, args: args::Policy) -> Result<u8, Failure> {
    match args {
        args::Policy::Show(args) => show(context, args).await,
        args::Policy::Set(args) => set(context, args).await,
    }
}

async fn show(context: &mut Context, args: ServiceFilter) -> Result<u8, Failure> {
    let status = context.client.status(args.name().as_ref()).await?;
    context.printer.policies(&status);
    Ok(status_exit_code(&status))
}

async fn set(context: &mut Context, args: PolicySet) -> Result<u8, Failure> {
    let file = PolicyFile::read(&args.file)?;
    fleet_level::require(context, fleet_level::policy_feature(&file.policy)).await?;
    let services = context.services(args.service_arg.name()).await?;
    file.confirm_removals(context, &services, !args.yes).await?;
    file.check_setup_keys(context, &services).await?;
    for_each(&services, async |service| set_for(context, service, &file.policy, &args).await).await
}

async fn set_for(
    context: &mut Context,
    service: ServiceName,
    policy: &Policy,
    args: &PolicySet,
) -> Result<u8, Failure> {
    let hours = config::open_hours(policy);
    let policy = policy.clone().into();
    let before = context.try_status(&service).await;
    let changes = before.map(|before| render::changes(&before.effective_policy(), &policy));
    let by = Some(operator(args.by.clone()).into());
    let policy = Some(policy);
    let set = Operation::SetPolicy(SetPolicyRequest { service: service.to_string(), by, policy });
    let revision = context.client.operate(set).await?;
    let rollout = context
        .try_status(&service)
        .await
        .and_then(|status| status.active)
        .map(|active| RolloutId(active.id));
    let text = match rollout {
        Some(rollout) => {
            format!(
                "set the policy of {service}; it also applies to {rollout}, which is in progress"
            )
        }
        None => format!("set the policy of {service}; it applies from the next rollout"),
    };
    let next = format!("review it: `deployinator policy show --service {service}`");
    let mut done = Done {
        rollout,
        ..Done::for_service("policy set", service, revision).line(text).next(next)
    };
    match changes.as_deref() {
        Some([]) => done = done.line("the policy is unchanged"),
        changes => done.details.extend(changes.into_iter().flatten().cloned()),
    }
    done.details.extend(hours);
    context.printer.done(&done);
    Ok(0)
}

/// A valid policy file.
pub(super) struct PolicyFile {
    pub(super) policy: Policy,
    /// The file has no keys, as after a failed `policy show > FILE`.
    is_empty: bool,
    is_stdin: bool,
    keys: toml::Table,
}

impl PolicyFile {
    /// Reports all of the file's errors at once, and warns of likely mistakes.
    pub(super) fn read(path: &Path) -> Result<Self, Failure> {
        let source_name = if input::is_stdin(path) {
            "standard input".to_owned()
        } else {
            path.display().to_string()
        };
        let text = input::text(path).map_err(|why| {
            Failure::new(Exit::Usage, format!("read the policy {source_name}: {why}"), None)
        })?;
        let is_empty =
            text.lines().map(str::trim).all(|line| line.is_empty() || line.starts_with('#'));
        if is_empty {
            render::warn(&format!(
                "the policy {source_name} is empty: every key is reset to its default"
            ));
        }
        let policy = config::policy(&text, &source_name).map_err(|problems| {
            let problems: Vec<String> = problems.iter().map(ToString::to_string).collect();
            let next = "edit a copy of the current policy, which has every key: `deployinator policy show`";
            Failure::new(Exit::Usage, problems.join("\n  "), Some(next))
        })?;
        for warning in
            config::window_warnings(&policy).into_iter().chain(config::lasting_warnings(&policy))
        {
            render::warn(&format!("{source_name}: {warning}"));
        }
        let keys = text.parse().unwrap_or_default();
        Ok(Self { policy, is_empty, keys, is_stdin: input::is_stdin(path) })
    }

    /// Refuses `after_canary` and `probation` if the fleet level is too low for them. Warns if the
    /// file omits one, and would thereby reset the value that `setup` has set.
    pub(super) async fn check_setup_keys(
        &self,
        context: &Context,
        services: &[ServiceName],
    ) -> Result<(), Failure> {
        for (is_set, level, feature) in [
            (!self.policy.probation.is_zero(), since::PROBATION, "the policy key probation"),
            (
                self.policy.after_canary != DEFAULTS.after_canary,
                since::FAST_ROLLOUTS,
                "the policy key after_canary",
            ),
        ] {
            if is_set {
                fleet_level::check_at_least(level, &context.client.status(None).await?, feature)?;
            }
        }

        for service in services {
            let Some(status) = context.try_status(service).await else { continue };
            let stored = status.effective_policy();
            if stored.after_canary() == AfterCanary::Together
                && !self.keys.contains_key("after_canary")
            {
                render::warn(&format!(
                    "this policy makes the rollouts of {service} slower. To keep their pace, add this as its first line: after_canary = \"together\""
                ));
            }
            if stored.probation_ms > 0 && !self.keys.contains_key("probation") {
                render::warn(&format!(
                    "this policy turns off the probation of {service}. To keep it, add this as its first line: probation = \"{}\"",
                    humantime::format_duration(std::time::Duration::from_millis(
                        stored.probation_ms
                    ))
                ));
            }
        }
        Ok(())
    }

    /// Names the gates and alarms that an empty file removes. With `should_ask`, a user on a
    /// terminal must confirm that.
    pub(super) async fn confirm_removals(
        &self,
        context: &Context,
        services: &[ServiceName],
        should_ask: bool,
    ) -> Result<(), Failure> {
        if !self.is_empty {
            return Ok(());
        }
        let mut removes_any = false;
        for service in services {
            let Some(status) = context.try_status(service).await else { continue };
            let current = status.effective_policy();
            let gates = current.gates.iter().map(|gate| format!("gate {}", gate.name));
            let alarms = current.alarms.iter().map(|alarm| format!("alarm {}", alarm.name));
            let removed: Vec<String> = gates.chain(alarms).collect();
            if !removed.is_empty() {
                let text =
                    format!("the empty policy removes from {service}: {}", removed.join(", "));
                render::warn(&model::output::sanitize(&text));
                removes_any = true;
            }
        }
        if removes_any
            && should_ask
            && (confirm::can_prompt() || (self.is_stdin && confirm::has_terminal()))
        {
            confirm::prompt("set an empty policy")?;
        }
        Ok(())
    }
}
