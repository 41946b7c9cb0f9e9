//! Finds entries of `[people]` that match the OIDC tokens of other people's repositories.
//!
//! All repositories of a CI provider share its issuer and choose their own audience. A claim such
//! as `actor_id` therefore also matches a job that this user triggers in a stranger's repository.

use model::Role;

use super::{Oidc, People};

struct Provider {
    /// The provider's term for its repositories.
    repositories: &'static str,
    is_issuer: fn(&str) -> bool,
    /// The claims that identify a repository or its owner by id. The notice recommends the first
    /// two. Claims with names do not count, because someone else can register a name later.
    ids: &'static [&'static str],
    /// The claims that keep out code that was not reviewed: one of each list. The warning
    /// recommends the first.
    limits: &'static [&'static [&'static str]],
}

const PROVIDERS: [Provider; 2] = [
    Provider {
        repositories: "GitHub repositories",
        // The second form is that of GitHub Enterprise Server.
        is_issuer: |url| {
            url.starts_with("https://token.actions.") || url.ends_with("/_services/token")
        },
        ids: &["repository_id", "repository_owner_id"],
        limits: &[
            &[
                "ref",
                "ref_protected",
                "workflow_ref",
                "job_workflow_ref",
                "environment",
                "actor_id",
            ],
            &["event_name", "environment", "actor_id"],
        ],
    },
    Provider {
        repositories: "GitLab projects",
        is_issuer: |url| url.starts_with("https://gitlab."),
        ids: &["project_id", "namespace_id", "job_project_id", "job_namespace_id"],
        limits: &[&["ref", "ref_path", "ref_protected", "environment", "user_id"]],
    },
];

/// One notice per provider, which lists the entries that are not limited to a repository or its
/// owner. Each notice is printed after the host's name.
#[must_use]
pub fn token_notices(people: &People) -> Vec<String> {
    let notice = |provider: &Provider| {
        let is_unlimited = |oidc: &Oidc| {
            (provider.is_issuer)(&oidc.issuer)
                && !provider.ids.iter().any(|id| oidc.claims.contains_key(*id))
        };
        let entries =
            people.iter().filter(|(_, person)| person.oidc.as_ref().is_some_and(is_unlimited));
        let keys: Vec<String> =
            entries.map(|(name, _)| format!("people.{name}.oidc.claims")).collect();
        (!keys.is_empty()).then(|| {
            format!(
                "may accept tokens from other people's {}: add {} to {}",
                provider.repositories,
                provider.ids[..2].join(" or "),
                keys.join(", ")
            )
        })
    };
    PROVIDERS.iter().filter_map(notice).collect()
}

/// One warning for each entry that lets a job of any branch or pull request deploy.
#[must_use]
pub fn token_warnings(people: &People) -> Vec<String> {
    let mut warnings = Vec::new();
    for (name, person) in people.iter().filter(|(_, it)| it.role >= Role::Deployer) {
        let Some(oidc) = &person.oidc else { continue };
        let providers = PROVIDERS.iter().filter(|it| (it.is_issuer)(&oidc.issuer));
        let missing: Vec<&str> = providers
            .flat_map(|it| it.limits)
            .filter(|claims| !claims.iter().any(|it| oidc.claims.contains_key(*it)))
            .map(|claims| claims[0])
            .collect();
        if !missing.is_empty() {
            warnings.push(format!(
                "jobs of other branches or of pull requests can deploy as {name}: add {} to people.{name}.oidc.claims",
                missing.join(" and ")
            ));
        }
    }
    warnings
}

#[cfg(test)]
mod tests {
    use super::*;

    const GITHUB: &str = "https://token.actions.githubusercontent.com";

    fn people(issuer: &str, claims: &str) -> People {
        let entry = format!(
            "people.bob = {{ role = 'deployer', oidc = {{ issuer = '{issuer}', claims = {{ {claims} }} }} }}"
        );
        let sources = [("1".into(), crate::EXAMPLE.into()), ("2".into(), entry)];
        crate::parse("dir", &sources).unwrap().people
    }

    #[test]
    fn an_entry_needs_a_branch_and_an_event() {
        for (issuer, claims, advice) in [
            (GITHUB, "repository_id = '1'", Some("add ref and event_name to")),
            (GITHUB, "repository_id = '1', ref = 'main'", Some("add event_name to")),
            (GITHUB, "repository_id = '1', ref = 'main', event_name = 'push'", None),
            (GITHUB, "repository_id = '1', environment = 'prod'", None),
            ("https://gitlab.com", "project_id = '1'", Some("add ref to")),
            ("https://gitlab.com", "project_id = '1', ref = 'main'", None),
        ] {
            let warnings = token_warnings(&people(issuer, claims)).concat();
            assert!(advice.map_or(warnings.is_empty(), |it| warnings.contains(it)), "{claims}");
        }
    }

    #[test]
    fn an_entry_needs_the_id_of_a_repository_or_of_its_owner() {
        for (issuer, claims, advice) in [
            (
                GITHUB,
                "actor_id = '4', ref = 'refs/heads/main'",
                Some("repository_id or repository_owner_id"),
            ),
            (
                GITHUB,
                "actor_id = '4', repository = 'ann/web'",
                Some("repository_id or repository_owner_id"),
            ),
            (GITHUB, "actor_id = '4', repository_id = '1'", None),
            (GITHUB, "repository_owner_id = '1'", None),
            (
                "https://git.example/_services/token",
                "run_id = '4'",
                Some("repository_id or repository_owner_id"),
            ),
            ("https://gitlab.com", "user_id = '4'", Some("project_id or namespace_id")),
            ("https://gitlab.com", "project_id = '1'", None),
            ("https://ci.example", "user_id = '4'", None),
        ] {
            let notices = token_notices(&people(issuer, claims));
            let found: Vec<_> =
                notices.iter().map(|it| it.split_once(": ").unwrap().1.to_owned()).collect();
            let expected = advice.map(|ids| format!("add {ids} to people.bob.oidc.claims"));
            assert_eq!(found, Vec::from_iter(expected), "{issuer} {claims}");
        }
    }
}
