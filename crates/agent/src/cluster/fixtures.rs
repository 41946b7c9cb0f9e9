//! Fleet state for unit tests.

use std::collections::BTreeMap;

use model::{
    Revision,
    fleet::{Command, Declaration, Enrolment, Fleet, Mutation, SUPPORTED_LEVEL},
    time::WallTime,
};

/// A fleet whose only host, `h1`, declares the service `web` behind `balancer`.
pub(crate) fn fleet_behind(balancer: &str) -> Fleet {
    let balancer = Some(balancer.to_owned());
    let declaration = Declaration {
        port: 80,
        probe: None,
        balancer,
        channel: None,
        notifies: false,
        beside_fallback: false,
        declines_jobs: false,
        backs_up: false,
    };
    let mutation = Mutation::Enrol(Enrolment {
        host: "h1".parse().unwrap(),
        state: "1".into(),
        address: "10.0.0.1:7400".parse().unwrap(),
        zone: None,
        declares: BTreeMap::from([("web".parse().unwrap(), declaration)]),
        level: SUPPORTED_LEVEL,
        former_states: Vec::new(),
        ledger_incarnation: None,
        migrated: BTreeMap::new(),
        migrated_before: BTreeMap::new(),
        holdings: BTreeMap::new(),
        kept_data: BTreeMap::new(),
        system: None,
    });
    let mut fleet = Fleet::default();
    fleet.apply(
        Revision(1),
        &Command { proposer: "p".into(), sequence: 1, at: WallTime(0), mutation },
    );
    fleet
}
