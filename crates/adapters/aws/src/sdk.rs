//! The AWS clients, and the rate limit and timeout that their calls share.

mod alarms;
mod credentials;
mod group_state;
mod health_cache;
mod identity;
mod inventory;
mod object;
mod preflight;
pub mod proof;
mod proxy;
mod saved_state;
mod scaling;
mod secrets;
mod signed;
mod sweep;
mod targets;
mod user;

pub use alarms::Alarms;
pub use health_cache::HealthCache;
pub use identity::{Identity, IdentityError, identity};
pub use inventory::Ec2Inventory;
pub use object::Object;
pub use scaling::ScalingGroup;
pub use secrets::Secrets;
pub use sweep::SweepReport;
pub use targets::TargetGroups;

use std::{
    error::Error,
    future::Future,
    sync::{Arc, Mutex, PoisonError},
    time::{Duration, Instant},
};

use aws_config::{BehaviorVersion, Region, SdkConfig, retry::RetryConfig, timeout::TimeoutConfig};
use aws_credential_types::{Credentials, provider::error::CredentialsError};
use aws_smithy_runtime_api::client::{orchestrator::HttpResponse, result::SdkError};
use aws_smithy_types::error::metadata::ProvideErrorMetadata;
use model::termination::Notice;
use ports::channel::Address;
use tokio::time::timeout;

use self::{
    credentials::ResettableCache, identity::MetadataClient, proxy::SdkClient, secrets::Queues,
};
use crate::{
    Fleet, Group,
    error::{CallError, Renewal},
    permissions::Action,
    rate_limit::Bucket,
};

/// Timeout for a whole call. There are no retries.
const CALL_TIMEOUT: Duration = Duration::from_secs(6);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// The endpoints, credentials and rate limit for an agent's AWS calls. Clones share them.
#[derive(Debug, Clone)]
pub struct Session {
    config: SdkConfig,
    api: Arc<Api>,
    /// The local instance's metadata service, when running on EC2.
    instance: Option<MetadataClient>,
    /// Shared by the secrets of all services.
    secret_queues: Arc<Queues>,
    user_credentials: Arc<tokio::sync::Mutex<Option<Credentials>>>,
}

impl Session {
    /// Loads the region, endpoints and credentials from the standard sources: environment, profile
    /// and instance role.
    pub async fn open(region: Option<&str>) -> Self {
        let limits = TimeoutConfig::builder()
            .connect_timeout(CONNECT_TIMEOUT)
            .operation_timeout(CALL_TIMEOUT);
        let mut loader = aws_config::defaults(BehaviorVersion::v2026_01_12())
            // Callers decide on retries, because they know the cost of waiting.
            .retry_config(RetryConfig::disabled())
            .http_client(SdkClient::default())
            .timeout_config(limits.build());
        if let Some(region) = region {
            loader = loader.region(Region::new(region.to_owned()));
        }
        Self::new(loader.load().await)
    }

    /// Creates a session from a loaded configuration.
    #[must_use]
    pub fn new(config: SdkConfig) -> Self {
        let limits = TimeoutConfig::builder()
            .connect_timeout(CONNECT_TIMEOUT)
            .operation_timeout(CALL_TIMEOUT);
        let identity_cache = ResettableCache::new();
        let config = config
            .into_builder()
            .retry_config(RetryConfig::disabled())
            .timeout_config(limits.build())
            .identity_cache(identity_cache.clone())
            .build();
        let api = Api::new(Bucket::default(), identity_cache);
        Self {
            config,
            api: Arc::new(api),
            instance: None,
            secret_queues: Arc::default(),
            user_credentials: Arc::default(),
        }
    }

    /// Enables the instance metadata service, so that an instance that is about to be terminated is
    /// not registered.
    #[must_use]
    pub fn on_instance(self) -> Self {
        Self { instance: Some(MetadataClient::from_env()), ..self }
    }

    /// Like [`Self::on_instance`], with a custom metadata endpoint.
    ///
    /// # Errors
    /// The endpoint is not a valid URL.
    pub fn with_metadata_endpoint(self, endpoint: &str) -> Result<Self, IdentityError> {
        Ok(Self { instance: Some(MetadataClient::at(endpoint)?), ..self })
    }

    /// Replaces the rate limiter, to get a separate budget or to speed up tests.
    #[must_use]
    pub fn with_rate_limit(self, bucket: Bucket) -> Self {
        let identity_cache = self.api.identity_cache.clone();
        Self { api: Arc::new(Api::new(bucket, identity_cache)), ..self }
    }

    #[must_use]
    pub fn region(&self) -> Option<&str> {
        self.config.region().map(AsRef::as_ref)
    }

    /// The local instance's termination notice, if any. Needs no IAM permission.
    ///
    /// # Errors
    /// The metadata request failed.
    pub async fn notice(&self) -> Result<Option<Notice>, IdentityError> {
        match &self.instance {
            Some(instance) => instance.notice().await,
            None => Ok(None),
        }
    }

