//! The request bodies for webhooks and Slack, and the signature of Standard Webhooks 1.0.

use std::time::{Duration, UNIX_EPOCH};

use aws_lc_rs::hmac;
use base64::{Engine as _, engine::general_purpose::STANDARD};
use model::{fleet::Message, time::WallTime};
use serde_json::{Value, json};

/// Slack rejects a section of more than 3,000 characters.
const MAX_SECTION_BYTES: usize = 2990;
/// Discord rejects a message of more than 2,000 characters.
const MAX_TEXT_BYTES: usize = 2000;

/// A message that is ready to be sent.
pub(super) struct Envelope {
    /// The message id. It stays the same across retries and leader changes.
    pub(super) id: String,
    pub(super) at: WallTime,
    pub(super) message: Message,
}

pub(super) fn webhook(cluster: &str, Envelope { id, at, message }: &Envelope) -> Value {
    json!({
        "id": id,
        "type": message.kind,
        "timestamp": time(*at),
        "data": {
            "cluster": cluster,
            "services": message.services,
            "rollout": message.rollout.map(|rollout| rollout.to_string()),
            "release": message.release,
            "outcome": message.outcome,
            "holds": message.holds,
            "title": message.title,
            "details": message.details,
            "next": message.next,
        },
    })
}

/// In the blocks, users' text appears only in `plain_text` objects, in which Slack parses no
/// markup, links or mentions.
pub(super) fn slack(cluster: &str, Envelope { id, at, message }: &Envelope) -> Value {
    let section = |text: &str| shorten(&escape(text), MAX_SECTION_BYTES);
    let plain = |text: &str| json!({ "type": "plain_text", "text": section(text), "emoji": false });
    let title = format!("{cluster}: {}", message.title);
    let heading =
        json!({ "type": "mrkdwn", "text": format!("*{}*", section(&title)), "verbatim": true });
    let texts = [heading]
        .into_iter()
        .chain(message.details.iter().chain(&message.next).map(|line| plain(line)));
    let mut blocks: Vec<Value> =
        texts.map(|text| json!({ "type": "section", "text": text })).collect();
    blocks
        .push(json!({ "type": "context", "elements": [plain(&format!("{} · {id}", time(*at)))] }));
    let text = full_text(title, message);
    json!({ "text": text, "mrkdwn": false, "unfurl_links": false, "unfurl_media": false, "blocks": blocks })
}

/// The whole message as plain text, for chat services that ignore Slack's blocks. The details are
/// shortened to the space that remains after the title and the suggested commands.
fn full_text(title: String, message: &Message) -> String {
    let title = fit(&[title], MAX_TEXT_BYTES / 8);
    let next = fit(&message.next, MAX_TEXT_BYTES * 5 / 8);
    let details = fit(&message.details, MAX_TEXT_BYTES - title.len() - next.len());
    [title, details, next].concat().trim_end().to_owned()
}

/// Escapes the lines and ends each with a newline. Shortens the longest ones until all fit into
/// `limit` bytes.
fn fit(lines: &[String], limit: usize) -> String {
    let lines: Vec<_> = lines.iter().map(|line| escape(&break_mentions_and_links(line))).collect();
    let fits =
        |width: &usize| lines.iter().map(|line| line.len().min(*width) + 1).sum::<usize>() <= limit;
    let width = (0..limit).rfind(fits).unwrap_or_default();
    lines.iter().map(|line| shorten(line, width) + "\n").collect()
}

/// Mattermost and Discord ignore `mrkdwn: false`, so they would act on `@name` and `[text](url)`. A
/// zero-width space prevents that. Email addresses and the service `@system` stay intact, because
/// people copy them into commands.
fn break_mentions_and_links(line: &str) -> String {
    let mut broken = String::new();
    for (at, character) in line.char_indices() {
        broken.push(character);
        let before = &line[..at];
        let after = &line[at + character.len_utf8()..];
        let is_markup = match character {
            // Discord recognises `@everyone` and `@here` even inside a word.
            '@' if after.starts_with("everyone") || after.starts_with("here") => true,
            '@' => {
                let name =
                    after.split(|it: char| !it.is_alphanumeric() && !"._-".contains(it)).next();
                !before.ends_with(char::is_alphanumeric) && name != Some("system")
            }
            ']' => after.starts_with('('),
            _ => false,
        };
        broken.extend(is_markup.then_some('\u{200b}'));
    }
    broken
}

fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}

/// Cuts escaped text to `limit` bytes, but not inside an entity such as `&amp;`.
fn shorten(escaped: &str, limit: usize) -> String {
    if escaped.len() <= limit {
        return escaped.to_owned();
    }
    let kept = &escaped[..escaped.floor_char_boundary(limit.saturating_sub('…'.len_utf8()))];
    let cut_entity = kept.rfind('&').filter(|at| !kept[*at..].contains(';'));
    format!("{}…", &kept[..cut_entity.unwrap_or(kept.len())])
}

fn time(at: WallTime) -> String {
    humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_millis(at.0)).to_string()
}

/// The value of `webhook-signature`, with one signature for each secret.
pub(super) fn signature(secrets: &[Vec<u8>], id: &str, timestamp: &str, body: &str) -> String {
    let content = format!("{id}.{timestamp}.{body}");
    let tags = secrets
        .iter()
        .map(|secret| hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, secret), content.as_bytes()));
    tags.map(|tag| format!("v1,{}", STANDARD.encode(tag))).collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signatures_match_python_standardwebhooks() {
        assert_eq!(
            signature(&[vec![1; 32], vec![2; 32]], "msg_1", "1700000000", r#"{"a":"é"}"#),
            "v1,iNPUmk5P8d/LYhZtYkc3rAouhw5K+TPGhW6pHkDBHn4= v1,/BGTcHNWczH+ndNWPxI0/xazPyZ/RtpFvn/KVCr5wjQ="
        );
    }

    #[test]
    fn slack_text_is_escaped_and_truncated() {
        let details = vec!["<!channel> *a* &".into(), "&".repeat(700)];
        let message = Message { title: "web is down".into(), details, ..Message::default() };
        let body = slack("prod", &Envelope { id: "msg_1".into(), at: WallTime(0), message });
        let text = body["text"].as_str().unwrap();
        assert!(text.starts_with("prod: web is down\n&lt;!channel&gt; *a* &amp;\n&amp;"), "{text}");
        assert!(text.len() <= 2000 && text.ends_with("&amp;…"), "{text}");
        assert_eq!(
            body["blocks"][1]["text"],
            json!({ "type": "plain_text", "text": "&lt;!channel&gt; *a* &amp;", "emoji": false })
        );
        assert!(body["blocks"][2]["text"]["text"].as_str().unwrap().len() <= 3000);
    }

    #[test]
    fn truncation_keeps_every_line_and_the_command() {
        let details = (0..6).map(|number| format!("h{number}: {}", "é".repeat(350))).collect();
        let command = format!("`deployinator approve {}`", "a".repeat(600));
        let message = Message { details, next: vec![command.clone()], ..Message::default() };
        let text = full_text("title".into(), &message);
        assert!(
            text.len() <= 2000 && text.lines().count() == 8 && text.ends_with(&command),
            "{text}"
        );
    }

    #[test]
    fn text_cannot_inject_mentions_or_links() {
        for (line, expected) in [
            (
                "@channel, (@bob) x@everyone @system-admins",
                "@|channel, (@|bob) x@|everyone @|system-admins",
            ),
            ("[runbook](https://example.com)", "[runbook]|(https://example.com)"),
            (
                "ann@example.com [::1]:80 `--service @system`",
                "ann@example.com [::1]:80 `--service @system`",
            ),
        ] {
            assert_eq!(
                full_text(line.into(), &Message::default()).replace('\u{200b}', "|"),
                expected
            );
        }
    }
}
