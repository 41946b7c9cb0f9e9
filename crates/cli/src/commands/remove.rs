//! `remove`: takes services off some hosts, or out of the fleet. After an interruption, running it
//! again resumes.

mod over_ssh;
mod plan;

use std::{pin::pin, time::Duration};

use api::{
    Exit, Operation,
    v1::{Removal, RemoveServiceRequest, StatusResponse},
};
use model::fleet::Operator;
use provision::{incomplete, join, unchanged};
use tokio::time::{Instant, sleep, timeout};

use self::{over_ssh::ManagedHosts, plan::Plan};
use super::{
    Context, operator_name,
    shared::{
        confirm, host_data, scratch, session,
        wait::{self, Pending},
    },
};
use crate::{
    args::Remove,
    failure::Failure,
    render::{Done, warn},
};

const NOTICES_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the runtime may take to report a signal that arrived during a blocking step.
const SIGNAL_DELAY: Duration = Duration::from_millis(100);

pub(super) async fn run(context: &mut Context, args: &Remove) -> Result<u8, Failure> {
    let plan = Plan::make(context, args).await?;
    let leaves = |service: &str, host: &str| plan.has_service(service) && plan.has_host(host);
    host_data::warn_of_only_copies(context, &plan.status, leaves).await;
    let mut effects = plan.effects.clone();
    let mut managed = ManagedHosts::inspect(context, &plan).await.map_err(unchanged)?;
    match &managed {
        Some(managed) => effects.extend(managed.effects(&plan)),
        None => plan.check_undeclared()?,
    }
    let action = format!("remove {}", plan.subject());
    if args.ssh.dry_run {
        let done =
            effects.into_iter().fold(Done::plain("remove --dry-run").line(action), Done::line);
        return context.finish(&session::dry_run(done));
    }
    let text = format!("{action}\n  {}", effects.join("\n  "));
    if !args.yes && !confirm::can_prompt() {
        return Err(Failure::usage(text, "add --yes to confirm"));
    }
    warn(&text);
    if !args.yes {
        confirm::prompt(&action)?;
    }
    if Plan::make(context, args).await?.effects != plan.effects {
        let text = format!("{action}: the fleet has changed meanwhile, so nothing was removed");
        return Err(Failure::rejected(text, "run the same command again"));
    }
    let work = Box::pin(execute(context, &plan, managed.as_mut()));
    let done = until_interrupted(work, scratch::interrupted()).await?;
    context.printer.done(&done);
    // This comes last, because a failure must not leave the service's secrets on the hosts.
    if let Some(managed) = &managed {
        managed.verify_other_sites().await?;
    }
    Ok(0)
}

async fn execute(
    context: &mut Context,
    plan: &Plan<'_>,
    mut managed: Option<&mut ManagedHosts>,
) -> Result<Done, Failure> {
    let args = plan.args;
    let reason = if args.by.reason.trim().is_empty() { "removed" } else { &args.by.reason };
    let by = Operator::new(operator_name(args.by.by.clone()), reason);
    if let Some(managed) = &mut managed {
        managed.unconfigure(context, plan, &by).await?;
    }
    let mut done = Done::plain("remove").line(format!("removed {}", plan.subject()));
    done.services.clone_from(&args.services);
    let mut kept = delete(context, plan, &by).await?;
    // A host keeps a shared folder while another service links to it. Such links can form a chain,
    // and each pass deletes at least its last link.
    for _ in 1..args.services.len() {
        if !args.delete_data || kept.is_empty() {
            break;
        }
        kept = delete(context, plan, &by).await?;
    }
    done.details.extend(kept.iter().map(|it| format!("{} keeps {}", it.host, join(&it.kept))));
    if let Some(managed) = managed {
        done.details.extend(managed.remove_accounts(plan, &kept)?);
    }
    if done.details.len() > 1 && !args.delete_data {
        done.next =
            "to delete that permanently, run the same command with --delete-data".to_owned();
    }
    Ok(done)
}

