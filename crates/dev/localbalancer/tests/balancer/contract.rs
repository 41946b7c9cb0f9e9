//! Runs the `Balancer` contract tests against the client and the server.

use std::{sync::Mutex, time::Duration};

use crate::support::{self, Backend, FullResponse};
use localbalancer::{Client, Faults, Server};
use ports::{
    FaultKind, Target,
    balancer::contract::{self, Fixture},
};
use tokio::task::JoinHandle;

struct World {
    server: Server,
    client: Client,
    backends: [Backend; 2],
    in_flight: Mutex<Option<JoinHandle<Result<FullResponse, hyper::Error>>>>,
}

impl World {
    fn backend(&self, target: &Target) -> &Backend {
        self.backends.iter().find(|backend| backend.target == *target).unwrap()
    }
}

impl Fixture for World {
    type Balancer = Client;

    fn balancer(&self) -> &Client {
        &self.client
    }

    fn targets(&self) -> [Target; 2] {
        [self.backends[0].target.clone(), self.backends[1].target.clone()]
    }

    async fn set_healthy(&self, target: &Target, healthy: bool) {
        self.backend(target).set_healthy(healthy);
    }

    async fn begin_request(&self, target: &Target) {
        let backend = self.backend(target);
        let address = self.server.data_address();
        let before = backend.requests();
        *self.in_flight.lock().unwrap() = Some(tokio::spawn(support::get(address, "/hold")));
        support::wait_for("the request to arrive", || async { backend.requests() == before + 1 })
            .await;
    }

    async fn end_request(&self, target: &Target) {
        self.backend(target).release_one();
        let in_flight =
            self.in_flight.lock().unwrap().take().expect("a request should be in flight");
        let response =
            in_flight.await.unwrap().expect("an in-flight request should survive a drain");
        assert_eq!((response.status.as_u16(), response.text.as_str()), (200, target.host.as_str()));
    }

    async fn fail_next(&self, kind: FaultKind) {
        self.server.set_faults(match kind {
            FaultKind::Throttled => Faults { throttle_calls: 1, ..Faults::default() },
            FaultKind::Transient => Faults { error_calls: 1, ..Faults::default() },
            FaultKind::Permanent => Faults { refuse_calls: 1, ..Faults::default() },
            FaultKind::MissingGroup => Faults { missing_calls: 1, ..Faults::default() },
        });
    }

    async fn lose_next_answer(&self) {
        self.server.set_faults(Faults { lose_answers: 1, ..Faults::default() });
    }

    async fn pass_time(&self) {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

#[tokio::test]
async fn client_satisfies_the_balancer_contract() {
    let (server, client) = support::start(Duration::from_secs(30)).await;
    let backends = [Backend::start("h1").await, Backend::start("h2").await];
    let world = World { server, client, backends, in_flight: Mutex::new(None) };
    contract::check(&world).await;
    assert_eq!(world.server.counters(support::GROUP).failed(), 0);
    world.server.shutdown().await;
}
