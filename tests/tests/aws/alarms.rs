//! A rollout under a CloudWatch alarm.

use anyhow::Result;
use demo::{
    cloud::{Cloud, fast_group_options},
    releases::Recipe,
};
use tests::{TestFleet, hold, push_with_policy, wait_for_unknown_alarm};

#[tokio::test(flavor = "multi_thread")]
async fn missing_or_firing_alarm_holds_the_rollout() -> Result<()> {
    let cloud = Cloud::start(&fast_group_options()).await?;
    let mut fixture =
        TestFleet::in_cloud(1, &cloud, "[alarms]\ncloudwatch = true\npoll = '250ms'\n").await?;
    fixture.fleet.start_all()?;
    fixture.fleet.wait_until_formed().await?;
    fixture.serve(&Recipe::good("release-1")).await?;

    let fakeaws::Settings { region, account, .. } = fakeaws::Settings::default();
    let arn = format!("arn:aws:cloudwatch:{region}:{account}:alarm:p99");
    let policy = format!("[[alarm]]\nname = 'latency'\ncloudwatch = '{arn}'\nlasting = '300ms'");
    let push = push_with_policy(&fixture, "release-2", &policy).await?;
    wait_for_unknown_alarm(&fixture, "does not exist").await?;
    cloud.control.put_object("MetricAlarm", "p99", "ALARM".into()).await?;
    fixture.wait_at(0, "the alarm fires", |status| hold(status, "alarm_firing").is_some()).await?;
    cloud.control.put_object("MetricAlarm", "p99", "OK".into()).await?;
    assert_eq!(fixture.watch(&push).wait_for_end().await?.exit_code, 0);
    Ok(())
}
