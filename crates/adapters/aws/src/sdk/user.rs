//! Loads a CLI user's AWS credentials, and suggests how to sign in if that fails.

use std::error::Error;

use aws_config::profile::{self, ProfileSet};
use aws_credential_types::{
    Credentials,
    provider::{
        ProvideCredentials as _,
        error::{CredentialsError, TokenError},
    },
};
use ports::{Fault, FaultKind};

use super::{Session, causes, signed::is_fresh};

/// Guards against `source_profile` cycles.
const MAX_SOURCE_PROFILES: usize = 16;

impl Session {
    /// Loads the user's credentials as the AWS CLI does: from the environment, or from a profile
    /// with keys, single sign-on, `aws login` or `credential_process`. They are cached until
    /// they expire, because loading may prompt the user.
    ///
    /// # Errors
    /// No credentials are found, or the session has expired. The fault explains how to sign in.
    pub async fn own_credentials(&self) -> Result<Credentials, Fault> {
        let failed =
            |message: String| Fault::new(FaultKind::Permanent, "get your AWS credentials", message);
        let mut cached = self.user_credentials.lock().await;
        if let Some(credentials) = cached.clone().filter(is_fresh) {
            return Ok(credentials);
        }
        let provider = self.config.credentials_provider();
        let provider =
            provider.ok_or_else(|| failed("no credential provider is configured".to_owned()))?;
        match provider.provide_credentials().await {
            Ok(credentials) => Ok(cached.insert(credentials).clone()),
            Err(error) => {
                let (files, environment, paths) = Default::default();
                let profiles = profile::load(&files, &environment, &paths, None).await.ok();
                let advice = profiles.as_ref().and_then(advice);
                let advice = advice.as_deref().unwrap_or("run `aws login`, or set AWS_PROFILE");
                Err(failed(format!("{}; {advice}", cause(&error))))
            }
        }
    }
}

/// Formats the two innermost causes, because the SDK's outer errors carry no detail.
fn cause(error: &CredentialsError) -> String {
    let is_specific = |cause: &&(dyn Error + 'static)| {
        !cause.is::<CredentialsError>() && !cause.is::<TokenError>()
    };
    let mut texts: Vec<String> =
        causes(error).filter(is_specific).map(ToString::to_string).collect();
    texts.dedup();
    if texts.is_empty() {
        return error.to_string();
    }
    let text = texts[texts.len().saturating_sub(2)..].join(": ");
    // Drop the credential process's stderr: it may contain secrets, and this text is sent to an
    // unverified agent.
    let text = text.split(" Stderr:").next().unwrap_or_default();
    text.split_whitespace().collect::<Vec<_>>().join(" ").trim_end_matches('.').to_owned()
}

/// Sign-in instructions for the selected profile, or for its `source_profile`.
fn advice(profiles: &ProfileSet) -> Option<String> {
    let mut name = profiles.selected_profile();
    for _ in 0..MAX_SOURCE_PROFILES {
        let profile = profiles.get_profile(name)?;
        let has = |key| profile.get(key).is_some();
        match profile.get("source_profile") {
            Some(source) if source != name => name = source,
            _ if has("sso_session") || has("sso_start_url") => {
                return Some(format!(
                    "if your session has expired, run `aws sso login --profile {name}`"
                ));
            }
            _ if has("login_session") => {
                return Some(format!(
                    "if your session has expired, run `aws login --profile {name}`"
                ));
            }
            _ if has("credential_process") => {
                return Some(format!(
                    "run the credential_process of profile {name} to see its error"
                ));
            }
            _ => break,
        }
    }
    Some(format!("check profile {name} with `aws sts get-caller-identity`"))
}
