//! The frame of every page, and the warnings about lost connections.

use api::{ClientError, format::shortened};
use maud::{DOCTYPE, Markup, html};

use super::{
    Page, advice, gates,
    widgets::{Tone, time},
};
use crate::route::Route;

pub(super) fn document(page: &Page<'_>, route: Route<'_>, state: &str, content: &Markup) -> Markup {
    let home = page.link(Route::Overview);
    let subject = match route {
        Route::Overview => "Fleet",
        Route::Service(name) | Route::Rollout(name, _) => name,
    };
    html! {
        (DOCTYPE)
        html lang="en" data-instance=(page.instance) {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                title { (state) " · " (subject) " · Deployinator" }
                link rel="icon" href={ (home) "icon.svg" };
                link rel="stylesheet" href={ (home) "page.css" };
                script type="module" src={ (home) "page.js" } {}
                noscript { meta http-equiv="refresh" content="5"; }
            }
            body {
                div #disconnected role="alert" hidden {
                    strong { "Disconnected. " }
                    "This page is out of date, because " code { "deployinator ui" }
                    " does not answer. If it has ended, run it again and open the new address."
                }
                div #toast role="status" {}
                div #page {
                    (header(page, route))
                    main {
                        (outage(page))
                        div.stack.outdated[!page.snapshot.is_live()] #content { (gates::freeze(page)) (content) }
                    }
                    (footer(page))
                }
            }
        }
    }
}

fn header(page: &Page<'_>, route: Route<'_>) -> Markup {
    let home = page.link(Route::Overview);
    let snapshot = page.snapshot;
    html! {
        header.top {
            nav aria-label="Breadcrumb" {
                a.brand href=(home) aria-label="Deployinator: all services" {
                    img src={ (home) "icon.svg" } alt="" width="22" height="22";
                    "Deployinator"
                }
                @match route {
                    Route::Overview => {},
                    Route::Service(name) => span aria-current="page" { (name) },
                    Route::Rollout(name, id) => {
                        span { a href=(page.link(Route::Service(name))) { (name) } }
                        span aria-current="page" { "r" (id) }
                    },
                }
            }
            @if let [option, fleet, ..] = page.fleet_options {
                @if option == "--fleet" { span.badge.neutral { (fleet) } }
            }
            @if snapshot.is_live() { span.live.good { "Live" } } @else { span.live.bad { "Not live" } }
        }
    }
}

fn outage(page: &Page<'_>) -> Markup {
    let status = &page.snapshot.status;
    let (title, reason, hint) = match &page.snapshot.error {
        Some(error @ ClientError::Refused { .. }) => (
            "The fleet refuses access",
            error.to_string(),
            html! { p { (error.next().unwrap_or_default()) } },
        ),
        Some(error) => ("The fleet does not answer", error.to_string(), html! {}),
        None if status.stale => {
            let stale =
                api::Stale { reason: status.stale_reason.clone(), missing: status.missing.clone() };
            let hint = super::widgets::capitalized(&stale.hint());
            let title = if stale.is_election() {
                "The fleet has no leader"
            } else {
                "The fleet has no majority"
            };
            (title, stale.reason, advice::render_trusted(page, &hint))
        }
        None => return html! {},
    };
    html! {
        section.card.callout.bad #outage role="alert" {
            header { (Tone::Bad) h2 { (title) } }
            div.entry {
                p { strong { (reason) } }
                p { "The last known state is shown below. This page keeps trying." }
                (hint)
            }
        }
    }
}

fn footer(page: &Page<'_>) -> Markup {
    let snapshot = page.snapshot;
    html! {
        footer {
            span { "Cluster " (shortened(&snapshot.status.cluster)) }
            @if let Some(leader) = snapshot.status.leader.as_ref().filter(|_| snapshot.is_live()) {
                span { "Leader " (leader) }
            }
            @if let Some(caller) = &snapshot.caller {
                span {
                    "You are " (caller.name) ", " (caller.role)
                    @if !caller.services.is_empty() { " of " (caller.services.join(", ")) }
                }
            }
            span #updated { "Updated " (time(snapshot.status_at_ms, snapshot.polled_at_ms)) }
            span { "Times are in UTC" }
        }
    }
}
