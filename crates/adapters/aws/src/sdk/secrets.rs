//! Reads secrets from Parameter Store and Secrets Manager. Each needs only one API call, so no SDK
//! client is used.

use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use aws_config::SdkConfig;
use futures_util::{StreamExt as _, stream};
use httpclient::Client;
use ports::{Fault, FaultKind, Secret, fault::Chain, secret::Provider};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, timeout};

use super::{
    Api, Session,
    signed::{CredentialCache, Service, endpoint, post, send, sign_request},
    with_timeout,
};
use crate::{
    error::CallError,
    permissions::Action,
    rate_limit::secrets::{CHECKS_PER_SECOND, Limiter, PARAMETERS_PER_SECOND, SECRETS_PER_SECOND},
};

/// Maximum response size. Parameters are limited to 8 KB, and secrets to 64 KB.
const LIMIT_BYTES: usize = 512 * 1024;
/// Maximum number of concurrent reads during a configuration check.
const CHECK_CONCURRENCY: usize = 16;

/// Reads secrets. Each store has its own rate limit, so these reads never delay load balancer
/// calls.
#[derive(Debug)]
pub struct Secrets {
    config: SdkConfig,
    client: Client,
    credential_cache: CredentialCache,
    api: Arc<Api>,
    queues: Arc<Queues>,
}

/// One queue per store.
#[derive(Debug)]
pub(super) struct Queues {
    parameters: Queue,
    secrets: Queue,
}

impl Default for Queues {
    fn default() -> Self {
        Self {
            parameters: Queue::new(PARAMETERS_PER_SECOND),
            secrets: Queue::new(SECRETS_PER_SECOND),
        }
    }
}

#[derive(Debug)]
struct Queue {
    /// Held by the read at the front of the queue. The lock is fair, so reads proceed in FIFO
    /// order.
    head: tokio::sync::Mutex<()>,
    limiter: Mutex<Limiter>,
    began: Instant,
}

impl Queue {
    fn new(reads_per_second: u32) -> Self {
        Self {
            head: Default::default(),
            limiter: Mutex::new(Limiter::new(reads_per_second)),
            began: Instant::now(),
        }
    }

    fn limiter(&self) -> MutexGuard<'_, Limiter> {
        self.limiter.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn acquire(&self) {
        let _head = self.head.lock().await;
        let next = || self.limiter().wait(self.began.elapsed());
        while let Some(wait) = next() {
            sleep(wait).await;
        }
    }

    fn record<T>(&self, response: &Result<T, CallError>) {
        match response {
            Ok(_) => self.limiter().succeeded(),
            Err(error) if error.kind() == FaultKind::Throttled => {
                self.limiter().throttled(self.began.elapsed(), rand::random());
            }
            Err(_) => (),
        }
    }
}

impl Session {
    /// Creates a secret reader that uses this session's credentials.
    #[must_use]
    pub fn secrets(&self) -> Secrets {
        Secrets {
            client: Client::new(),
            credential_cache: CredentialCache::new(self.config.credentials_provider()),
            config: self.config.clone(),
            api: self.api.clone(),
            queues: self.secret_queues.clone(),
        }
    }

    /// Reads each secret once for a configuration check, retrying throttled reads. Returns the
    /// error of each failed read, and the number of secrets that were still unchecked when
    /// `limit` expired.
    pub async fn check_secrets(
        &self,
        secrets: &BTreeSet<Secret>,
        limit: Duration,
    ) -> (Vec<(Secret, String)>, usize) {
        let queues = Queues {
            parameters: Queue::new(CHECKS_PER_SECOND),
            secrets: Queue::new(CHECKS_PER_SECOND),
        };
        let reader = Secrets { queues: Arc::new(queues), ..self.secrets() };
        let reads: Vec<_> = secrets.iter().map(|secret| reader.check(secret)).collect();
        let mut reads = stream::iter(reads).buffer_unordered(CHECK_CONCURRENCY);
        let mut errors = Vec::new();
        let mut unchecked = secrets.len();
        let collect = async {
            while let Some(error) = reads.next().await {
                errors.extend(error);
                unchecked -= 1;
            }
        };
        let _ = timeout(limit, collect).await;
        errors.sort();
        (errors, unchecked)
    }
}

impl Secrets {
    /// Reads the secret's current value, after waiting for the rate limiter and any throttling
    /// backoff.
    ///
    /// # Errors
    /// The request failed, or the value is not text. The fault never contains the value.
    pub async fn read(&self, secret: &Secret) -> Result<String, Fault> {
        let attempted = || format!("read {secret}");
        let permanent = |message: &str| Fault::new(FaultKind::Permanent, attempted(), message);
        let region = secret.region.as_deref().or(self.config.region().map(AsRef::as_ref));
        let region =
            region.ok_or_else(|| permanent("its region is unknown: name it by its ARN"))?;
        let (service, action, body) = match secret.provider {
            Provider::ParameterStore => {
                let body = json!({ "Name": secret.id, "WithDecryption": true });
                (Service::ParameterStore, Action::GetParameter, body)
            }
            Provider::SecretsManager { .. } => {
                (Service::SecretsManager, Action::GetSecretValue, json!({ "SecretId": secret.id }))
            }
        };
        let response = self.query(service, action, region, &body).await;
        let response = response.map_err(|error| error.into_fault(action, attempted()))?;
        let text = match service {
            Service::ParameterStore => response["Parameter"]["Value"].as_str(),
            _ => response["SecretString"].as_str(),
        };
        text.map(str::to_owned).ok_or_else(|| permanent("it is not text"))
    }

    async fn check(&self, secret: &Secret) -> Option<(Secret, String)> {
        loop {
            let fault = self.read(secret).await.err()?;
            if fault.kind != FaultKind::Throttled {
                return Some((secret.clone(), Chain(&fault).to_string()));
            }
        }
    }

    async fn query(
        &self,
        service: Service,
        action: Action,
        region: &str,
        body: &Value,
    ) -> Result<Value, CallError> {
        let transport_error = |message| CallError::Transport { message };
        let url = endpoint(&self.config, service, region).await.map_err(transport_error)?;
        let (target, queue) = match service {
            Service::ParameterStore => ("AmazonSSM", &self.queues.parameters),
            _ => ("secretsmanager", &self.queues.secrets),
        };
        let call = async {
            let credentials = self.credential_cache.credentials().await?;
            let mut request = post(&url, "application/x-amz-json-1.1", body.to_string())
                .map_err(transport_error)?;
            request.headers_mut().insert("x-amz-target", format!("{target}.{}", action.name()));
            sign_request(&mut request, service, credentials, region).map_err(transport_error)?;
            let (response, bytes) = send(&self.client, request, LIMIT_BYTES).await?;
            match response.status().as_u16() {
                200 => serde_json::from_slice(&bytes)
                    .map_err(|_| CallError::Unreadable { status: 200 }),
                status => Err(CallError::read(status, &String::from_utf8_lossy(&bytes))),
            }
        };
        queue.acquire().await;
        let result = with_timeout(action, call).await;
        queue.record(&result);
        result.inspect_err(|error| self.credential_cache.invalidate_if_rejected(&self.api, error))
    }
}
