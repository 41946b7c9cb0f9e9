//! The URL paths that follow the access token.

#[derive(Clone, Copy)]
pub(crate) enum Route<'a> {
    Overview,
    Service(&'a str),
    Rollout(&'a str, u64),
}

impl<'a> Route<'a> {
    pub(crate) fn parse(path: &'a str) -> Option<Self> {
        match path.split('/').collect::<Vec<_>>()[..] {
            [""] => Some(Self::Overview),
            ["services", name] => Some(Self::Service(name)),
            ["services", name, id] => {
                Some(Self::Rollout(name, id.strip_prefix('r')?.parse().ok()?))
            }
            _ => None,
        }
    }

    /// Service names have no character that needs encoding.
    pub(crate) fn path(self) -> String {
        match self {
            Self::Overview => String::new(),
            Self::Service(name) => format!("services/{name}"),
            Self::Rollout(name, id) => format!("services/{name}/r{id}"),
        }
    }
}

/// The media type and content of an embedded asset.
pub(crate) fn asset(path: &str) -> Option<(&'static str, &'static str)> {
    match path {
        "page.css" => Some(("text/css; charset=utf-8", include_str!("../assets/page.css"))),
        "page.js" => Some(("text/javascript; charset=utf-8", include_str!("../assets/page.js"))),
        "icon.svg" => Some(("image/svg+xml", include_str!("../assets/icon.svg"))),
        _ => None,
    }
}
