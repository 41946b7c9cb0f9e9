//! Changes of secrets.

use super::*;
use crate::{Fence, secrets::Held};

impl Rig {
    pub(super) fn fetch_secrets(&mut self, host: &HostId) {
        for (service, assigned) in self.play.fleet.assignment(host).secrets {
            let held =
                Held { versions: assigned.versions.iter().map(|it| it.id).collect(), ..Held::default() };
            if assigned.is_granted && held != assigned.held {
                self.play.apply(Act::Report { host: host.clone(), service, report: Report::Secrets(held) });
            }
        }
    }

    /// Both services run with the secret `A`.
    fn with_secrets() -> Self {
        let mut rig = Self::new();
        for (service, hosts) in [(WEB, vec![h(1), h(2)]), (WORKER, vec![h(3)])] {
            let grant = SecretsGrant { hosts: hosts.into_iter().collect(), ..Default::default() };
            rig.ask(service, Request::GrantSecrets(grant));
        }
        assert_eq!(rig.ask(WEB, set("A", &[WORKER], false)), "h1 a, h2 a, h3 a");
        rig
    }

    fn version_on(&self, host: u32) -> Option<Fence> {
        self.play.fleet.hosts[&h(host)].services.values().next()?.current.as_ref()?.secrets
    }

    /// The current names of `web`, which all its hosts must run with.
    #[track_caller]
    fn names(&self) -> String {
        let secrets = &self.service(WEB).secrets;
        assert_eq!([self.version_on(1), self.version_on(2)], [secrets.current; 2]);
        secrets.entries(secrets.current).into_keys().collect()
    }
}

fn set(secret: &str, also: &[&str], stage: bool) -> Request {
    let set = Some((u128::from(secret.as_bytes()[0]).into(), [secret.to_owned()].into()));
    Request::ChangeSecrets(SecretsChange {
        also: also.iter().copied().map(name).collect(),
        set,
        stage,
        ..Default::default()
    })
}

#[test]
fn a_failure_in_the_last_service_takes_all_back_and_quarantines_nothing() {
    let mut rig = Rig::with_secrets();
    let before = rig.version_on(3);
    rig.fails = "h3 a";
    assert_eq!(rig.ask(WEB, set("B", &[WORKER], false)), "h1 a, h2 a, h3 a, h1 a, h2 a");
    assert_eq!((rig.names(), rig.version_on(3)), ("A".into(), before));
    assert_eq!([rig.phase(WEB), rig.phase(WORKER)], ["rolled back"; 2]);
    assert!(rig.service(WORKER).quarantine.is_empty() && rig.service(WEB).secrets.versions.len() == 1);
}

#[test]
fn a_staged_change_waits_for_a_new_release_and_outlives_its_rollback() {
    let mut rig = Rig::with_secrets();
    assert_eq!(rig.ask(WEB, set("B", &[], true)), "");
    rig.ask(WEB, set("C", &[], false));
    rig.fails = "h1 bad";
    rig.ask(WEB, push(plain("bad")));
    assert_eq!(rig.names(), "AC");
    rig.ask(WEB, push(plain("b")));
    assert_eq!(rig.ask(WEB, Request::Revert(Revert::default())), "h1 a, h2 a");
    assert_eq!((rig.names(), rig.service(WEB).secrets.staged.len()), ("ABC".into(), 0));
}

#[test]
fn a_second_operator_is_refused_and_a_push_gets_the_change() {
    let mut rig = Rig::with_secrets();
    rig.hangs = "h2 a";
    rig.ask(WEB, set("B", &[], false));
    let refusal = rig.refusal(WEB, set("C", &[], false));
    assert!(matches!(refusal, Refusal::Rejected(Rejection::SecretsDuringRollout { .. })), "{refusal:?}");
    rig.ask(WEB, push(plain("b")));
    rig.hangs = "";
    rig.run();
    assert_eq!(rig.names(), "AB");
}

#[test]
fn a_new_host_waits_for_its_grant() {
    let mut rig = Rig::with_secrets();
    assert_eq!(rig.enrol(4, WEB, false), "");
    rig.assert_held("secrets_missing");
    let grant = SecretsGrant { future_hosts: true, ..Default::default() };
    assert_eq!(rig.ask(WEB, Request::GrantSecrets(grant)), "h4 a");
    assert_eq!(rig.version_on(4), rig.version_on(1));
}

#[test]
fn a_recovery_that_has_lost_a_change_starts_nothing_until_the_next_one() {
    let mut rig = Rig::with_secrets();
    let backup = rig.play.fleet.clone();
    rig.ask(WEB, set("B", &[], false));
    let running = rig.service(WEB).last_completed().cloned();
    let last = rig.play.fleet.revision;
    rig.play.fleet = backup;
    (rig.play.fleet.incarnation, rig.play.fleet.revision) = (rig.play.fleet.incarnation.next(1), last);
    for host in [1, 2] {
        rig.report(host, Report::Runs { release: running.clone() });
    }
    assert_eq!(rig.run(), "");
    rig.assert_held("secrets_missing");
    assert_eq!(rig.ask(WEB, set("B", &[], false)), "h1 a, h2 a");
    assert_eq!(rig.names(), "AB");
}

