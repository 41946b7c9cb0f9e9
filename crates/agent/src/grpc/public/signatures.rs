//! The calls for signing a release. Hosts do not rely on these checks: they give the signer
//! immediate feedback, and keep invalid signatures out of the Raft log.

use api::{refusal, v1};
use model::{
    ReleaseId,
    fleet::{Mutation, Request},
    signature::Statement,
};
use ports::fault::Chain;
use tonic::Status;

use super::dispatch::Dispatcher;
use host::signatures::keygen;

impl Dispatcher {
    pub(crate) async fn statement_to_sign(
        &self,
        request: v1::StatementRequest,
    ) -> Result<v1::StatementResponse, Status> {
        let settings = &self.context().settings;
        let release = ReleaseId::try_from(request.release)
            .map_err(|error| refusal::rejected(error.to_string(), None))?;
        let content = match request.content {
            Some(content) => content,
            None => self.context().store.content_to_sign(&release).await.map_err(|fault| {
                let hint =
                    "pass the digest with --content, or use an agent whose host has fetched the release";
                refusal::rejected(format!("{}: {}", settings.agent.host, Chain(&fault)), Some(hint))
            })?,
        };
        Ok(v1::StatementResponse { cluster: settings.cluster.name.to_string(), content })
    }

    /// Refuses a signature that is not from one of this host's allowed signers.
    pub(crate) async fn check_signature(&self, mutation: &Mutation) -> Result<(), Status> {
        let Mutation::Request { service, request: Request::Sign { release, signature }, .. } =
            mutation
        else {
            return Ok(());
        };
        let settings = self.context().configuration.settings();
        let Some(rule) = settings.release_rules(service).and_then(|rules| rules.signatures) else {
            return Ok(());
        };
        let statement = Statement {
            cluster: settings.cluster.name.clone(),
            service: service.clone(),
            release: release.clone(),
            content: signature.content.clone(),
        };
        let host = &settings.agent.host;
        let state = &self.context().state;
        let dir =
            if service.is_system() { state.path().to_owned() } else { state.service_path(service) };
        match keygen::verify(&rule.signers, &dir, &statement, &signature.armored).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(why)) => {
                let hint =
                    format!("sign with a key that {} on {host} allows", rule.signers.display());
                Err(refusal::rejected(
                    format!("{host} does not accept the signature: {why}"),
                    Some(&hint),
                ))
            }
            Err(fault) => {
                let hint = format!("run `deployinatord check` on {host}");
                Err(refusal::rejected(format!("{host}: {}", Chain(&fault)), Some(&hint)))
            }
        }
    }
}
