//! Steps that the tests of all alarm sources share.

use anyhow::Result;
use api::v1;
use demo::releases::Recipe;

use crate::TestFleet;

/// Pushes a good release, with a policy of short waits and these tables.
pub async fn push_with_policy(fixture: &TestFleet, release: &str, tables: &str) -> Result<v1::PushResponse> {
    let source = fixture.release(&Recipe::good(release))?;
    fixture.set_policy(&format!("wave_soak = '0s'\n{tables}")).await?;
    Ok(fixture.push_at(0, &source, None).await??)
}

/// Waits until an unknown alarm holds the rollout for this cause. Returns the whole status as text.
pub async fn alarm_is_unknown(fixture: &TestFleet, cause: &str) -> Result<String> {
    let is_held = |status: &v1::StatusResponse| {
        let mut holds = status.services.iter().flat_map(|service| &service.holds);
        holds.any(|hold| hold.name == "alarm_unknown" && hold.text.contains(cause))
    };
    Ok(format!("{:?}", fixture.wait_at(0, cause, is_held).await?))
}
