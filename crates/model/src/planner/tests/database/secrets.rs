//! Changes of secrets.

use super::{owners::of, removed_partners::remove_worker, *};
use crate::{Fence, secrets::StoredSecrets};

impl Fixture {
    pub(super) fn fetch_secrets(&mut self, host: &HostId) {
        for (service, assigned) in self.harness.fleet.assignment(host).secrets {
            let stored = StoredSecrets {
                versions: assigned.versions.iter().map(|it| it.id).collect(),
                ..StoredSecrets::default()
            };
            if assigned.is_granted && stored != assigned.stored {
                self.harness.apply(Mutation::Report {
                    host: host.clone(),
                    service,
                    report: Report::Secrets(stored),
                });
            }
        }
    }

    /// Both services run with the secret `A`.
    fn with_secrets() -> Self {
        let mut fixture = Self::new();
        for (service, hosts) in [(WEB, vec![h(1), h(2)]), (WORKER, vec![h(3)])] {
            let grant = SecretsGrant { hosts: hosts.into_iter().collect(), ..Default::default() };
            fixture.submit(service, Request::GrantSecrets(grant));
        }
        assert_eq!(fixture.submit(WEB, set_secret("A", &[WORKER], false)), "h1 a, h2 a, h3 a");
        fixture
    }

    fn version_on(&self, host: u32) -> Option<Fence> {
        self.harness.fleet.hosts[&h(host)].services.values().next()?.current.as_ref()?.secrets
    }

    /// The current secret names of `web`, concatenated. Asserts that all its hosts run with them.
    #[track_caller]
    fn secret_names(&self) -> String {
        let secrets = &self.service(WEB).secrets;
        assert_eq!([self.version_on(1), self.version_on(2)], [secrets.current(); 2]);
        secrets.entries(secrets.current()).into_keys().collect()
    }
}

fn set_secret(secret: &str, also: &[&str], stage: bool) -> Request {
    let set = Some((u128::from(secret.as_bytes()[0]).into(), [secret.to_owned()].into()));
    Request::ChangeSecrets(SecretsChange {
        also: also.iter().copied().map(name).collect(),
        set,
        stage,
        ..Default::default()
    })
}

#[test]
fn failed_change_rolls_all_back_without_quarantine() {
    let mut fixture = Fixture::with_secrets();
    let before = fixture.version_on(3);
    fixture.failing_action = "h3 a";
    assert_eq!(
        fixture.submit(WEB, set_secret("B", &[WORKER], false)),
        "h1 a, h2 a, h3 a, h1 a, h2 a"
    );
    assert_eq!((fixture.secret_names(), fixture.version_on(3)), ("A".into(), before));
    assert_eq!([fixture.phase(WEB), fixture.phase(WORKER)], ["rolled back"; 2]);
    assert!(
        fixture.service(WORKER).quarantine().is_empty()
            && fixture.service(WEB).secrets.versions().len() == 1
    );
}

#[test]
fn newer_secret_is_still_known_after_many_restarts() {
    let mut fixture = Fixture::with_secrets();
    fixture.submit(WEB, push(plain_release("b")));
    fixture.harness.now.0 += 1;
    fixture.submit(WEB, set_secret("B", &[], false));
    for _ in 0..ROLLOUTS_KEPT {
        fixture.submit(WEB, Request::Restart);
    }
    assert_eq!(fixture.service(WEB).secrets_set_since(&plain_release("a")), ["B"].into());
}

#[test]
fn staged_change_ships_with_push_and_survives_rollback() {
    let mut fixture = Fixture::with_secrets();
    assert_eq!(fixture.submit(WEB, set_secret("B", &[], true)), "");
    fixture.submit(WEB, set_secret("C", &[], false));
    fixture.failing_action = "h1 bad";
    fixture.submit(WEB, push(plain_release("bad")));
    assert_eq!(fixture.secret_names(), "AC");
    fixture.submit(WEB, push(plain_release("b")));
    assert_eq!(fixture.submit(WEB, Request::Revert(Revert::default())), "h1 a, h2 a");
    assert_eq!(
        (fixture.secret_names(), fixture.service(WEB).secrets.staged().len()),
        ("ABC".into(), 0)
    );
}

#[test]
fn running_change_refuses_another_but_allows_a_push() {
    let mut fixture = Fixture::with_secrets();
    fixture.hanging_action = "h2 a";
    fixture.submit(WEB, set_secret("B", &[], false));
    let refusal = fixture.expect_refusal(WEB, set_secret("C", &[], false));
    assert!(
        matches!(refusal, Refusal::Rejected(Rejection::SecretsDuringRollout { .. })),
        "{refusal:?}"
    );
    fixture.submit(WEB, push(plain_release("b")));
    fixture.hanging_action = "";
    fixture.run();
    assert_eq!(fixture.secret_names(), "AB");
}

