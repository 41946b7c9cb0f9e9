//! Parses the `[system]` table.

use std::{ops::RangeInclusive, time::Duration};

use model::system::Kind;
use toml::Value;

use super::service::{ChannelFragment, channel, signatures};
use crate::{
    DEFAULTS, SshLogin, SystemDeadlines,
    section::{Field, Section},
    values::{boolean, duration, label, number, one_of, text},
};

const DEADLINE: RangeInclusive<Duration> = Duration::from_secs(1)..=Duration::from_secs(6 * 3600);

pub(crate) struct SystemFragment {
    pub(crate) kind: Field<Kind>,
    pub(crate) name: Field<String>,
    pub(crate) ssh: Option<Vec<SshLogin>>,
    pub(crate) ssh_port: Field<u16>,
    pub(crate) witnesses: Field<u16>,
    pub(crate) always_drains: Field<bool>,
    pub(crate) unguarded_boot: Field<bool>,
    pub(crate) ignore_units: Field<Vec<String>>,
    pub(crate) unsigned_channel: Field<bool>,
    pub(crate) deadlines: Option<SystemDeadlines>,
    pub(crate) channel: Field<ChannelFragment>,
    pub(crate) signatures: Field<signatures::SignaturesFragment>,
    pub(crate) sources: Field<Vec<String>>,
}

pub(super) fn read(mut section: Section<'_>) -> SystemFragment {
    let logins = section
        .list("ssh")
        .or(Vec::new())
        .map(|all| all.into_iter().map(login).collect::<Vec<_>>());
    let fragment = SystemFragment {
        kind: section.read("kind", one_of([("nixos", Kind::Nixos), ("script", Kind::Script)])),
        name: section.read("name", label),
        ssh: logins.and_then(|logins| logins.into_iter().collect()),
        ssh_port: section.read("ssh_port", number(1..=u16::MAX)),
        witnesses: section.read("witnesses", number(0..=1)),
        always_drains: section.read("drain", one_of([("always", true), ("when_needed", false)])),
        unguarded_boot: section.read("unguarded_boot", boolean),
        ignore_units: section.read("ignore_units", crate::values::texts),
        unsigned_channel: section.read("unsigned_channel", boolean),
        deadlines: deadlines(section.section("deadlines")),
        channel: section.optional_section("channel").map(channel::read),
        signatures: section.optional_section("signatures").map(signatures::read),
        sources: section.read("sources", crate::access::sources),
    };
    section.finish(|_| None);
    fragment
}

fn deadlines(mut section: Section<'_>) -> Option<SystemDeadlines> {
    let defaults = DEFAULTS.system_deadlines;
    let activate = section.read("activate", duration(DEADLINE)).or(defaults.activate);
    let confirm = section.read("confirm", duration(DEADLINE)).or(defaults.confirm);
    let boot = section.read("boot", duration(DEADLINE)).or(defaults.boot);
    section.finish(|_| None);
    Some(SystemDeadlines { activate: activate?, confirm: confirm?, boot: boot? })
}

fn login(mut section: Section<'_>) -> Option<SshLogin> {
    let sink = section.sink();
    let user = section.read("user", label).required(sink);
    let key = section.read("key", public_key).required(sink);
    section.finish(|_| None);
    Some(SshLogin { user: user?, key: key? })
}

fn public_key(value: &Value) -> Result<String, String> {
    let line = text(value)?;
    let words: Vec<&str> = line.split_whitespace().collect();
    let is_key = |pair: &&[&str]| {
        ["ssh-", "ecdsa-", "sk-"].iter().any(|kind| pair[0].starts_with(kind))
            && pair[1].starts_with("AAAA")
    };
    let key = words.windows(2).find(is_key).map(|pair| pair.join(" "));
    key.ok_or_else(|| "must be a public key, as in authorized_keys: \"ssh-ed25519 AAAA...\"".into())
}
