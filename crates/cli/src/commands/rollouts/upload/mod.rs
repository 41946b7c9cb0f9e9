//! Uploads the parts of a local release that the fleet lacks.

mod copies;
mod local;
mod send;

use std::path::Path;

use api::{Client, Exit, v1};
use directory::Archive;
use model::{ReleaseId, ServiceName};

use self::{local::Local, send::SendError};
use crate::{args::Push, commands::source::is_store_path, failure::Failure, render};

/// How often to start over, at another host if the first one is gone.
const MAX_ATTEMPTS: usize = 3;

/// How the hosts get a release.
pub(super) enum Delivery {
    /// They read the source themselves.
    InPlace,
    /// The same, because an upload is not possible. `local` is the id of this machine's copy, if that is a valid release.
    NotUploaded {
        why: String,
        local: Option<ReleaseId>,
    },
    Uploaded(Box<Upload>),
}

/// A local release, and the service that it is for.
pub(super) struct Upload {
    client: Client,
    service: ServiceName,
    source: String,
    local: Local,
    /// One line for the user about the last upload.
    pub(super) summary: String,
}

/// Uploads the release at `source`, unless the hosts have it.
pub(super) async fn deliver(
    client: &Client,
    service: &ServiceName,
    source: &str,
    args: &Push,
) -> Result<Delivery, Failure> {
    let is_closure = is_store_path(Path::new(source));
    if args.nix_key.is_some() && !is_closure {
        let text = format!("push {source}: --nix-key is for a Nix store path");
        return Err(Failure::new(Exit::Usage, text, Some("omit it")));
    }
    if args.no_upload || Archive::is_named(source) {
        return Ok(Delivery::InPlace);
    }
    let local = match Local::open(source, args.nix_key.as_deref()).await {
        Ok(local) => local,
        Err(failure) if args.nix_key.is_some() => return Err(failure),
        // A store path need not exist on this machine.
        Err(failure) if is_closure => {
            let local = source.rsplit('/').next().and_then(|name| name.parse().ok());
            return Ok(Delivery::NotUploaded { why: failure.text, local });
        }
        Err(failure) => {
            let request = v1::PlanUploadRequest {
                service: service.to_string(),
                source: source.into(),
                ..Default::default()
            };
            return if client.plan_upload(&request).await?.in_place {
                Ok(Delivery::NotUploaded { why: failure.text, local: None })
            } else {
                Err(failure)
            };
        }
    };
    let mut upload = Upload {
        client: client.clone(),
        service: service.clone(),
        source: source.into(),
        local,
        summary: String::new(),
    };
    let plan = upload.run().await?;
    Ok(match plan.in_place {
        true if plan.unsupported.is_empty() => Delivery::InPlace,
        true => Delivery::NotUploaded { why: plan.unsupported, local: Some(upload.local.id) },
        false => Delivery::Uploaded(upload.into()),
    })
}

impl Delivery {
    /// Warns if the hosts have other content at the pushed path than this machine. It is no error, because earlier versions never read
    /// the local copy.
    pub(super) fn warn_if_different(&self, pushed: Option<&v1::Release>) {
        if let (Self::NotUploaded { why, local }, Some(pushed)) = (self, pushed)
            && local.as_ref().is_none_or(|local| local.as_str() != pushed.id)
        {
            render::warn(&format!(
                "deploying the hosts' copy of {}; yours was not uploaded: {why}",
                pushed.source
            ));
        }
    }

    /// Adds to a refused push why nothing was uploaded.
    pub(super) fn explain(&self, error: api::ClientError) -> Failure {
        let failure = Failure::from(error);
        match self {
            Self::NotUploaded { why, local: Some(_) } if failure.exit == Exit::Rejected => {
                Failure { text: format!("{} (not uploaded: {why})", failure.text), ..failure }
            }
            _ => failure,
        }
    }
}

impl Upload {
    /// The source for the push.
    pub(super) fn pushed_source(&self) -> String {
        self.local.id.upload_source()
    }

    /// Returns the plan that it has followed.
    async fn run(&mut self) -> Result<v1::PlanUploadResponse, Failure> {
        let (service, release) = (self.service.to_string(), self.local.id.to_string());
        let request = v1::PlanUploadRequest {
            service,
            release,
            source: self.source.clone(),
            closure: self.local.closure(),
        };
        let mut attempts = 0;
        loop {
            let plan = self.client.plan_upload(&request).await?;
            if plan.in_place {
                return Ok(plan);
            }
            let (parcel, parts) = self.local.pack(&plan).await?;
            let (service, release, host) =
                (request.service.clone(), request.release.clone(), plan.host.clone());
            attempts += 1;
            match send::send(
                &self.client,
                &parcel,
                v1::UploadRequest { service, release, host, ..Default::default() },
            )
            .await
            {
                Ok(sent) => {
                    self.summary = format!("uploaded {parts} to {} ({sent})", plan.host);
                    return Ok(plan);
                }
                Err(SendError::Unreachable(failure)) if attempts < MAX_ATTEMPTS => {
                    render::warn(&format!("{}; retrying", failure.text));
                }
                Err(SendError::Unreachable(failure) | SendError::Final(failure)) => return Err(failure),
            }
        }
    }
}
