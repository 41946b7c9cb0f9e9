//! The address of the web page.

use serde_json::json;

use super::Printer;

impl Printer {
    /// The address has a line of its own and is never wrapped, so that terminals make it a link.
    pub(crate) fn page_address(&mut self, url: &str) {
        self.write(&if self.json {
            json!({ "item": "ui", "url": url }).to_string()
        } else {
            format!("{url}\nserving this read-only page until Ctrl-C; keep its address private")
        });
    }
}
