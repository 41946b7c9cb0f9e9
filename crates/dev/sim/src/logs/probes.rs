//! Commands that try to replace, end or advance a rollout. The simulator sends them in too few states by itself.

use model::{
    Release, ServiceName,
    fleet::{Act, Fleet, Operator, Provenance, PushOptions, Request, Rights, Service, Step},
};

pub(super) fn of(fleet: &Fleet, name: &ServiceName, service: &Service) -> Vec<Act> {
    let by = Operator { rights: Rights::ALL, ..Operator::new("probe", "probe") };
    let push = |release: &Release, also| Request::Push {
        release: release.clone(),
        policy: None,
        provenance: Provenance::default(),
        options: PushOptions { also, downtime: false, rename_from: None },
    };
    let mut requests = vec![
        Request::Rollback,
        Request::RollbackAndQuarantine,
        Request::Abort { leave: false },
        Request::Abort { leave: true },
        Request::Stop,
        Request::Resume,
    ];
    requests.extend(service.last_completed().map(|release| push(release, Vec::new())));
    if let Some(target) = service.active().and_then(|active| active.target.clone()) {
        let new = Release { id: "probe".parse().expect("the release id should be valid"), ..target };
        let others = fleet.services.keys().filter(|other| *other != name && !other.is_system());
        requests.extend([push(&new, Vec::new()), push(&new, others.cloned().collect())]);
    }
    let steps = service.active.into_iter().chain(service.next).flat_map(|rollout| {
        [
            Step::EndStaging { rollout, dropped: Vec::new() },
            Step::EndMigrating { rollout },
            Step::PassStart { rollout },
            Step::Complete { rollout },
        ]
    });
    let alarms = service.active.into_iter().flat_map(|rollout| {
        service.policy.alarms.iter().map(move |alarm| Step::AlarmFired { rollout, alarm: alarm.name.clone() })
    });
    let plan = Act::Plan {
        service: name.clone(),
        planned_at: service.changed,
        steps: steps.chain(alarms).collect(),
    };
    let asks =
        requests.into_iter().map(|request| Act::Ask { service: name.clone(), by: by.clone(), request });
    asks.chain([plan]).collect()
}
