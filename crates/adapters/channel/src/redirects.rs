//! Applies the host's download restrictions to redirects, so that a server cannot bypass them.

use httpclient::{RedirectPolicy, Url};
use model::ServiceName;
use ports::channel::is_below;

/// The allowed redirect targets. The default allows https and loopback, and forwards no configured
/// headers.
#[derive(Debug, Clone, Default)]
pub struct Redirects {
    /// Whether the target may be `http://` outside loopback.
    pub allows_plaintext: bool,
    /// The target must be within the `sources` of each of these services.
    pub sources: Vec<(ServiceName, Vec<String>)>,
    /// The URL prefix for which the request's headers are configured in `store.headers`. The
    /// headers are only forwarded to redirect targets under this prefix.
    pub headers_url: Option<String>,
}

impl RedirectPolicy for Redirects {
    fn check(&self, target: &Url) -> Result<(), String> {
        if !self.allows_plaintext && is_plaintext(target) {
            return Err(
                "it is plaintext; redirect to https, or on a trusted network set transport.insecure = true"
                    .into(),
            );
        }
        match self
            .sources
            .iter()
            .find(|(_, allowed)| !allowed.iter().any(|prefix| is_within(target, prefix)))
        {
            Some((service, _)) => Err(format!(
                "the target is outside service.{service}.sources; add its location there, on the hosts"
            )),
            None => Ok(()),
        }
    }

    fn keeps_headers(&self, target: &Url) -> bool {
        self.headers_url.as_ref().is_some_and(|prefix| is_within(target, prefix))
    }
}

/// Whether a request to this URL crosses the network without TLS.
pub(crate) fn is_plaintext(url: &Url) -> bool {
    !url.is_https() && !url.is_loopback()
}

fn is_within(target: &Url, prefix: &str) -> bool {
    Url::parse(prefix)
        .is_ok_and(|prefix| is_below(&target.without_query(), &prefix.without_query()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn url(text: &str) -> Url {
        Url::parse(text).unwrap()
    }

    #[test]
    fn remote_plaintext_redirect_requires_opt_in() {
        for target in
            ["https://files.test/", "http://127.0.0.2/", "http://[::1]/", "http://LOCALHOST/"]
        {
            assert_eq!(Redirects::default().check(&url(target)), Ok(()), "{target}");
        }
        for target in ["http://files.test/", "http://192.0.2.1/", "http://localhost.test/"].map(url)
        {
            assert!(
                Redirects::default().check(&target).unwrap_err().contains("transport.insecure")
            );
            assert_eq!(
                Redirects { allows_plaintext: true, ..Redirects::default() }.check(&target),
                Ok(())
            );
        }
    }

    #[test]
    fn sources_and_headers_match_by_url_prefix() {
        let prefix = "https://Files.test:443/web/".to_owned();
        let sources = vec![("web".parse().unwrap(), vec!["/srv".into(), prefix.clone()])];
        let redirects = Redirects { allows_plaintext: true, sources, headers_url: Some(prefix) };
        for (target, is_within) in [
            ("https://files.test/web/1?sig=..", true),
            ("https://files.test/web2/1", false),
            ("https://files.test/web/%2e%2e/api/1", false),
            ("https://other.test/web/1", false),
        ] {
            let found =
                (redirects.check(&url(target)).is_ok(), redirects.keeps_headers(&url(target)));
            assert_eq!(found, (is_within, is_within), "{target}");
        }
    }
}
