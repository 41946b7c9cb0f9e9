//! The `[people]` table, which maps identities to names and roles.

pub(crate) mod providers;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    time::Duration,
};

use model::{
    Role, ServiceName,
    key::{Owner, USER_KEY_TTL_MS},
};
use toml::Value;

use crate::{
    Principal,
    fragment::service::names,
    section::{Field, Section},
    values::{duration, one_of, text},
};

/// People and CI jobs, by name.
pub type People = BTreeMap<String, Person>;

/// A person or CI job with a role. A certificate issued to the person's name is always accepted as
/// proof of identity.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Person {
    pub role: Role,
    /// The services that the role covers. If empty, it covers all services and the cluster itself.
    pub services: BTreeSet<ServiceName>,
    /// The IAM user or role that maps to this name.
    pub aws: Option<Principal>,
    /// The OIDC tokens that map to this name.
    pub oidc: Option<Oidc>,
    /// How long a key stays valid after AWS or OIDC authentication, if shorter than the fleet's
    /// default.
    pub lifetime: Option<Duration>,
}

/// Matches the tokens of one issuer that have all of these claims.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Oidc {
    /// The required value of the `iss` claim.
    pub issuer: String,
    /// The required claim values, by name.
    pub claims: BTreeMap<String, String>,
}

impl Oidc {
    /// Whether one token could match both rules with the same number of claims.
    fn ties_with(&self, other: &Self) -> bool {
        let agrees = |(name, value)| other.claims.get(name).is_none_or(|theirs| theirs == value);
        self.issuer == other.issuer
            && self.claims.len() == other.claims.len()
            && self.claims.iter().all(agrees)
    }
}

impl Person {
    /// Whether a key's verified owner maps to this person.
    #[must_use]
    pub fn matches(&self, owner: &Owner) -> bool {
        match owner {
            Owner::Host { .. } => false,
            Owner::Aws { partition, account, is_role, name, .. } => {
                self.aws.as_ref().is_some_and(|aws| aws.matches(partition, account, *is_role, name))
            }
            Owner::Token { issuer, claims } => self.oidc.as_ref().is_some_and(|oidc| {
                oidc.issuer == *issuer
                    && oidc.claims.iter().all(|(name, value)| claims.get(name) == Some(value))
            }),
        }
    }
}

