//! Extra commands for the recorded logs, which try to replace, end or advance a rollout. They are
//! added in every rollout state, because the simulator's own requests cover too few states.

use model::{
    Release, ServiceName,
    fleet::{Fleet, Mutation, Operator, Provenance, PushOptions, Request, Rights, Service, Step},
};

pub(super) fn for_service(fleet: &Fleet, name: &ServiceName, service: &Service) -> Vec<Mutation> {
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
        let new =
            Release { id: "probe".parse().expect("the release id should be valid"), ..target };
        let others = fleet.services.keys().filter(|other| *other != name && !other.is_system());
        requests.extend([push(&new, Vec::new()), push(&new, others.cloned().collect())]);
    }
    let steps = service.active_id().into_iter().chain(service.next_id()).flat_map(|rollout| {
        [
            Step::EndStaging { rollout, dropped: Vec::new() },
            Step::EndMigrating { rollout },
            Step::PassStart { rollout },
            Step::Complete { rollout },
        ]
    });
    let alarms = service.active_id().into_iter().flat_map(|rollout| {
        service
            .policy
            .alarms
            .iter()
            .map(move |alarm| Step::AlarmFired { rollout, alarm: alarm.name.clone() })
    });
    let plan = Mutation::Plan {
        service: name.clone(),
        planned_at: service.changed,
        steps: steps.chain(alarms).collect(),
    };
    let mutations = requests.into_iter().map(|request| Mutation::Request {
        service: name.clone(),
        by: by.clone(),
        request,
    });
    mutations.chain([plan]).collect()
}
