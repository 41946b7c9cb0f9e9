use std::{collections::BTreeMap, net::TcpListener, sync::Arc};

use config::Programs;
use model::{
    Fence, Incarnation, Revision,
    host::{Effect, Event, Ticket},
};
use ports::{
    ReleaseStore as _,
    prober::fake::FakeProber,
    store::{Progress, fake::FakeStore},
    supervisor::{FakeSupervisor, Readiness},
};
use supervisor::cgroup::CgroupError;

use super::*;
use crate::driver::SideContext;
use crate::driver::StagingProgress;

fn release() -> Release {
    Release {
        id: "a".parse().unwrap(),
        source: "a".into(),
        migrates: false,
        schema: None,
        definition: None,
        secrets: None,
    }
}

/// A service that is probed at this address, and has its release staged.
async fn world(address: SocketAddr) -> World {
    let prober = FakeProber::new();
    prober.pass(address);
    let store = FakeStore::new(3);
    store.offer(&release());
    store.stage(&release(), &Progress::new(|_| ())).await.unwrap();
    World {
        address,
        balancer: None,
        store: Arc::new(store),
        supervisor: Arc::new(FakeSupervisor::new()),
        prober: Some((Arc::new(prober), ProbeSpec::Tcp { timeout: Duration::from_secs(1) })),
        environment: BTreeMap::new(),
        readiness: Readiness::Up,
        secrets: None,
        responder: None,
        masks: crate::masking::Masks::default(),
        metadata: None,
        programs: Programs::default(),
        definitions: Default::default(),
        staging: StagingProgress::default(),
        last_checks: Arc::default(),
        preverification: Arc::default(),
        context: Arc::new(SideContext::new("/".into(), "/".into(), vec![address])),
        selected: Default::default(),
        cgroups: Err(CgroupError::Missing),
    }
}

async fn start(world: &World) -> Result<(), Denied> {
    let fence = Fence { incarnation: Incarnation(1), revision: Revision(1) };
    let event = world
        .perform(Effect::VerifyAndStart { ticket: Ticket(1), fence, release: release() })
        .await;
    let Some(Event::Started { result, .. }) = event else { panic!("unexpected event: {event:?}") };
    result.map(drop)
}

/// Frees the listener's port. Dropping is not enough: a process that another test is starting may
/// still hold a copy of the socket.
fn close(listener: TcpListener) {
    socket2::Socket::from(listener).shutdown(std::net::Shutdown::Both).unwrap();
}

#[tokio::test]
async fn a_first_start_is_refused_on_a_taken_port() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let world = world(listener.local_addr().unwrap()).await;
    let obstacle = world.run_prestart_checks(vec![], true).await.host.expect("missing obstacle");
    assert!(obstacle.contains(&format!("(pid {})", std::process::id())), "{obstacle}");
    let Err(Denied::Fault(fault)) = start(&world).await else { panic!("expected a fault") };
    assert_eq!((fault.kind, fault.text), (FaultKind::Permanent, obstacle));
    close(listener);
    assert_eq!(world.run_prestart_checks(vec![], true).await, PrestartResult::default());
    assert_eq!(start(&world).await, Ok(()));
    assert_eq!(world.check_foreign_listeners(), Ok(()));
}

#[tokio::test]
async fn listener_opened_after_start_is_not_a_conflict() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let free = listener.local_addr().unwrap();
    close(listener);
    let world = world(free).await;
    assert_eq!(world.run_prestart_checks(vec![], true).await, PrestartResult::default());
    assert_eq!(start(&world).await, Ok(()));
    let _proxy = TcpListener::bind(free).unwrap();
    assert_eq!(world.check_foreign_listeners(), Ok(()));
    assert_eq!(world.run_prestart_checks(vec![], false).await, PrestartResult::default());
}

#[tokio::test]
async fn probe_is_ignored_while_port_owner_is_uncertain() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let world = world(listener.local_addr().unwrap()).await;
    // Simulate a change of the service's port to one that is in use.
    world.context.lock().new_addresses = vec![world.address];
    assert_eq!(start(&world).await, Ok(()), "a rollback is attempted regardless of the checks");
    let Err(ProbeError::NotRun(why)) = world.check_foreign_listeners() else {
        panic!("the probe should not run")
    };
    assert!(why.contains("is taken by"), "{why}");
    close(listener);
    assert_eq!(world.check_foreign_listeners(), Ok(()));
}

#[tokio::test]
async fn listener_is_foreign_only_if_it_appeared_after_a_stop() {
    let own = TcpListener::bind("127.0.0.1:0").unwrap();
    let world = world(own.local_addr().unwrap()).await;
    let fence = Fence { incarnation: Incarnation(1), revision: Revision(1) };
    let stop = Effect::Stop { ticket: Ticket(1), fence, grace: Duration::ZERO, close_socket: true };

    world.perform(stop.clone()).await;
    assert_eq!(world.record_foreign_listeners().await, Ok(()));
    assert_eq!(world.check_foreign_listeners(), Ok(()));

    close(own);
    world.perform(stop.clone()).await;
    let _other = TcpListener::bind(world.address).unwrap();
    for stops_again in [false, true, false] {
        assert_eq!(world.record_foreign_listeners().await, Ok(()));
        assert!(world.check_foreign_listeners().is_err());
        if stops_again {
            world.perform(stop.clone()).await;
        }
    }
}

#[tokio::test]
async fn stop_is_remembered_after_a_restart_of_the_agent() {
    let state = tempfile::tempdir().unwrap();
    let web = "web".parse().unwrap();
    std::fs::create_dir_all(crate::ledger::service_dir(state.path(), &web)).unwrap();
    let own = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = own.local_addr().unwrap();
    let restart = async || {
        let mut world = world(address).await;
        world.definitions.service = Some(web.clone());
        world.context = Arc::new(SideContext::new("/".into(), state.path().into(), vec![address]));
        world
    };
    let is_taken = async || {
        let world = restart().await;
        world.record_foreign_listeners().await.unwrap();
        world.check_foreign_listeners().is_err()
    };

    restart().await.record_remaining_listeners();
    assert!(!is_taken().await, "the socket has outlived the stop");

    close(own);
    restart().await.record_remaining_listeners();
    let other = TcpListener::bind(address).unwrap();
    assert!(is_taken().await);
    assert!(restart().await.check_foreign_listeners().is_err(), "the start is remembered too");
    restart().await.record_remaining_listeners();
    assert!(is_taken().await, "a second stop does not adopt the socket");

    close(other);
    assert!(!is_taken().await);
    let _own = TcpListener::bind(address).unwrap();
    assert!(!is_taken().await, "the socket came with a start");
}

#[tokio::test]
async fn a_hung_check_is_not_run_a_second_time() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let world = world(listener.local_addr().unwrap()).await;
    let guard = Arc::clone(&world.context.check_running).lock_owned().await;
    assert_eq!(world.run_prestart_checks(vec![], true).await, PrestartResult::default());
    drop(guard);
    assert!(world.run_prestart_checks(vec![], true).await.host.is_some());
}
