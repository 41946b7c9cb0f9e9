//! The settings of a site.
//!
//! The first line of a site's file repeats them, for command lines that know no record.

mod features;
mod hold;

use model::ServiceName;
use serde::{Deserialize, Serialize};

pub(crate) use self::{features::Features, hold::Hold};
use crate::options::Domain;

pub(crate) const SITE_PREFIX: &str = "# deployinator-site ";

/// The settings of one service's site.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Site {
    pub service: ServiceName,
    pub domains: Vec<Domain>,
    pub acme_directory: Option<String>,
    pub has_acme_root: bool,
    /// All ports that Caddy sends requests to. After a change of ports this includes the previous
    /// ones, because running processes keep using those until their next start.
    pub ports: Vec<u16>,
    #[serde(default, skip_serializing_if = "Features::is_empty")]
    pub features: Features,
    /// The hosts that run Caddy for this site forward ACME challenges to each other. False for a
    /// site that Deployinator 0.4 created.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub forwards_challenges: bool,
}

impl Site {
    pub fn page_file(&self) -> String {
        format!("{}.html", self.service)
    }

    pub fn root_file(&self) -> String {
        format!("{}-acme.crt", self.service)
    }

    pub fn directives_file(&self) -> String {
        format!("{}.directives", self.service)
    }

    pub fn site_file(&self) -> String {
        format!("{}.caddy", self.service)
    }

    /// The names of the site's files, in the order of their removal. The `.caddy` file is last,
    /// because a removal that resumes after an interruption needs it to find the others.
    pub(crate) fn files(&self) -> [String; 4] {
        [self.page_file(), self.root_file(), self.directives_file(), self.site_file()]
    }

    pub fn first_line(&self) -> String {
        format!(
            "{SITE_PREFIX}{}",
            serde_json::to_string(self).expect("it has only strings and numbers")
        )
    }

    pub fn urls(&self) -> String {
        self.domains.iter().map(|domain| format!("https://{domain}")).collect::<Vec<_>>().join(", ")
    }
}
