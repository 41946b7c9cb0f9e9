//! Reads CloudWatch alarms. One signed request replaces a large SDK client.

use aws_config::SdkConfig;
use httpclient::Client;
use model::planner::AlarmReading;
use ports::alarm::AlarmArn;
use serde_json::{Value, json};

use super::{
    Api, Session,
    signed::{Purse, Service, endpoint, post, send, signed},
};
use crate::{pace::Bucket, permissions::Action, trouble::Trouble};

const RESPONSE_LIMIT_BYTES: usize = 512 * 1024;

/// Reads alarms. It has its own rate limit, so load balancer calls never wait for it.
#[derive(Debug)]
pub struct Alarms {
    config: SdkConfig,
    client: Client,
    purse: Purse,
    api: Api,
}

impl Session {
    /// Reads alarms with the credentials of this session.
    #[must_use]
    pub fn alarms(&self) -> Alarms {
        Alarms {
            config: self.config.clone(),
            client: Client::new(),
            purse: Purse::new(self.config.credentials_provider()),
            api: Api::new(Bucket::default(), self.api.kept.clone()),
        }
    }
}

impl Alarms {
    /// The alarm's current state. It is unknown after any failure.
    pub async fn read(&self, alarm: &AlarmArn) -> AlarmReading {
        match self.api.within(Action::DescribeAlarms, self.describe(alarm)).await {
            Ok(response) => reading(alarm, &response),
            Err(trouble) => {
                self.purse.refused(&self.api, &trouble);
                AlarmReading::Unknown {
                    reason: format!("CloudWatch: {}", trouble.words(Action::DescribeAlarms)),
                }
            }
        }
    }

    async fn describe(&self, alarm: &AlarmArn) -> Result<Value, Trouble> {
        let cut = |words| Trouble::Cut { words };
        let url = endpoint(&self.config, Service::CloudWatch, &alarm.region).await.map_err(cut)?;
        let credentials = self.purse.credentials().await?;
        // Without the types, CloudWatch omits composite alarms.
        let body = json!({ "AlarmNames": [alarm.name], "AlarmTypes": ["MetricAlarm", "CompositeAlarm"] });
        let mut request = post(&url, "application/x-amz-json-1.0", body.to_string()).map_err(cut)?;
        request.headers_mut().insert("x-amz-target", "GraniteServiceVersion20100801.DescribeAlarms");
        signed(&mut request, Service::CloudWatch, credentials, &alarm.region).map_err(cut)?;
        let (response, bytes) = send(&self.client, request, RESPONSE_LIMIT_BYTES).await?;
        match response.status().as_u16() {
            200 => serde_json::from_slice(&bytes).map_err(|_| Trouble::Unreadable { status: 200 }),
            status => Err(Trouble::read(status, &String::from_utf8_lossy(&bytes))),
        }
    }
}

fn reading(alarm: &AlarmArn, response: &Value) -> AlarmReading {
    let lists = ["MetricAlarms", "CompositeAlarms"].into_iter().filter_map(|list| response[list].as_array());
    // The request has only the name, and the policy may mean another account's alarm of that name.
    let found = lists.flatten().find(|it| it["AlarmArn"] == alarm.arn);
    let reason = match found.map(|it| it["StateValue"].as_str()) {
        Some(Some("OK")) => return AlarmReading::Quiet,
        Some(Some("ALARM")) => return AlarmReading::Firing,
        Some(Some("INSUFFICIENT_DATA")) => {
            "CloudWatch has insufficient data; check the alarm's metric, and how it treats missing data"
        }
        Some(_) => "CloudWatch returned an unknown state",
        None => {
            "the alarm does not exist as a metric or composite alarm in the hosts' AWS account; correct its ARN"
        }
    };
    AlarmReading::Unknown { reason: reason.to_owned() }
}