    #[must_use]
    pub fn inventory(&self, fleet: Fleet) -> Ec2Inventory {
        Ec2Inventory::new(aws_sdk_ec2::Client::new(&self.config), self.api.clone(), fleet)
    }

    /// The balancer for a service whose first instance listens on `first_port`. All `groups` must
    /// be in `region`.
    #[must_use]
    pub fn target_groups(&self, region: &str, groups: Vec<Group>, first_port: u16) -> TargetGroups {
        let config = aws_sdk_elasticloadbalancingv2::config::Builder::from(&self.config)
            .region(Region::new(region.to_owned()))
            .build();
        let client = aws_sdk_elasticloadbalancingv2::Client::from_conf(config);
        TargetGroups::new(client, self.api.clone(), self.instance.clone(), groups, first_port)
    }

    /// A channel or an archive in S3. `None` if the address is not in S3, or if its region is
    /// unknown.
    #[must_use]
    pub fn object(&self, address: &Address) -> Option<Object> {
        Object::new(&self.config, self.api.clone(), address)
    }
}

/// Applies the rate limit, timeout and credential refresh to AWS calls.
#[derive(Debug)]
struct Api {
    bucket: Mutex<Bucket>,
    started: Instant,
    identity_cache: ResettableCache,
    renewal: Mutex<Renewal>,
}

impl Api {
    fn new(bucket: Bucket, identity_cache: ResettableCache) -> Self {
        Self {
            bucket: Mutex::new(bucket),
            started: Instant::now(),
            identity_cache,
            renewal: Mutex::default(),
        }
    }

    /// Whether this error should invalidate the cached credentials.
    fn is_renewal_due(&self, renewal: &Mutex<Renewal>, error: &CallError) -> bool {
        renewal.lock().unwrap_or_else(PoisonError::into_inner).is_due(error, self.started.elapsed())
    }

    /// Makes an SDK call with the rate limit and timeout.
    async fn call<T, E>(
        &self,
        action: Action,
        call: impl Future<Output = Result<T, SdkError<E, HttpResponse>>>,
    ) -> Result<T, CallError>
    where
        E: ProvideErrorMetadata + Error + 'static,
    {
        // Boxed: the SDK's futures are large, and each layer would copy one on the stack.
        let call = Box::pin(call);
        let response = self
            .rate_limited(action, async { call.await.map_err(|error| convert_error(&error)) })
            .await;
        if response.as_ref().is_err_and(|failure| self.is_renewal_due(&self.renewal, failure)) {
            self.identity_cache.clear();
        }
        response
    }

    /// Like [`Self::call`], for a future that converts its own errors. Does not refresh
    /// credentials.
    async fn rate_limited<T>(
        &self,
        action: Action,
        call: impl Future<Output = Result<T, CallError>>,
    ) -> Result<T, CallError> {
        let delay =
            self.bucket.lock().unwrap_or_else(PoisonError::into_inner).take(self.started.elapsed());
        tokio::time::sleep(delay.ok_or(CallError::RateLimited)?).await;
        with_timeout(action, call).await
    }
}

/// Applies the timeout to a call that has passed the rate limiter.
async fn with_timeout<T>(
    action: Action,
    call: impl Future<Output = Result<T, CallError>>,
) -> Result<T, CallError> {
    let response = timeout(CALL_TIMEOUT, call).await.unwrap_or(Err(CallError::Timeout));
    tracing::debug!(permission = action.permission(), worked = response.is_ok(), "called AWS");
    response
}

fn convert_error<E>(error: &SdkError<E, HttpResponse>) -> CallError
where
    E: ProvideErrorMetadata + Error + 'static,
{
    let status = error.raw_response().map(|response| response.status().as_u16());
    if let Some(message) = missing_credentials(error) {
        return CallError::NoCredentials { message };
    }
    match (error.code(), status) {
        (Some(code), Some(status)) => CallError::Refused {
            code: code.to_owned(),
            message: error.message().unwrap_or_default().to_owned(),
            status,
        },
        (None, Some(status)) => CallError::Unreadable { status },
        (_, None) => match error {
            SdkError::TimeoutError(_) => CallError::Timeout,
            SdkError::DispatchFailure(failure) if failure.is_timeout() => CallError::Timeout,
            error => CallError::Transport { message: root_cause(error).to_string() },
        },
    }
}

/// Returns the root cause if the error is a failure to load credentials.
fn missing_credentials(error: &(dyn Error + 'static)) -> Option<String> {
    let found = causes(error).find(|cause| cause.is::<CredentialsError>())?;
    Some(root_cause(found).to_string())
}

fn root_cause<'e>(error: &'e (dyn Error + 'static)) -> &'e (dyn Error + 'static) {
    causes(error).last().unwrap_or(error)
}

fn causes<'e>(error: &'e (dyn Error + 'static)) -> impl Iterator<Item = &'e (dyn Error + 'static)> {
    let mut next = Some(error);
    std::iter::from_fn(move || {
        let current = next?;
        next = current.source();
        Some(current)
    })
}
