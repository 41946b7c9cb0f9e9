//! Signed requests to the AWS services whose SDK client is not built in. They are sent with
//! `httpclient`.
//!
//! An SDK client is worth its build time only if the agent uses many of the service's operations.

use std::{
    sync::{Mutex, PoisonError},
    time::{Duration, SystemTime},
};

use aws_config::SdkConfig;
use aws_credential_types::{
    Credentials,
    provider::{ProvideCredentials, SharedCredentialsProvider},
};
use aws_sdk_elasticloadbalancingv2::config::endpoint::{DefaultResolver, Params, ResolveEndpoint};
use aws_sigv4::{
    http_request::{
        PayloadChecksumKind, PercentEncodingMode, SignableBody, SignableRequest, SigningSettings,
        UriPathNormalizationMode, sign,
    },
    sign::v4,
};
use aws_smithy_runtime_api::client::orchestrator::HttpRequest;
use aws_smithy_types::body::SdkBody;
use httpclient::{Client, Limits, Method, Request, Response};

use super::{Api, root_cause};
use crate::error::{CallError, Renewal};

/// Credentials are refreshed this long before they expire.
const EXPIRY_MARGIN: Duration = Duration::from_secs(120);

/// The AWS service that a request is signed for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Service {
    S3,
    AutoScaling,
    CloudWatch,
    ParameterStore,
    SecretsManager,
    Sts,
}

impl Service {
    /// The name used in signatures and endpoint host names.
    fn name(self) -> &'static str {
        match self {
            Self::S3 => "s3",
            Self::AutoScaling => "autoscaling",
            Self::CloudWatch => "monitoring",
            Self::ParameterStore => "ssm",
            Self::SecretsManager => "secretsmanager",
            Self::Sts => "sts",
        }
    }

    /// The standard environment variable that overrides the service's endpoint.
    fn variable(self) -> &'static str {
        match self {
            Self::S3 => "AWS_ENDPOINT_URL_S3",
            Self::AutoScaling => "AWS_ENDPOINT_URL_AUTO_SCALING",
            Self::CloudWatch => "AWS_ENDPOINT_URL_CLOUDWATCH",
            Self::ParameterStore => "AWS_ENDPOINT_URL_SSM",
            Self::SecretsManager => "AWS_ENDPOINT_URL_SECRETS_MANAGER",
            Self::Sts => "AWS_ENDPOINT_URL_STS",
        }
    }
}

/// The service-specific or global endpoint override, if set.
pub(super) fn endpoint_override(config: &SdkConfig, service: Service) -> Option<String> {
    let service_url = std::env::var(service.variable()).ok().filter(|url| !url.is_empty());
    service_url.or_else(|| config.endpoint_url().map(str::to_owned))
}

/// The endpoint of a service's API. Not for S3, where each bucket has its own endpoint.
pub(super) async fn endpoint(
    config: &SdkConfig,
    service: Service,
    region: &str,
) -> Result<String, String> {
    match endpoint_override(config, service) {
        Some(url) => Ok(url),
        None => {
            let fips = config.use_fips() == Some(true);
            let dual_stack = config.use_dual_stack() == Some(true);
            regional_endpoint(service, region, fips, dual_stack).await
        }
    }
}

/// Derives a service's endpoint from the ELB endpoint, because the ELB client's resolver supports
/// all partitions.
async fn regional_endpoint(
    service: Service,
    region: &str,
    fips: bool,
    dual_stack: bool,
) -> Result<String, String> {
    let resolve = async |dual_stack| {
        let parameters =
            Params::builder().region(region).use_fips(fips).use_dual_stack(dual_stack).build();
        let parameters = parameters.map_err(|error| error.to_string())?;
        let resolved =
            ResolveEndpoint::resolve_endpoint(&DefaultResolver::new(), &parameters).await;
        resolved.map(|resolved| resolved.url().to_owned()).map_err(|error| error.to_string())
    };
    let mut url = resolve(dual_stack).await?;
    if service == Service::SecretsManager {
        // In the commercial, GovCloud and China partitions, Secrets Manager's standard endpoint is
        // already dual-stack.
        if url.ends_with(".api.aws") || url.ends_with(".api.amazonwebservices.com.cn") {
            url = resolve(false).await?;
        }
        // Unlike the other services, Secrets Manager has a separate FIPS endpoint even in GovCloud.
        if fips {
            url = url.replacen("elasticloadbalancing.", "elasticloadbalancing-fips.", 1);
        }
    }
    // In GovCloud, CloudWatch's standard and dual-stack endpoints are already FIPS endpoints.
    if service == Service::CloudWatch && region.starts_with("us-gov-") {
        url = url.replacen("-fips.", ".", 1);
    }
    Ok(url.replacen("elasticloadbalancing", service.name(), 1))
}

