//! The output of `whoami` and `ban list`.

use api::v1::{ListBansResponse, WhoAmIResponse};

use super::{Printer, json, paint::Paint, stale, table::Table, text};

impl Printer {
    pub(crate) fn whoami(&mut self, response: &WhoAmIResponse) {
        let WhoAmIResponse {
            name,
            known_by,
            role,
            answered_by,
            services,
            identity,
            agent_key,
            key,
        } = response;
        let part = |before: &str, text: &str| {
            if text.is_empty() { String::new() } else { format!("{before}{text}") }
        };
        let scope = part(" of ", &services.join(", "));
        let agent_key = part(", whose key is ", agent_key);
        let key = part("\nyour key is ", key);
        let text = || {
            format!(
                "{name}, {role}{scope}, authenticated by {known_by}: {identity}{key}\nreported by \
                 {answered_by}{agent_key}\n"
            )
        };
        self.print(|| json::to_object(response).into(), |_| text());
    }

    pub(crate) fn bans(&mut self, list: &ListBansResponse) {
        self.print(
            || json::to_object(list).into(),
            |paint| stale::banner(list, paint) + &bans(list, paint),
        );
    }
}

fn bans(list: &ListBansResponse, paint: Paint) -> String {
    let mut table = Table::new(["banned", "since (UTC)", "by"]);
    for ban in &list.bans {
        let note = if ban.note.is_empty() { String::new() } else { format!(" ({})", ban.note) };
        let by = ban.by.as_ref().map(text::by).unwrap_or_default();
        table.row([format!("{} {}{note}", ban.kind, ban.name), text::date(ban.at_ms), by]);
    }
    if table.is_empty() { "no bans".to_owned() } else { table.text(paint) }
}
