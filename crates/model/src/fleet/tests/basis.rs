//! Requests that are valid only in the state that their caller saw.

use super::*;

impl Fixture {
    fn basis(&self) -> Basis {
        Basis { revision: self.fleet.revision, active: self.service().active_id() }
    }

    fn submit_with_basis(&mut self, basis: Basis, request: Request) -> Reply {
        self.apply(Mutation::Request {
            service: web(),
            by: Operator { basis: Some(basis), ..by("alarm") },
            request,
        })
    }
}

#[test]
fn second_rollback_with_the_same_basis_is_refused() {
    let mut fixture = Fixture::at_newest_level(2);
    fixture.deploy("b");
    let basis = fixture.basis();
    let Reply::Accepted(first) = fixture.submit_with_basis(basis, Request::Rollback) else {
        panic!("not accepted")
    };
    assert_refused(&fixture.submit_with_basis(basis, Request::Rollback), "outdated");
    assert_refused(&fixture.submit_with_basis(basis, Request::Abort { leave: false }), "outdated");
    assert_eq!(
        fixture.submit(Request::Rollback),
        Reply::Joined(first),
        "a caller without a basis joins it"
    );
    assert_eq!(fixture.rollout(first).by.basis, None);
}

#[test]
fn basis_is_valid_until_the_rollout_ends() {
    let mut fixture = Fixture::at_newest_level(2);
    fixture.push_and_stage("b");
    let basis = fixture.basis();
    fixture.start_wave(&[1]);
    assert_eq!(fixture.submit_with_basis(basis, Request::Pause), Reply::Done);
    fixture.submit(Request::Abort { leave: true });
    assert_refused(&fixture.submit_with_basis(basis, Request::Rollback), "outdated");
}

#[test]
fn policy_is_set_only_over_the_expected_one() {
    let mut fixture = Fixture::at_newest_level(2);
    let original = fixture.service().policy.clone();
    let set = |failure_tolerance| Mutation::Request {
        service: web(),
        by: Operator { expected_policy: Some(original.clone().into()), ..by("tuning") },
        request: Request::SetPolicy { policy: Policy { failure_tolerance, ..original.clone() } },
    };

    assert_eq!(fixture.apply(set(1)), Reply::Done);
    assert_eq!(fixture.apply(set(1)), Reply::Done, "a repetition succeeds");
    assert_refused(&fixture.apply(set(2)), "outdated");
    assert_eq!(fixture.service().policy.failure_tolerance, 1);
    assert!(!serde_json::to_string(&fixture.fleet).unwrap().contains("expected_policy"));

    fixture.fleet.level = since::POLICY_PRECONDITIONS - 1;
    assert!(fixture.fleet.check_readable(&set(1)).is_err());
}