#[test]
fn new_host_waits_for_its_grant() {
    let mut fixture = Fixture::with_secrets();
    assert_eq!(fixture.enrol(4, WEB, false), "");
    fixture.assert_held("secrets_missing");
    let grant = SecretsGrant { future_hosts: true, ..Default::default() };
    assert_eq!(fixture.submit(WEB, Request::GrantSecrets(grant)), "h4 a");
    assert_eq!(fixture.version_on(4), fixture.version_on(1));
}

#[test]
fn change_lost_in_a_recovery_holds_the_service() {
    let mut fixture = Fixture::with_secrets();
    let backup = fixture.harness.fleet.clone();
    fixture.submit(WEB, set_secret("B", &[], false));
    let running = fixture.service(WEB).last_completed().cloned();
    let last = fixture.harness.fleet.revision;
    fixture.harness.fleet = backup;
    fixture.harness.fleet.incarnation = fixture.harness.fleet.incarnation.next(1);
    fixture.harness.fleet.revision = last;
    for host in [1, 2] {
        fixture.report(host, Report::CurrentRelease { release: running.clone() });
    }
    assert_eq!(fixture.run(), "");
    fixture.assert_held("secrets_missing");
    assert_eq!(fixture.submit(WEB, set_secret("B", &[], false)), "h1 a, h2 a");
    assert_eq!(fixture.secret_names(), "AB");
}

#[test]
fn running_push_keeps_its_staged_changes() {
    let mut fixture = Fixture::with_secrets();
    fixture.submit(WEB, set_secret("B", &[], true));
    assert!(matches!(
        fixture.expect_refusal(WEB, set_secret("B", &[], false)),
        Refusal::Rejected(Rejection::SecretIsStaged { .. })
    ));
    fixture.hanging_action = "h2 b";
    fixture.submit(WEB, push(plain_release("b")));
    let discard =
        Request::ChangeSecrets(SecretsChange { discard_staged: true, ..Default::default() });
    assert!(matches!(
        fixture.expect_refusal(WEB, discard),
        Refusal::Rejected(Rejection::SecretsDuringRollout { .. })
    ));
}

#[test]
fn change_unblocks_rollback_whose_secrets_are_outdated() {
    let mut fixture = Fixture::with_secrets();
    fixture.submit(WEB, push(plain_release("b")));
    let secrets = &mut fixture.harness.fleet.services.get_mut(&name(WEB)).unwrap().secrets;
    let lost = secrets.current().map(|it| Fence { revision: fixture.harness.fleet.revision, ..it });
    let mut stored = serde_json::to_value(&*secrets).unwrap();
    stored["forgotten"] = serde_json::to_value(lost).unwrap();
    *secrets = serde_json::from_value(stored).unwrap();
    assert_eq!(fixture.submit(WEB, Request::Revert(Revert::default())), "");
    assert_eq!(fixture.submit(WEB, set_secret("B", &[], false)), "h1 a, h2 a");
    assert_eq!(fixture.secret_names(), "AB");
}

#[test]
fn queued_push_does_not_inherit_a_failed_change() {
    for also in [&[][..], &[WORKER]] {
        let mut fixture = Fixture::with_secrets();
        fixture.hanging_action = "h1 a";
        fixture.submit(WEB, set_secret("B", also, false));
        assert_eq!(fixture.submit(WEB, push_with(plain_release("b"), also, false)), "");
        fixture.assert_held("queued");
        fixture.hanging_action = "";
        fixture.failing_action = "h1 a";
        fixture.run();
        assert_eq!(fixture.phase(WEB), "completed");
        assert_eq!(fixture.secret_names(), "A");
        assert!(fixture.service(WEB).secrets.staged().is_empty());
    }
}

#[test]
fn superseding_push_inherits_only_proven_values() {
    for (hanging_action, names) in [("h1 a", "A"), ("h2 a", "AB")] {
        let mut fixture = Fixture::with_secrets();
        fixture.hanging_action = hanging_action;
        fixture.submit(WEB, set_secret("B", &[], false));
        let web = fixture.harness.fleet.services.get_mut(&name(WEB)).unwrap();
        let change = web.active_id().unwrap();
        web.edit(|web| {
            std::sync::Arc::make_mut(web.rollouts.get_mut(&change).unwrap()).phase =
                RolloutPhase::Halted {
                    during: HaltedPhase::Rolling,
                    why: Halt::Alarm { alarm: "errors".into() },
                };
        });
        fixture.submit(WEB, push(plain_release("b")));
        let push = fixture.service(WEB).active().unwrap();
        assert!(push.warnings.iter().any(|it| matches!(it, Warning::PendingSecrets { .. })));
        fixture.hanging_action = "";
        fixture.run();
        assert_eq!(fixture.secret_names(), names);
    }
}

