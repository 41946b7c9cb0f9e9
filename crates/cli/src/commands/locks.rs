//! `locks`: lists and force-releases slots, migration locks and job locks.

use api::{
    Operation,
    v1::{BreakLockRequest, ServiceStatus, break_lock_request::Lock},
};
use model::ServiceName;

use super::{Context, shared::confirm::Override, status_exit_code};
use crate::{
    args::{Break, Locks, ServiceFilter},
    failure::Failure,
    render::{self, Done},
};

pub(super) async fn run(context: &mut Context, args: Locks) -> Result<u8, Failure> {
    match args {
        Locks::List(args) => list(context, args).await,
        Locks::Break(args) => break_lock(context, args).await,
    }
}

async fn list(context: &mut Context, args: ServiceFilter) -> Result<u8, Failure> {
    let status = context.client.status(args.name().as_ref()).await?;
    context.printer.locks(&status);
    Ok(status_exit_code(&status))
}

async fn break_lock(context: &mut Context, args: Break) -> Result<u8, Failure> {
    let Break { host, migration: _, job, service, confirmation } = args;
    let lock = match (&host, &job) {
        (Some(host), _) => Lock::SlotOf(host.to_string()),
        (None, Some(job)) => Lock::Job(job.to_string()),
        (None, None) => Lock::Migration(true),
    };
    let find_lock = |service: &ServiceStatus| {
        render::locks_of(service).into_iter().find(|held_lock| is_same_lock(held_lock, &lock))
    };
    let service = context.service_where(service, |service| find_lock(service).is_some()).await?;
    // The status is required: the operator confirms breaking one specific grant.
    let status = super::into_service(context.client.status(Some(&service)).await?, &service);
    let held_lock = status.as_ref().and_then(find_lock);
    let Some(held_lock) = held_lock else { return Err(not_held(&lock, &service)) };
    override_for(&held_lock, &service).confirm(confirmation.yes)?;
    let request = BreakLockRequest {
        service: service.to_string(),
        by: Some(confirmation.operator().into()),
        lock: Some(lock),
        expected_fence: Some(held_lock.fence),
    };
    let revision = context.client.operate(Operation::BreakLock(request)).await?;
    let (text, next) = match &host {
        Some(host) => (
            format!("released the slot of {host} for {service}"),
            format!("see which host is next: `deployinator status --service {service}`"),
        ),
        None if let Some(job) = &job => (
            format!("released the lock of the job {job} of {service}; the run's result is unknown"),
            format!("see when it runs next: `deployinator status --service {service}`"),
        ),
        None if held_lock.program.as_deref() == Some("before_migrate") => (
            format!("released the migration lock of {service}; the backup counts as failed"),
            format!("see how to retry it: `deployinator status --service {service}`"),
        ),
        None => (
            format!("released the migration lock of {service}; the migration's result is unknown"),
            match &held_lock.release {
                Some(release) => format!(
                    "find out the result, then record it: \
                     `deployinator migration resolve {release} succeeded|failed|retry --service {service} --reason WHY`"
                ),
                None => format!("`deployinator migration show --service {service}`"),
            },
        ),
    };
    let done = Done::for_service("locks break", service, revision).line(text).next(next);
    context.printer.done(&Done { host, ..done });
    Ok(0)
}

fn is_same_lock(held_lock: &render::Lock, lock: &Lock) -> bool {
    match lock {
        Lock::SlotOf(host) => {
            held_lock.program.is_none() && held_lock.job.is_none() && held_lock.holder == *host
        }
        Lock::Job(job) => held_lock.job.as_ref() == Some(job),
        Lock::Migration(_) => held_lock.program.is_some(),
    }
}

fn not_held(lock: &Lock, service: &ServiceName) -> Failure {
    let text = match lock {
        Lock::SlotOf(host) => {
            format!("break the slot of {host} for {service}: {host} holds no slot")
        }
        Lock::Job(job) => format!("break the lock of the job {job} of {service}: it is not held"),
        Lock::Migration(_) => {
            format!("break the migration lock of {service}: it is not held")
        }
    };
    let next = format!("list the locks: `deployinator locks list --service {service}`");
    Failure::rejected(text, &next)
}

fn override_for(held_lock: &render::Lock, service: &ServiceName) -> Override {
    let holder = &held_lock.holder;
    let current_state = vec![held_lock.summary()];
    if let Some(job) = &held_lock.job {
        return Override {
            action: format!("break the lock of the job {job} of {service}"),
            current_state,
            assumption: format!("{job} is not running on {holder}"),
            risk: format!(
                "if {job} is still running, its next run or a schema change may overlap with it"
            ),
        };
    }
    if let Some(program) = &held_lock.program {
        return Override {
            action: format!("break the migration lock of {service}"),
            current_state,
            assumption: format!("{program} is not running on {holder}"),
            risk: format!(
                "if {program} is still running on {holder}, the next migration may run at the same time"
            ),
        };
    }
    Override {
        action: format!("break the slot of {holder} for {service}"),
        current_state,
        assumption: format!("{holder} is down, or has finished its change"),
        risk: format!(
            "if {holder} is still running, it continues its change while another host has the slot, so \
             more hosts than max_unavailable allows may be out of service at once"
        ),
    }
}
