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
fn of_two_roll_backs_from_one_status_only_the_first_is_done() {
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
fn progress_does_not_outdate_a_basis_and_the_end_of_the_rollout_does() {
    let mut lab = Lab::newest(2);
    lab.staged("b");
    let basis = lab.basis();
    lab.wave(&[1]);
    assert_eq!(lab.ask_with_basis(basis, Request::Pause), Reply::Done);
    lab.ask(Request::Abort { leave: true });
    assert_refused(&lab.ask_with_basis(basis, Request::Rollback), "outdated");
}
