//! Uploads the parts of a local release that the fleet lacks.

mod checks;
mod copies;
pub(super) mod image;
mod local;
mod send;

use std::sync::Arc;

use api::{Client, Exit, v1};
use model::{ReleaseId, ServiceName};
use ports::store::Target;

pub(super) use self::local::{Local, scratch_failure};
use self::send::SendError;
use crate::{
    args::Push,
    commands::shared::{
        folder::Folder,
        scratch::blocking,
        source::{Source, SourceKind, is_store_path},
    },
    failure::Failure,
    render,
};

/// Maximum number of upload attempts. A retry uses another host if the first one is down.
const MAX_ATTEMPTS: usize = 3;

/// How the hosts get a release.
pub(super) enum Delivery {
    /// The hosts read the source directly.
    InPlace,
    /// Like `InPlace`, but because an upload is not possible. `local` is the id of the local copy,
    /// if it is valid.
    NotUploaded { why: String, local: Option<ReleaseId> },
    /// One entry per service, because each has its own hosts and rules.
    Uploaded(Vec<Upload>),
}

/// The upload of a local release for one service.
pub(super) struct Upload {
    client: Client,
    service: ServiceName,
    source: String,
    local: Arc<Local>,
    /// If the release is an index of systems, the name and the upload of each system.
    members: Vec<(String, Self)>,
    /// Upload even if the hosts have the source.
    force: bool,
    /// The other services of the push, which share this upload if the agent supports that.
    also: Vec<ServiceName>,
    /// Whether one upload has covered all services. The other services then request an upload
    /// plan, but send nothing.
    is_shared: bool,
    /// In a dry run, the receiving host does not pass the upload on to other hosts.
    is_dry_run: bool,
    /// One line for the user about the last upload. Empty if another service's upload was shared.
    pub(super) summary: String,
}

/// Uploads the release at `source`, unless the hosts have it.
pub(super) async fn deliver(
    client: &Client,
    services: &[ServiceName],
    source: &Source,
    opened: Option<Local>,
    args: &Push,
) -> Result<Delivery, Failure> {
    check_source_flags(services, source, args)?;
    let is_closure = source.kind == SourceKind::StorePath;
    let is_image = matches!(source.kind, SourceKind::Image(_));
    let may_be_image = is_image || (!services[0].is_system() && source.kind == SourceKind::File);
    if !may_be_image {
        image::refuse_image_flags(source, args)?;
    }

    let folder = checks::before_upload(client, source, args).await?;
    if args.no_upload || source.kind == SourceKind::Url {
        return Ok(Delivery::InPlace);
    }
    // With exclusion rules, the hosts must not use their own copy of the directory: it has the
    // excluded files.
    let has_rules = folder.as_ref().is_some_and(|folder| folder.has_rules());
    let local = match (opened, &folder) {
        (Some(local), _) => Ok(local),
        (None, Some(folder)) => {
            let read = Local::from_folder(folder.clone(), Target::of(&services[0])).await;
            read.map_err(|failure| checks::advise_image(&source.name, failure))
        }
        (None, None) if may_be_image => image::open(client, source, args).await,
        (None, None) if is_closure => {
            Local::from_store_path(&source.name, args.nix_key.as_deref()).await
        }
        (None, None) => Local::open(&source.name, Target::of(&services[0])).await,
    };

    let local = match local {
        Ok(local) => Arc::new(local),
        Err(failure) if args.nix_key.is_some() || has_rules || is_image => return Err(failure),
        // A store path need not exist on this machine.
        Err(failure) if is_closure => {
            let local = source.name.rsplit('/').next().and_then(|name| name.parse().ok());
            return Ok(Delivery::NotUploaded { why: failure.text, local });
        }
        Err(failure) => {
            let request = v1::PlanUploadRequest {
                service: services[0].to_string(),
                source: source.name.clone(),
                ..Default::default()
            };
            return if client.plan_upload(&request).await?.in_place {
                Ok(Delivery::NotUploaded { why: failure.text, local: None })
            } else {
                Err(failure)
            };
        }
    };

    let root = local.unpacked().unwrap_or_else(|| source.path().to_owned());
    super::admission::check_local(client, services, &root, args).await?;
    if let Some(root) = local.unpacked() {
        let unpacked = blocking(move || Folder::unpacked(&root)).await;
        unpacked.check_commands(&format!("push {source}"))?;
        checks::review(client, unpacked.into(), args).await?;
    }
    if local.id.is_image() {
        image::warn_of_lost_manifest(client, services, &local).await?;
        return deliver_required(client, services, local, "a container image", args.dry_run).await;
    }

    let mut uploads = Vec::new();
    for service in services {
        let mut upload =
            Upload::new(client, service, source.name.clone(), local.clone(), args.dry_run);
        if service.is_system() {
            for (path, name) in local.members()? {
                let member = Local::from_store_path(&path, args.nix_key.as_deref()).await?;
                upload
                    .members
                    .push((name, Upload::new(client, service, path, member.into(), args.dry_run)));
            }
        }
        uploads.push(upload);
    }

    let delivery = run_all(uploads, &local).await?;
    if let Delivery::NotUploaded { why, .. } = &delivery
        && has_rules
    {
        let text = format!("push {source}: leaving files out needs an upload, but {why}");
        let next = "allow uploads, or push a directory that has only the release's files";
        return Err(Failure::rejected(text, next));
    }
    if let Some(changes) = blocking(move || folder?.changes()).await {
        render::warn(&changes);
    }
    Ok(delivery)
}

