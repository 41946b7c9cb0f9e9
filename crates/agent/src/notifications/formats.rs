//! The request bodies for webhooks and Slack, and the signature of Standard Webhooks 1.0.

use std::time::{Duration, UNIX_EPOCH};

use aws_lc_rs::hmac;
use base64::{Engine as _, engine::general_purpose::STANDARD};
use model::{fleet::Message, time::WallTime};
use serde_json::{Value, json};

/// Slack rejects a section of more than 3,000 characters.
const MAX_SLACK_BYTES: usize = 2990;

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

/// Users' text appears only in `plain_text` objects, in which Slack parses no markup, links or mentions.
pub(super) fn slack(cluster: &str, Envelope { id, at, message }: &Envelope) -> Value {
    let plain = |text: &str| json!({ "type": "plain_text", "text": escape(text), "emoji": false });
    let title = escape(&format!("{cluster}: {}", message.title));
    let heading = json!({ "type": "mrkdwn", "text": format!("*{title}*"), "verbatim": true });
    let texts =
        [heading].into_iter().chain(message.details.iter().chain(&message.next).map(|line| plain(line)));
    let mut blocks: Vec<Value> = texts.map(|text| json!({ "type": "section", "text": text })).collect();
    blocks.push(json!({ "type": "context", "elements": [plain(&format!("{} · {id}", time(*at)))] }));
    json!({ "text": title, "mrkdwn": false, "unfurl_links": false, "unfurl_media": false, "blocks": blocks })
}

fn escape(text: &str) -> String {
    let mut escaped = text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;");
    escaped.truncate(escaped.floor_char_boundary(MAX_SLACK_BYTES));
    escaped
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
    fn signatures_match_those_of_the_python_package_standardwebhooks() {
        assert_eq!(
            signature(&[vec![1; 32], vec![2; 32]], "msg_1", "1700000000", r#"{"a":"é"}"#),
            "v1,iNPUmk5P8d/LYhZtYkc3rAouhw5K+TPGhW6pHkDBHn4= v1,/BGTcHNWczH+ndNWPxI0/xazPyZ/RtpFvn/KVCr5wjQ="
        );
    }

    #[test]
    fn slack_gets_users_text_as_escaped_plain_text_within_its_limit() {
        let details = vec!["<!channel> *a* &".into(), "&".repeat(700)];
        let message = Message { title: "web is down".into(), details, ..Message::default() };
        let body = slack("prod", &Envelope { id: "msg_1".into(), at: WallTime(0), message });
        assert_eq!(body["text"], "prod: web is down");
        assert_eq!(
            body["blocks"][1]["text"],
            json!({ "type": "plain_text", "text": "&lt;!channel&gt; *a* &amp;", "emoji": false })
        );
        assert!(body["blocks"][2]["text"]["text"].as_str().unwrap().len() <= 3000);
    }
}
