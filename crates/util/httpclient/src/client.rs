//! The HTTP client, which enforces limits and optionally follows redirects.

use std::sync::Arc;

use http::header::LOCATION;
use hyper_util::client::proxy::matcher::Matcher;

use crate::{
    Error, Limits, Request, Response,
    limits::Deadline,
    network::System,
    redirect::{self, RedirectPolicy},
    request::Parts,
    route,
    transport::{self, Exchange, Transport},
};

/// An HTTP and HTTPS client. It is cheap to create, and its clones share the root certificates.
#[derive(Debug, Clone)]
#[must_use]
pub struct Client {
    pub(crate) transport: Transport,
    pub(crate) proxies: Option<Arc<Matcher>>,
    max_redirects: u8,
    redirect_policy: Option<Arc<dyn RedirectPolicy>>,
}

impl Default for Client {
    fn default() -> Self {
        Self::new()
    }
}

impl Client {
    /// A client that uses the environment's proxies and follows no redirects.
    pub fn new() -> Self {
        Self {
            transport: Transport {
                network: Arc::new(System),
                tls: Arc::default(),
                reset_on_close: false,
            },
            proxies: route::proxies_from_env().map(Arc::new),
            max_redirects: 0,
            redirect_policy: None,
        }
    }

    /// Disables proxies.
    pub fn direct(self) -> Self {
        Self { proxies: None, ..self }
    }

    /// Follows up to `max` redirects per request.
    ///
    /// A redirect fails if it leads from https to http, leads to a link-local address, or would
    /// send the request's body to another origin. From the first change of origin on, only the
    /// headers `Range` and `Accept-Encoding` are sent. `If-None-Match` is sent to the first URL
    /// only.
    ///
    /// A proxy does its own name lookup, so it is responsible for blocking access to its own
    /// metadata service.
    pub fn follow_redirects(self, max: u8) -> Self {
        Self { max_redirects: max, ..self }
    }

    /// Applies these rules to each redirect.
    pub fn redirect_policy(self, policy: impl RedirectPolicy + 'static) -> Self {
        Self { redirect_policy: Some(Arc::new(policy)), ..self }
    }

    /// Closes connections with a TCP reset, so that frequent requests do not fill the port range
    /// with `TIME_WAIT`.
    pub fn reset_on_close(mut self) -> Self {
        self.transport.reset_on_close = true;
        self
    }

    /// Sends a request, and returns when the response's headers have arrived. The limits also apply
    /// to reading the body.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn send(&self, request: Request, limits: Limits) -> Result<Response, Error> {
        let total = Deadline::start(limits.total, "answer");
        let first_byte = Deadline::start(limits.first_byte, "answer");
        // Boxed, because each caller's future would otherwise hold the state of a TLS handshake.
        let exchange = Box::pin(self.follow(request.0?, limits));
        Ok(Response::new(total.run(first_byte.run(exchange)).await?, limits, total))
    }

    async fn follow(&self, mut request: Parts, limits: Limits) -> Result<Exchange, Error> {
        for redirects in 0..=self.max_redirects {
            let connect = async {
                let network = &*self.transport.network;
                let proxies = self.proxies.as_deref();
                let route = route::choose(network, proxies, &request.url, redirects > 0).await?;
                Ok((self.transport.connect(&request.url, &route).await?, route))
            };
            let (stream, route) =
                Deadline::start(limits.connect, "connection").run(connect).await?;
            let exchange = transport::exchange(stream, &request, &route).await?;
            let status = exchange.response.status();
            if self.max_redirects == 0 || !redirect::is_redirect(status) {
                return Ok(exchange);
            }
            let location =
                exchange.response.headers().get(LOCATION).and_then(|value| value.to_str().ok());
            request = redirect::follow(request, status, location, self.redirect_policy.as_deref())?;
        }
        Err(Error::Redirect("there are too many redirects"))
    }
}
