//! System releases.

mod boots;
mod debian;
mod examples;
mod failures;
mod good;
mod interruptions;
mod refusals;

use anyhow::{Context, Result, ensure};

use crate::system::{Definition, Fleet, assert_contains, revert_time};

const FAILING_UNIT: &str = "[Service]\nType=oneshot\nExecStart=false\n";

/// A system that fails its trial.
struct Failure {
    label: &'static str,
    system: Definition,
    /// Text that the output of the failed push must contain.
    reason: &'static str,
    /// The expected number of reboots for the trial and the revert together.
    boots: usize,
}

impl Failure {
    fn new(label: &'static str, system: Definition, reason: &'static str) -> Self {
        Self { label, system, reason, boots: 0 }
    }

    /// Pushes the system. One host must try it and return to `old`, without a failed request.
    async fn assert_reverts_to(self, old: &str, fleet: &Fleet) -> Result<()> {
        let check = async {
            let path = fleet.user.publish(self.label, &self.system)?;
            let all_boots = || fleet.boot_counts().iter().sum::<usize>();
            let traffic = fleet.start_traffic();
            let before = all_boots();
            assert_contains(&fleet.push(&path, 1).await?, &[self.reason])?;
            fleet.assert_running(old).await?;
            ensure!(all_boots() - before == self.boots, "{} boots", all_boots() - before);
            assert_contains(&fleet.push(&path, 5).await?, &["quarantined"])?;
            traffic.assert_no_failures().await?;
            revert_time(fleet, fleet.canary(&path)?).await
        };
        let (total_secs, revert_secs) = check.await.context(self.label)?;
        println!(
            "figures: {}: in service {total_secs:.1} s after the grant; the revert took {revert_secs:.1} s",
            self.label
        );
        Ok(())
    }
}

fn without_network(fleet: &Fleet) -> Definition {
    fleet.system().without("network.service")
}

/// NixOS without our module.
fn default_configuration(fleet: &Fleet) -> Definition {
    fleet.system().without("deployinator")
}
