//! Classifies failed AWS calls as [`Fault`]s, with messages that suggest a fix.

use std::time::Duration;

use ports::{Fault, FaultKind};

use crate::permissions::Action;

/// A failed AWS call.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CallError {
    /// AWS returned an error response.
    Refused {
        /// The error code, such as `Throttling`.
        code: String,
        message: String,
        /// The HTTP status.
        status: u16,
    },
    /// The response is not in AWS's format.
    Unreadable {
        /// The HTTP status.
        status: u16,
    },
    Timeout,
    /// The request could not be sent, or the response was incomplete.
    Transport {
        message: String,
    },
    /// No credentials are available to sign the request.
    NoCredentials {
        message: String,
    },
    /// The agent's own rate limit rejected the call.
    RateLimited,
}

/// Error codes for throttling.
const THROTTLED: [&str; 14] = [
    "Throttling",
    "ThrottlingException",
    "ThrottledException",
    "RequestThrottled",
    "RequestThrottledException",
    "TooManyRequestsException",
    "RequestLimitExceeded",
    "BandwidthLimitExceeded",
    "PriorRequestNotComplete",
    "SlowDown",
    "EC2ThrottledException",
    "ProvisionedThroughputExceededException",
    "LimitExceededException",
    "TransactionInProgressException",
];
/// Error codes for missing permissions.
const DENIED: [&str; 5] = [
    "AccessDenied",
    "AccessDeniedException",
    "UnauthorizedOperation",
    "UnauthorizedAccess",
    "OptInRequired",
];
/// Error codes for expired credentials. Role credentials are renewed automatically.
const EXPIRED: [&str; 3] = ["ExpiredToken", "ExpiredTokenException", "RequestExpired"];
/// Error codes for invalid credentials or signatures.
const INVALID_CREDENTIALS: [&str; 8] = [
    "AuthFailure",
    "IncompleteSignature",
    "InvalidAccessKeyId",
    "InvalidClientTokenId",
    "InvalidToken",
    "MissingAuthenticationToken",
    "SignatureDoesNotMatch",
    "UnrecognizedClientException",
];
/// Error codes for missing resources and invalid requests, which a retry cannot fix.
const INVALID_REQUEST: [&str; 17] = [
    "DecryptionFailure",
    "InvalidConfigurationRequest",
    "InvalidParameterCombination",
    "InvalidParameterValue",
    "InvalidTarget",
    "InvalidKeyId",
    "LoadBalancerNotFound",
    "MissingParameter",
    "ParameterNotFound",
    "ParameterVersionNotFound",
    "ResourceNotFoundException",
    "TargetGroupAssociationLimit",
    "TooManyRegistrationsForTargetId",
    "TooManyTargets",
    "UnknownParameter",
    "ValidationError",
    "ValidationException",
];

const MISSING_GROUP: &str = "TargetGroupNotFound";
/// The error code for a target that is not in the group or cannot be registered.
pub const INVALID_TARGET: &str = "InvalidTarget";

impl CallError {
    /// Parses an error response in XML (S3 and the Query APIs) or in either JSON format.
    #[must_use]
    pub fn read(status: u16, body: &str) -> Self {
        if let Ok(json) = serde_json::from_str::<serde_json::Value>(body) {
            let json = json.get("Error").unwrap_or(&json);
            if let Some(code) = json["__type"].as_str().or(json["Code"].as_str()) {
                // Some codes have a namespace prefix.
                let code = code.rsplit('#').next().unwrap_or(code).to_owned();
                let message = json["message"]
                    .as_str()
                    .or(json["Message"].as_str())
                    .unwrap_or_default()
                    .to_owned();
                return Self::Refused { code, message, status };
            }
        }
        let xml_element = |name: &str| {
            let (_, rest) = body.split_once(&format!("<{name}>"))?;
            Some(rest.split_once(&format!("</{name}>"))?.0.to_owned())
        };
        match xml_element("Code") {
            Some(code) => {
                Self::Refused { code, message: xml_element("Message").unwrap_or_default(), status }
            }
            None => Self::Unreadable { status },
        }
    }

    /// Classifies the error as throttled, permanent or transient. Unrecognized errors are
    /// transient.
    #[must_use]
    pub fn kind(&self) -> FaultKind {
        match self {
            Self::Refused { code, status, .. } => {
                let has_code = |codes: &[&str]| codes.contains(&code.as_str());
                if has_code(&THROTTLED) || *status == 429 {
                    FaultKind::Throttled
                } else if code == MISSING_GROUP {
                    FaultKind::MissingGroup
                } else if has_code(&DENIED)
                    || has_code(&INVALID_CREDENTIALS)
                    || has_code(&INVALID_REQUEST)
                {
                    FaultKind::Permanent
                } else {
                    FaultKind::Transient
                }
            }
            Self::Unreadable { status: 429 } | Self::RateLimited => FaultKind::Throttled,
            Self::Unreadable { .. }
            | Self::Timeout
            | Self::Transport { .. }
            | Self::NoCredentials { .. } => FaultKind::Transient,
        }
    }

