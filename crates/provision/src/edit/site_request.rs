//! Reads the HTTPS options, checks the domains' DNS and ports from this machine, and chooses the
//! front hosts.

use std::{collections::BTreeSet, fs::File, net::IpAddr, path::Path};

use api::Failure;
use model::{HostId, ServiceName};

use crate::{
    Session,
    check::departure::check_departure,
    inspect::facts::Host,
    join,
    options::{DEFAULT_ACME, Domain, Https, Setup},
    plan::Planner,
    record::{FleetRecord, SiteRecord},
    resolve,
};

/// The size limit of a site's files, such as its maintenance page. Every inspection of the front
/// host transfers them.
const FILE_LIMIT_BYTES: usize = 1 << 20;

/// A change of one service's site, from flags or from a fleet file.
#[derive(Debug)]
pub(crate) struct SiteRequest {
    pub(crate) service: ServiceName,
    pub(crate) options: Https,
    pub(crate) port: Option<u16>,
    pub(crate) beside: Option<u16>,
    pub(crate) check: Option<u16>,
    /// The hosts that `--domain` or `--front` asks to serve the site.
    pub(crate) fronts: Vec<HostId>,
    /// Warnings about visitors whom the change turns away. A terminal asks about them.
    pub(crate) warnings: Vec<String>,
    pub(crate) page: Option<String>,
    pub(crate) acme_root: Option<String>,
    pub(crate) directives: Option<String>,
}

impl SiteRequest {
    pub(crate) fn new(service: ServiceName) -> Self {
        Self {
            service,
            options: Https::default(),
            port: None,
            beside: None,
            check: None,
            fronts: Vec::new(),
            warnings: Vec::new(),
            page: None,
            acme_root: None,
            directives: None,
        }
    }

    /// The request of `--port` and the HTTPS options, if there are any.
    pub(crate) fn from_flags(args: &Setup, record: &FleetRecord) -> Result<Option<Self>, Failure> {
        let options = &args.https;
        let is_needed = !options.domains.is_empty()
            || !options.fronts.is_empty()
            || !options.dropped_fronts.is_empty()
            || options.no_domain
            || options.maintenance_page.is_some()
            || !options.features.is_empty()
            || args.port.is_some();
        if !is_needed {
            return Ok(None);
        }
        Ok(Some(Self {
            options: options.clone(),
            port: args.port,
            page: options.maintenance_page.as_deref().map(read).transpose()?,
            directives: options.features.directives.as_deref().map(read).transpose()?,
            acme_root: options.acme_root.as_deref().map(read).transpose()?,
            ..Self::new(service(args, record)?)
        }))
    }

    /// In a project's folder, refuses to change the domains of another application.
    pub(crate) fn check_owner(&self, session: &Session, planner: &Planner) -> Result<(), Failure> {
        let Planner { args, status, .. } = planner;
        let Self { service, options, .. } = self;
        let current = planner.stored().site(service).map(|site| &site.options.domains);
        if !options.no_domain && (options.domains.is_empty() || current == Some(&options.domains)) {
            return Ok(());
        }
        if current.is_some() && !args.project.is_empty() && session.local.record.formed {
            session.require_cluster()?;
        }
        let Some((owner, application)) = session.frontend.other_owner(status, service) else {
            return Ok(());
        };

        let text = format!(
            "{service} belongs to the application {owner}, but this folder has {application}"
        );
        let mut next = format!("if you mean {owner}, run this in its folder");
        if !options.no_domain {
            let own = args.project.iter().find(|(name, port)| port.is_some() && *name != service);
            let name = own.map_or(format!("{application}-{service}"), |(name, _)| name.to_string());
            let rename = format!(
                "rename its service to [service.{name}] in deployinator.toml, give it a free port, and "
            );
            let host = args.hosts.first().or(session.local.record.hosts.first().map(|it| &it.ssh));
            next = format!(
                "{next}. To serve {application} beside it, {}run this with your other options: `deployinator setup {} --service {name} --domain {}`",
                if own.is_some() { "" } else { &rename },
                join(host),
                join(&options.domains).replace(' ', "")
            );
        }
        Err(Failure::rejected(text, &next))
    }

    /// Checks the request, and chooses the front hosts.
    pub(crate) async fn prepare(
        &mut self,
        session: &Session,
        planner: &Planner,
    ) -> Result<(), Failure> {
        let Self { service, options, directives, acme_root, .. } = &*self;
        if let Some(cause) = directives.as_deref().and_then(config::lookalikes::odd_space) {
            session.warn(&format!("the directives of {service}: {cause}"));
        }
        if acme_root
            .as_ref()
            .is_some_and(|pem| tls::Expiry::of_pem(pem).is_none() || pem.contains("PRIVATE KEY"))
        {
            let text = "--acme-root must have PEM certificates, and no private key";
            return Err(Failure::usage(text, "name the root certificate of the ACME server"));
        }

        self.check_front_options(planner)?;
        if planner.file.is_none() {
            self.confirm_default_ca(session, planner)?;
        }
        let names_fronts = !options.domains.is_empty() || !options.fronts.is_empty();
        self.check_dropped_fronts(session, &planner.hosts).await?;
        if names_fronts {
            self.fronts = choose_fronts(session, planner, self).await?;
            self.check_dropped_domains(session, planner);
        }
        Ok(())
    }

