use serde_json::{Value, json};

use super::*;

/// A dependency on a workspace crate.
fn internal(name: &str) -> Value {
    json!({ "name": name, "kind": null, "path": format!("/repo/crates/{name}") })
}

/// A dependency on a third-party crate.
fn external(name: &str) -> Value {
    json!({ "name": name, "kind": null })
}

fn with_kind(kind: &str, mut dependency: Value) -> Value {
    dependency["kind"] = json!(kind);
    dependency
}

/// Returns the problems when only `package` has dependencies.
fn problems_for(package: &str, dependencies: &[Value]) -> Vec<String> {
    let names = ALLOWED.iter().map(|(name, _)| *name).filter(|name| *name != package);
    let others = names.map(|name| crate_json(name, &[]));
    let packages: Vec<_> = others.chain([crate_json(package, dependencies)]).collect();
    problems_in(&packages)
}

fn crate_json(name: &str, dependencies: &[Value]) -> Value {
    json!({
        "id": format!("path+file:///repo/crates/{name}#0.1.0"),
        "name": name,
        "version": "0.1.0",
        "manifest_path": format!("/repo/crates/{name}/Cargo.toml"),
        "dependencies": dependencies,
        "targets": [],
    })
}

fn problems_in(packages: &[Value]) -> Vec<String> {
    let members: Vec<_> = packages.iter().map(|package| package["id"].clone()).collect();
    let metadata = json!({
        "packages": packages,
        "workspace_members": members,
        "workspace_root": "/repo",
        "target_directory": "/repo/target",
    });
    let metadata = serde_json::from_value(metadata).expect("valid metadata");
    problems(&metadata).iter().map(Problem::to_string).collect()
}

#[track_caller]
fn assert_one_problem(found: &[String], parts: &[&str]) {
    assert_eq!(found.len(), 1, "{found:#?}");
    for part in parts {
        assert!(found[0].contains(part), "{part:?} is not in {:?}", found[0]);
    }
}

#[test]
fn allowed_dependencies_pass() {
    for (package, allowed) in ALLOWED {
        let dependencies: Vec<_> = allowed.iter().map(|name| internal(name)).collect();
        assert_eq!(problems_for(package, &dependencies), Vec::<String>::new());
    }
}

#[test]
fn upward_dependency_is_reported_with_fix() {
    let found = problems_for("model", &[internal("ports")]);
    assert_one_problem(
        &found,
        &[
            "crates/model/Cargo.toml: model -> ports in [dependencies]",
            "no workspace crate",
            "change ALLOWED",
        ],
    );
}

#[test]
fn dev_and_build_dependencies_are_checked() {
    assert_one_problem(
        &problems_for("probe", &[with_kind("dev", internal("raft"))]),
        &["probe -> raft in [dev-dependencies]"],
    );
    assert_one_problem(
        &problems_for("probe", &[with_kind("build", internal("api"))]),
        &["probe -> api in [build-dependencies]"],
    );
    assert_one_problem(
        &problems_for("cli", &[with_kind("dev", external("openraft"))]),
        &["openraft is only for raft"],
    );
}

#[test]
fn confined_crates_are_rejected_elsewhere() {
    assert_eq!(
        problems_for("raft", &[external("openraft"), external("redb"), external("tonic")]),
        Vec::<String>::new()
    );
    assert_one_problem(
        &problems_for("agent", &[external("redb")]),
        &["agent -> redb", "only for raft"],
    );
    assert_one_problem(
        &problems_for("supervisor", &[external("tonic-health")]),
        &["tonic is only for agent, api, bench, cli, demo, probe, raft, tests"],
    );
    assert_one_problem(
        &problems_for("agent", &[external("aws-sdk-ec2")]),
        &["aws-sdk- is only for aws"],
    );
    assert_one_problem(
        &problems_for("agent", &[external("prost-types")]),
        &["prost is only for api"],
    );
}

#[test]
fn model_may_use_only_serde_and_thiserror() {
    let dependencies =
        [external("serde"), external("thiserror"), with_kind("dev", external("proptest"))];
    assert_eq!(problems_for("model", &dependencies), Vec::<String>::new());
    assert_one_problem(
        &problems_for("model", &[external("tokio")]),
        &["model -> tokio", "model is pure and uses only serde and thiserror"],
    );
}

#[test]
fn external_crate_may_share_a_workspace_name() {
    assert_eq!(problems_for("probe", &[external("config")]), Vec::<String>::new());
}

#[test]
fn unlisted_crate_fails() {
    assert_one_problem(
        &problems_for("extras", &[]),
        &["crates/extras/Cargo.toml: crate extras is not in the layers"],
    );
}

#[test]
fn entry_for_a_removed_crate_is_reported() {
    let packages: Vec<_> = ALLOWED.iter().skip(1).map(|(name, _)| crate_json(name, &[])).collect();
    assert_one_problem(&problems_in(&packages), &["crate model is gone"]);
}

#[test]
fn aws_sdk_in_default_build_is_reported() {
    let tree = "agent v0.1.0 (/repo/crates/agent)\naws v0.1.0 (/repo/crates/adapters/aws)\naws-lc-rs v1.19.0\n";
    assert!(check_opt_in(tree).is_none(), "our aws crate is not the SDK");
    let problem =
        check_opt_in(&format!("{tree}aws-sdk-ec2 v1.274.0\n")).expect("the SDK should be reported");
    assert!(problem.to_string().contains("compiles aws-sdk-ec2 v1.274.0"), "{problem}");
}
