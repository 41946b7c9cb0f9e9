use std::{fs, os::unix::fs::PermissionsExt as _, process::Command};

use config::Settings;
use model::{
    Policy,
    fleet::{Assignment, Availability, ServiceAssignment},
    host::Ledger,
    signature::{NAMESPACE, Signature},
};
use ports::{fault::Chain, store::fake::FakeStore};
use tokio::sync::watch;

use super::*;

/// The statement that is signed. It is a literal, because its format must not change: existing
/// signatures must stay valid.
const TEXT: &str = "cluster prod\nservice web\nrelease a\ncontent a\n";

struct Fixture {
    dir: tempfile::TempDir,
    settings: Settings,
}

fn release() -> Release {
    Release {
        id: "a".parse().unwrap(),
        source: "a".into(),
        migrates: false,
        schema: None,
        definition: None,
        secrets: None,
    }
}

impl Fixture {
    /// A host that requires signatures from two people. `None` if `ssh-keygen` is not installed.
    fn new() -> Option<Self> {
        if Command::new(keygen::PROGRAM).arg("-?").output().is_err() {
            eprintln!("skipped: this machine has no ssh-keygen");
            return None;
        }
        let dir = tempfile::tempdir().unwrap();
        let state = dir.path();
        let signers = dir.path().join("signers");
        let text = format!(
            "agent.state_dir = {state:?}\ncluster.name = \"prod\"\nservice.web.signatures = {{ people = 2, signers = {signers:?} }}"
        );
        let sources =
            [("1.toml".to_owned(), config::EXAMPLE.to_owned()), ("2.toml".to_owned(), text)];
        let fixture = Self { dir, settings: config::parse("test", &sources).unwrap() };
        for key in ["ann", "laptop", "bob", "old", "eve"] {
            fixture.keygen(&["-t", "ed25519", "-N", "", "-f", key]);
        }
        fixture.allow(&[
            ("ann,anna", "ann"),
            ("anna", "laptop"),
            ("bob", "bob"),
            ("old valid-before=\"20200101\"", "old"),
        ]);
        Some(fixture)
    }

