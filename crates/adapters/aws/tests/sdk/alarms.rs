//! Readings of CloudWatch alarms.

use fakeaws::{Fault, FaultKind, Settings};
use model::planner::AlarmReading;

use crate::fixture::{REGION, TestAccount};

async fn read(account: &TestAccount, account_id: &str, name: &str) -> AlarmReading {
    let arn = format!("arn:aws:cloudwatch:{REGION}:{account_id}:alarm:{name}")
        .parse()
        .expect("ARN should parse");
    account.session().alarms().read(&arn).await
}

#[track_caller]
fn assert_unknown(reading: &AlarmReading, cause: &str) {
    assert!(
        matches!(reading, AlarmReading::Unknown { reason } if reason.contains(cause)),
        "{reading:?}"
    );
}

#[tokio::test]
async fn metric_composite_and_log_alarms_have_three_states() {
    let account = TestAccount::new().await;
    let account_id = Settings::default().account;
    for (kind, name) in
        [("MetricAlarm", "web:p99"), ("CompositeAlarm", "all"), ("LogAlarm", "panics")]
    {
        let read_with_state = async |state: &str| {
            account.control.put_object(kind, name, state.into()).await.expect("set the state");
            read(&account, &account_id, name).await
        };
        assert_eq!(read_with_state("OK").await, AlarmReading::Quiet);
        assert_eq!(read_with_state("ALARM").await, AlarmReading::Firing);
        assert_unknown(&read_with_state("INSUFFICIENT_DATA").await, "insufficient data");
    }
    // Only a log alarm needs a second call.
    assert_eq!(account.calls("cloudwatch:DescribeAlarms").await, 3 + 3 + 2 * 3);
}

#[tokio::test]
async fn missing_or_unreadable_alarm_is_unknown() {
    let account = TestAccount::new().await;
    let account_id = Settings::default().account;
    account.control.put_object("MetricAlarm", "p99", "OK".into()).await.expect("set the state");
    assert_unknown(&read(&account, &account_id, "p98").await, "does not exist");
    assert_unknown(&read(&account, "999999999999", "p99").await, "does not exist");
    for (fault, cause) in [
        (FaultKind::Denied, "may not cloudwatch:DescribeAlarms"),
        (FaultKind::Throttle, "Rate exceeded"),
        (FaultKind::Slow { ms: 60_000 }, "no answer in time"),
    ] {
        account
            .control
            .add_fault(&Fault::new("cloudwatch:DescribeAlarms", fault).calls(1))
            .await
            .expect("add a fault");
        assert_unknown(&read(&account, &account_id, "p99").await, cause);
    }
}
