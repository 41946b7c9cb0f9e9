//! Policies, people and clocks for tests of gates.

use std::{fs, time::UNIX_EPOCH};

use anyhow::{Context, Result};
use api::v1;

use super::{PATIENCE, Stage};
use crate::{done, hold};

impl Stage {
    /// Sets the service's policy from the text of a file, with a short soak.
    pub async fn set_policy(&self, text: &str) -> Result<()> {
        let file = self.dir().join("policy.toml");
        fs::write(&file, format!("soak = '200ms'\n{text}"))?;
        done(self, &[0], &format!("policy set {} web", file.display())).await.map(drop)
    }

    /// Issues a certificate, and returns the variables with which the command line uses it.
    pub fn person(&self, name: &str) -> Result<Vec<(String, String)>> {
        let folder = self.dir().join(name);
        demo::trust::person(name, &folder)?;
        Ok(vec![("DEPLOYINATOR_TLS".into(), folder.display().to_string())])
    }

    /// Sets the wall clock of agents that start from now on. Their leader then refuses forwarded calls as signed at the wrong time.
    ///
    /// # Errors
    /// `utc` is not a time such as `2027-01-04 09:00:00`.
    pub fn set_clocks(&mut self, utc: &str) -> Result<()> {
        let wanted = humantime::parse_rfc3339_weak(utc)?.duration_since(UNIX_EPOCH)?;
        let skew_ms = wanted.as_millis().cast_signed() - UNIX_EPOCH.elapsed()?.as_millis().cast_signed();
        for agent in &mut self.fleet.agents {
            agent.environment.push(("DEPLOYINATOR_WRONG_CLOCK_MS".into(), skew_ms.to_string()));
        }
        Ok(())
    }

    /// Waits until the service has a hold of this name.
    pub async fn held_by(&mut self, name: &str) -> Result<v1::Hold> {
        let what = format!("the hold {name} appears");
        let status = self.fleet.wait_for(&what, PATIENCE, |status| hold(status, name).is_some()).await?;
        hold(&status, name).cloned().context(what)
    }
}
