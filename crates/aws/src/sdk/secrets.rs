//! Secrets of services, in Parameter Store or in Secrets Manager. As with Auto Scaling, a call of each is not worth two more clients.

use std::sync::Arc;

use aws_config::SdkConfig;
use ports::{Fault, FaultKind, Secret, secret::Provider};
use serde_json::{Value, json};
use web::Client;

use super::{
    Api, Session,
    signed::{Purse, Service, endpoint, post, send, signed},
};
use crate::{permissions::Action, trouble::Trouble};

/// Longest answer that is read. A parameter has 8 KB at most, and a secret 64 KB.
const LIMIT_BYTES: usize = 512 * 1024;

/// What reads secrets.
#[derive(Debug)]
pub struct Secrets {
    config: SdkConfig,
    client: Client,
    purse: Purse,
    api: Arc<Api>,
}

impl Session {
    /// What reads secrets with the credentials of this session.
    #[must_use]
    pub fn secrets(&self) -> Secrets {
        Secrets {
            client: Client::new(),
            purse: Purse::new(self.config.credentials_provider()),
            config: self.config.clone(),
            api: self.api.clone(),
        }
    }
}

impl Secrets {
    /// What a secret is now: all of it.
    ///
    /// # Errors
    /// It could not be read, or is not text. The fault never says what the secret is.
    pub async fn read(&self, secret: &Secret) -> Result<String, Fault> {
        let attempted = || format!("read {secret}");
        let wrong = |words: &str| Fault::new(FaultKind::Permanent, attempted(), words);
        let region = secret.region.as_deref().or(self.config.region().map(AsRef::as_ref));
        let region = region.ok_or_else(|| wrong("its region is unknown: name it by its ARN"))?;
        let (service, action, question) = match secret.provider {
            Provider::ParameterStore => {
                let question = json!({ "Name": secret.id, "WithDecryption": true });
                (Service::ParameterStore, Action::GetParameter, question)
            }
            Provider::SecretsManager { .. } => {
                (Service::SecretsManager, Action::GetSecretValue, json!({ "SecretId": secret.id }))
            }
        };
        let answer = self.ask(service, action, region, &question).await;
        let answer = answer.map_err(|trouble| trouble.into_fault(action, attempted()))?;
        let text = match service {
            Service::ParameterStore => answer["Parameter"]["Value"].as_str(),
            _ => answer["SecretString"].as_str(),
        };
        text.map(str::to_owned).ok_or_else(|| wrong("it is not text"))
    }

    async fn ask(
        &self,
        service: Service,
        action: Action,
        region: &str,
        question: &Value,
    ) -> Result<Value, Trouble> {
        let cut = |words| Trouble::Cut { words };
        let url = endpoint(&self.config, service, region).await.map_err(cut)?;
        let target = match service {
            Service::ParameterStore => "AmazonSSM",
            _ => "secretsmanager",
        };
        let call = async {
            let credentials = self.purse.credentials().await?;
            let mut request = post(&url, "application/x-amz-json-1.1", question.to_string()).map_err(cut)?;
            request.headers_mut().insert("x-amz-target", format!("{target}.{}", action.name()));
            signed(&mut request, service, credentials, region).map_err(cut)?;
            let (response, bytes) = send(&self.client, request, LIMIT_BYTES).await?;
            match response.status().as_u16() {
                200 => serde_json::from_slice(&bytes).map_err(|_| Trouble::Unreadable { status: 200 }),
                status => Err(Trouble::read(status, &String::from_utf8_lossy(&bytes))),
            }
        };
        let answer = self.api.within(action, call).await;
        answer.inspect_err(|trouble| self.purse.refused(&self.api, trouble))
    }
}
