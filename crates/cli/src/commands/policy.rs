//! `policy`: shows and sets a service's rollout policy.

mod text;

use std::{collections::BTreeMap, path::Path};

use api::{
    ClientError, Operation,
    v1::{self, AfterCanary, ServiceStatus, SetPolicyRequest},
};
use model::{Policy, Revision, RolloutId, ServiceName, fleet::since, policy::DEFAULTS};

use super::{
    Context, check_quorum, into_service, operator,
    shared::{
        application::{for_each, keep_project},
        confirm, fleet_level, input, session,
    },
    status_exit_code,
};
use crate::{
    args::{self, PolicySet, ServiceFilter},
    failure::Failure,
    render::{self, Done},
};

/// One of several concurrent changes succeeds in each attempt.
const MAX_ATTEMPTS: usize = 100;

pub(super) async fn run(context: &mut Context, args: args::Policy) -> Result<u8, Failure> {
    match args {
        args::Policy::Show(args) => show(context, args).await,
        args::Policy::Set(args) => set(context, args).await,
    }
}

async fn show(context: &mut Context, args: ServiceFilter) -> Result<u8, Failure> {
    let named = args.name();
    let mut status = context.client.status(named.as_ref()).await?;
    if named.is_none() && !context.json {
        let mut omitted: Vec<_> = status.services.iter().map(|it| it.service.clone()).collect();
        keep_project(&mut status);
        omitted.retain(|name| status.service(name).is_none());
        if !omitted.is_empty() {
            render::warn(&format!(
                "this leaves out {}. For all services, run it outside the project's folder",
                omitted.join(", ")
            ));
        }
    }
    context.printer.policies(&status);
    session::remember_limits(context, false).await;
    Ok(status_exit_code(&status))
}

async fn set(context: &mut Context, args: PolicySet) -> Result<u8, Failure> {
    let assignment = args.file.to_str().and_then(|it| it.split_once('='));
    let assignment = assignment.filter(|_| !args.file.exists());
    let mut updates = Vec::new();
    if let Some(assignment) = assignment {
        for service in context.services(args.service_arg.name()).await? {
            updates.push((service.clone(), with_key(context, &service, assignment, &args).await?));
        }
    } else {
        for (services, file) in read_policies(context, &args).await? {
            let current = context.service_statuses(&services).await?;
            file.check(context, &current, true).await?;
            for service in services {
                let before = current.iter().find(|it| it.service == service.as_str());
                let before = before.map(ServiceStatus::effective_policy);
                updates.push((
                    service,
                    Update { policy: file.policy.clone(), before, expected: None },
                ));
            }
        }
    }

    let services = Vec::from_iter(updates.iter().map(|(service, _)| service.clone()));
    let updates = BTreeMap::from_iter(updates);
    for_each(&services, async |service| {
        let mut update = updates[&service].clone();
        for _ in 0..MAX_ATTEMPTS {
            match (send(context, &service, &update, &args).await, assignment) {
                (Err(ClientError::Refused { code: Some(code), .. }), Some(assignment))
                    if &*code == "outdated" =>
                {
                    update = with_key(context, &service, assignment, &args).await?;
                }
                (result, _) => return report(context, service, update, result?).await,
            }
        }
        let text = format!(
            "set the policy of {service}: it keeps changing, or has a hidden token; nothing was set"
        );
        let next = format!(
            "see who changes it: `deployinator events --service {service}`. Or set a whole file"
        );
        Err(Failure::rejected(text, &next))
    })
    .await
}

/// A checked change of one service's policy.
#[derive(Clone)]
struct Update {
    policy: Policy,
    before: Option<v1::Policy>,
    /// The request's precondition.
    expected: Option<v1::Policy>,
}

/// Reads the service's policy, and changes one key in it.
async fn with_key(
    context: &Context,
    service: &ServiceName,
    (key, value): (&str, &str),
    args: &PolicySet,
) -> Result<Update, Failure> {
    let status = context.client.status(Some(service)).await?;
    check_quorum(&status, &format!("set the policy of {service}"))?;
    let expected = status.expected_policy(service.as_str());
    let current = into_service(status, service).unwrap_or_default();
    let before = current.effective_policy();

    let text = text::with_key(&render::policy_file(&before), key, value)?;
    let file = PolicyFile::parse(&text, &args.file)?;
    file.check(context, &[current], true).await?;
    if expected.is_none() {
        render::warn(
            "below fleet level 7, this undoes any change of the policy at the same moment",
        );
    }
    Ok(Update { policy: file.policy, before: Some(before), expected })
}

/// The policies in the file, each with the services that get it.
async fn read_policies(
    context: &Context,
    args: &PolicySet,
) -> Result<Vec<(Vec<ServiceName>, PolicyFile)>, Failure> {
    let named = args.service_arg.name();
    let path = &args.file;
    let mut files = Vec::new();
    let text = text::read(path)?;
    let sections = text::sections(&text);
    if sections.len() < 2 {
        let file = PolicyFile::parse(&text, path)?;
        return Ok(vec![(context.services(named).await?, file)]);
    }
    let all = || sections.iter().map(|(service, _)| service.clone()).collect::<Vec<_>>();
    for service in context.services(named.map_or_else(all, |named| vec![named])).await? {
        let Some((_, text)) = sections.iter().find(|(name, _)| *name == service) else {
            let text =
                format!("{} has several policies, but none of {service}", text::source_name(path));
            return Err(Failure::usage(text, "keep only the one to set"));
        };
        files.push((vec![service], PolicyFile::parse(text, path)?));
    }
    Ok(files)
}

