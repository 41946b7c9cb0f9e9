//! An admin API client. It implements [`ports::Balancer`], and has extra calls for demos and tests.

use std::{error::Error, time::Duration};

use httpclient::{Limits, Method, Request, StatusCode};
use ports::{Balancer, Fault, FaultKind, Target, TargetHealth};
use serde::{Serialize, de::DeserializeOwned};

use crate::wire::{
    Counters, ErrorBody, Faults, GroupOptions, TargetName, TargetState, TargetView, is_group_name,
};

/// Timeout for a whole call, including the response body.
const CALL_TIMEOUT: Duration = Duration::from_secs(2);

/// A client of the admin API, for one target group.
#[derive(Debug, Clone)]
pub struct Client {
    /// Host and port of the admin API.
    authority: String,
    group: String,
    http: httpclient::Client,
}

/// An invalid argument to [`Client::new`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidConfig {
    #[error("balancer url {0:?}: must be http://HOST:PORT")]
    Url(String),
    #[error("target group {0:?}: may contain only letters, digits, `-`, `_` and `.`")]
    Group(String),
}

#[derive(Debug, thiserror::Error)]
enum CallError {
    #[error(transparent)]
    Http(#[from] httpclient::Error),
    #[error("read the answer")]
    Response(#[source] Box<dyn Error + Send + Sync>),
    #[error("make the request")]
    Request(#[source] Box<dyn Error + Send + Sync>),
    #[error("answered {}: {text}", status.as_u16())]
    Status { status: StatusCode, text: String },
}

impl CallError {
    fn kind(&self) -> FaultKind {
        match self {
            Self::Status { status: StatusCode::TOO_MANY_REQUESTS, .. } => FaultKind::Throttled,
            Self::Status { status: StatusCode::NOT_FOUND, .. } => FaultKind::MissingGroup,
            Self::Status { status, .. } if status.is_client_error() => FaultKind::Permanent,
            Self::Request(_) | Self::Http(httpclient::Error::Invalid(_)) => FaultKind::Permanent,
            Self::Http(_) | Self::Response(_) | Self::Status { .. } => FaultKind::Transient,
        }
    }
}

impl Client {
    /// Creates a client for one target group, without connecting. `url` is the admin API's
    /// `http://HOST:PORT`. The first registration creates the group with the balancer's default
    /// options.
    pub fn new(url: &str, group: &str) -> Result<Self, InvalidConfig> {
        let authority = url
            .strip_prefix("http://")
            .map(|rest| rest.strip_suffix('/').unwrap_or(rest))
            .filter(|rest| {
                rest.parse::<http::uri::Authority>().is_ok_and(|a| a.port_u16().is_some())
            })
            .filter(|rest| !rest.contains('@'))
            .ok_or_else(|| InvalidConfig::Url(url.to_owned()))?;
        if !is_group_name(group) {
            return Err(InvalidConfig::Group(group.to_owned()));
        }
        // Use no proxy, because the balancer is on the fleet's network. Close connections with a
        // TCP reset, because frequent polling would otherwise leave many sockets in
        // TIME_WAIT.
        let http = httpclient::Client::new().direct().reset_on_close();
        Ok(Self { authority: authority.to_owned(), group: group.to_owned(), http })
    }

    /// Creates the group, or updates its options.
    pub async fn configure(&self, options: &GroupOptions) -> Result<(), Fault> {
        self.call("configure", Method::PUT, &self.group_path(""), options).await
    }

    /// The group's registered and draining targets.
    pub async fn targets(&self) -> Result<Vec<TargetView>, Fault> {
        self.call("list targets of", Method::GET, &self.group_path("/targets"), &()).await
    }

    /// One target's state: [`Balancer::health`] with more detail.
    pub async fn describe(&self, target: &Target) -> Result<TargetView, Fault> {
        let verb = format!("describe {} in", target.host);
        self.call(&verb, Method::POST, &self.group_path("/describe"), &name(target)).await
    }

    /// The group's request counters since the last reset.
    pub async fn counters(&self) -> Result<Counters, Fault> {
        self.call("read counters of", Method::GET, &self.group_path("/counters"), &()).await
    }

    /// Zeroes the request counters, and resets `in_service_min` to the current count.
    pub async fn reset_counters(&self) -> Result<(), Fault> {
        self.call("reset counters of", Method::POST, &self.group_path("/counters/reset"), &()).await
    }

    /// Replaces the balancer's injected faults.
    pub async fn set_faults(&self, faults: &Faults) -> Result<(), Fault> {
        self.call("set faults for", Method::PUT, "/faults", faults).await
    }

    fn group_path(&self, rest: &str) -> String {
        format!("/groups/{}{rest}", self.group)
    }

    async fn call<T: DeserializeOwned>(
        &self,
        verb: &str,
        method: Method,
        path: &str,
        body: &impl Serialize,
    ) -> Result<T, Fault> {
        let result = self.exchange(method, path, body).await;
        result.map_err(|error| {
            Fault::new(error.kind(), format!("{verb} target group {}", self.group), error)
        })
    }

    async fn exchange<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        body: &impl Serialize,
    ) -> Result<T, CallError> {
        let request = Request::new(method, &format!("http://{}{path}", self.authority))
            .header("content-type", "application/json")
            .body(serde_json::to_vec(body).map_err(|error| CallError::Request(error.into()))?);
        let limits = Limits { total: Some(CALL_TIMEOUT), ..Limits::default() };
        let mut response = self.http.send(request, limits).await?;
        let status = response.status();
        let body = response.bytes().await?;
        if status != StatusCode::OK {
            let text = serde_json::from_slice(&body).map_or_else(
                |_| String::from_utf8_lossy(&body).trim().to_owned(),
                |ErrorBody { error }| error,
            );
            return Err(CallError::Status { status, text });
        }
        serde_json::from_slice(&body).map_err(|error| CallError::Response(error.into()))
    }
}

fn name(target: &Target) -> TargetName {
    TargetName { host: target.host.clone(), address: target.address }
}

#[ports::async_trait]
impl Balancer for Client {
    async fn join(&self, target: &Target) -> Result<(), Fault> {
        let verb = format!("register {} in", target.host);
        self.call(&verb, Method::POST, &self.group_path("/register"), &name(target)).await
    }

    /// Returns no drain time, because a drain ends with the last request.
    async fn leave(&self, target: &Target) -> Result<Option<Duration>, Fault> {
        let verb = format!("deregister {} from", target.host);
        self.call::<()>(&verb, Method::POST, &self.group_path("/deregister"), &name(target))
            .await?;
        Ok(None)
    }

    async fn health(&self, target: &Target) -> Result<TargetHealth, Fault> {
        let view = self.describe(target).await?;
        Ok(match view.state {
            TargetState::Absent => TargetHealth::Absent,
            TargetState::Initial => TargetHealth::Initial,
            TargetState::InService => TargetHealth::InService,
            TargetState::Unhealthy => {
                TargetHealth::Unhealthy { reason: view.reason.unwrap_or_default() }
            }
            TargetState::Draining => TargetHealth::Draining,
        })
    }

    /// Only checks that the balancer responds, because the group is created on first registration.
    async fn check(&self, target: &Target) -> Result<(), Fault> {
        self.describe(target).await.map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_url_or_group_is_rejected() {
        assert!(Client::new("http://127.0.0.1:80", "web").is_ok());
        assert!(Client::new("http://[::1]:80/", "web-1.a_b").is_ok());
        for url in
            ["127.0.0.1:80", "https://h:1", "http://h", "http://h:1/x", "http://a@h:1", "http://"]
        {
            assert_eq!(Client::new(url, "web").unwrap_err(), InvalidConfig::Url(url.to_owned()));
        }
        for group in ["", "a/b", "a b"] {
            assert_eq!(
                Client::new("http://h:1", group).unwrap_err(),
                InvalidConfig::Group(group.to_owned())
            );
        }
    }

    #[test]
    fn http_statuses_map_to_fault_kinds() {
        let table = [
            (StatusCode::TOO_MANY_REQUESTS, FaultKind::Throttled),
            (StatusCode::FORBIDDEN, FaultKind::Permanent),
            (StatusCode::NOT_FOUND, FaultKind::MissingGroup),
            (StatusCode::INTERNAL_SERVER_ERROR, FaultKind::Transient),
            (StatusCode::SERVICE_UNAVAILABLE, FaultKind::Transient),
            (StatusCode::FOUND, FaultKind::Transient),
        ];
        for (status, kind) in table {
            assert_eq!(CallError::Status { status, text: String::new() }.kind(), kind, "{status}");
        }
        let timeout = httpclient::Error::Timeout { awaited: "answer", limit: CALL_TIMEOUT };
        assert_eq!(CallError::Http(timeout).kind(), FaultKind::Transient);
    }
}
