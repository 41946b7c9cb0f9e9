//! Checks the dependencies between crates against the architecture.
//!
//! Guarantees: an unlisted crate or dependency fails the check, including dev and build
//! dependencies.
//!
//! Out of scope: exceptions. A new dependency is a change to the architecture.

#[cfg(test)]
mod tests;

use anyhow::Result;

use crate::{
    metadata::{Dependency, Metadata, Package},
    shell::Shell,
    verify::{Problem, StepResult},
};

/// Each workspace crate, with the workspace crates that it may depend on.
const ALLOWED: &[(&str, &[&str])] = &[
    ("model", &[]),
    ("ports", &["model"]),
    ("atomicfile", &[]),
    ("tomldepth", &[]),
    ("ttymodes", &[]),
    ("ociimage", &["ports"]),
    ("manifest", &["config", "model", "ociimage", "ports", "tomldepth"]),
    ("schedule", &["model"]),
    ("httpclient", &[]),
    ("tls", &["atomicfile", "model"]),
    ("api", &["model", "tls"]),
    ("ui", &["api", "model"]),
    ("raft", &["api", "atomicfile", "model", "ports"]),
    ("aws", &["fakeaws", "httpclient", "model", "ports"]),
    ("channel", &["httpclient", "model", "ports"]),
    ("config", &["model", "ports", "schedule", "tomldepth"]),
    ("dirstore", &["atomicfile", "manifest", "model", "ociimage", "ports"]),
    ("balancerclient", &["httpclient", "model", "ports"]),
    ("nixstore", &["atomicfile", "manifest", "model", "ports"]),
    ("oidc", &["httpclient", "model", "ports"]),
    ("probe", &["model", "ports", "subprocess"]),
    ("subprocess", &["model", "ports"]),
    ("supervisor", &["atomicfile", "model", "ports", "probe", "ttymodes"]),
    (
        "host",
        &[
            "atomicfile",
            "config",
            "dirstore",
            "manifest",
            "model",
            "nixstore",
            "ociimage",
            "ports",
            "probe",
            "supervisor",
        ],
    ),
    (
        "agent",
        &[
            "api",
            "atomicfile",
            "aws",
            "channel",
            "config",
            "dirstore",
            "host",
            "httpclient",
            "balancerclient",
            "model",
            "nixstore",
            "oidc",
            "ports",
            "probe",
            "raft",
            "schedule",
            "subprocess",
            "supervisor",
            "tls",
            "version",
        ],
    ),
    (
        "provision",
        &[
            "api",
            "atomicfile",
            "config",
            "httpclient",
            "manifest",
            "model",
            "ports",
            "tls",
            "tomldepth",
        ],
    ),
    (
        "cli",
        &[
            "api",
            "atomicfile",
            "aws",
            "config",
            "dirstore",
            "manifest",
            "model",
            "nixstore",
            "ociimage",
            "oidc",
            "ports",
            "provision",
            "tls",
            "ttymodes",
            "ui",
            "version",
        ],
    ),
    ("localbalancer", &["balancerclient", "model", "ports"]),
    ("fakeaws", &["localbalancer", "ports"]),
    ("demo", &["api", "atomicfile", "fakeaws", "localbalancer", "model", "ports", "tls"]),
    ("bench", &["api", "demo", "localbalancer", "model"]),
    (
        "tests",
        &[
            "agent",
            "api",
            "demo",
            "fakeaws",
            "httpclient",
            "localbalancer",
            "model",
            "ociimage",
            "oidc",
            "ports",
            "tls",
        ],
    ),
    ("checksum", &["model"]),
    ("sim", &["checksum", "model"]),
    ("version", &[]),
    ("features", &["agent", "api", "aws", "cli", "tests"]),
    ("rundemo", &[]),
    ("xtask", &[]),
    ("base2histogram", &[]),
];

/// Third-party crates, by name prefix, and the only crates that may use them. This limits the
/// impact of upstream API changes.
const CONFINED: &[(&str, &[&str])] = &[
    ("aws-config", &["aws"]),
    ("aws-credential-types", &["aws"]),
    ("aws-sdk-", &["aws"]),
    ("aws-sigv4", &["aws"]),
    ("aws-smithy-", &["aws"]),
    ("croner", &["schedule"]),
    ("hyper-rustls", &["httpclient"]),
    ("jiff", &["schedule"]),
    ("oci-spec", &["ociimage"]),
    ("openraft", &["raft"]),
    ("prost", &["api"]),
    ("redb", &["raft"]),
    ("tonic", &["agent", "api", "bench", "cli", "demo", "probe", "raft", "tests"]),
];