    fn keygen(&self, arguments: &[&str]) {
        let output = Command::new(keygen::PROGRAM)
            .args(arguments)
            .env_remove("SSH_AUTH_SOCK")
            .current_dir(&self.dir)
            .output()
            .unwrap();
        assert!(output.status.success(), "{output:?}");
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn allow(&self, lines: &[(&str, &str)]) {
        let public = |key| fs::read_to_string(self.path(&format!("{key}.pub"))).unwrap();
        let text: String =
            lines.iter().map(|(name, key)| format!("{name} {}", public(key))).collect();
        fs::write(self.path("signers"), text).unwrap();
        fs::set_permissions(self.path("signers"), fs::Permissions::from_mode(0o644)).unwrap();
    }

    fn sign(&self, key: &str, namespace: &str, text: &str) -> Signature {
        fs::write(self.path("text"), text).unwrap();
        self.keygen(&["-Y", "sign", "-n", namespace, "-f", key, "text"]);
        let armored = fs::read_to_string(self.path("text.sig")).unwrap().into();
        fs::remove_file(self.path("text.sig")).unwrap();
        Signature { content: "a".into(), armored }
    }

    /// A new run of the agent. The store has the release, and the fleet says that it is staged and
    /// runs.
    async fn start(&self, ledger: &Ledger, signatures: Vec<Signature>) -> GuardedStore<FakeStore> {
        let assignment = ServiceAssignment {
            data_receipt: None,
            held_by_system: false,
            falls_back: false,
            incarnation: Default::default(),
            overlap: None,
            signatures: [(release().id, signatures)].into(),
            stage: vec![release()],
            staged: [release().id].into(),
            current: Some(release()),
            keep: BTreeSet::new(),
            migrate: None,
            change: None,
            parked: false,
            bars_restart: false,
            parked_by: None,
            excluded_by: None,
            availability: Availability::In,
            policy: Policy::default(),
        };
        let assigned = Assignment {
            services: [("web".parse().unwrap(), assignment)].into(),
            ..Assignment::default()
        };
        let (_, assigned) = watch::channel(Arc::new(assigned));
        let guard =
            Guard::open(&self.settings, &"web".parse().unwrap(), self.dir.path(), ledger, assigned)
                .unwrap();
        let store = Arc::new(FakeStore::new(3));
        store.offer(&release());
        store.stage(&release(), &Progress::ignored()).await.unwrap();
        GuardedStore { store, guard }
    }

    async fn may_run(&self, ledger: &Ledger, signatures: Vec<Signature>) -> Result<(), String> {
        let store = self.start(ledger, signatures).await;
        let result =
            store.prepare_start(&release().id).await.map_err(|fault| Chain(&fault).to_string());
        assert_eq!(store.staged().await.unwrap().contains(&release().id), result.is_ok());
        result
    }
}

#[tokio::test]
#[ignore = "needs ssh-keygen"]
async fn only_distinct_signers_of_same_statement_count() {
    let Some(fixture) = Fixture::new() else { return };
    let ledger = Ledger::default();
    let ann = fixture.sign("ann", NAMESPACE, TEXT);
    let mut signatures =
        ["ann", "laptop", "old", "eve"].map(|key| fixture.sign(key, NAMESPACE, TEXT)).to_vec();
    signatures.extend(
        TEXT.lines()
            .map(|line| fixture.sign("bob", NAMESPACE, &TEXT.replace(line, &format!("{line}2")))),
    );
    signatures.extend([
        fixture.sign("bob", "git", TEXT),
        Signature { armored: ann.armored[..90].into(), ..ann },
    ]);
    let error = fixture.may_run(&ledger, signatures.clone()).await.unwrap_err();
    assert!(error.starts_with("too few signatures: 1 of 2 people signed (ann/anna); "), "{error}");
    signatures.push(fixture.sign("bob", NAMESPACE, TEXT));
    assert_eq!(fixture.may_run(&ledger, signatures.clone()).await, Ok(()));
    fixture.allow(&[]);
    assert_eq!(fixture.may_run(&ledger, Vec::new()).await, Ok(()), "the result is stored");

    fixture.allow(&[("ann", "ann"), ("bob", "bob")]);
    let store = fixture.start(&ledger, signatures).await;
    let error =
        store.guard.as_ref().unwrap().admit(&release().id, "other".into()).await.unwrap_err();
    assert!(Chain(&error).to_string().contains("it is for other content"), "{error:?}");
    assert!(store.staged().await.unwrap().is_empty());
}

#[tokio::test]
#[ignore = "needs ssh-keygen"]
async fn git_only_entry_does_not_shadow_later_entries() {
    let Some(fixture) = Fixture::new() else { return };
    fixture.keygen(&["-s", "old", "-I", "bob", "-n", "bob@example.com,bob", "bob.pub"]);
    fixture.allow(&[
        ("ann@example.com namespaces=\"git\"", "ann"),
        ("eve@example.com namespaces=\"git\"", "eve"),
        ("*@example.com cert-authority,namespaces=\"git\"", "old"),
        ("ann namespaces=\"release@deployinator\"", "ann"),
        ("ann@example.com", "laptop"),
        ("eve namespaces=\"file\"", "eve"),
        ("bob cert-authority", "old"),
    ]);
    let mut signatures =
        ["ann", "laptop", "eve"].map(|key| fixture.sign(key, NAMESPACE, TEXT)).to_vec();
    let error = fixture.may_run(&Ledger::default(), signatures.clone()).await.unwrap_err();
    assert!(error.starts_with("too few signatures: 1 of 2 people signed (ann); "), "{error}");
    signatures.push(fixture.sign("bob-cert.pub", NAMESPACE, TEXT));
    assert_eq!(fixture.may_run(&Ledger::default(), signatures).await, Ok(()));
}

#[tokio::test]
#[ignore = "needs ssh-keygen"]
async fn running_release_is_exempt_only_when_first_enabled() {
    let Some(mut fixture) = Fixture::new() else { return };
    let ledger = Ledger { serving: Some(release()), ..Ledger::default() };
    assert!(fixture.may_run(&Ledger::default(), Vec::new()).await.is_err());
    assert!(fixture.may_run(&ledger, Vec::new()).await.is_err());
    let enabled = fixture.settings.clone();
    fixture.settings.services.values_mut().for_each(|service| service.signatures = None);
    assert_eq!(fixture.may_run(&ledger, Vec::new()).await, Ok(()));
    fixture.settings = enabled;
    assert_eq!(fixture.may_run(&ledger, Vec::new()).await, Ok(()));
    let guard = fixture.start(&ledger, Vec::new()).await.guard.unwrap();
    assert!(
        guard.admit(&release().id, "other".into()).await.is_err(),
        "changed content should be rejected"
    );
}

#[test]
#[ignore = "needs ssh-keygen"]
fn check_reports_an_unusable_signers_file() {
    let Some(fixture) = Fixture::new() else { return };
    let messages = || warnings(&fixture.settings, &"web".parse().unwrap()).join("\n");
    assert_eq!(messages(), "");
    fixture.allow(&[
        ("ann", "ann"),
        ("ann", "laptop"),
        ("bob namespaces=\"git\"", "bob"),
        ("", "eve"),
    ]);
    assert!(
        messages().contains("line 4: must be a name") && messages().contains("lets only 1 sign"),
        "{}",
        messages()
    );
    fs::set_permissions(fixture.path("signers"), fs::Permissions::from_mode(0o666)).unwrap();
    assert!(messages().contains("world-writable"), "{}", messages());
    fs::remove_file(fixture.path("signers")).unwrap();
    assert!(messages().contains("No such file"), "{}", messages());
}
