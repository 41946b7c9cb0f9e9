//! How a user without a certificate proves who it is, and checks an agent that has none.

#[cfg(feature = "aws")]
mod account;
mod github;

use std::{env, net::IpAddr, str::FromStr};

use model::key::{KeyId, Owner};
use ports::fault::Chain;
use tls::{Answer, Binding, Book, Notary, Proof};

pub(crate) use self::{account::Account, github::GitHub};
use crate::failure::Failure;

#[cfg(not(feature = "aws"))]
mod account {
    /// There is none in this build.
    pub(crate) enum Account {}

    impl Account {
        pub(crate) fn new(_: &str, _: Option<&str>) -> Result<Self, String> {
            Err("this build has no AWS support: install it with `--features aws`".into())
        }

        pub(super) async fn prove(&self, _: tls::Binding) -> Result<String, String> {
            match *self {}
        }

        pub(super) async fn verify(&self, _: &str, _: tls::Binding) -> Result<model::HostId, String> {
            match *self {}
        }
    }
}

/// Where a CI job has its OIDC token from.
#[derive(Clone, Hash)]
pub(crate) enum Token {
    /// GitHub makes one for each audience. With what tells this job from others.
    GitHub(Option<String>),
    /// It was in a variable.
    Given(String),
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
                token.map(Self::Given).ok_or_else(|| "the variable is not set".into())
            }
            None if source == "github" => Ok(Self::GitHub(env::var("ACTIONS_ID_TOKEN_REQUEST_TOKEN").ok())),
            // It is not repeated: it may be the token itself.
            None => Err("must be `github`, or `env:VARIABLE`".into()),
        }
    }
}

/// The notary of the command line.
pub(crate) struct UserNotary {
    pub(crate) book: Book,
    pub(crate) fleet: String,
    pub(crate) token: Option<Token>,
    pub(crate) github: GitHub,
    /// Unless agents are known by a CA.
    pub(crate) aws: Option<Account>,
}

impl UserNotary {
    /// Does the part of proving `key` that may take longer than an agent waits.
    pub(crate) async fn prepare(&self, key: KeyId) -> Result<(), Failure> {
        match self.token {
            Some(Token::GitHub(_)) => self.github.prefetch(&tls::audience(&self.fleet, Some(key))).await,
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

    fn prove(&self, binding: Binding) -> Answer<'_, Result<Proof, String>> {
        Box::pin(async move {
            match &self.token {
                Some(Token::Given(token)) => Ok(Proof::Token(token.clone())),
                Some(Token::GitHub(_)) => {
                    let token = self.github.token(&tls::audience(&self.fleet, Some(binding.key))).await;
                    token.map(Proof::Token).map_err(|error| Chain(&error).to_string())
                }
                None => self.aws.as_ref().ok_or("it has no token")?.prove(binding).await.map(Proof::Aws),
            }
        })
    }

    fn verify(&self, proof: Proof, binding: Binding, address: IpAddr) -> Answer<'_, Result<(), String>> {
        Box::pin(async move {
            let (Proof::Aws(proof), Some(aws)) = (proof, &self.aws) else {
                return Err("its proof is not an AWS proof".into());
            };
            let host = aws.verify(&proof, binding).await?;
            self.book
                .note(binding.key, Owner::Host { host, address }, None)
                .map_err(|refusal| refusal.to_string())
        })
    }
}