    /// The error message for a failed `action`, with a suggested fix.
    #[must_use]
    pub fn message(&self, action: Action) -> String {
        let permission = action.permission();
        match self {
            Self::Refused { code, message, .. } if DENIED.contains(&code.as_str()) => format!(
                "this host's role may not {permission}: allow it in the policy of the role ({code}: {})",
                single_line(message)
            ),
            Self::Refused { code, message, .. } if EXPIRED.contains(&code.as_str()) => format!(
                "the credentials have expired: those of an instance's role renew themselves, others must be \
                 renewed; or this host's clock is wrong, which `timedatectl set-ntp true` fixes ({code}: {})",
                single_line(message)
            ),
            Self::Refused { code, message, .. } if INVALID_CREDENTIALS.contains(&code.as_str()) => {
                format!(
                    "the credentials are invalid: check the instance's role, AWS_* in the agent's environment, \
                 and this host's clock ({code}: {})",
                    single_line(message)
                )
            }
            error => error.summary(),
        }
    }

    /// The error message, without advice on permissions or rejected credentials.
    #[must_use]
    pub fn summary(&self) -> String {
        match self {
            Self::Refused { code, message, .. } if message.is_empty() => code.clone(),
            Self::Refused { code, message, .. } => format!("{code}: {}", single_line(message)),
            Self::Unreadable { status } => {
                format!("answered {status}, which is not an AWS response")
            }
            Self::Timeout => "no answer in time".to_owned(),
            Self::Transport { message } => message.clone(),
            Self::NoCredentials { message: reason } => format!(
                "there are no credentials: give the instance a role that may do what the agent needs ({reason})"
            ),
            Self::RateLimited => format!(
                "this agent makes at most {} calls a second to AWS, and has reached that limit",
                crate::rate_limit::CALLS_PER_SECOND
            ),
        }
    }

    #[must_use]
    pub fn into_fault(self, action: Action, attempted: impl Into<String>) -> Fault {
        Fault::new(self.kind(), attempted, self.message(action))
    }

    /// Whether this is a server-side failure, such as EC2 returns for region-wide queries during a
    /// zone outage.
    #[must_use]
    pub fn is_outage(&self) -> bool {
        let (Self::Refused { status, .. } | Self::Unreadable { status }) = self else {
            return false;
        };
        *status >= 500 && self.kind() == FaultKind::Transient
    }

    /// Whether AWS rejected the signature or the credentials.
    #[must_use]
    pub fn is_auth_failure(&self) -> bool {
        self.is_one_of(&EXPIRED) || self.is_one_of(&INVALID_CREDENTIALS)
    }

    fn is_one_of(&self, codes: &[&str]) -> bool {
        matches!(self, Self::Refused { code, .. } if codes.contains(&code.as_str()))
    }

    #[must_use]
    pub fn is_invalid_target(&self) -> bool {
        matches!(self, Self::Refused { code, .. } if code == INVALID_TARGET)
    }
}

/// Decides when to reload credentials that AWS rejects before their expiry.
#[derive(Debug, Default)]
pub struct Renewal {
    /// The time of the last reload caused by invalid credentials.
    last: Option<Duration>,
}

/// Minimum interval between reloads of invalid credentials, which may be permanently wrong.
const MIN_RENEWAL_INTERVAL: Duration = Duration::from_secs(60);

impl Renewal {
    /// Whether this error should trigger a reload. `now` must be monotonic.
    pub fn is_due(&mut self, error: &CallError, now: Duration) -> bool {
        if error.is_one_of(&EXPIRED) {
            return true;
        }
        // A reload helps if the role was deleted and recreated, because the instance then has new
        // credentials.
        let due = error.is_one_of(&INVALID_CREDENTIALS)
            && self.last.is_none_or(|last| now.saturating_sub(last) >= MIN_RENEWAL_INTERVAL);
        if due {
            self.last = Some(now);
        }
        due
    }
}

