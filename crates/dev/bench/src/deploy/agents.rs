//! Deployinator, with the settings that make a new site fast.

use std::{env, fmt::Write as _, time::Duration};

use anyhow::{Result, ensure};
use api::v1;
use demo::fleet::{BESIDE_PORT, FleetOptions, SERVICE_PORT};
use tokio::process::{Child, Command};

use super::{
    HOSTS, haproxy,
    rounds::{Case, Tool, write_release},
};
use crate::fixture::{self, Fixture};

const CHECK_PORT: u16 = 8079;

pub(super) struct Agents {
    fixture: Fixture,
    _haproxy: Child,
}

impl Agents {
    /// Starts a fleet that runs the release `base`.
    pub(super) async fn start(base: &str, fallback: bool) -> Result<Self> {
        // `unprobed` leaves out the demo's probe and balancer.
        let service = format!(
            "probe = {{ kind = 'http', path = '/healthz' }}
            beside = {BESIDE_PORT}
            beside_fallback = {fallback}
            balancer = {{ kind = 'check', port = {CHECK_PORT}, interval = '200ms', fall = 1, rise = 1 }}\n"
        );
        let options =
            FleetOptions { hosts: HOSTS, unprobed: true, service, ..FleetOptions::default() };
        let fixture = Fixture::start(&env::current_dir()?, options).await?;

        let mut servers = String::new();
        for agent in &fixture.fleet.agents {
            let ip = agent.address.ip();
            for port in [SERVICE_PORT, BESIDE_PORT] {
                writeln!(servers, "server s{ip}-{port} {ip}:{port} port {CHECK_PORT}")?;
            }
        }
        let haproxy = haproxy::start(&servers).await?;

        // A service's first blue-green update is slower, so run it before measuring.
        let first = write_release("first", Case::Update)?;
        fixture.roll_out(0, &first, &fixture::policy(1, Duration::ZERO)).await?;
        let policy =
            v1::Policy { after_canary: v1::AfterCanary::Together.into(), ..Default::default() };
        fixture.roll_out(0, base, &policy).await?;
        Ok(Self { fixture, _haproxy: haproxy })
    }
}

impl Tool for Agents {
    fn name(&self) -> &'static str {
        "Deployinator"
    }

    async fn deploy(&mut self, case: Case, release: &str) -> Result<()> {
        let (arguments, exit_code) = match case {
            Case::Update => (["push", release], 0),
            Case::Rollback => (["rollback", "--urgent"], 0),
            Case::LateCrash | Case::StartCrash => (["push", release], 1),
        };
        let mut cli = Command::from(self.fixture.fleet.cli());
        let output = cli.args(arguments).args(["--wait", "--timeout", "2m"]).output().await?;
        ensure!(output.status.code() == Some(exit_code), "{arguments:?}: {output:?}");
        Ok(())
    }

    async fn wait_until_idle(&self) -> Result<()> {
        Ok(())
    }
}
