//! Authentication without certificates: proves the user's identity with AWS or OIDC, and verifies
//! agents with AWS.

#[cfg(feature = "aws")]
mod aws_account;
mod github;

use std::{env, net::IpAddr, str::FromStr};

use model::key::{KeyId, Owner};
use ports::fault::Chain;
use tls::{Binding, Book, Notary, NotaryFuture, Proof};

pub(crate) use self::{aws_account::Account, github::GitHub};
use crate::failure::Failure;

#[cfg(not(feature = "aws"))]
mod aws_account {
    /// Uninhabited stub for builds without the `aws` feature.
    pub(crate) enum Account {}

    impl Account {
        pub(crate) fn new(_: &str, _: Option<&str>) -> Result<Self, String> {
            Err("this build has no AWS support: install it with `--features aws`".into())
        }

        pub(super) async fn prove(&self, _: tls::Binding) -> Result<String, String> {
            match *self {}
        }

        pub(super) async fn verify(
            &self,
            _: &str,
            _: tls::Binding,
        ) -> Result<model::HostId, String> {
            match *self {}
        }
    }
}

/// The source of a CI job's OIDC token.
#[derive(Clone, Hash)]
pub(crate) enum Token {
    /// Requested from GitHub for each audience. Holds the job's request token, which identifies the
    /// job.
    GitHub(Option<String>),
    /// Read from an environment variable.
    FromEnv(String),
}

impl FromStr for Token {
    type Err = String;

    fn from_str(source: &str) -> Result<Self, String> {
        match source.strip_prefix("env:") {
            Some(name) => {
                let token = env::var(name)
                    .ok()
                    .map(|token| token.trim().to_owned())
                    .filter(|token| !token.is_empty());
                token.map(Self::FromEnv).ok_or_else(|| "the variable is not set".into())
            }
            None if source == "github" => {
                Ok(Self::GitHub(env::var("ACTIONS_ID_TOKEN_REQUEST_TOKEN").ok()))
            }
            // Do not echo the value, which may be the token itself.
            None => Err("must be `github`, or `env:VARIABLE`".into()),
        }
    }
}

/// The CLI's implementation of [`Notary`].
pub(crate) struct UserNotary {
    pub(crate) book: Book,
    pub(crate) fleet: String,
    pub(crate) token: Option<Token>,
    pub(crate) github: GitHub,
    /// `None` if agents are verified with a CA.
    pub(crate) aws: Option<Account>,
}

impl UserNotary {
    /// Prefetches the token for `key`, because that may take longer than an agent's handshake
    /// timeout.
    pub(crate) async fn prepare(&self, key: KeyId) -> Result<(), Failure> {
        match self.token {
            Some(Token::GitHub(_)) => {
                self.github.prefetch(&tls::audience(&self.fleet, Some(key))).await
            }
            _ => Ok(()),
        }
    }
}

impl Notary for UserNotary {
    fn book(&self) -> &Book {
        &self.book
    }

    fn has_tokens(&self) -> bool {
        self.token.is_some()
    }

    fn prove(&self, binding: Binding) -> NotaryFuture<'_, Result<Proof, String>> {
        Box::pin(async move {
            match &self.token {
                Some(Token::FromEnv(token)) => Ok(Proof::Token(token.clone())),
                Some(Token::GitHub(_)) => {
                    let token =
                        self.github.token(&tls::audience(&self.fleet, Some(binding.key))).await;
                    token.map(Proof::Token).map_err(|error| Chain(&error).to_string())
                }
                None => {
                    self.aws.as_ref().ok_or("it has no token")?.prove(binding).await.map(Proof::Aws)
                }
            }
        })
    }

    fn verify(
        &self,
        proof: Proof,
        binding: Binding,
        address: IpAddr,
    ) -> NotaryFuture<'_, Result<(), String>> {
        Box::pin(async move {
            let (Proof::Aws(proof), Some(aws)) = (proof, &self.aws) else {
                return Err("its proof is not an AWS proof".into());
            };
            let host = aws.verify(&proof, binding).await?;
            self.book
                .record(binding.key, Owner::Host { host, address }, None)
                .map_err(|refusal| refusal.to_string())
        })
    }
}
