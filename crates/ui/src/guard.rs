//! Rejects requests from other local users, from other sites and through DNS rebinding.

use http::{Method, Request, StatusCode};
use subtle::ConstantTimeEq as _;

/// The headers of every response.
pub(crate) const HEADERS: [(&str, &str); 7] = [
    (
        "content-security-policy",
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
         base-uri 'none'; form-action 'none'; frame-ancestors 'none'",
    ),
    ("cache-control", "no-store"),
    ("cross-origin-opener-policy", "same-origin"),
    ("cross-origin-resource-policy", "same-origin"),
    ("referrer-policy", "no-referrer"),
    ("x-content-type-options", "nosniff"),
    ("allow", "GET"),
];

pub(crate) struct Guard {
    pub(crate) port: u16,
    /// The first segment of every path. A cookie would be sent to all other servers on 127.0.0.1
    /// too.
    pub(crate) token: String,
}

pub(crate) struct Refusal {
    pub(crate) status: StatusCode,
    pub(crate) text: String,
}

/// 128 random bits, in hexadecimal.
pub(crate) fn secret() -> String {
    format!("{:032x}", rand::random::<u128>())
}

impl Guard {
    /// Returns the part of the path that follows the token.
    pub(crate) fn admit<'r, B>(&self, request: &'r Request<B>) -> Result<&'r str, Refusal> {
        let header =
            |name| request.headers().get(name).map(|value| value.to_str().unwrap_or_default());
        let forbidden =
            |text: &str| Err(Refusal { status: StatusCode::FORBIDDEN, text: text.to_owned() });
        let Some(host) = header("host").filter(|host| self.is_own(host)) else {
            let port = self.port;
            return forbidden(&format!(
                "This page is served only as 127.0.0.1:{port} or localhost:{port}. \
                 From another machine, use a tunnel with the same port: ssh -L {port}:127.0.0.1:{port} HOST"
            ));
        };
        // The browser is opened through a local file, which counts as another site. So allow
        // top-level navigation.
        let is_navigation = header("sec-fetch-mode") == Some("navigate")
            && header("sec-fetch-dest") == Some("document");
        let is_other_site =
            !matches!(header("sec-fetch-site"), None | Some("same-origin" | "none"));
        let is_other_origin =
            header("origin").is_some_and(|origin| origin.strip_prefix("http://") != Some(host));
        if is_other_origin || (is_other_site && !is_navigation) {
            return forbidden("Other sites may not load this page. Open it in a tab of its own.");
        }
        let path = request.uri().path().strip_prefix('/').unwrap_or_default();
        let (token, rest) = path.split_once('/').unwrap_or((path, ""));
        if !bool::from(token.as_bytes().ct_eq(self.token.as_bytes())) {
            return forbidden(
                "Open the whole address that `deployinator ui` printed. It changes with each start.",
            );
        }
        if request.method() != Method::GET {
            return Err(Refusal {
                status: StatusCode::METHOD_NOT_ALLOWED,
                text: "This page is read-only.".into(),
            });
        }
        Ok(rest)
    }

    fn is_own(&self, host: &str) -> bool {
        let (name, port) = host.split_once(':').unwrap_or((host, "80"));
        matches!(name, "127.0.0.1" | "localhost") && port == self.port.to_string()
    }
}