fn check_source_flags(
    services: &[ServiceName],
    source: &Source,
    args: &Push,
) -> Result<(), Failure> {
    // The flag is also accepted for an image in the Nix store.
    if args.nix_key.is_some() && !is_store_path(source.path()) {
        let text = format!("push {source}: --nix-key is for a Nix store path");
        return Err(Failure::usage(text, "omit it"));
    }
    let is_image = matches!(source.kind, SourceKind::Image(_));
    let is_service = !services[0].is_system();
    if is_image && (args.no_upload || !is_service) {
        let text = format!(
            "push {source}: a container image can only be uploaded, and only for a service"
        );
        return Err(Failure::usage(text, "push it to a service, without --no-upload"));
    }
    Ok(())
}

/// Uploads a release that the hosts cannot get in any other way. `description` names its kind in
/// error messages.
pub(super) async fn deliver_required(
    client: &Client,
    services: &[ServiceName],
    local: Arc<Local>,
    description: &str,
    is_dry_run: bool,
) -> Result<Delivery, Failure> {
    let source = local.id.upload_source();
    let upload = |service| Upload {
        force: true,
        ..Upload::new(client, service, source.clone(), local.clone(), is_dry_run)
    };
    match run_all(services.iter().map(upload).collect(), &local).await? {
        Delivery::NotUploaded { why, .. } => {
            let text = format!("push {}: {description} needs an upload, but {why}", local.id);
            Err(Failure::rejected(
                text,
                "push a kind of release that these hosts accept, or change their configuration",
            ))
        }
        delivery => Ok(delivery),
    }
}

/// Runs the uploads of all services. A push has a single source, so if one service needs an upload,
/// all do.
async fn run_all(mut uploads: Vec<Upload>, local: &Local) -> Result<Delivery, Failure> {
    uploads[0].also = uploads[1..].iter().map(|upload| upload.service.clone()).collect();
    let mut plans = Vec::new();
    let mut is_shared = false;
    for upload in &mut uploads {
        (upload.is_shared, upload.force) = (is_shared, upload.force || is_shared);
        plans.push(upload.run().await?);
        is_shared = upload.is_shared;
        upload.also.clear();
    }

    if let Some(plan) = plans.iter().find(|plan| !plan.modes.is_empty()) {
        local.warn_of_modes(plan);
    }
    if plans.iter().all(|plan| plan.in_place) {
        let id = local.id.clone();
        let why = plans.into_iter().map(|plan| plan.unsupported).find(|why| !why.is_empty());
        return Ok(
            why.map_or(Delivery::InPlace, |why| Delivery::NotUploaded { why, local: Some(id) })
        );
    }

    for (upload, first) in uploads.iter_mut().zip(&plans) {
        upload.force = true;
        if first.in_place
            && let v1::PlanUploadResponse { in_place: true, unsupported, .. } = upload.run().await?
        {
            let text = format!(
                "push {}: {} accepts no upload: {unsupported}",
                upload.source, upload.service
            );
            let next = "allow uploads for all of these services, or push a source that all their hosts can read";
            return Err(Failure::rejected(text, next));
        }
        // If this service's copy is lost later, the retry must send the release again.
        upload.is_shared = false;
        if plans.len() > 1 && !is_shared {
            upload.summary = format!("{}: {}", upload.service, upload.summary);
        }
    }
    Ok(Delivery::Uploaded(uploads))
}