/// Makes the hosts delete the services, and waits for them. Returns the removals that have kept
/// data.
async fn delete(
    context: &mut Context,
    plan: &Plan<'_>,
    by: &Operator,
) -> Result<Vec<Removal>, Failure> {
    for service in &plan.args.services {
        let request = RemoveServiceRequest {
            service: service.to_string(),
            by: Some(by.clone().into()),
            hosts: plan.args.filter.hosts.iter().map(ToString::to_string).collect(),
            delete_data: plan.args.delete_data,
        };
        context.client.operate(Operation::RemoveService(request)).await?;
    }
    let removals = |status: &StatusResponse| -> Vec<Removal> {
        let is_ours = |it: &&Removal| plan.has_service(&it.service) && plan.has_host(&it.host);
        status.removals.iter().filter(is_ours).cloned().collect()
    };
    let pending = |status: &StatusResponse| {
        let working =
            removals(status).into_iter().filter(|it| !it.done && !it.silent && it.error.is_none());
        let why = "deleting its files";
        Ok(working
            .map(|it| Pending { host: it.host, service: it.service, why: why.to_owned() })
            .collect())
    };
    wait::until(context, "the hosts", Some(plan.args.timeout), pending).await?;

    let status = context.client.status(None).await?;
    super::check_quorum(&status, "wait for the hosts")?;
    if let Some((service, host)) = plan.declarations(&status).next() {
        return Err(Failure::new(
            Exit::Failed,
            format!("{} has added {service} again", host.host),
            None,
        ));
    }
    let (done, stuck): (Vec<_>, Vec<_>) = removals(&status).into_iter().partition(|it| it.done);
    if stuck.is_empty() {
        wait_for_notices(context, plan).await;
        return Ok(done);
    }
    let describe = |it: &Removal| match &it.error {
        Some(error) => {
            format!("{} cannot remove {}, and keeps trying: {error}", it.host, it.service)
        }
        None => {
            format!("{} is unreachable, and will remove {} when it is back", it.host, it.service)
        }
    };
    Err(Failure::new(
        Exit::Failed,
        stuck.iter().map(describe).collect::<Vec<_>>().join("\n  "),
        None,
    ))
}

/// Waits until no host reports leftovers of the services. Hosts refresh these notices only every
/// few seconds, and until then `status` would suggest running `remove` again.
async fn wait_for_notices(context: &Context, plan: &Plan<'_>) {
    let is_named =
        |status: StatusResponse| plan.args.services.iter().any(|it| plan.has_notice(&status, it));
    let deadline = Instant::now() + NOTICES_TIMEOUT;
    while Instant::now() < deadline && context.client.status(None).await.is_ok_and(is_named) {
        sleep(wait::POLL_INTERVAL).await;
    }
}

/// Runs `work` until Ctrl-C. That also ends `ssh`, which exits as if it had lost the connection. So
/// after a failure, this waits briefly for the signal, to tell an interruption from a real error.
async fn until_interrupted(
    work: impl Future<Output = Result<Done, Failure>>,
    interrupt: impl Future<Output = ()>,
) -> Result<Done, Failure> {
    let mut interrupt = pin!(interrupt);
    let interrupted =
        |text| Failure::new(Exit::Interrupted, text, Some("run the same command again to resume"));
    let result = tokio::select! {
        biased;
        () = &mut interrupt => return Err(interrupted("interrupted".to_owned())),
        result = work => result,
    };
    let Err(failure) = result else { return result };
    match timeout(SIGNAL_DELAY, interrupt).await {
        Ok(()) => Err(interrupted(format!("interrupted\n  {}", failure.text))),
        Err(_) => Err(resumable(failure)),
    }
}

/// Marks a failure as possibly leaving partial changes. Replaces `Exit::Rejected`, which means that
/// nothing changed.
fn resumable(failure: Failure) -> Failure {
    let exit = if failure.exit == Exit::Rejected { Exit::Failed } else { failure.exit };
    Failure { exit, ..incomplete(failure) }
}

#[cfg(test)]
mod tests {
    use tokio::sync::Notify;

    use super::*;

    #[tokio::test]
    async fn step_failure_after_ctrl_c_exits_as_interrupted() {
        for (is_pressed, expected) in [(true, Exit::Interrupted), (false, Exit::Failed)] {
            let ctrl_c = Notify::new();
            let step = async {
                if is_pressed {
                    ctrl_c.notify_one();
                }
                Err(Failure::new(Exit::Failed, "ssh failed", None))
            };
            let failure = until_interrupted(step, ctrl_c.notified()).await.err().unwrap();
            assert_eq!(failure.exit, expected);
        }
    }
}
