use std::{collections::BTreeMap, sync::Arc};

use config::Programs;
use model::{Incarnation, Revision};
use ports::{
    ProbeSpec, ReleaseStore as _, Target,
    balancer::fake::FakeBalancer,
    prober::fake::FakeProber,
    store::{
        Progress,
        fake::{Call, FakeStore},
    },
    supervisor::FakeSupervisor,
};
use supervisor::cgroup::CgroupError;

use model::host::ProbeError;
use ports::supervisor::Readiness;

use super::*;
use crate::driver::{SideContext, StagingProgress};

fn world(
    readiness: Readiness,
    prober: Option<(FakeProber, ProbeSpec)>,
) -> (World, FakeStore, FakeSupervisor) {
    let store = FakeStore::new(3);
    let supervisor = FakeSupervisor::new();
    let world = World {
        address: ([127, 0, 0, 1], 8080).into(),
        balancer: None,
        store: Arc::new(store.clone()),
        supervisor: Arc::new(supervisor.clone()),
        prober: prober.map(|(prober, spec)| (Arc::new(prober) as _, spec)),
        environment: BTreeMap::new(),
        readiness,
        programs: Programs::default(),
        definitions: Default::default(),
        secrets: None,
        responder: None,
        masks: crate::masking::Masks::default(),
        metadata: None,
        staging: StagingProgress::default(),
        last_checks: Arc::default(),
        preverification: Arc::default(),
        context: Arc::new(SideContext::new("/".into(), "/".into(), Vec::new())),
        selected: Default::default(),
        cgroups: Err(CgroupError::Missing),
    };
    (world, store, supervisor)
}

async fn start(world: &World) {
    let fence = Fence { incarnation: Incarnation(1), revision: Revision(1) };
    let release = Release {
        id: "a".parse().unwrap(),
        source: "a".into(),
        migrates: false,
        schema: None,
        definition: None,
        secrets: None,
    };
    let launch = world
        .prepare_launch(fence, &release, "/a".into(), crate::driver::LaunchPurpose::Serve)
        .await
        .unwrap();
    world.supervisor.start(&launch).await.unwrap();
}

#[tokio::test]
async fn a_service_is_not_healthy_before_it_reports_ready() {
    let prober = FakeProber::new();
    let spec = ProbeSpec::Tcp { timeout: Duration::from_secs(1) };
    let (world, _, supervisor) = world(Readiness::Notify, Some((prober.clone(), spec)));
    prober.pass(world.address);
    start(&world).await;
    assert_eq!(
        world.probe(false).await,
        Err(ProbeError::Service("the service has not sent READY=1 yet".to_owned()))
    );
    supervisor.notify(false, Some("reading 3 files"));
    let expected = "the service has not sent READY=1 yet (STATUS: reading 3 files)";
    assert_eq!(world.probe(false).await, Err(ProbeError::Service(expected.to_owned())));
    assert_eq!(prober.calls(), [], "it is probed only once it is ready");
    supervisor.notify(true, None);
    assert_eq!(world.probe(false).await, Ok(()));
    prober.fail(world.address, "503");
    assert_eq!(
        world.probe(false).await,
        Err(ProbeError::Service("503".to_owned())),
        "a ready service must also pass its probe"
    );
}

#[tokio::test]
async fn without_a_probe_readiness_or_a_running_process_is_enough() {
    let (notifying, _, supervisor) = world(Readiness::Notify, None);
    assert!(notifying.is_probed(), "a running process is not enough");
    start(&notifying).await;
    supervisor.notify(true, None);
    assert_eq!(notifying.probe(false).await, Ok(()));
    assert!(!world(Readiness::Up, None).0.is_probed());
}

#[tokio::test]
async fn unresponsive_keeper_differs_from_unready_service() {
    let (world, _, supervisor) = world(Readiness::Notify, None);
    start(&world).await;
    supervisor.notify(true, None);
    supervisor.fail(1);
    let Err(ProbeError::NotRun(why)) = world.probe(false).await else {
        panic!("the service was blamed")
    };
    assert!(why.contains("scripted failure"), "{why}");
    assert_eq!(world.probe(false).await, Ok(()));
}

#[test]
fn a_lost_notification_does_not_count_against_the_service() {
    let process = |ready, notification_lost| ports::supervisor::Process::Running {
        release: "a".parse().unwrap(),
        fence: Fence { incarnation: Incarnation(1), revision: Revision(1) },
        pid: 7,
        restarts: 0,
        ready,
        status: None,
        readiness_unknown: notification_lost,
    };
    assert!(matches!(
        convert::readiness(&process(false, false), str::to_owned),
        Err(ProbeError::Service(_))
    ));
    assert!(matches!(
        convert::readiness(&process(false, true), str::to_owned),
        Err(ProbeError::NotRun(_))
    ));
    assert_eq!(convert::readiness(&process(true, true), str::to_owned), Ok(()));
}

