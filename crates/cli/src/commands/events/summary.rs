//! Omits the normal steps of a rollout, and shows a joint push once.

use std::collections::{BTreeMap, BTreeSet};

use api::{
    application::Push,
    v1::{Event, MigrationWord, Rollout, RolloutWord, SettledWord, event::Detail},
};

use crate::commands::Context;

#[derive(Default)]
pub(super) struct Summary {
    /// The partners' events are not shown.
    is_one_service: bool,
    /// By id and service.
    rollouts: BTreeMap<(u64, String), Rollout>,
    /// The revision up to which each service's history was read.
    read_until: BTreeMap<String, u64>,
    /// The shared events that were shown, by rollout, revision and text.
    shown: BTreeSet<(u64, u64, String)>,
}

impl Summary {
    pub(super) fn new(is_one_service: bool) -> Self {
        Self { is_one_service, ..Self::default() }
    }

    /// Returns `None` for a normal step, or if another service's event says the same.
    pub(super) async fn condense(
        &mut self,
        context: &mut Context,
        mut event: Event,
    ) -> Option<Event> {
        if is_normal_step(&event) {
            return None;
        }
        let Some(own) = self.find_rollout(context, &event).await else { return Some(event) };
        let push = Push::of(&own, self.rollouts.values());
        if push.rollouts().len() == 1 {
            return Some(event);
        }

        let revision = event.cursor.unwrap_or_default().revision;
        let key = match &event.detail {
            Some(Detail::RolloutEnded(_)) => {
                // The service that ends last reports the result of all.
                let ends_later =
                    |it: &&Rollout| it.ended_ms.is_none() || it.ended_ms > own.ended_ms;
                if push.rollouts().iter().any(ends_later) {
                    event.text = push.state_of(&own);
                    return self.is_one_service.then_some(event);
                }
                event.text = push.decisive().state();
                (own.id, 0, push.title())
            }
            Some(Detail::RolloutBegan(_) | Detail::Migration(_)) => {
                (own.id, revision, event.text.clone())
            }
            _ if event.kind == "probation" => (own.id, revision, event.text.clone()),
            _ => return Some(event),
        };
        event.service = Some(push.title());
        self.shown.insert(key).then_some(event)
    }

    /// Also reads the rollouts of its partners.
    async fn find_rollout(&mut self, context: &mut Context, event: &Event) -> Option<Rollout> {
        let service = event.service.clone()?;
        let id = event.rollout?;
        let revision = event.cursor.unwrap_or_default().revision;
        self.read_history(context, &service, revision).await;
        let own = self.rollouts.get(&(id, service.clone()))?.clone();

        // A rollback does not list its partners, but its cause does.
        let cause = self.rollouts.get(&(own.rollback_of.unwrap_or(id), service));
        for partner in cause.map(|it| it.joint.clone()).unwrap_or_default() {
            self.read_history(context, &partner, revision).await;
        }
        Some(own)
    }

    /// Errors are ignored: without a history, events are shown as they are.
    async fn read_history(&mut self, context: &mut Context, service: &str, revision: u64) {
        let Ok(name) = service.parse() else { return };
        if self.read_until.get(service) >= Some(&revision) {
            return;
        }

        let client = context.client.without_retries();
        let status = client.status(Some(&name)).await.unwrap_or_default();
        self.read_until.insert(service.to_owned(), status.revision.max(revision));
        for service in &status.services {
            context.printer.names.add_migrations(service);
            context.printer.names.add_service(service);
        }
        // An outdated rollout would seem unfinished, and hide the end of its partners.
        self.rollouts.retain(|(_, name), _| name != service);
        let history = client.history(&name, 0).await.unwrap_or_default();
        context.printer.names.add_rollouts(history.rollouts.iter());
        self.rollouts
            .extend(history.rollouts.into_iter().map(|it| ((it.id, it.service.clone()), it)));
    }
}

fn is_normal_step(event: &Event) -> bool {
    match &event.detail {
        Some(
            Detail::HostMoved(_)
            | Detail::Staged(_)
            | Detail::WaveStarted(_)
            | Detail::WaveSoaked(_)
            | Detail::Retiring(_)
            | Detail::Retired(_),
        ) => true,
        Some(Detail::HostSettled(it)) => {
            it.end() == SettledWord::Changed && event.rollout.is_some()
        }
        Some(Detail::RolloutMoved(phase)) => phase.word() != RolloutWord::Halted,
        Some(Detail::Migration(it)) => {
            it.state.as_ref().is_some_and(|it| it.word() == MigrationWord::Running)
        }
        _ => false,
    }
}
