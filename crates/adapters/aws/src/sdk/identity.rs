//! Reads the local instance's identity and state from the metadata service (IMDSv2).

use std::{collections::BTreeMap, error::Error, net::IpAddr};

use aws_config::{
    imds::{
        client::{Builder, Client, error::ImdsError},
        credentials::ImdsCredentialsProvider,
    },
    provider_config::ProviderConfig,
};
use aws_credential_types::{
    Credentials,
    provider::{ProvideCredentials as _, error::CredentialsError},
};
use model::{HostId, termination::Notice};
use tokio::time::timeout;

use super::{CONNECT_TIMEOUT, proxy::SdkClient, root_cause};
use crate::{lifecycle, listing::Addresses};

const ZONE: &str = "/latest/meta-data/placement/availability-zone";
const ID: &str = "/latest/meta-data/instance-id";
const TAGS: &str = "/latest/meta-data/tags/instance";
const LIFECYCLE: &str = "/latest/meta-data/autoscaling/target-lifecycle-state";
const SPOT: &str = "/latest/meta-data/spot/instance-action";

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Identity {
    /// The instance id.
    pub host: HostId,
    pub region: Option<String>,
    pub zone: Option<String>,
    pub addresses: Addresses,
    /// `None` if tags are not enabled in the instance metadata.
    pub tags: Option<BTreeMap<String, String>>,
}

/// A failed request to the metadata service.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    /// The service did not respond.
    #[error(
        "ask the instance metadata service who this host is: no response. Either this host is not an EC2 instance; or \
         the service is disabled for it; or the agent is in a container, one hop too far away (set the instance's \
         http-put-response-hop-limit to 2)"
    )]
    Unreachable(#[source] Box<dyn Error + Send + Sync>),
    /// The service returned an error status.
    #[error(
        "ask the instance metadata service who this host is: it refuses with {status}. If it is disabled for this \
         instance, enable it: aws ec2 modify-instance-metadata-options --http-endpoint enabled"
    )]
    Refused {
        /// The HTTP status.
        status: u16,
    },
    /// The response is invalid.
    #[error("ask the instance metadata service for {path}: invalid response: {problem}")]
    InvalidResponse { path: &'static str, problem: String },
}

/// Queries the metadata service at its standard address, or at `AWS_EC2_METADATA_SERVICE_ENDPOINT`.
/// `endpoint` is for tests.
///
/// # Errors
/// See [`IdentityError`]. Errors may be temporary while the instance is starting.
pub async fn identity(endpoint: Option<&str>) -> Result<Identity, IdentityError> {
    let service = endpoint.map_or_else(|| Ok(MetadataClient::from_env()), MetadataClient::at)?;
    let id = service.id().await?;
    let host = id.parse::<HostId>();
    let host = host.map_err(|error| IdentityError::InvalidResponse {
        path: "instance-id",
        problem: error.to_string(),
    })?;
    Ok(Identity {
        host,
        region: service.optional("/latest/meta-data/placement/region").await?,
        zone: service.optional(ZONE).await?,
        addresses: Addresses {
            private_ipv4: service.address("/latest/meta-data/local-ipv4").await?,
            public_ipv4: service.address("/latest/meta-data/public-ipv4").await?,
            ipv6: service.address("/latest/meta-data/ipv6").await?,
        },
        tags: service.tags().await?,
    })
}

fn builder() -> Builder {
    let config = ProviderConfig::default().with_http_client(SdkClient::default());
    Client::builder()
        .configure(&config)
        .connect_timeout(CONNECT_TIMEOUT)
        .read_timeout(CONNECT_TIMEOUT)
        .max_attempts(2)
}

/// A client for the local instance's metadata service.
#[derive(Debug, Clone)]
pub(super) struct MetadataClient {
    client: Client,
}

impl MetadataClient {
    /// Uses the standard endpoint, unless the environment overrides it.
    pub(super) fn from_env() -> Self {
        Self { client: builder().build() }
    }

    pub(super) fn at(endpoint: &str) -> Result<Self, IdentityError> {
        Ok(Self {
            client: builder().endpoint(endpoint).map_err(IdentityError::Unreachable)?.build(),
        })
    }

    /// `None` if the instance is not in an Auto Scaling group, or if the request fails.
    pub(super) async fn target_lifecycle_state(&self) -> Option<String> {
        self.best_effort(LIFECYCLE, "the target lifecycle state").await
    }

    /// Like [`Self::target_lifecycle_state`], but returns errors.
    pub(super) async fn lifecycle(&self) -> Result<Option<String>, IdentityError> {
        self.optional(LIFECYCLE).await
    }

