//! Steps that the tests of all alarm sources share.

use anyhow::Result;
use api::v1;
use demo::releases::Recipe;

use crate::TestFleet;

/// Sets a policy with short waits and the TOML `tables`, then pushes a good release.
pub async fn push_with_policy(
    fixture: &TestFleet,
    release: &str,
    tables: &str,
) -> Result<v1::PushResponse> {
    let source = fixture.release(&Recipe::good(release))?;
    fixture.set_policy(&format!("wave_soak = '0s'\n{tables}")).await?;
    Ok(fixture.push_at(0, &source, None).await??)
}

/// Waits for an `alarm_unknown` hold whose text contains `cause`. Returns the whole status as text.
pub async fn wait_for_unknown_alarm(fixture: &TestFleet, cause: &str) -> Result<String> {
    let is_held = |status: &v1::StatusResponse| {
        let mut holds = status.services.iter().flat_map(|service| &service.holds);
        holds.any(|hold| hold.name == "alarm_unknown" && hold.text.contains(cause))
    };
    Ok(format!("{:?}", fixture.wait_at(0, cause, is_held).await?))
}