    /// `--domain` replaces the site's domains, so a mistyped one takes the site offline.
    fn check_dropped_domains(&mut self, session: &Session, planner: &Planner) {
        let Some(SiteRecord { options: earlier, .. }) = planner.stored().site(&self.service) else {
            return;
        };
        let domains = self.options.domains_or(Some(earlier));
        for dropped in earlier.domains.iter().filter(|it| !domains.contains(it)) {
            let warning = format!(
                "https://{dropped} is no longer served; to keep it, add `--domain {dropped}`"
            );
            // A fleet file has its own question.
            if planner.file.is_some() {
                session.warn(&warning);
            } else {
                self.warnings.push(warning);
            }
        }
    }

    fn check_front_options(&self, planner: &Planner) -> Result<(), Failure> {
        let Self { service, options, .. } = self;
        let known: Vec<HostId> = planner.hosts.iter().map(Host::name).collect();
        let has_domain = !options.domains.is_empty() || planner.stored().site(service).is_some();
        for (flag, names) in [("--front", &options.fronts), ("--no-front", &options.dropped_fronts)]
        {
            if let Some(name) = names.iter().find(|name| !known.contains(name)) {
                let text = format!("{flag} names no host of the fleet: {name}");
                return Err(Failure::usage(text, &format!("name one of these: {}", join(&known))));
            }
            if !names.is_empty() && !has_domain {
                let text = format!("{flag} needs a site, and no host serves a domain of {service}");
                return Err(Failure::usage(text, "add `--domain DOMAIN`"));
            }
        }
        Ok(())
    }

    /// Asks for confirmation if a new site would use Let's Encrypt while another site uses a custom
    /// CA. The new site does not inherit that CA, which may be a private one or one for tests.
    fn confirm_default_ca(&self, session: &Session, planner: &Planner) -> Result<(), Failure> {
        let Self { service, options, .. } = self;
        let is_new = !options.domains.is_empty() && planner.stored().site(service).is_none();
        if !is_new || options.acme_directory.is_some() {
            return Ok(());
        }
        let mut sites = planner.stored().served_sites().map(|site| &site.options);
        let custom = sites.find_map(|site| Some((site.acme_directory.as_ref()?, site)));
        let Some((directory, other)) = custom else { return Ok(()) };
        let root = if other.has_acme_root { " --acme-root FILE" } else { "" };
        session.warn(&format!(
            "{service} gets its certificate from Let's Encrypt, unlike {}. For the same CA, add `--acme-directory {directory}{root}`",
            other.service
        ));
        if planner.args.ssh.dry_run { Ok(()) } else { session.confirm("use Let's Encrypt") }
    }

    /// Checks that the hosts of `--no-front` may stop serving the site. A host that no longer has
    /// the site is no error, so that an interrupted run can be repeated.
    async fn check_dropped_fronts(
        &mut self,
        session: &Session,
        hosts: &[Host],
    ) -> Result<(), Failure> {
        let Self { service, options, warnings, .. } = self;
        let (dropped, others): (Vec<Host>, Vec<Host>) =
            hosts.iter().cloned().partition(|host| options.dropped_fronts.contains(&host.name()));
        for host in &dropped {
            match host.facts.caddy.site(service) {
                Some(it) => warnings.extend(check_departure(session, host, &it, &others).await?),
                None => session.warn(&format!("{} is not a front host of {service}", host.name())),
            }
        }
        Ok(())
    }
}

fn read(file: &Path) -> Result<String, Failure> {
    let source = if file == Path::new("-") { Path::new("/dev/stdin") } else { file };
    let text = match File::open(source).and_then(|it| ports::text::read(it, FILE_LIMIT_BYTES)) {
        Ok(text) if text.is_empty() => Err("it is empty".to_owned()),
        Ok(text) => Ok(text),
        Err(error) => Err(error.to_string()),
    };
    text.map_err(|cause| {
        Failure::usage(format!("read {}: {cause}", file.display()), "name another file")
    })
}

