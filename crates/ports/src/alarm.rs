//! The address of an alarm in CloudWatch.

use std::str::FromStr;

/// A parsed `arn:PARTITION:cloudwatch:REGION:ACCOUNT:alarm:NAME`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AlarmArn {
    /// The whole ARN.
    pub arn: String,
    /// Restricted to letters, digits and hyphens, because it becomes part of a host name.
    pub region: String,
    /// The alarm's name, which may contain colons.
    pub name: String,
}

/// The text is not the ARN of an alarm.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("must be an alarm's ARN: arn:aws:cloudwatch:REGION:ACCOUNT:alarm:NAME")]
pub struct InvalidAlarmArn;

impl FromStr for AlarmArn {
    type Err = InvalidAlarmArn;

    fn from_str(text: &str) -> Result<Self, InvalidAlarmArn> {
        let parts: Vec<&str> = text.splitn(7, ':').collect();
        let ["arn", partition, "cloudwatch", region, account, "alarm", name] = parts[..] else {
            return Err(InvalidAlarmArn);
        };
        let is_label = |part: &str| {
            !part.is_empty()
                && part.bytes().all(|it| matches!(it, b'a'..=b'z' | b'0'..=b'9' | b'-'))
        };
        if name.is_empty() || ![partition, region, account].into_iter().all(is_label) {
            return Err(InvalidAlarmArn);
        }
        Ok(Self { arn: text.to_owned(), region: region.to_owned(), name: name.to_owned() })
    }
}
