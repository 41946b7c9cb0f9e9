//! Requests that are valid only in the state that their caller saw.

use super::*;

impl Lab {
    fn basis(&self) -> Basis {
        Basis { revision: self.fleet.revision, active: self.service().active }
    }

    fn ask_with_basis(&mut self, basis: Basis, request: Request) -> Reply {
        self.apply(Act::Ask { service: web(), by: Operator { basis: Some(basis), ..by("alarm") }, request })
    }
}

#[test]
fn second_rollback_with_the_same_basis_is_refused() {
    let mut lab = Lab::newest(2);
    lab.completes("b");
    let basis = lab.basis();
    let Reply::Accepted(first) = lab.ask_with_basis(basis, Request::Rollback) else { panic!("not accepted") };
    assert_refused(&lab.ask_with_basis(basis, Request::Rollback), "outdated");
    assert_refused(&lab.ask_with_basis(basis, Request::Abort { leave: false }), "outdated");
    assert_eq!(lab.ask(Request::Rollback), Reply::Joined(first), "a caller without a basis joins it");
    assert_eq!(lab.rollout(first).by.basis, None);
}

#[test]
fn basis_is_valid_until_the_rollout_ends() {
    let mut lab = Lab::newest(2);
    lab.staged("b");
    let basis = lab.basis();
    lab.wave(&[1]);
    assert_eq!(lab.ask_with_basis(basis, Request::Pause), Reply::Done);
    lab.ask(Request::Abort { leave: true });
    assert_refused(&lab.ask_with_basis(basis, Request::Rollback), "outdated");
}