    /// The termination notice, if any.
    pub(super) async fn notice(&self) -> Result<Option<Notice>, IdentityError> {
        let (state, spot) = tokio::try_join!(self.lifecycle(), self.optional(SPOT))?;
        Ok(lifecycle::notice(state.as_deref(), spot.as_deref()))
    }

    /// Describes a pending spot interruption. `None` if there is none, or if the request fails.
    pub(super) async fn interruption(&self) -> Option<String> {
        let action = self.best_effort(SPOT, "the Spot interruption notice").await?;
        lifecycle::notice(None, Some(&action)).map(|notice| notice.reason)
    }

    pub(super) async fn id(&self) -> Result<String, IdentityError> {
        self.required(ID).await
    }

    /// The instance role's credentials. Ignores the environment and profiles.
    pub(super) async fn credentials(&self) -> Result<Credentials, CredentialsError> {
        let provider = ImdsCredentialsProvider::builder().imds_client(self.client.clone()).build();
        provider.provide_credentials().await
    }

    /// `None` if the tag is not set, or if tags are not enabled in the metadata.
    pub(super) async fn tag(&self, name: &str) -> Result<Option<String>, IdentityError> {
        self.optional(&format!("{TAGS}/{name}")).await
    }

    /// The availability zone. `None` if the request fails.
    pub(super) async fn zone(&self) -> Option<String> {
        self.best_effort(ZONE, "its availability zone").await
    }

    /// `None` if the instance has no public address, or if the request fails.
    pub(super) async fn public_ipv4(&self) -> Option<IpAddr> {
        self.best_effort("/latest/meta-data/public-ipv4", "its public address").await?.parse().ok()
    }

    /// The VPC id. `None` if a request fails.
    pub(super) async fn vpc(&self) -> Option<String> {
        let mac = self.best_effort("/latest/meta-data/mac", "its interface").await?;
        self.best_effort(
            &format!("/latest/meta-data/network/interfaces/macs/{mac}/vpc-id"),
            "its VPC",
        )
        .await
    }

    /// Reads `path` with a short timeout. Logs failures and returns `None` for them.
    async fn best_effort(&self, path: &str, description: &str) -> Option<String> {
        match timeout(CONNECT_TIMEOUT, self.optional(path)).await {
            Ok(Ok(response)) => response,
            Ok(Err(error)) => {
                let error = ports::fault::Chain(&error).to_string();
                tracing::warn!(error, "the instance metadata service did not return {description}");
                None
            }
            Err(_) => {
                tracing::warn!("the instance metadata service timed out returning {description}");
                None
            }
        }
    }

    async fn required(&self, path: &'static str) -> Result<String, IdentityError> {
        let response = self.optional(path).await?;
        response.ok_or(IdentityError::InvalidResponse { path, problem: "there is none".to_owned() })
    }

    /// Reads `path`. Returns `None` for a 404 or an empty value.
    async fn optional(&self, path: &str) -> Result<Option<String>, IdentityError> {
        match self.client.get(path).await {
            Ok(response) => {
                let response: String = response.into();
                Ok(Some(response.trim().to_owned()).filter(|response| !response.is_empty()))
            }
            Err(ImdsError::ErrorResponse(response)) => {
                match response.response().status().as_u16() {
                    404 => Ok(None),
                    status => Err(IdentityError::Refused { status }),
                }
            }
            Err(error) => Err(connection_error(&error)),
        }
    }

    async fn address(&self, path: &'static str) -> Result<Option<IpAddr>, IdentityError> {
        let Some(text) = self.optional(path).await? else { return Ok(None) };
        let invalid = |_| IdentityError::InvalidResponse {
            path,
            problem: format!("{text:?} is not an IP address"),
        };
        text.parse().map(Some).map_err(invalid)
    }

    async fn tags(&self) -> Result<Option<BTreeMap<String, String>>, IdentityError> {
        let Some(names) = self.optional(TAGS).await? else { return Ok(None) };
        let mut tags = BTreeMap::new();
        for name in names.lines() {
            tags.insert(name.to_owned(), self.tag(name).await?.unwrap_or_default());
        }
        Ok(Some(tags))
    }
}

/// Converts a token or transport error. A disabled metadata service rejects the token request.
fn connection_error(error: &ImdsError) -> IdentityError {
    let message = root_cause(error).to_string();
    // The SDK exposes a rejected token request only through its message.
    if message.contains("forbidden") {
        return IdentityError::Refused { status: 403 };
    }
    IdentityError::Unreachable(message.into())
}
