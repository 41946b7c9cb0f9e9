//! `policy`: shows and sets a service's rollout policy.

use std::path::Path;

use api::{Exit, Operation, v1::SetPolicyRequest};
use model::{Policy, RolloutId};

use super::{
    Context, exit_of, operator,
    shared::{fleet_level, input},
};
use crate::{
    args::{self, OneOrAll, PolicySet},
    failure::Failure,
    render::{self, Done},
};

pub(super) async fn run(context: &mut Context, args: args::Policy) -> Result<u8, Failure> {
    match args {
        args::Policy::Show(args) => show(context, args).await,
        args::Policy::Set(args) => set(context, args).await,
    }
}

async fn show(context: &mut Context, args: OneOrAll) -> Result<u8, Failure> {
    let status = context.client.status(args.only().as_ref()).await?;
    context.printer.policies(&status);
    Ok(exit_of(&status))
}

async fn set(context: &mut Context, args: PolicySet) -> Result<u8, Failure> {
    let policy = read(&args.file)?;
    fleet_level::require(context, fleet_level::of_policy(&policy)).await?;
    let policy = policy.into();
    let service = context.service(args.which.name()).await?;
    let before = context.look(&service).await;
    let changes = before.map(|before| render::changes(&before.whole_policy(), &policy));
    let (by, policy) = (Some(operator(args.by).into()), Some(policy));
    let set = Operation::SetPolicy(SetPolicyRequest { service: service.to_string(), by, policy });
    let revision = context.client.operate(set).await?;
    let rollout = context.look(&service).await.and_then(|now| now.active).map(|active| RolloutId(active.id));
    let text = match rollout {
        Some(rollout) => {
            format!("set the policy of {service}; it also applies to {rollout}, which is in progress")
        }
        None => format!("set the policy of {service}; it applies from the next rollout"),
    };
    let next = format!("review it: `deployinator policy show --service {service}`");
    let mut done = Done { rollout, ..Done::of("policy set", service, revision).says(text).next(next) };
    match changes.as_deref() {
        Some([]) => done = done.says("the policy is unchanged"),
        changes => done.says.extend(changes.into_iter().flatten().cloned()),
    }
    context.printer.done(&done);
    Ok(0)
}

/// Reads a policy file, and reports all of its errors at once.
pub(super) fn read(path: &Path) -> Result<Policy, Failure> {
    let named =
        if input::is_standard(path) { "standard input".to_owned() } else { path.display().to_string() };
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