impl Delivery {
    /// The release, if it is a container image from this machine.
    pub(super) fn image(&self) -> Option<&Local> {
        let Self::Uploaded(uploads) = self else { return None };
        uploads.first().map(|upload| &*upload.local).filter(|local| local.id.is_image())
    }

    pub(super) fn uploads(&mut self) -> &mut [Upload] {
        if let Self::Uploaded(uploads) = self { uploads } else { &mut [] }
    }

    /// Warns if the hosts' content at the pushed path differs from the local copy. This is only a
    /// warning, for compatibility with older CLIs, which do not read the local copy.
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

    /// If the push was rejected, appends the reason why nothing was uploaded.
    pub(super) fn explain(&self, source: &str, error: api::ClientError) -> Failure {
        let failure = Failure::from(error);
        match self {
            Self::NotUploaded { why, local: Some(_) } if failure.exit == Exit::Rejected => {
                Failure { text: format!("{} (not uploaded: {why})", failure.text), ..failure }
            }
            Self::NotUploaded { local: None, .. } => checks::advise_image(source, failure),
            _ => failure,
        }
    }
}

impl Upload {
    fn new(
        client: &Client,
        service: &ServiceName,
        source: String,
        local: Arc<Local>,
        is_dry_run: bool,
    ) -> Self {
        let client = client.clone();
        let service = service.clone();
        Self {
            client,
            service,
            source,
            local,
            members: Vec::new(),
            force: false,
            also: Vec::new(),
            is_shared: false,
            is_dry_run,
            summary: String::new(),
        }
    }

    pub(super) fn pushed_source(&self) -> String {
        self.local.id.upload_source()
    }

    /// Uploads the members, and then the release. Returns the release's plan.
    async fn run(&mut self) -> Result<v1::PlanUploadResponse, Failure> {
        let mut summaries = Vec::new();
        for (name, member) in &mut self.members {
            if !member.run_alone().await?.in_place {
                summaries.push(format!("{name}: {}; ", member.summary));
                // Upload the index too, so that the push waits for replication and hosts keep extra
                // copies.
                self.force = true;
            }
        }
        let plan = self.run_alone().await?;
        if !summaries.is_empty() {
            self.summary = format!("{}index: {}", summaries.concat(), self.summary);
        }
        Ok(plan)
    }

    /// Uploads the release without its members, and returns the upload plan.
    async fn run_alone(&mut self) -> Result<v1::PlanUploadResponse, Failure> {
        let service = self.service.to_string();
        let release = self.local.id.to_string();
        let request = v1::PlanUploadRequest {
            service,
            release,
            source: self.source.clone(),
            closure: self.local.closure(),
            force: self.force,
            whole: self.local.is_packed(),
        };

        let mut attempts = 0;
        loop {
            let plan = self.client.plan_upload(&request).await?;
            if plan.in_place || self.is_shared {
                return Ok(plan);
            }

            let (parcel, parts) = self.local.pack(&plan).await?;
            let service = request.service.clone();
            let release = request.release.clone();
            let host = plan.host.clone();
            let also = self.also.iter().map(ToString::to_string).collect();
            attempts += 1;
            match send::send(
                &self.client,
                &parcel,
                v1::UploadRequest { service, release, host, also, ..Default::default() },
                !self.is_dry_run,
            )
            .await
            {
                Ok(sent) => {
                    self.summary = format!("uploaded {parts} to {} ({sent})", plan.host);
                    self.is_shared = sent.is_shared;
                    return Ok(plan);
                }
                Err(SendError::Unreachable(failure)) if attempts < MAX_ATTEMPTS => {
                    render::warn(&format!("{}; retrying", failure.text));
                }
                Err(SendError::Unreachable(failure) | SendError::Final(failure)) => {
                    return Err(failure);
                }
            }
        }
    }
}