/// Collapses a message to one line without a trailing period.
fn single_line(message: &str) -> String {
    let line = message.split_whitespace().collect::<Vec<_>>().join(" ");
    line.trim_end_matches('.').to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refused(code: &str, status: u16) -> CallError {
        CallError::Refused { code: code.into(), message: "Because.\n".into(), status }
    }

    #[test]
    fn error_codes_map_to_fault_kinds() {
        use FaultKind::{MissingGroup, Permanent, Throttled, Transient};
        let table = [
            ("Throttling", 400, Throttled),
            ("ThrottlingException", 400, Throttled),
            ("RequestLimitExceeded", 503, Throttled),
            ("SlowDown", 503, Throttled),
            ("EC2ThrottledException", 400, Throttled),
            ("Odd", 429, Throttled),
            ("AccessDenied", 403, Permanent),
            ("UnauthorizedOperation", 403, Permanent),
            ("TargetGroupNotFound", 400, MissingGroup),
            ("ValidationError", 400, Permanent),
            ("InvalidTarget", 400, Permanent),
            ("InvalidClientTokenId", 403, Permanent),
            ("ExpiredToken", 403, Transient),
            ("RequestExpired", 400, Transient),
            ("InternalError", 500, Transient),
            ("ServiceUnavailable", 503, Transient),
            ("SomethingNew", 400, Transient),
        ];
        for (code, status, kind) in table {
            assert_eq!(refused(code, status).kind(), kind, "{code}");
        }
        assert_eq!(CallError::Unreadable { status: 502 }.kind(), Transient);
        assert_eq!(CallError::Unreadable { status: 429 }.kind(), Throttled);
        assert_eq!(CallError::Timeout.kind(), Transient);
        assert_eq!(CallError::RateLimited.kind(), Throttled);
        assert_eq!(CallError::NoCredentials { message: String::new() }.kind(), Transient);
    }

    #[test]
    fn errors_are_read_in_xml_and_in_json() {
        let code = |body: &str| match CallError::read(400, body) {
            CallError::Refused { code, message, status: 400 } => (code, message),
            other => panic!("{other:?}"),
        };
        let expected = ("ParameterNotFound".to_owned(), "none".to_owned());
        for body in [
            "<Error><Code>ParameterNotFound</Code><Message>none</Message></Error>",
            r#"{"__type":"ParameterNotFound","message":"none"}"#,
            r#"{"__type":"com.amazonaws.ssm#ParameterNotFound","Message":"none"}"#,
            r#"{"Error":{"Code":"ParameterNotFound","Message":"none","Type":"Sender"},"RequestId":"1"}"#,
        ] {
            assert_eq!(code(body), expected, "{body}");
        }
        assert_eq!(CallError::read(502, "<html>"), CallError::Unreadable { status: 502 });
    }

    #[test]
    fn only_server_errors_count_as_outages() {
        for (code, status, is_outage) in [
            ("InternalError", 500, true),
            ("Unavailable", 503, true),
            ("RequestLimitExceeded", 503, false),
            ("UnauthorizedOperation", 403, false),
            ("SomethingNew", 400, false),
        ] {
            assert_eq!(refused(code, status).is_outage(), is_outage, "{code}");
        }
        assert!(
            CallError::Unreadable { status: 502 }.is_outage() && !CallError::Timeout.is_outage()
        );
    }

    #[test]
    fn error_code_lists_are_disjoint() {
        let mut all: Vec<&str> =
            [&THROTTLED[..], &DENIED, &EXPIRED, &INVALID_CREDENTIALS, &INVALID_REQUEST].concat();
        let count = all.len();
        all.sort_unstable();
        all.dedup();
        assert_eq!(all.len(), count);
    }

    #[test]
    fn renewal_is_rate_limited_only_for_invalid_credentials() {
        let mut renewal = Renewal::default();
        let mut due = |code, secs| renewal.is_due(&refused(code, 403), Duration::from_secs(secs));
        assert!(due("ExpiredToken", 0) && due("ExpiredToken", 0));
        assert!(due("InvalidClientTokenId", 1), "first renewal should be immediate");
        assert!(!due("InvalidClientTokenId", 60) && !due("AuthFailure", 60));
        assert!(due("ExpiredToken", 60));
        assert!(due("AuthFailure", 61) && !due("InvalidAccessKeyId", 62));
        assert!(!due("AccessDenied", 900) && !due("Throttling", 900));
    }

    #[test]
    fn message_names_missing_permission() {
        let message = refused("AccessDenied", 403).message(Action::RegisterTargets);
        assert!(
            message.contains("elasticloadbalancing:RegisterTargets")
                && message.contains("in the policy of the role"),
            "{message}"
        );
        assert!(message.ends_with("(AccessDenied: Because)"), "{message}");
        let message = refused("ExpiredToken", 403).message(Action::DescribeInstances);
        assert!(message.starts_with("the credentials have expired"), "{message}");
        assert_eq!(
            refused("InvalidTarget", 400).message(Action::RegisterTargets),
            "InvalidTarget: Because"
        );
    }

    #[test]
    fn fault_names_attempted_action() {
        let fault =
            CallError::Timeout.into_fault(Action::DescribeTargetHealth, "ask web about i-1");
        assert_eq!(ports::fault::Chain(&fault).to_string(), "ask web about i-1: no answer in time");
    }
}