/// The service of `--service`, or else the only one that has a site, or the only one of the fleet.
fn service(args: &Setup, record: &FleetRecord) -> Result<ServiceName, Failure> {
    let mut candidates: BTreeSet<&ServiceName> = args.service.iter().collect();
    if candidates.is_empty() {
        // With another `--domain`, that default would replace the site's domain.
        let domains = &args.https.domains;
        let is_meant = |name: &&ServiceName| {
            record
                .site(name)
                .is_some_and(|site| domains.is_empty() || site.options.domains == *domains)
        };
        candidates.extend(record.services.keys().filter(is_meant));
    }
    if candidates.is_empty() {
        candidates.extend(record.placed_services());
    }
    let has_port = |name: &&ServiceName| args.project.get(*name).is_some_and(Option::is_some);
    if !args.service.is_empty()
        && candidates.iter().all(|it| args.project.contains_key(*it))
        && candidates.iter().any(has_port)
    {
        candidates.retain(has_port);
    }

    match candidates.first().filter(|_| candidates.len() == 1) {
        Some(&only) => Ok(only.clone()),
        None => {
            let text = format!(
                "--port and the HTTPS options are for one service, of these: {}",
                join(&candidates)
            );
            Err(Failure::usage(text, "name it with a single `--service NAME`"))
        }
    }
}

async fn choose_fronts(
    session: &Session,
    planner: &Planner,
    SiteRequest { service, options, .. }: &SiteRequest,
) -> Result<Vec<HostId>, Failure> {
    let record = planner.stored();
    let earlier = record.site(service).map(|site| &site.options);
    let domains = options.domains_or(earlier);
    let mut resolved = Vec::new();
    for domain in &domains {
        resolved.push((domain, resolve(&domain.to_string()).await));
    }
    let mut candidates = Vec::new();
    for host in planner.hosts.iter().filter(|host| !options.dropped_fronts.contains(&host.name())) {
        candidates.push((host, session.addresses(host).await));
    }
    let is_front = |host: &Host| {
        record.site(service).is_some_and(|site| site.fronts.contains(&host.name()))
            || options.fronts.contains(&host.name())
    };
    let mut fronts: Vec<_> = candidates.iter().filter(|(host, _)| is_front(host)).collect();
    if fronts.is_empty() {
        // Among equals, the first host wins.
        let best = candidates.iter().min_by_key(|(host, addresses)| {
            let is_target = resolved.iter().any(|(_, found)| !found.is_disjoint(addresses));
            let gets_it = match &planner.file {
                Some(file) => file.services_of(&host.name()).contains(service),
                None => planner.args.hosts.contains(&host.ssh),
            };
            let runs_it = gets_it || host.facts.files.services().contains(service.as_str());
            (!is_target, !runs_it)
        });
        fronts.push(
            best.ok_or_else(|| {
                Failure::usage("--no-front leaves no host for the site", "omit it")
            })?,
        );
    }
    let names: Vec<HostId> = fronts.iter().map(|(host, _)| host.name()).collect();
    let addresses = fronts.iter().flat_map(|(_, addresses)| addresses).copied().collect();
    let earlier = || earlier?.acme_directory.clone();
    let has_own_ca =
        options.acme_directory.clone().or_else(earlier).is_some_and(|it| it != DEFAULT_ACME);
    // A private CA may see DNS records that this machine does not. In a recovery, a lapsed domain
    // must not keep the other services down.
    let may_lack_address = has_own_ca || planner.args.restores_folder();
    for (domain, found) in &resolved {
        check_domain(session, domain, found, (&names, &addresses), may_lack_address)?;
    }
    Ok(if options.fronts.is_empty() { names } else { options.fronts.clone() })
}

/// Checks that the domain resolves to the front hosts.
fn check_domain(
    session: &Session,
    domain: &Domain,
    found: &BTreeSet<IpAddr>,
    (fronts, own): (&[HostId], &BTreeSet<IpAddr>),
    may_lack_address: bool,
) -> Result<(), Failure> {
    let name = fronts.iter().map(HostId::as_str).collect::<Vec<_>>().join(" or ");
    if found.is_empty() {
        let text = format!("{domain} has no address in DNS");
        if may_lack_address {
            session.warn(&format!("{text}, as this machine sees it"));
            return Ok(());
        }
        let next = format!(
            "create an A or AAAA record with the public address of {name}, and wait until it resolves"
        );
        return Err(Failure::rejected(text, &next));
    }
    // Only a warning: behind NAT or a floating address, the host does not know its public address.
    let foreign: Vec<_> = found.difference(own).collect();
    if !foreign.is_empty() {
        let lack = if fronts.len() == 1 {
            format!("{name} does not have")
        } else {
            "no front host has".to_owned()
        };
        session.warn(&format!(
            "{domain} points to {}, which {lack}. Unless that is forwarded to {name}, visitors and the CA \
             will not reach Caddy",
            join(foreign)
        ));
    }
    Ok(())
}
