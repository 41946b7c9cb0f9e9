//! Warnings about the processes that a change of secrets does not reach yet.

use api::v1::{RolloutKind, RolloutWord, ServiceStatus};
use model::secrets::list;

pub(super) const MAY_DRAIN: &str = "old processes may still drain; keep the previous values valid until `deployinator status` shows none";

/// A push applies staged changes only in the services in which it has not begun.
pub(super) fn split_push(services: &[ServiceStatus]) -> Option<String> {
    let takes_staged = |service: &&ServiceStatus| {
        service.active.iter().chain(&service.next).any(|it| {
            let phases = [RolloutWord::Queued, RolloutWord::Staging, RolloutWord::Halted];
            it.kind() == RolloutKind::Push && phases.contains(&it.phase_kind())
        })
    };
    let (early, late): (Vec<_>, Vec<_>) = services.iter().partition(takes_staged);
    let names: Vec<_> = late.iter().map(|it| it.service.as_str()).collect();
    let late = late.first().map(|_| list(late.iter().map(|it| &it.service)))?;
    let early = early.first().map(|_| list(early.iter().map(|it| &it.service)))?;
    Some(format!(
        "the open push applies this to {early}, but not to {late}. To give all the same values, run this after it: `deployinator secrets apply --service {}`",
        names.join(" --service ")
    ))
}

/// A rollout completes while the previous processes still drain.
pub(super) fn draining(service: &ServiceStatus) -> Option<String> {
    let mut hosts = service.hosts.iter().collect::<Vec<_>>();
    hosts.retain(|it| it.health.as_ref().is_some_and(|health| health.other.is_some()));
    (!hosts.is_empty()).then(|| {
        format!(
            "old processes of {} still drain on {}; keep the previous values valid until `deployinator status` no longer shows them",
            service.service,
            list(hosts.iter().map(|it| &it.host))
        )
    })
}

#[cfg(test)]
mod tests {
    use api::v1::{Health, HostStatus, OtherSide, Rollout, RolloutPhase};

    use super::*;

    fn pushed(name: &str, phase: RolloutWord) -> ServiceStatus {
        let phase = Some(RolloutPhase { word: phase.into(), ..Default::default() });
        let push = Rollout { kind: RolloutKind::Push.into(), phase, ..Default::default() };
        ServiceStatus { service: name.into(), active: Some(push), ..Default::default() }
    }

    #[test]
    fn push_that_has_begun_in_one_service_splits_a_staged_change() {
        let web = pushed("web", RolloutWord::Staging);
        assert_eq!(split_push(&[web.clone(), pushed("worker", RolloutWord::Staging)]), None);
        let text = split_push(&[web, pushed("worker", RolloutWord::Migrating)]).unwrap();
        assert!(text.contains("to web, but not to worker"), "{text}");
        assert!(text.ends_with("secrets apply --service worker`"), "{text}");
    }

    #[test]
    fn only_hosts_with_an_old_process_are_named() {
        let host = |name: &str, other| HostStatus {
            host: name.into(),
            health: Some(Health { other, ..Default::default() }),
            ..Default::default()
        };
        let mut web = ServiceStatus { hosts: vec![host("h1", None)], ..Default::default() };
        assert_eq!(draining(&web), None);
        web.hosts.push(host("h2", Some(OtherSide::default())));
        assert!(draining(&web).unwrap().contains("drain on h2;"));
    }
}
