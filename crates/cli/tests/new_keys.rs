//! A fleet that is too old for a key of `deployinator.toml`.

use api::{
    fake::{FakeAgent, Script},
    v1::StatusResponse,
};

use crate::support::{fleet, run};

#[tokio::test]
async fn refusal_names_key_and_fix() {
    let root = tempfile::tempdir().unwrap();
    let manifest = "version = 1\nname = 'shop'\n[service.web]\ncommand = ['true']";
    std::fs::write(root.path().join("deployinator.toml"), manifest).unwrap();
    let agent = FakeAgent::start(Script {
        status: Some(Ok(StatusResponse { fleet_level: 4, ..fleet::status() })),
        push: Some(Err(api::refusal::rejected(
            "deployinator.toml: line 2: name: unknown key",
            None,
        ))),
        ..Script::default()
    })
    .await;
    let path = root.path().to_str().unwrap();
    for (arguments, pushes) in [(&["push", path][..], 0), (&["push", path, "--no-upload"], 1)] {
        let output = run(&[&agent], arguments).await;
        let expected = "\"name\" in deployinator.toml needs fleet level 5: upgrade all agents, or delete the key";
        assert!(output.err.contains(expected), "{}", output.err);
        assert_eq!(output.code, Some(5));
        assert_eq!(agent.script().pushed.len(), pushes);
    }
}
