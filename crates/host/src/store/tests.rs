use std::{fs, os::unix::fs::PermissionsExt as _};

use model::{Policy, fleet::Availability};
use ports::{
    channel::Address,
    origin::{OpenArchive, Resume},
};

use super::*;

struct NoServers;

#[ports::async_trait]
impl Origin for NoServers {
    async fn open(&self, address: &Address, _: Option<&Resume>) -> Result<OpenArchive, Fault> {
        Err(Fault::new(FaultKind::Permanent, format!("read {address}"), "this test has no server"))
    }
}

async fn stage(store: &HostStore, source: &Path) -> ReleaseId {
    let program = source.join("bin/serve");
    fs::create_dir_all(source.join("bin")).unwrap();
    fs::write(&program, format!("#!/bin/sh\necho {}\n", source.display())).unwrap();
    fs::set_permissions(&program, fs::Permissions::from_mode(0o755)).unwrap();
    let release = store.resolve(source.to_str().unwrap()).await.unwrap();
    store.stage(&release, &Progress::ignored()).await.unwrap();
    release.id
}

#[tokio::test]
async fn collection_keeps_a_release_that_another_service_has_staged_meanwhile() {
    let dir = tempfile::tempdir().unwrap();
    let state = dir.path().join("state");
    let overrides = format!("agent.state_dir = {state:?}\nstore.keep_releases = 2");
    let files =
        [("1.toml".to_owned(), config::EXAMPLE.to_owned()), ("2.toml".to_owned(), overrides)];
    let settings = config::parse("test", &files).unwrap();
    let store =
        HostStore::open(&settings, state.join("releases"), &state.join("nix"), Arc::new(NoServers))
            .unwrap();
    let (name, configured) = settings.services.iter().next().unwrap();
    let assignments = watch::Sender::<Arc<Assignment>>::default();
    let web = store.used_by(name, configured, &Ledger::default(), assignments.subscribe(), None);

    let unused = stage(&store, &dir.path().join("unused")).await;
    let mut keep = BTreeSet::new();
    for name in ["web-1", "blog-1"] {
        keep.insert(stage(&store, &dir.path().join(name)).await);
    }
    let pushed = stage(&store, &dir.path().join("blog-2")).await;
    let assigned = serde_json::json!({
        "stage": [], "keep": [pushed], "staged": [],
        "availability": Availability::In, "policy": Policy::default(),
    });
    let services = [("blog".parse().unwrap(), serde_json::from_value(assigned).unwrap())].into();
    assignments.send_replace(Arc::new(Assignment { services, ..Assignment::default() }));

    let removed = web.collect(&keep).await.unwrap();

    // Without root, `TempDir` cannot delete read-only releases.
    atomicfile::remove_tree(&state).unwrap();
    assert_eq!(removed, [unused]);
}
