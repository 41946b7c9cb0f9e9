//! CloudWatch's `DescribeAlarms`. The fake stores each alarm as an S3 object: the bucket is the
//! alarm's type (`MetricAlarm`, `CompositeAlarm` or `LogAlarm`), the key is its name, and the
//! content is its state.

use serde::Deserialize;
use serde_json::{Value, json};

use super::{Call, Reply, no_such_action, secrets::reply};
use crate::{api_error::ApiError, cloud::Cloud};

const CONTENT_TYPE: &str = "application/x-amz-json-1.0";

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct DescribeAlarms {
    alarm_names: Vec<String>,
    alarm_types: Option<Vec<String>>,
}

pub(super) fn execute(cloud: &Cloud, call: &Call) -> Result<Reply, ApiError> {
    if call.action != "DescribeAlarms" || call.header("content-type") != Some(CONTENT_TYPE) {
        return Err(no_such_action(call));
    }
    let request: DescribeAlarms = serde_json::from_slice(&call.body).map_err(|error| {
        ApiError::new("SerializationException", format!("read the body: {error}"))
    })?;
    let region = &cloud.settings.region;
    let account = &cloud.settings.account;
    let mut response = json!({ "MetricAlarms": [], "CompositeAlarms": [], "LogAlarms": [] });
    for kind in request.alarm_types.unwrap_or_else(|| vec!["MetricAlarm".to_owned()]) {
        let Some(list) = response.get_mut(format!("{kind}s")) else {
            return Err(ApiError::new("ValidationError", format!("{kind} is not an alarm type")));
        };
        let alarms = request.alarm_names.iter().filter_map(|name| {
            let state = String::from_utf8_lossy(&cloud.objects.get(&kind, name).ok()?.bytes);
            let arn = format!("arn:aws:cloudwatch:{region}:{account}:alarm:{name}");
            Some(json!({ "AlarmName": name, "AlarmArn": arn, "StateValue": state }))
        });
        *list = alarms.collect::<Value>();
    }
    Ok(Reply { content_type: CONTENT_TYPE, ..reply(&response) })
}
