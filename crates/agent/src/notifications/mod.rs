//! Notifications. The leader writes messages to the replicated outbox, and one task for each target
//! delivers them.
//!
//! Delivery is at least once: a target's cursor moves only after it has accepted a message. No
//! rollout waits for any of this.

mod delivery;
pub(crate) mod dropped_data;
mod endpoint;
mod expiry;
mod formats;
mod jobs;
mod messages;
mod probation;
mod problems;
mod queueing;
mod restores;

use std::{sync::Arc, time::Duration};

use config::{Notify, NotifyEvent, Settings};
use futures_util::future::{join, join_all};
use host::clock;
use model::fleet::{Assignment, Message, Mutation, OutboxChange, Reply, since};
use tokio::{sync::watch, time::sleep};
use tracing::warn;

use self::{endpoint::Endpoint, formats::Envelope};
use crate::{
    cluster::{leadership::LEVEL_NOTICE, link::Link},
    context::Context,
};

/// The task of a target is named by this prefix and the target's name.
pub(crate) const TASK_PREFIX: &str = "notify.";

const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(5);
const DIRECT_ATTEMPTS: u32 = 3;
const DIRECT_RETRY_PAUSE: Duration = Duration::from_secs(2);

/// Runs on the leader until it is dropped.
pub(crate) async fn run(context: &Context, link: &Link) {
    // Wait for fleet level 3: a voter with an older agent would stop at the first log entry that
    // changes the outbox.
    if link.node().state().wait_for(|fleet| fleet.level >= since::NOTIFICATIONS).await.is_ok() {
        let queueing =
            context.tasks.run("notifications".into(), |task| queueing::run(task, context, link));
        join(queueing, deliver_to_all(context, link)).await;
    }
}

/// Runs a delivery task for each target. A reload restarts the tasks, so a corrected target is
/// tried at once.
async fn deliver_to_all(context: &Context, link: &Link) {
    let mut reloads = context.configuration.reloads();
    loop {
        let settings = reloads.borrow_and_update().settings.clone();
        let mut tasks = Vec::new();
        for name in settings.notify.keys() {
            tasks.push(context.tasks.run(format!("{TASK_PREFIX}{name}"), |task| {
                delivery::run(task, link, &settings, name)
            }));
        }
        tokio::select! {
            _ = reloads.changed() => (),
            _ = join(join_all(tasks), std::future::pending::<()>()) => (),
        }
    }
}

async fn commit(link: &Link, change: OutboxChange) -> Result<(), String> {
    match link.propose_locally(&link.command(Mutation::Outbox(change)), PROPOSAL_TIMEOUT).await {
        Ok((_, Reply::Refused(refusal))) => Err(refusal.to_string()),
        Ok(_) => Ok(()),
        Err(redirect) => Err(redirect.why),
    }
}

/// Logs [`LEVEL_NOTICE`] once if receivers are configured but the fleet level is too low for
/// notifications. A leader with an older agent cannot show the notice in `status`.
pub(crate) async fn warn_below_level(
    context: Arc<Context>,
    mut assignments: watch::Receiver<Arc<Assignment>>,
) {
    let mut reloads = context.configuration.reloads();
    let has_targets = reloads.wait_for(|version| !version.settings.notify.is_empty()).await.is_ok();
    let is_enrolled = assignments.changed().await.is_ok();
    // A new cluster needs this long to raise its level.
    sleep(2 * context.settings.timers.silent_after).await;
    if has_targets && is_enrolled && assignments.borrow().level < since::NOTIFICATIONS {
        warn!("this host {LEVEL_NOTICE}");
    }
}

/// The problems with the targets' files, for `deployinatord check` and the startup log.
pub(crate) fn warnings(settings: &Settings) -> impl Iterator<Item = String> {
    settings.notify.iter().filter_map(|(name, target)| {
        Some(format!(
            "notify.{name}: {}",
            Endpoint::read(target, settings.transport.insecure).err()?
        ))
    })
}

/// Sends a needs-action message directly from this host. It bypasses the outbox, because this host
/// is being terminated and the cluster may not survive that.
pub(crate) async fn send_from_host(settings: Arc<Settings>, message: Message) {
    let message = Message { kind: NotifyEvent::NeedsPerson.label().into(), ..message };
    let envelope = Envelope {
        id: format!("host_{}", uuid::Uuid::new_v4().simple()),
        at: clock::wall(),
        message,
    };
    let send = async |(name, target): (&String, &Notify)| {
        for _ in 0..DIRECT_ATTEMPTS {
            let Err(failure) = endpoint::send(&settings, target, &envelope).await else { return };
            warn!(receiver = name, %failure, "cannot send a notification");
            sleep(DIRECT_RETRY_PAUSE).await;
        }
    };
    let mut sends = Vec::new();
    for target in
        settings.notify.iter().filter(|(_, it)| it.events.contains(&NotifyEvent::NeedsPerson))
    {
        sends.push(send(target));
    }
    join_all(sends).await;
}

/// Sends a test message from this host to one target or all, and prints each result. Returns
/// whether all accepted it.
pub(crate) async fn send_tests(settings: &Settings, only: Option<&str>) -> Result<bool, String> {
    let names: Vec<&str> = settings.notify.keys().map(String::as_str).collect();
    if names.is_empty() {
        return Err("no receiver is configured; add a [notify.NAME] table".into());
    }
    if let Some(name) = only.filter(|name| !names.contains(name)) {
        return Err(format!("there is no receiver {name:?}; choose one of: {}", names.join(", ")));
    }
    let mut all_accepted = true;
    for (name, target) in
        settings.notify.iter().filter(|(name, _)| only.is_none_or(|only| only == *name))
    {
        match send_test(settings, target).await {
            Ok(()) => println!("notify.{name}: delivered"),
            Err(failure) => {
                eprintln!("notify.{name}: {failure}");
                all_accepted = false;
            }
        }
    }
    Ok(all_accepted)
}

async fn send_test(settings: &Settings, target: &Notify) -> Result<(), endpoint::Failure> {
    let id = format!("test_{}", uuid::Uuid::new_v4().simple());
    let message = messages::test(&settings.agent.host);
    endpoint::send(settings, target, &Envelope { id, at: clock::wall(), message }).await
}
