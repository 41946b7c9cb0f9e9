//! A rollout under a CloudWatch alarm.

use anyhow::Result;
use demo::{
    cloud::{Cloud, quick},
    releases::Recipe,
};
use tests::{Stage, alarm_is_unknown, hold, push_with_policy};

#[tokio::test(flavor = "multi_thread")]
async fn a_cloudwatch_alarm_holds_the_start_until_it_exists_and_is_quiet() -> Result<()> {
    let cloud = Cloud::start(&quick()).await?;
    let mut stage = Stage::in_cloud(1, &cloud, "[alarms]\ncloudwatch = true\npoll = '250ms'\n").await?;
    stage.fleet.start_all()?;
    stage.fleet.formed().await?;
    stage.serve(&Recipe::good("release-1")).await?;

    let fakeaws::Settings { region, account, .. } = fakeaws::Settings::default();
    let arn = format!("arn:aws:cloudwatch:{region}:{account}:alarm:p99");
    let policy = format!("[[alarm]]\nname = 'latency'\ncloudwatch = '{arn}'\nlasting = '300ms'");
    let push = push_with_policy(&stage, "release-2", &policy).await?;
    alarm_is_unknown(&stage, "does not exist").await?;
    cloud.control.put_object("MetricAlarm", "p99", "ALARM".into()).await?;
    stage.wait_at(0, "the alarm fires", |status| hold(status, "alarm_firing").is_some()).await?;
    cloud.control.put_object("MetricAlarm", "p99", "OK".into()).await?;
    assert_eq!(stage.watch(&push).ended().await?.exit_code, 0);
    Ok(())
}
