//! Authentication of self-signed keys.

use std::{
    net::IpAddr,
    sync::{Arc, Mutex},
};

use model::key::Owner;

use super::*;
use crate::{Binding, Book, Notary, NotaryFuture, Proof, Purpose, SelfSignedKey, Sources};

/// Accepts any proof of the form `NAME BINDING`, unless the name is `liar`.
struct FakeNotary {
    name: &'static str,
    book: Book,
    proofs: Arc<Mutex<Vec<&'static str>>>,
}

impl Notary for FakeNotary {
    fn book(&self) -> &Book {
        &self.book
    }

    fn has_tokens(&self) -> bool {
        true
    }

    fn prove(&self, binding: Binding) -> NotaryFuture<'_, Result<Proof, String>> {
        self.proofs.lock().unwrap().push(self.name);
        Box::pin(async move { Ok(Proof::Aws(format!("{} {binding:?}", self.name))) })
    }

    fn verify(
        &self,
        proof: Proof,
        binding: Binding,
        address: IpAddr,
    ) -> NotaryFuture<'_, Result<(), String>> {
        Box::pin(async move {
            let (Proof::Aws(proof) | Proof::Token(proof)) = proof;
            let owner = match proof.strip_suffix(&format!(" {binding:?}")) {
                None | Some("liar") => return Err("it lies".into()),
                Some("job") => Owner::Token { issuer: "ci".into(), claims: [].into() },
                Some(name) => Owner::Host { host: host(name), address },
            };
            self.book.record(binding.key, owner, None).map_err(|refusal| refusal.to_string())
        })
    }
}

struct Fixture {
    dir: tempfile::TempDir,
    ca: Authority,
    /// The names of the peers that created a proof, in order.
    proofs: Arc<Mutex<Vec<&'static str>>>,
}

impl Fixture {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let ca = Authority::new(&host("prod")).unwrap();
        ca.write(&dir.path().join("ca")).unwrap();
        Self { dir, ca, proofs: Arc::default() }
    }

    /// Loads the named peer's credentials from disk, as after a restart.
    fn credentials(&self, name: &'static str) -> Credentials {
        let file = self.dir.path().join(format!("{name}.key"));
        let is_host = name != "job";
        let book = Book::open(&file.with_extension("json"), "prod");
        let notary = Arc::new(FakeNotary { name, book, proofs: self.proofs.clone() });
        let name = format!("spiffe://prod/{}/{name}", if is_host { "host" } else { "person" })
            .parse()
            .unwrap();
        let own =
            SelfSignedKey { file, name, ca: is_host.then(|| self.dir.path().join("ca/ca.crt")) };
        Credentials::new(Sources { folder: None, self_signed: Some(own), notary: Some(notary) })
            .unwrap()
    }

    async fn call(&self, caller: Credentials, agent: &'static str) -> Result<Identity, String> {
        self.proofs.lock().unwrap().clear();
        let (address, served) = serve(self.credentials(agent)).await;
        read_greeting(Connector::new(caller), address).await?;
        served.await.unwrap().unwrap().map_err(|error| error.to_string())
    }
}

#[tokio::test]
async fn proofs_are_sent_once_and_in_safe_order() {
    let fixture = Fixture::new();
    for (caller, agent, proofs, expected) in [
        ("h2", "h1", &["h2", "h1"][..], "owner: Host"),
        ("h2", "h1", &[], "owner: Host"),
        ("liar", "h1", &["liar"], "it lies"),
        ("job", "h1", &["h1", "job"], "owner: Token"),
        ("job", "liar", &["liar"], "it lies"),
        ("h2", "job", &["h2", "job"], "not of a host"),
    ] {
        let outcome = format!("{:?}", fixture.call(fixture.credentials(caller), agent).await);
        assert!(outcome.contains(expected), "{caller} calls {agent}: {outcome}");
        assert_eq!(*fixture.proofs.lock().unwrap(), proofs, "{caller} calls {agent}");
    }
}

#[tokio::test]
async fn ca_with_self_signed_keys_certifies_only_people() {
    let fixture = Fixture::new();
    let key = fixture.credentials("h1").own_key().unwrap();
    let ann = issue(&fixture.ca, Kind::Person, "ann", fixture.dir.path());
    assert!(
        fixture.call(ann.clone(), "h1").await.unwrap_err().contains(&format!("--agent-key {key}"))
    );
    assert_eq!(
        fixture.call(ann.clone().with_pinned_keys(vec![key]), "h1").await,
        Ok(Identity::Certified(ann.name()))
    );
    let h2 = issue(&fixture.ca, Kind::Host, "h2", fixture.dir.path()).with_pinned_keys(vec![key]);
    assert!(fixture.call(h2, "h1").await.unwrap_err().contains("not of a person"));
}

#[tokio::test]
async fn renewal_is_signed_and_waits_for_acceptance() {
    let fixture = Fixture::new();
    let h1 = fixture.credentials("h1");
    let mut announced = Vec::new();
    let old = h1.own_key();
    for is_known in [false, true] {
        assert_eq!(fixture.credentials("h1").own_key(), old);
        let announce = |renewal| {
            announced.push(renewal);
            async move { is_known }
        };
        assert_eq!(h1.renew(announce).await.unwrap(), is_known);
    }
    assert!(
        announced.iter().all(|renewal| renewal.keys().unwrap().map(Some) == [old, h1.own_key()])
    );
    assert_eq!(fixture.credentials("h1").own_key(), h1.own_key());
    announced[0].keys[1].0[0] ^= 1;
    assert_eq!(announced[0].keys(), None);

    let certificate = h1.chain().remove(0);
    let signature = h1.sign(b"text").unwrap();
    assert_eq!(Purpose::Call.signer(&certificate, b"text", &signature), h1.own_key());
    assert_eq!(Purpose::Renewal.signer(&certificate, b"text", &signature), None);
}

#[tokio::test]
async fn pinned_agent_key_needs_no_proof() {
    let fixture = Fixture::new();
    let job = fixture
        .credentials("job")
        .with_pinned_keys(fixture.credentials("h1").own_key().into_iter().collect());
    fixture.call(job.clone(), "h1").await.unwrap();
    assert_eq!(*fixture.proofs.lock().unwrap(), ["job"]);
    assert!(fixture.call(job, "liar").await.unwrap_err().contains("it lies"));
}

#[tokio::test]
async fn unusable_ca_warns_without_blocking_hosts() {
    let fixture = Fixture::new();
    let file = fixture.dir.path().join("ca/ca.crt");
    let warning = |fleet, days: u64| {
        crate::ca_warning(&file, fleet, std::time::Duration::from_hours(24 * days)).unwrap()
    };
    assert_eq!(warning("prod", 14), None);
    assert_eq!(warning("web", 14).unwrap(), "belongs to the fleet prod, not to web");
    assert_eq!(warning("prod", 40_000).unwrap(), "expires within 40000 days");
    for (year, expected) in [(2001, Some("has expired")), (3001, None)] {
        let mut ca = rcgen::CertificateParams::default();
        ca.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        [ca.not_before, ca.not_after] =
            [year, year + 1].map(|year| rcgen::date_time_ymd(year, 1, 1));
        std::fs::write(&file, ca.self_signed(&rcgen::KeyPair::generate().unwrap()).unwrap().pem())
            .unwrap();
        assert_eq!(warning("prod", 14).as_deref(), expected);
        fixture.call(fixture.credentials("h2"), "h1").await.unwrap();
    }
}
