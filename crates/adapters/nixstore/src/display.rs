//! Formats lists for messages.

pub(crate) fn list(items: &[String]) -> String {
    items.join(", ")
}
