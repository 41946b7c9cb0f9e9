//! Collects the provenance of a release from the options, the CI environment, an image's label and
//! the checkout.

use std::path::Path;

use model::fleet::Provenance;

use super::{checkout, upload::Delivery};
use crate::{args::ProvenanceArgs, render};

/// Detected values are truncated to this length, so that they cannot get a push rejected.
const LIMIT_BYTES: usize = 512;
/// Every rollout in the replicated history stores a subject.
const SUBJECT_LIMIT_BYTES: usize = 120;

/// Options take precedence over the environment.
pub(super) fn resolve(
    args: ProvenanceArgs,
    environment: impl Fn(&str) -> Option<String>,
) -> Provenance {
    let variable = |name: &str| one_line(&environment(name)?);
    let first = |names: [&str; 3]| names.into_iter().find_map(variable);
    let github = || {
        let server = variable("GITHUB_SERVER_URL")?;
        let repository = variable("GITHUB_REPOSITORY")?;
        Some(format!("{server}/{repository}/actions/runs/{}", variable("GITHUB_RUN_ID")?))
    };
    let run =
        || github().or_else(|| variable("CI_JOB_URL")).or_else(|| variable("BUILDKITE_BUILD_URL"));
    let rev = || first(["GITHUB_SHA", "CI_COMMIT_SHA", "BUILDKITE_COMMIT"]);
    let author = || first(["GITHUB_ACTOR", "GITLAB_USER_LOGIN", "BUILDKITE_BUILD_AUTHOR"]);
    Provenance {
        git_rev: args.git_rev.or_else(rev).unwrap_or_default(),
        ci_run: args.ci_run.or_else(run).unwrap_or_default(),
        author: args.author.or_else(author).unwrap_or_default(),
        subject: String::new(),
    }
}

/// The subject of a commit, if the checkout of `source` or of the current directory has it.
pub(super) async fn subject(source: &Path, git_rev: &str) -> Option<String> {
    let commit = git_rev.trim_end_matches(Provenance::DIRTY);
    // A name such as `main` may mean another commit in this checkout.
    if commit.is_empty() || !commit.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return None;
    }

    let folder = if source.is_file() { source.parent()? } else { source };
    for folder in [folder, Path::new(".")] {
        if let Some(subject) = checkout::subject(folder, commit).await {
            return one_line(&subject[..subject.floor_char_boundary(SUBJECT_LIMIT_BYTES)]);
        }
    }
    None
}

/// Detects the Git revision if neither the options nor CI provide it. `checked_out` is the local
/// checkout's revision.
pub(super) async fn detect_revision(
    delivery: &Delivery,
    checked_out: Option<String>,
) -> Option<String> {
    match (delivery, delivery.image()) {
        // The hosts' copy may be another build.
        (Delivery::NotUploaded { .. }, _) => None,
        (_, Some(image)) => from_label(image.revision()?, Path::new(".")).await,
        (_, None) => checked_out,
    }
}

/// Warns if the image's label names another commit than CI does. A CI job may deploy an image that
/// was built from an earlier commit, or from another repository.
pub(super) fn warn_if_label_differs(delivery: &Delivery, ci_revision: &str) {
    let label = delivery.image().and_then(|image| one_line(image.revision()?.trim()));
    if let Some(label) = label
        .filter(|label| !ci_revision.starts_with(label.as_str()) && !label.starts_with(ci_revision))
    {
        render::warn(&format!(
            "this push records CI's commit {ci_revision}, but the image's label names {label}. To choose, pass --git-rev"
        ));
    }
}

/// Reads the commit from an image's label. If the project builds images, the commit must be in its
/// checkout, because the label may be inherited from a base image.
async fn from_label(label: &str, project: &Path) -> Option<String> {
    let label = one_line(label.trim())?;
    let builds_images =
        ["Dockerfile", "Containerfile"].iter().any(|name| project.join(name).exists());
    if builds_images
        && checkout::lacks_commit(project, label.trim_end_matches(Provenance::DIRTY)).await
    {
        render::warn(&format!(
            "the image's label names commit {label}, which is not in this checkout and may be that of a base image. \
             To record a commit, pass --git-rev"
        ));
        return None;
    }
    Some(label)
}

pub(super) fn one_line(value: &str) -> Option<String> {
    let value: String = value.chars().filter(|letter| !letter.is_control()).collect();
    let value = &value[..value.floor_char_boundary(LIMIT_BYTES)];
    (!value.is_empty()).then(|| value.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn provenance(args: [Option<&str>; 3], environment: &[(&str, &str)]) -> [String; 3] {
        let [git_rev, ci_run, author] = args.map(|word| word.map(str::to_owned));
        let found = resolve(ProvenanceArgs { git_rev, ci_run, author }, |name| {
            let found = environment.iter().find(|(known, _)| *known == name);
            found.map(|(_, value)| (*value).to_owned())
        });
        [found.git_rev, found.ci_run, found.author]
    }

    #[test]
    fn options_override_environment() {
        let github = [
            ("GITHUB_SHA", "1a2b"),
            ("GITHUB_SERVER_URL", "https://github.com"),
            ("GITHUB_REPOSITORY", "acme/web"),
            ("GITHUB_RUN_ID", "77"),
            ("GITHUB_ACTOR", "ann"),
        ];
        let run = "https://github.com/acme/web/actions/runs/77";
        assert_eq!(provenance([None; 3], &github), ["1a2b", run, "ann"]);
        assert_eq!(provenance([Some("x"), Some(""), Some("bob")], &github), ["x", "", "bob"]);
        let gitlab = [
            ("CI_COMMIT_SHA", "3c4d"),
            ("CI_JOB_URL", "https://gitlab/1"),
            ("GITLAB_USER_LOGIN", ""),
        ];
        assert_eq!(provenance([None; 3], &gitlab), ["3c4d", "https://gitlab/1", ""]);
        assert_eq!(
            provenance([None; 3], &github[..3]),
            ["1a2b", "", ""],
            "an incomplete URL is ignored"
        );
        assert_eq!(provenance([None; 3], &[]), ["", "", ""]);
    }

    #[tokio::test]
    async fn a_base_images_label_is_ignored() {
        let project = checkout::tests::Project::new().await;
        let foreign = "1".repeat(40);
        assert_eq!(from_label(&foreign, project.path()).await.as_ref(), Some(&foreign));
        project.write("Dockerfile");
        assert_eq!(from_label(&foreign, project.path()).await, None);
        assert_eq!(from_label(&project.head, project.path()).await.as_ref(), Some(&project.head));
    }

    #[tokio::test]
    async fn subject_is_read_only_for_a_known_hash() {
        let project = checkout::tests::Project::new().await;
        assert_eq!(subject(project.path(), &project.head).await.as_deref(), Some("first"));
        for git_rev in ["", "HEAD", "--all", &"1".repeat(40)] {
            assert_eq!(subject(project.path(), git_rev).await, None);
        }
    }

    #[test]
    fn detected_values_are_truncated() {
        let long = "ä".repeat(400);
        let [rev, _, author] =
            provenance([None; 3], &[("GITHUB_SHA", &long), ("GITHUB_ACTOR", "a\nb")]);
        assert_eq!((rev.len(), author.as_str()), (512, "ab"));
    }
}