/// Reads the tables below `people`. Returns `None` if any is invalid.
pub(crate) fn read(sections: Vec<(String, Section<'_>)>) -> Option<People> {
    let mut people = People::new();
    let count = sections.len();
    for (name, section) in sections {
        people.extend(person(section, &people).map(|person| (name, person)));
    }
    (people.len() == count).then_some(people)
}

fn person(mut section: Section<'_>, earlier_people: &People) -> Option<Person> {
    let role = section
        .read("role", one_of(Role::ALL.map(|role| (role.as_str(), role))))
        .required(section.sink());
    let services = section.read("services", |value| {
        let services = names(value)?;
        if services.is_empty() {
            Err("must not be empty; omit it to allow all services".into())
        } else {
            Ok(services)
        }
    });
    let aws = section.read("aws", |value| {
        let aws: Principal = text(value)?.parse()?;
        match earlier_people.iter().find(|(_, other)| other.aws.as_ref() == Some(&aws)) {
            Some((other, _)) => {
                Err(format!("is already used by {other}; an AWS role can map to only one name"))
            }
            None => Ok(aws),
        }
    });
    let oidc =
        section.optional_section("oidc").map(|section| oidc(section, earlier_people)).optional();
    let lifetime = section.read(
        "lifetime",
        duration(Duration::from_secs(1)..=Duration::from_millis(USER_KEY_TTL_MS)),
    );
    if let (Some((_, location)), Field::Absent(_), Some(None)) = (lifetime.present(), &aws, &oidc) {
        section.sink().at(
            location,
            "requires `aws` or `oidc`; a certificate is valid until it expires or is banned",
        );
    }
    section.finish(|_| None);
    let oidc = match oidc? {
        Some(rule) => Some(rule?),
        None => None,
    };
    Some(Person {
        role: role?,
        services: services.or(Vec::new())?.into_iter().collect(),
        aws: aws.optional()?,
        lifetime: lifetime.optional()?,
        oidc,
    })
}

fn oidc(mut section: Section<'_>, earlier_people: &People) -> Option<Oidc> {
    let sink = section.sink();
    let issuer = section.read("issuer", issuer).required(sink);
    let claims = section.texts("claims");
    if let Some((.., location)) = claims.iter().find(|(name, ..)| name == "sub") {
        sink.at(
            location,
            "contains names that others could register later; match ids instead, plus `ref` or `environment`",
        );
    }
    // All customers of a CI provider share its issuer and can choose any audience, so only an id
    // restricts access.
    if !claims.iter().any(|(name, ..)| name.ends_with("_id")) {
        sink.at(
            section.location(),
            "needs an id among its claims: repository_id for GitHub, project_id for GitLab",
        );
    }
    let claims = claims.into_iter().map(|(name, value, _)| (name, value)).collect();
    let rule = issuer.map(|issuer| Oidc { issuer, claims });
    let ties = |other: &Person| {
        other.oidc.as_ref().zip(rule.as_ref()).is_some_and(|(one, two)| one.ties_with(two))
    };
    if let Some((other, _)) = earlier_people.iter().find(|(_, other)| ties(other)) {
        sink.at(
            section.location(),
            format!(
                "matches some tokens as closely as {other} does; add a claim to one of them, or merge them"
            ),
        );
    }
    section.finish(|_| None);
    rule
}

fn issuer(value: &Value) -> Result<String, String> {
    let url = text(value)?;
    let is_loopback_url = |rest: &str| {
        rest.split([':', '/'])
            .next()
            .and_then(|host| host.parse::<IpAddr>().ok())
            .is_some_and(|ip| ip.is_loopback())
    };
    match url.split_once("://") {
        Some(("https", rest)) if !rest.is_empty() => Ok(url),
        Some(("http", rest)) if is_loopback_url(rest) => Ok(url),
        _ => Err("must start with https:// and match the `iss` claim of the tokens".into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ci(extra: &str) -> Result<Person, String> {
        let sources = [
            ("1".into(), crate::EXAMPLE.into()),
            ("2".into(), format!("[people.ci]\nrole = 'deployer'\n{extra}")),
        ];
        let settings = crate::parse("dir", &sources).map_err(|problems| problems[0].to_string())?;
        Ok(settings.people["ci"].clone())
    }

    #[test]
    fn a_token_needs_the_issuer_and_every_claim() {
        let ci = ci(
            "oidc = { issuer = 'https://ci.example', claims = { project_id = '7', ref = 'main' } }",
        )
        .unwrap();
        let matches = |issuer: &str, claims: &[(&str, &str)]| {
            let claims = claims.iter().map(|&(name, value)| (name.into(), value.into())).collect();
            ci.matches(&Owner::Token { issuer: issuer.into(), claims })
        };
        assert!(matches(
            "https://ci.example",
            &[("project_id", "7"), ("ref", "main"), ("more", "x")]
        ));
        assert!(!matches("https://other.example", &[("project_id", "7"), ("ref", "main")]));
        assert!(!matches("https://ci.example", &[("project_id", "7"), ("ref", "topic")]));
        assert!(!matches("https://ci.example", &[("project_id", "7")]));
    }

    #[test]
    fn ambiguous_token_rules_are_rejected() {
        let rule = |extra| {
            format!(
                "oidc = {{ issuer = 'https://ci.example', claims = {{ project_id = '7', {extra} }} }}"
            )
        };
        for (extra, ties) in [
            ("ref = 'main'", true),
            ("environment = 'prod'", true),
            ("ref = 'topic'", false),
            ("ref = 'main', environment = 'prod'", false),
        ] {
            let result = ci(&format!(
                "{}\n[people.other]\nrole = 'admin'\n{}",
                rule("ref = 'main'"),
                rule(extra)
            ));
            assert_eq!(
                result.err().map(|problem| problem.contains("as closely as ci")),
                ties.then_some(true),
                "{extra}"
            );
        }
    }

    #[test]
    fn overly_broad_rule_is_rejected() {
        for (extra, expected) in [
            ("oidc.issuer = 'https://ci.example'", "needs an id"),
            (
                "oidc = { issuer = 'https://ci.example', claims = { project_id = '7', sub = 'x' } }",
                "match ids",
            ),
            (
                "oidc = { issuer = 'https://ci.example', claims = { project_id = '7', ref = 1 } }",
                "quoted string",
            ),
            ("oidc = { issuer = 'http://ci.example', claims = { project_id = '7' } }", "https://"),
            ("services = []", "omit it"),
        ] {
            let problem = ci(extra).unwrap_err();
            assert!(problem.contains(expected), "{extra}: {problem}");
        }
    }
}