#[test]
fn a_running_push_keeps_its_staged_changes() {
    let mut rig = Rig::with_secrets();
    rig.ask(WEB, set("B", &[], true));
    assert!(matches!(
        rig.refusal(WEB, set("B", &[], false)),
        Refusal::Rejected(Rejection::SecretIsStaged { .. })
    ));
    rig.hangs = "h2 b";
    rig.ask(WEB, push(plain("b")));
    let discard = Request::ChangeSecrets(SecretsChange { discard_staged: true, ..Default::default() });
    assert!(matches!(rig.refusal(WEB, discard), Refusal::Rejected(Rejection::SecretsDuringRollout { .. })));
}

#[test]
fn a_change_unblocks_a_rollback_whose_secrets_are_outdated() {
    let mut rig = Rig::with_secrets();
    rig.ask(WEB, push(plain("b")));
    let secrets = &mut rig.play.fleet.services.get_mut(&name(WEB)).unwrap().secrets;
    secrets.forgotten = secrets.current.map(|it| Fence { revision: rig.play.fleet.revision, ..it });
    assert_eq!(rig.ask(WEB, Request::Revert(Revert::default())), "");
    assert_eq!(rig.ask(WEB, set("B", &[], false)), "h1 a, h2 a");
    assert_eq!(rig.names(), "AB");
}

#[test]
fn a_push_waits_for_a_change_and_does_not_get_its_wrong_value() {
    for also in [&[][..], &[WORKER]] {
        let mut rig = Rig::with_secrets();
        rig.hangs = "h1 a";
        rig.ask(WEB, set("B", also, false));
        assert_eq!(rig.ask(WEB, push_with(plain("b"), also, false)), "");
        rig.assert_held("queued");
        rig.hangs = "";
        rig.fails = "h1 a";
        rig.run();
        assert_eq!(rig.phase(WEB), "completed");
        assert_eq!(rig.names(), "A");
        assert!(rig.service(WEB).secrets.staged.is_empty());
    }
}

#[test]
fn a_push_replaces_a_blocked_change_and_inherits_only_a_proven_value() {
    for (hangs, names) in [("h1 a", "A"), ("h2 a", "AB")] {
        let mut rig = Rig::with_secrets();
        rig.hangs = hangs;
        rig.ask(WEB, set("B", &[], false));
        let web = rig.play.fleet.services.get_mut(&name(WEB)).unwrap();
        let change = web.active.unwrap();
        std::sync::Arc::make_mut(web.rollouts.get_mut(&change).unwrap()).phase =
            RolloutPhase::Halted { during: Halting::Rolling, why: Halt::Alarm { alarm: "errors".into() } };
        rig.ask(WEB, push(plain("b")));
        let push = rig.service(WEB).active().unwrap();
        assert!(push.warnings.iter().any(|it| matches!(it, Warning::PendingSecrets { .. })));
        rig.hangs = "";
        rig.run();
        assert_eq!(rig.names(), names);
    }
}

#[test]
fn a_rollback_applies_staged_secrets_on_request() {
    let request =
        Request::Revert(Revert { with_staged_secrets: true, from: Some(plain("b").id), ..Revert::default() });
    let roll_back = |rig: &mut Rig| {
        let by = Operator { rights: Rights::ALL, ..Operator::new("ann", "") };
        rig.play.apply(Act::Ask { service: name(WEB), by, request: request.clone() })
    };
    let mut rig = Rig::with_secrets();
    assert!(matches!(
        rig.refusal(WEB, request.clone()),
        Refusal::Rejected(Rejection::OperatorRequired { .. })
    ));
    rig.ask(WEB, set("B", &[], true));
    rig.hangs = "h2 b";
    rig.ask(WEB, push(plain("b")));
    assert_eq!(roll_back(&mut rig), Reply::Refused(Rejection::NoRollbackForSecrets.into()));
    rig.hangs = "";
    rig.run();
    rig.ask(WEB, set("C", &[], false));
    assert_eq!(rig.service(WEB).secrets_changed_since(&plain("a")), ["B"].into());
    assert_eq!(roll_back(&mut rig), Reply::Refused(Rejection::NoStagedSecrets.into()));

    let unset = SecretsChange { unset: ["B".to_owned()].into(), stage: true, ..Default::default() };
    rig.ask(WEB, Request::ChangeSecrets(unset));
    roll_back(&mut rig);
    assert_eq!(rig.run(), "h1 a, h2 a");
    assert_eq!(rig.names(), "AC");
    assert_eq!(roll_back(&mut rig), Reply::Done);
    rig.ask(WEB, set("D", &[], true));
    assert_eq!(roll_back(&mut rig), Reply::Refused(Rejection::NoRollbackForSecrets.into()));
}

#[test]
fn a_rollback_with_secrets_does_not_skip_a_quarantined_release() {
    let mut rig = Rig::with_secrets();
    rig.ask(WEB, push(plain("b")));
    rig.ask(WEB, push(plain("c")));
    rig.fails = "h1 b";
    rig.ask(WEB, Request::Revert(Revert::default()));
    rig.ask(WEB, set("B", &[], true));
    let by = Operator { rights: Rights::ALL, ..Operator::new("ann", "") };
    let request = Request::Revert(Revert { with_staged_secrets: true, ..Revert::default() });
    let reply = rig.play.apply(Act::Ask { service: name(WEB), by, request });
    assert_eq!(
        reply,
        Reply::Refused(Rejection::SkipsQuarantined { service: name(WEB), release: plain("b").id }.into())
    );
}
