//! `policy`: shows and sets a service's rollout policy.

use std::path::Path;

use api::{Exit, Operation, v1::SetPolicyRequest};
use model::{Policy, RolloutId};

use super::{
    Context, operator,
    shared::{fleet_level, input},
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
    let policy = read(&args.file)?;
    fleet_level::require(context, fleet_level::policy_feature(&policy)).await?;
    let policy = policy.into();
    let service = context.service(args.service_arg.name()).await?;
    let before = context.try_status(&service).await;
    let changes = before.map(|before| render::changes(&before.effective_policy(), &policy));
    let (by, policy) = (Some(operator(args.by).into()), Some(policy));
    let set = Operation::SetPolicy(SetPolicyRequest { service: service.to_string(), by, policy });
    let revision = context.client.operate(set).await?;
    let rollout =
        context.try_status(&service).await.and_then(|now| now.active).map(|active| RolloutId(active.id));
    let text = match rollout {
        Some(rollout) => {
            format!("set the policy of {service}; it also applies to {rollout}, which is in progress")
        }
        None => format!("set the policy of {service}; it applies from the next rollout"),
    };
    let next = format!("review it: `deployinator policy show --service {service}`");
    let mut done = Done { rollout, ..Done::of("policy set", service, revision).line(text).next(next) };
    match changes.as_deref() {
        Some([]) => done = done.line("the policy is unchanged"),
        changes => done.details.extend(changes.into_iter().flatten().cloned()),
    }
    context.printer.done(&done);
    Ok(0)
}

/// Reads a policy file, and reports all of its errors at once.
pub(super) fn read(path: &Path) -> Result<Policy, Failure> {
    let named = if input::is_stdin(path) { "standard input".to_owned() } else { path.display().to_string() };
    let text = input::text(path)
        .map_err(|why| Failure::new(Exit::Usage, format!("read the policy {named}: {why}"), None))?;
    if text.lines().map(str::trim).all(|line| line.is_empty() || line.starts_with('#')) {
        render::warn(&format!("the policy {named} is empty: every key is reset to its default"));
    }
    config::policy(&text, &named).map_err(|problems| {
        let problems: Vec<String> = problems.iter().map(ToString::to_string).collect();
        let next = "edit a copy of the current policy, which has every key: `deployinator policy show`";
        Failure::new(Exit::Usage, problems.join("\n  "), Some(next))
    })
}
