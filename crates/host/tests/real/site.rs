//! A test host with its release stores.

use std::{fmt::Debug, fs, sync::Arc};

use config::Settings;
use host::store::{HostStore, SystemStore};
use model::{
    Policy, Release, ServiceName,
    fleet::{Assignment, Availability},
    signature::{NAMESPACE, Signature},
    system::ledger::Ledger,
};
use ports::{
    Fault, FaultKind, Origin, ReleaseStore as _,
    channel::Address,
    fault::Chain,
    origin::{OpenArchive, Resume},
    parcels::PeerSource,
    store::Progress,
};
use tokio::sync::watch;

use crate::test_nix::{TestNix, path_str};

struct NoServers;

#[ports::async_trait]
impl Origin for NoServers {
    async fn open(&self, address: &Address, _: Option<&Resume>) -> Result<OpenArchive, Fault> {
        Err(Fault::new(FaultKind::Permanent, format!("read {address}"), "this test has no server"))
    }
}

pub(crate) struct TestHost {
    pub(crate) settings: Settings,
    pub(crate) stores: HostStore,
    assignment: watch::Sender<Arc<Assignment>>,
}

impl TestHost {
    /// A host whose services use Nix. `extra_settings` is added to its TOML configuration.
    pub(crate) fn new(nix: &TestNix, extra_settings: &str) -> Self {
        let state = nix.path("state");
        let dir = nix.store_dir();
        let cache = nix.cache();
        let key = &nix.key;
        let overrides = format!(
            "agent.state_dir = {state:?}\ncluster.name = 'prod'\n{extra_settings}\n[store]\nkind = 'nix'\nkeep_releases = 2\n\
             store_dir = {dir:?}\nsubstituters = [{cache:?}]\ntrusted_public_keys = [{key:?}]"
        );
        let files =
            [("1.toml".to_owned(), config::EXAMPLE.to_owned()), ("2.toml".to_owned(), overrides)];
        let settings = config::parse("test", &files).unwrap();
        let stores = HostStore::open(
            &settings,
            state.join("releases"),
            &state.join("nix"),
            Arc::new(NoServers),
        )
        .unwrap();
        Self { settings, stores, assignment: watch::Sender::default() }
    }

    pub(crate) fn store(&self) -> &HostStore {
        self.stores.of(&ServiceName::system()).unwrap()
    }

    pub(crate) fn open(&self, ledger: &Ledger, peers: Option<Arc<dyn PeerSource>>) -> SystemStore {
        SystemStore::open(&self.stores, &self.settings, ledger, self.assignment.subscribe(), peers)
            .unwrap()
    }

    pub(crate) fn system(&self) -> SystemStore {
        self.open(&Ledger::default(), None)
    }

    pub(crate) async fn resolve(&self, source: &str) -> Release {
        self.store().resolve(source).await.unwrap()
    }

    pub(crate) async fn stage(&self, release: &Release) -> Result<Option<String>, Fault> {
        self.system().stage(release, &Progress::ignored()).await
    }

    /// Signs a statement about `service` with the key of [`signature_rule`], and submits it as a
    /// signature for the system.
    pub(crate) async fn sign(&self, nix: &TestNix, service: &str, release: &Release) {
        let id = release.id.as_str();
        let file = nix.path(service);
        let content = self.stores.content_to_sign(&release.id).await.unwrap();
        fs::write(
            &file,
            format!("cluster prod\nservice {service}\nrelease {id}\ncontent {content}\n"),
        )
        .unwrap();
        nix.run(
            "ssh-keygen",
            &["-Y", "sign", "-n", NAMESPACE, "-f", path_str(&nix.path("ann")), path_str(&file)],
        );
        let signature = Signature {
            content,
            armored: fs::read_to_string(file.with_extension("sig")).unwrap().into(),
        };
        let assigned = serde_json::json!({
            "stage": [], "keep": [], "staged": [], "availability": Availability::In, "policy": Policy::default(),
            "signatures": { id: [signature] },
        });
        let services = [(ServiceName::system(), serde_json::from_value(assigned).unwrap())].into();
        self.assignment.send_replace(Arc::new(Assignment { services, ..Assignment::default() }));
    }
}

/// Creates a key, and returns the setting that requires its signature.
pub(crate) fn signature_rule(nix: &TestNix) -> String {
    let signers = nix.path("signers");
    nix.run("ssh-keygen", &["-t", "ed25519", "-N", "", "-f", path_str(&nix.path("ann"))]);
    let line = format!("ann {}", fs::read_to_string(nix.path("ann.pub")).unwrap());
    atomicfile::replace(&signers, line.as_bytes(), atomicfile::PUBLIC).unwrap();
    format!("system.signatures = {{ people = 1, signers = {signers:?} }}")
}

#[track_caller]
pub(crate) fn assert_fails(
    result: Result<impl Debug, impl std::error::Error + 'static>,
    expected: &str,
) {
    let error = Chain(&result.unwrap_err()).to_string();
    assert!(error.contains(expected), "{error}");
}