#[tokio::test]
async fn release_is_not_fetched_while_the_balancer_cannot_be_used() {
    let target = Target { host: "h1".parse().unwrap(), address: ([127, 0, 0, 1], 8080).into() };
    let balancer = FakeBalancer::new();
    let (world, store, _) = world(Readiness::Up, None);
    let world = World { balancer: Some((Arc::new(balancer.clone()), target)), ..world };
    let release = Release {
        id: "a".parse().unwrap(),
        source: "a".into(),
        migrates: false,
        schema: None,
        definition: None,
        secrets: None,
    };
    store.offer(&release);
    let stage = |preflight| {
        world.perform(Effect::Stage { ticket: Ticket(1), release: release.clone(), preflight })
    };
    balancer.outage(Some(ports::FaultKind::Permanent));
    let Some(Event::StageEnded { result: Err(fault), .. }) = stage(true).await else {
        panic!("staging should fail")
    };
    assert!(fault.text.starts_with("the balancer cannot be used: "), "{fault:?}");
    assert_eq!(store.calls(), [], "nothing was fetched");
    let Some(Event::StageEnded { result, .. }) = stage(false).await else {
        panic!("unexpected event")
    };
    assert_eq!(
        result,
        Ok(()),
        "a release that a host needs to return to service is fetched regardless of the balancer"
    );
    balancer.outage(None);
    let Some(Event::StageEnded { result, .. }) = stage(true).await else {
        panic!("unexpected event")
    };
    assert_eq!(result, Ok(()));
}

#[tokio::test]
async fn release_verified_during_drain_is_rechecked_if_changed() {
    let target = Target { host: "h1".parse().unwrap(), address: ([127, 0, 0, 1], 8080).into() };
    let (world, store, _) = world(Readiness::Up, None);
    let world = World { balancer: Some((Arc::new(FakeBalancer::new()), target)), ..world };
    let release = Release {
        id: "a".parse().unwrap(),
        source: "a".into(),
        migrates: false,
        schema: None,
        definition: None,
        secrets: None,
    };
    store.offer(&release);
    store.stage(&release, &Progress::new(|_| ())).await.unwrap();
    let verify_count = || {
        let calls = store.calls();
        calls.iter().filter(|call| **call == Call::Verify(release.id.clone())).count()
    };
    let leave =
        || world.perform(Effect::Leave { ticket: Ticket(1), next: Some(release.id.clone()) });
    let start = |revision| {
        let fence = Fence { incarnation: Incarnation(1), revision: Revision(revision) };
        let ticket = Ticket(2);
        world.perform(Effect::VerifyAndStart { ticket, fence, release: release.clone() })
    };
    leave().await;
    tokio::task::yield_now().await;
    assert_eq!(verify_count(), 1, "it is verified before the start is requested");
    assert!(matches!(start(1).await, Some(Event::Started { result: Ok(_), .. })));
    assert_eq!(verify_count(), 1, "a release verified during the drain is not verified again");
    start(2).await;
    assert_eq!(verify_count(), 2, "the result is used for one start only");
    store.tamper(&release.id);
    leave().await;
    assert!(matches!(start(3).await, Some(Event::Started { result: Err(Denied::Fault(_)), .. })));
    assert_eq!(verify_count(), 4, "a failed verification is repeated");
}

#[tokio::test]
async fn a_status_and_the_output_of_a_probe_are_masked() {
    let dir = tempfile::tempdir().unwrap();
    let file = ports::supervisor::EnvironmentFile { path: dir.path().join("env"), optional: false };
    std::fs::write(&file.path, "TOKEN=made-up-token").unwrap();
    let programs = Programs { environment_files: vec![file], ..Programs::default() };
    let prober = FakeProber::new();
    let spec = ProbeSpec::Tcp { timeout: Duration::from_secs(1) };
    let (world, _, supervisor) = world(Readiness::Notify, Some((prober.clone(), spec)));
    let world = World { programs, ..world };
    start(&world).await;
    supervisor.notify(false, Some("with made-up-token"));
    assert!(
        matches!(world.probe(false).await, Err(ProbeError::Service(message)) if message.ends_with("with [secret])"))
    );
    supervisor.notify(true, None);
    prober.fail(world.address, format!("{} made-up-token made-up", "x".repeat(200)));
    assert!(
        matches!(world.probe(false).await, Err(ProbeError::Service(message)) if message.ends_with(" [secret] [secret]"))
    );
}