async fn send(
    context: &Context,
    service: &ServiceName,
    update: &Update,
    args: &PolicySet,
) -> Result<Revision, ClientError> {
    let request = SetPolicyRequest {
        service: service.to_string(),
        by: Some(operator(args.by.clone()).into()),
        policy: Some(update.policy.clone().into()),
        expected: update.expected.clone(),
    };
    context.client.operate(Operation::SetPolicy(request)).await
}

async fn report(
    context: &mut Context,
    service: ServiceName,
    Update { policy, before, .. }: Update,
    revision: Revision,
) -> Result<u8, Failure> {
    session::remember_limits(context, true).await;
    let hours = config::open_hours(&policy);
    let changes = before.map(|before| render::changes(&before, &policy.into()));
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
    /// The file has no keys.
    is_empty: bool,
    is_stdin: bool,
    keys: toml::Table,
}

impl PolicyFile {
    /// Reads a file with one policy.
    pub(super) fn read(path: &Path) -> Result<Self, Failure> {
        let text = text::read(path)?;
        if text::sections(&text).len() > 1 {
            let text = format!("{} has the policies of several services", text::source_name(path));
            return Err(Failure::usage(text, "apply it with `deployinator policy set FILE`"));
        }
        Self::parse(&text, path)
    }

    /// Reports all of the file's errors at once, and warns of likely mistakes.
    fn parse(text: &str, path: &Path) -> Result<Self, Failure> {
        let source_name = text::source_name(path);
        let is_empty =
            text.lines().map(str::trim).all(|line| line.is_empty() || line.starts_with('#'));
        if is_empty {
            render::warn(&format!(
                "{source_name} is empty, so every key of the policy is reset to its default"
            ));
        }
        let policy = config::policy(text, &source_name).map_err(|problems| {
            let problems: Vec<String> = problems.iter().map(ToString::to_string).collect();
            let next = "edit a copy of the current policy, which has every key: `deployinator policy show`";
            Failure::usage(problems.join("\n  "), next)
        })?;
        for warning in
            config::window_warnings(&policy).into_iter().chain(config::lasting_warnings(&policy))
        {
            render::warn(&format!("{source_name}: {warning}"));
        }
        let keys = text.parse().unwrap_or_default();
        Ok(Self { policy, is_empty, keys, is_stdin: input::is_stdin(path) })
    }

    /// Checks the policy against the fleet's level and the services' `current` policies.
    pub(super) async fn check(
        &self,
        context: &Context,
        current: &[ServiceStatus],
        should_ask: bool,
    ) -> Result<(), Failure> {
        fleet_level::require(context, fleet_level::policy_feature(&self.policy)).await?;
        self.confirm_removals(context, current, should_ask)?;
        self.check_setup_keys(context, current).await
    }

    /// Refuses `after_canary` and `probation` if the fleet level is too low for them. Warns if the
    /// file omits one, and would thereby reset the value that `setup` has set.
    async fn check_setup_keys(
        &self,
        context: &Context,
        current: &[ServiceStatus],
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

        for status in current {
            let service = &status.service;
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

    /// Names the gates and alarms that the file removes. With `should_ask`, a user on a
    /// terminal must confirm that.
    fn confirm_removals(
        &self,
        context: &Context,
        current: &[ServiceStatus],
        should_ask: bool,
    ) -> Result<(), Failure> {
        let kept = guards(&self.policy.clone().into());
        let mut removes_any = false;
        for status in current {
            let service = &status.service;
            let mut removed = guards(&status.effective_policy());
            removed.retain(|guard| !kept.contains(guard));
            if !removed.is_empty() {
                let text = format!("this policy removes from {service}: {}", removed.join(", "));
                render::warn(&model::output::sanitize(&text));
                removes_any = true;
            }
        }

        // An empty file is rarely meant, so it needs an answer even on a terminal in CI.
        let is_confirmed =
            if self.is_empty { context.options.yes } else { confirm::is_unattended() };
        let has_user = confirm::can_prompt() || (self.is_stdin && confirm::has_terminal());
        if removes_any && should_ask && (confirm::is_strict() || (has_user && !is_confirmed)) {
            return confirm::prompt("remove gates or alarms");
        }
        let has_probation = current.iter().any(|it| it.effective_policy().probation_ms > 0);
        if self.is_empty && has_probation && should_ask && has_user && !confirm::is_unattended() {
            return confirm::prompt("reset the policy, and turn off the probation");
        }
        Ok(())
    }
}

fn guards(policy: &v1::Policy) -> Vec<String> {
    let gates = policy.gates.iter().map(|gate| format!("gate {}", gate.name));
    gates.chain(policy.alarms.iter().map(|alarm| format!("alarm {}", alarm.name))).collect()
}