/// Builds an unsigned POST request.
pub(super) fn post(
    url: &str,
    content_type: &'static str,
    body: String,
) -> Result<HttpRequest, String> {
    let mut request = HttpRequest::new(SdkBody::from(body));
    let cause = |error: &(dyn std::error::Error + 'static)| root_cause(error).to_string();
    request.set_method("POST").map_err(|error| cause(&error))?;
    request.set_uri(url).map_err(|error| cause(&error))?;
    request.headers_mut().insert("content-type", content_type);
    Ok(request)
}

/// Sends a request and reads the response body. An oversized body is truncated to the limit plus
/// one byte.
pub(super) async fn send(
    client: &Client,
    request: HttpRequest,
    limit_bytes: usize,
) -> Result<(Response, Vec<u8>), CallError> {
    let mut response = call(client, request).await?;
    let bytes = read(&mut response, limit_bytes).await?;
    Ok((response, bytes))
}

/// Sends a request without reading the response body. Sets no timeout: the caller applies a single
/// timeout that covers both loading the credentials and sending the request.
pub(super) async fn call(client: &Client, request: HttpRequest) -> Result<Response, CallError> {
    let method = request.method().parse::<Method>().map_err(transport_error)?;
    let body = request.body().bytes().unwrap_or_default().to_vec();
    let request = Request::new(method, request.uri()).headers(request.headers().iter()).body(body);
    client.send(request, Limits::default()).await.map_err(transport_error)
}

/// Reads the response's body, as [`send`] does.
pub(super) async fn read(
    response: &mut Response,
    limit_bytes: usize,
) -> Result<Vec<u8>, CallError> {
    response.prefix(limit_bytes + 1).await.map_err(transport_error)
}

fn transport_error(error: impl std::error::Error) -> CallError {
    CallError::Transport { message: error.to_string() }
}

/// Adds a SigV4 signature.
pub(super) fn sign_request(
    request: &mut HttpRequest,
    service: Service,
    credentials: Credentials,
    region: &str,
) -> Result<(), String> {
    sign_request_at(request, service, credentials, region, SystemTime::now())
}

/// Adds a SigV4 signature dated `time`.
pub(super) fn sign_request_at(
    request: &mut HttpRequest,
    service: Service,
    credentials: Credentials,
    region: &str,
    time: SystemTime,
) -> Result<(), String> {
    let mut settings = SigningSettings::default();
    if service == Service::S3 {
        // S3 needs the path unchanged, and the body's checksum in a header.
        settings.percent_encoding_mode = PercentEncodingMode::Single;
        settings.uri_path_normalization_mode = UriPathNormalizationMode::Disabled;
        settings.payload_checksum_kind = PayloadChecksumKind::XAmzSha256;
    }
    let identity = credentials.into();
    let parameters = v4::SigningParams::builder()
        .identity(&identity)
        .region(region)
        .name(service.name())
        .time(time)
        .settings(settings)
        .build()
        .map_err(|error| root_cause(&error).to_string())?
        .into();
    let body = SignableBody::Bytes(request.body().bytes().unwrap_or_default());
    let signable =
        SignableRequest::new(request.method(), request.uri(), request.headers().iter(), body);
    let signature = signable.and_then(|signable| sign(signable, &parameters));
    let (instructions, _) = signature.map_err(|error| root_cause(&error).to_string())?.into_parts();
    for (name, value) in instructions.headers() {
        let added = request.headers_mut().try_insert(name.to_owned(), value.to_owned());
        added.map_err(|error| root_cause(&error).to_string())?;
    }
    Ok(())
}

/// Whether cached credentials can still be used.
pub(super) fn is_fresh(credentials: &Credentials) -> bool {
    credentials.expiry().is_none_or(|expiry| SystemTime::now() + EXPIRY_MARGIN < expiry)
}

/// Caches credentials until they are about to expire or AWS rejects them.
#[derive(Debug)]
pub(super) struct CredentialCache {
    provider: Option<SharedCredentialsProvider>,
    cached: Mutex<Option<Credentials>>,
    renewal: Mutex<Renewal>,
}

impl CredentialCache {
    pub(super) fn new(provider: Option<SharedCredentialsProvider>) -> Self {
        Self { provider, cached: Mutex::default(), renewal: Mutex::default() }
    }

    pub(super) async fn credentials(&self) -> Result<Credentials, CallError> {
        let cached = self.cached.lock().unwrap_or_else(PoisonError::into_inner).clone();
        if let Some(credentials) = cached.filter(is_fresh) {
            return Ok(credentials);
        }
        let no_credentials = |message: String| CallError::NoCredentials { message };
        let provider = self
            .provider
            .as_ref()
            .ok_or_else(|| no_credentials("no credential provider is configured".to_owned()))?;
        let fresh = provider
            .provide_credentials()
            .await
            .map_err(|error| no_credentials(root_cause(&error).to_string()))?;
        *self.cached.lock().unwrap_or_else(PoisonError::into_inner) = Some(fresh.clone());
        Ok(fresh)
    }

    /// Clears the cache if the error calls for new credentials.
    pub(super) fn invalidate_if_rejected(&self, api: &Api, error: &CallError) {
        if api.is_renewal_due(&self.renewal, error) {
            *self.cached.lock().unwrap_or_else(PoisonError::into_inner) = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The expected names are those that botocore 1.43 resolves. Nothing is sent.
    #[tokio::test]
    async fn fips_and_dual_stack_endpoints_vary_by_service() {
        use Service::{CloudWatch, ParameterStore, SecretsManager};
        for (service, region, fips, dual_stack, host) in [
            (
                SecretsManager,
                "eu-central-1",
                false,
                false,
                "secretsmanager.eu-central-1.amazonaws.com",
            ),
            (
                SecretsManager,
                "eu-central-1",
                false,
                true,
                "secretsmanager.eu-central-1.amazonaws.com",
            ),
            (
                SecretsManager,
                "eu-central-1",
                true,
                false,
                "secretsmanager-fips.eu-central-1.amazonaws.com",
            ),
            (
                SecretsManager,
                "eu-central-1",
                true,
                true,
                "secretsmanager-fips.eu-central-1.amazonaws.com",
            ),
            (
                SecretsManager,
                "us-gov-west-1",
                false,
                true,
                "secretsmanager.us-gov-west-1.amazonaws.com",
            ),
            (
                SecretsManager,
                "us-gov-west-1",
                true,
                false,
                "secretsmanager-fips.us-gov-west-1.amazonaws.com",
            ),
            (
                SecretsManager,
                "us-gov-west-1",
                true,
                true,
                "secretsmanager-fips.us-gov-west-1.amazonaws.com",
            ),
            (
                SecretsManager,
                "cn-north-1",
                false,
                true,
                "secretsmanager.cn-north-1.amazonaws.com.cn",
            ),
            (
                SecretsManager,
                "cn-north-1",
                true,
                true,
                "secretsmanager-fips.cn-north-1.amazonaws.com.cn",
            ),
            (
                SecretsManager,
                "us-iso-east-1",
                false,
                true,
                "secretsmanager.us-iso-east-1.api.aws.ic.gov",
            ),
            (ParameterStore, "eu-central-1", true, true, "ssm-fips.eu-central-1.api.aws"),
            (ParameterStore, "us-gov-west-1", true, false, "ssm.us-gov-west-1.amazonaws.com"),
            (CloudWatch, "eu-central-1", true, true, "monitoring-fips.eu-central-1.api.aws"),
            (CloudWatch, "us-gov-west-1", true, true, "monitoring.us-gov-west-1.api.aws"),
        ] {
            let url = regional_endpoint(service, region, fips, dual_stack).await;
            assert_eq!(
                url,
                Ok(format!("https://{host}")),
                "FIPS: {fips}, dual stack: {dual_stack}"
            );
        }
    }
}
