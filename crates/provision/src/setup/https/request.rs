//! Reads the HTTPS options, checks the domains' DNS and ports from this machine, and chooses the front host.

use std::{collections::BTreeSet, fs::File, io::Read as _, net::IpAddr, path::Path};

use api::{Exit, Failure};
use model::{HostId, ServiceName};

use crate::{
    Session,
    facts::Host,
    join,
    options::{DEFAULT_ACME, Domain, Setup},
    resolve,
};

/// Every inspection of the front host transfers these files.
const FILE_LIMIT_BYTES: usize = 1 << 20;

#[derive(Debug, Default)]
pub(in crate::setup) struct SiteRequest {
    /// The service that `--port` and the HTTPS options are about.
    pub(in crate::setup) service: Option<ServiceName>,
    /// The host that is to serve `--domain`.
    pub(in crate::setup) front: Option<HostId>,
    pub(in crate::setup) page: Option<String>,
    pub(in crate::setup) acme_root: Option<String>,
}

impl SiteRequest {
    pub(in crate::setup) async fn prepare(
        session: &Session,
        args: &Setup,
        hosts: &[Host],
    ) -> Result<Self, Failure> {
        let options = &args.https;
        let page = options.maintenance_page.as_deref().map(read).transpose()?;
        let acme_root = options.acme_root.as_deref().map(read).transpose()?;
        if acme_root
            .as_ref()
            .is_some_and(|pem| tls::Expiry::of_pem(pem).is_none() || pem.contains("PRIVATE KEY"))
        {
            let text = "--acme-root must have PEM certificates, and no private key";
            return Err(Failure::new(
                Exit::Usage,
                text,
                Some("name the root certificate of the ACME server"),
            ));
        }
        let is_needed =
            !options.domains.is_empty() || options.no_domain || page.is_some() || args.port.is_some();
        let service = is_needed.then(|| service(args, hosts)).transpose()?;
        let front = match service.as_ref().filter(|_| !options.domains.is_empty()) {
            Some(service) => Some(choose_front(session, args, hosts, service).await?),
            None => None,
        };
        Ok(Self { service, front, page, acme_root })
    }
}

fn read(file: &Path) -> Result<String, Failure> {
    let source = if file == Path::new("-") { Path::new("/dev/stdin") } else { file };
    let mut bytes = Vec::new();
    let text = match File::open(source)
        .and_then(|it| it.take(FILE_LIMIT_BYTES as u64 + 1).read_to_end(&mut bytes))
    {
        Ok(0) => Err("it is empty".to_owned()),
        Ok(1..=FILE_LIMIT_BYTES) => model::text::decode(&bytes).map_err(|error| format!("it {error}")),
        Ok(_) => Err("it is larger than 1 MiB".to_owned()),
        Err(error) => Err(error.to_string()),
    };
    text.map_err(|cause| {
        Failure::new(Exit::Usage, format!("read {}: {cause}", file.display()), Some("name another file"))
    })
}

/// The service of `--service`, or else the only one that has a site, or the only one of the fleet.
fn service(args: &Setup, hosts: &[Host]) -> Result<ServiceName, Failure> {
    let mut candidates: BTreeSet<ServiceName> = args.service.iter().cloned().collect();
    // A new domain without a name must not replace the domain of another service.
    if candidates.is_empty() && args.https.domains.is_empty() {
        candidates.extend(hosts.iter().flat_map(|host| host.facts.caddy.sites()).map(|site| site.service));
    }
    if candidates.is_empty() {
        candidates.extend(
            hosts.iter().flat_map(|host| host.facts.files.services()).filter_map(|it| it.parse().ok()),
        );
    }
    match candidates.first().filter(|_| candidates.len() == 1) {
        Some(only) => Ok(only.clone()),
        None => {
            let text =
                format!("--port and the HTTPS options are for one service, of these: {}", join(&candidates));
            Err(Failure::new(Exit::Usage, text, Some("name it with a single `--service NAME`")))
        }
    }
}

async fn choose_front(
    session: &Session,
    args: &Setup,
    hosts: &[Host],
    service: &ServiceName,
) -> Result<HostId, Failure> {
    let mut resolved = Vec::new();
    for domain in &args.https.domains {
        resolved.push((domain, resolve(&domain.to_string()).await));
    }
    let earlier = hosts.iter().find_map(|host| host.facts.caddy.site(service));
    for dropped in earlier.iter().flat_map(|site| &site.domains).filter(|it| !args.https.domains.contains(it))
    {
        session.warn(&format!("https://{dropped} is no longer served; to keep it, add `--domain {dropped}`"));
    }
    let mut candidates = Vec::new();
    for host in hosts {
        candidates.push((host, session.addresses(host).await));
    }
    let is_target =
        |addresses: &BTreeSet<IpAddr>| resolved.iter().any(|(_, found)| !found.is_disjoint(addresses));
    // Among equals, the first host wins.
    let rank = |(host, addresses): &&(&Host, BTreeSet<IpAddr>)| {
        let is_front = host.facts.caddy.site(service).is_some();
        let runs_it =
            host.facts.files.services().contains(service.as_str()) || args.hosts.contains(&host.ssh);
        (!is_front, !is_target(addresses), !runs_it)
    };
    let (front, addresses) = match &args.https.front {
        Some(name) => candidates.iter().find(|(host, _)| host.name() == *name),
        None => candidates.iter().min_by_key(rank),
    }
    .ok_or_else(|| {
        let next = format!("name one of these: {}", join(hosts.iter().map(Host::name)));
        Failure::new(Exit::Usage, "--front names no host of the fleet", Some(&next))
    })?;
    let earlier = || earlier?.acme_directory;
    let has_own_ca = args.https.acme_directory.clone().or_else(earlier).is_some_and(|it| it != DEFAULT_ACME);
    for (domain, found) in &resolved {
        check_domain(session, domain, found, (front, addresses), has_own_ca)?;
    }
    Ok(front.name())
}

/// `has_own_ca`: a private CA may see DNS records that this machine does not.
fn check_domain(
    session: &Session,
    domain: &Domain,
    found: &BTreeSet<IpAddr>,
    (front, own): (&Host, &BTreeSet<IpAddr>),
    has_own_ca: bool,
) -> Result<(), Failure> {
    let name = front.name();
    if found.is_empty() {
        let text = format!("{domain} has no address in DNS");
        if has_own_ca {
            session.warn(&format!("{text}, as this machine sees it"));
            return Ok(());
        }
        let next = format!(
            "create an A or AAAA record with the public address of {name}, and wait until it resolves"
        );
        return Err(Failure::new(Exit::Rejected, text, Some(&next)));
    }
    // Behind NAT or a floating address, the host does not know its public address.
    let foreign: Vec<_> = found.difference(own).collect();
    if !foreign.is_empty() {
        session.warn(&format!(
            "{domain} points to {}, which {name} does not have. Unless that is forwarded to {name}, visitors and the CA \
             will not reach Caddy",
            join(foreign)
        ));
    }
    Ok(())
}
