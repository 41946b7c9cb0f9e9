//! Reads CloudWatch alarms with a signed request, to avoid depending on the large SDK client.

use aws_config::SdkConfig;
use httpclient::Client;
use model::planner::AlarmReading;
use ports::alarm::AlarmArn;
use serde_json::{Value, json};

use super::{
    Api, Session,
    signed::{CredentialCache, Service, endpoint, post, send, sign_request},
};
use crate::{error::CallError, permissions::Action, rate_limit::Bucket};

const RESPONSE_LIMIT_BYTES: usize = 512 * 1024;
/// A response has one list per alarm type. Its key is the plural of the type, such as
/// `MetricAlarms`.
const ALARM_TYPES: [&str; 3] = ["MetricAlarm", "CompositeAlarm", "LogAlarm"];

/// Reads alarms. It has its own rate limit, so load balancer calls never wait for it.
#[derive(Debug)]
pub struct Alarms {
    config: SdkConfig,
    client: Client,
    credential_cache: CredentialCache,
    api: Api,
}

impl Session {
    /// Creates an alarm reader that uses this session's credentials.
    #[must_use]
    pub fn alarms(&self) -> Alarms {
        Alarms {
            config: self.config.clone(),
            client: Client::new(),
            credential_cache: CredentialCache::new(self.config.credentials_provider()),
            api: Api::new(Bucket::default(), self.api.identity_cache.clone()),
        }
    }
}

impl Alarms {
    /// Reads the alarm's current state. Any failure is reported as an unknown state.
    pub async fn read(&self, alarm: &AlarmArn) -> AlarmReading {
        match self.find(alarm).await {
            Ok(response) => reading(alarm, &response),
            Err(error) => {
                self.credential_cache.invalidate_if_rejected(&self.api, &error);
                AlarmReading::Unknown {
                    reason: format!("CloudWatch: {}", error.message(Action::DescribeAlarms)),
                }
            }
        }
    }

    /// Asks for log alarms separately, so that an endpoint without that type still serves the other
    /// alarms.
    async fn find(&self, alarm: &AlarmArn) -> Result<Value, CallError> {
        let (standard_types, log_types) = ALARM_TYPES.split_at(2);
        let response = self
            .api
            .rate_limited(Action::DescribeAlarms, self.describe(alarm, standard_types))
            .await?;
        if entry(alarm, &response).is_some() {
            return Ok(response);
        }
        self.api.rate_limited(Action::DescribeAlarms, self.describe(alarm, log_types)).await
    }

    async fn describe(&self, alarm: &AlarmArn, types: &[&str]) -> Result<Value, CallError> {
        let transport_error = |message| CallError::Transport { message };
        let url = endpoint(&self.config, Service::CloudWatch, &alarm.region)
            .await
            .map_err(transport_error)?;
        let credentials = self.credential_cache.credentials().await?;
        // CloudWatch omits composite and log alarms unless `AlarmTypes` requests them.
        let body = json!({ "AlarmNames": [alarm.name], "AlarmTypes": types });
        let mut request =
            post(&url, "application/x-amz-json-1.0", body.to_string()).map_err(transport_error)?;
        request
            .headers_mut()
            .insert("x-amz-target", "GraniteServiceVersion20100801.DescribeAlarms");
        sign_request(&mut request, Service::CloudWatch, credentials, &alarm.region)
            .map_err(transport_error)?;
        let (response, bytes) = send(&self.client, request, RESPONSE_LIMIT_BYTES).await?;
        match response.status().as_u16() {
            200 => {
                serde_json::from_slice(&bytes).map_err(|_| CallError::Unreadable { status: 200 })
            }
            status => Err(CallError::read(status, &String::from_utf8_lossy(&bytes))),
        }
    }
}

fn entry<'r>(alarm: &AlarmArn, response: &'r Value) -> Option<&'r Value> {
    let lists = ALARM_TYPES.into_iter().filter_map(|kind| response[format!("{kind}s")].as_array());
    // Compare ARNs: the request contains only the name, but the configured ARN may belong to
    // another account.
    lists.flatten().find(|entry| entry["AlarmArn"] == alarm.arn)
}

fn reading(alarm: &AlarmArn, response: &Value) -> AlarmReading {
    let found = entry(alarm, response);
    let evaluation = found.and_then(|entry| entry["EvaluationState"].as_str());
    let reason = match found.map(|entry| entry["StateValue"].as_str()) {
        Some(Some("ALARM")) => return AlarmReading::Firing,
        _ if evaluation == Some("PARTIAL_DATA") => {
            "CloudWatch has read only a part of the data; narrow the alarm's query"
        }
        _ if evaluation == Some("EVALUATION_ERROR") => {
            "CloudWatch cannot evaluate the alarm; correct its configuration"
        }
        _ if evaluation == Some("EVALUATION_FAILURE") => {
            "CloudWatch is temporarily unable to evaluate the alarm"
        }
        Some(Some("OK")) => return AlarmReading::Quiet,
        Some(Some("INSUFFICIENT_DATA")) => {
            "CloudWatch has insufficient data; if no data means that all is well, set the alarm to treat missing data as notBreaching"
        }
        Some(_) => "CloudWatch returned an unknown state",
        None => "the alarm does not exist in the hosts' AWS account; correct its ARN",
    };
    AlarmReading::Unknown { reason: reason.to_owned() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partially_evaluated_alarm_is_unknown() {
        let alarm: AlarmArn =
            "arn:aws:cloudwatch:eu-central-1:123456789012:alarm:web".parse().unwrap();
        let read = |evaluation: Option<&str>| {
            let entry =
                json!({ "AlarmArn": alarm.arn, "StateValue": "OK", "EvaluationState": evaluation });
            reading(&alarm, &json!({ "MetricAlarms": [entry] }))
        };
        assert_eq!(read(None), AlarmReading::Quiet);
        for evaluation in ["PARTIAL_DATA", "EVALUATION_ERROR", "EVALUATION_FAILURE"] {
            assert!(matches!(read(Some(evaluation)), AlarmReading::Unknown { .. }), "{evaluation}");
        }
    }
}