/// Pure crates, and the only third-party crates that they may use outside tests.
const PURE: [(&str, &[&str]); 1] = [("model", &["serde", "thiserror"])];

/// Third-party crates, by name prefix, that must stay out of the default build: some take minutes
/// to compile.
const OPT_IN: [&str; 4] = ["aws-config", "aws-sdk-", "aws-sigv4", "aws-smithy-"];

/// Checks the workspace against the tables.
pub(crate) fn check(shell: &Shell) -> Result<StepResult> {
    let mut problems = problems(&Metadata::of_workspace(shell)?);
    problems.extend(check_opt_in(&default_build(shell)?));
    Ok(StepResult::from_problems(problems))
}

/// Lists the crates of the default build and its tests, one per line.
fn default_build(shell: &Shell) -> Result<String> {
    let mut command = shell.cargo([
        "tree",
        "--workspace",
        "--edges",
        "all",
        "--prefix",
        "none",
        "--format",
        "{p}",
    ]);
    command.arg("--locked");
    shell.read(command)
}

fn check_opt_in(tree: &str) -> Option<Problem> {
    let found = tree.lines().find(|line| OPT_IN.iter().any(|name| line.starts_with(name)))?;
    let text = format!(
        "the default build compiles {found}, which takes minutes: make the dependency \
         optional, as the feature sdk of crates/adapters/aws does"
    );
    Some(Problem::in_file("Cargo.toml", text))
}

fn problems(metadata: &Metadata) -> Vec<Problem> {
    let mut problems = Vec::new();
    for package in metadata.members() {
        let manifest = metadata.relative(&package.manifest_path);
        let Some((_, allowed)) = ALLOWED.iter().find(|(name, _)| *name == package.name) else {
            let text = format!(
                "crate {} is not in the layers; decide which crates it may use, and add it to ALLOWED in \
                 crates/dev/xtask/src/layers.rs",
                package.name
            );
            problems.push(Problem::in_file(manifest, text));
            continue;
        };
        let found = package
            .dependencies
            .iter()
            .filter_map(|dependency| violation(package, dependency, allowed));
        problems.extend(found.map(|text| Problem::in_file(manifest, text)));
    }
    let is_gone = |name: &str| !metadata.members().any(|package| package.name == name);
    let gone = ALLOWED.iter().filter(|(name, _)| is_gone(name));
    problems.extend(gone.map(|(name, _)| {
        Problem::in_file(
            "crates/dev/xtask/src/layers.rs",
            format!("crate {name} is gone; take it out of ALLOWED"),
        )
    }));
    problems
}

/// Why `package` may not have this dependency, if so.
fn violation(package: &Package, dependency: &Dependency, allowed: &[&str]) -> Option<String> {
    let from = &package.name;
    let to = &dependency.name;
    let table = dependency.table();
    if dependency.path.is_some() {
        return (!allowed.contains(&to.as_str())).then(|| {
            let allowed =
                if allowed.is_empty() { "no workspace crate".to_owned() } else { allowed.join(", ") };
            format!(
                "{from} -> {to} in {table} is not allowed: {from} may use {allowed}. Move the \
                 code to a crate that has this dependency; or, if the architecture has changed, change \
                 ALLOWED in crates/dev/xtask/src/layers.rs"
            )
        });
    }
    if let Some((prefix, users)) = CONFINED.iter().find(|(prefix, _)| to.starts_with(prefix))
        && !users.contains(&from.as_str())
    {
        return Some(format!(
            "{from} -> {to} in {table}: {prefix} is only for {}. Go through one of those; or, if the architecture has \
             changed, change CONFINED in crates/dev/xtask/src/layers.rs",
            users.join(", ")
        ));
    }
    let (_, allowed) = PURE.iter().find(|(name, _)| name == from)?;
    (dependency.kind.is_none() && !allowed.contains(&to.as_str())).then(|| {
        format!(
            "{from} -> {to} in {table}: {from} is pure and uses only {}. Take what {to} gives as an argument, or do \
             it in an adapter behind a port",
            allowed.join(" and ")
        )
    })
}