#[test]
fn rollback_applies_staged_secrets_on_request() {
    let request = Request::Revert(Revert {
        with_staged_secrets: true,
        from: Some(plain_release("b").id),
        ..Revert::default()
    });
    let roll_back = |fixture: &mut Fixture| {
        let by = Operator { rights: Rights::ALL, ..Operator::new("ann", "") };
        fixture.harness.apply(Mutation::Request {
            service: name(WEB),
            by,
            request: request.clone(),
        })
    };
    let mut fixture = Fixture::with_secrets();
    assert!(matches!(
        fixture.expect_refusal(WEB, request.clone()),
        Refusal::Rejected(Rejection::OperatorRequired { .. })
    ));
    fixture.submit(WEB, set_secret("B", &[], true));
    fixture.hanging_action = "h2 b";
    fixture.submit(WEB, push(plain_release("b")));
    assert_eq!(roll_back(&mut fixture), Reply::Refused(Rejection::NoRollbackForSecrets.into()));
    fixture.hanging_action = "";
    fixture.run();
    fixture.submit(WEB, set_secret("C", &[], false));
    assert_eq!(fixture.service(WEB).secrets_changed_since(&plain_release("a")), ["B"].into());
    assert_eq!(roll_back(&mut fixture), Reply::Refused(Rejection::NoStagedSecrets.into()));

    let unset = SecretsChange { unset: ["B".to_owned()].into(), stage: true, ..Default::default() };
    fixture.submit(WEB, Request::ChangeSecrets(unset));
    roll_back(&mut fixture);
    assert_eq!(fixture.run(), "h1 a, h2 a");
    assert_eq!(fixture.secret_names(), "AC");
    assert_eq!(roll_back(&mut fixture), Reply::Done);
    fixture.submit(WEB, set_secret("D", &[], true));
    assert_eq!(roll_back(&mut fixture), Reply::Refused(Rejection::NoRollbackForSecrets.into()));
}

#[test]
fn secrets_rollback_cannot_skip_a_quarantined_release() {
    let mut fixture = Fixture::with_secrets();
    fixture.submit(WEB, push(plain_release("b")));
    fixture.submit(WEB, push(plain_release("c")));
    fixture.failing_action = "h1 b";
    fixture.submit(WEB, Request::Revert(Revert::default()));
    fixture.submit(WEB, set_secret("B", &[], true));
    let by = Operator { rights: Rights::ALL, ..Operator::new("ann", "") };
    let request = Request::Revert(Revert { with_staged_secrets: true, ..Revert::default() });
    let reply = fixture.harness.apply(Mutation::Request { service: name(WEB), by, request });
    assert_eq!(
        reply,
        Reply::Refused(
            Rejection::SkipsQuarantined { service: name(WEB), release: plain_release("b").id }
                .into()
        )
    );
}

#[test]
fn failed_contract_does_not_await_removed_secrets() {
    let mut fixture = Fixture::with_secrets();
    fixture.failing_action = "h3 bin/contract";
    fixture.submit(WORKER, push(contract_release("m")));
    fixture.submit(WORKER, Request::Contract);
    assert!(fixture.service(WORKER).contract().unwrap().release.secrets.is_some());

    remove_worker(&mut fixture);
    assert_eq!(fixture.service(WORKER).contract().unwrap().release.secrets, None);
}

#[test]
fn mixed_service_with_jobs_reports_outdated_secrets() {
    let mut fixture = Fixture::with_secrets();
    fixture.submit(WEB, push(of("shop", &[WEB], plain_release("b"))));
    let mut backup = fixture.harness.fleet.clone();
    fixture.submit(WEB, set_secret("B", &[], false));
    let release = fixture.service(WEB).last_completed().cloned();
    backup.incarnation = backup.incarnation.next(1);
    backup.revision = fixture.harness.fleet.revision;
    backup.services.get_mut(&name(WEB)).unwrap().edit(|web| web.mixed = true);
    fixture.harness.fleet = backup;

    fixture.report(1, Report::CurrentRelease { release });
    assert_eq!(fixture.run(), "");
    fixture.assert_held("secrets_missing");

    fixture.submit(WEB, set_secret("B", &[], false));
    assert!(fixture.harness.holds.is_empty());
}
