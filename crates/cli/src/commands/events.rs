//! `events`: prints or follows the event log.

mod summary;

use api::{
    Step,
    v1::{Event, Outcome, event::Detail, events_response::Item},
};

use self::summary::Summary;
use super::{
    Context,
    shared::{follow::service_states, reader},
};
use crate::{args::Events, failure::Failure};

pub(super) async fn run(context: &mut Context, args: Events) -> Result<u8, Failure> {
    reader::until_closed(print(context, args)).await
}

async fn print(context: &mut Context, args: Events) -> Result<u8, Failure> {
    // With a cursor, a gap marks where the complete log begins. Scripts get one only with `--after`.
    let after = if context.json { args.after } else { Some(args.after.unwrap_or_default()) };
    let application = context.application(args.service.named.as_ref()).await;
    let service = args.service.name().filter(|_| application.is_none());
    let is_foreign =
        |service: &str| application.as_ref().is_some_and(|it| it.service(service).is_none());

    let mut summary = Summary::new(service.is_some());
    let mut events = context.client.events(service.as_ref(), after, args.follow);
    while let Some(step) = events.next().await? {
        match step {
            Step::Item(Item::Event(event)) if is_foreign(event.service()) => (),
            Step::Item(Item::Event(event)) if context.json || context.printer.details => {
                print_event(context, event).await;
            }
            Step::Item(Item::Event(event)) => {
                if let Some(event) = summary.condense(context, event).await {
                    context.printer.event(&event);
                }
            }
            Step::Item(Item::Gap(gap)) => context.printer.gap(&gap),
            Step::Lost(attempt) => context.printer.connection_lost(&attempt),
            Step::Waiting(notice) => context.printer.status_unavailable(&notice),
        }
        if context.printer.is_closed() {
            break;
        }
    }
    Ok(0)
}

async fn print_event(context: &mut Context, mut event: Event) {
    // The fleet also records "failed" for a service that a joint push has never reached.
    if let (Some(Detail::RolloutEnded(ended)), Some(service), Some(id)) =
        (&event.detail, &event.service, event.rollout)
        && ended.outcome() == Outcome::Failed
        && let Some(state) = service_states(context, service, id).await.remove(service)
    {
        event.text = state;
    }
    context.printer.event(&event);
}
