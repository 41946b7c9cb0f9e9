//! Known cases in which an invariant does not apply. Counting them shows when an exception starts
//! to apply more often than it should.
//!
//! Each label names the check that allows the exception (a promise such as `P1`, or a module of
//! `invariants`), and then the case.

use super::{Coverage, Group, labels};

#[derive(Debug, Clone, Copy)]
pub(crate) enum Exception {
    Stop,
    StartTogether,
    Included,
    StaleBalancer,
    StuckHostStopped,
    EarlierStart,
    UntestedSecret,
    Outage,
    StoppedCanary,
    StuckCanary,
    SecretsWhileStopped,
    Alarm,
    AlarmWhileStopped,
    Partner,
    ProbationRollback,
    BrokenSlot,
    SoakAfterBrokenSlot,
    NothingToStart,
    EmptyFirstWave,
    SystemFirst,
    RestoredRollback,
    DequeuedRollback,
    DeferredUndo,
    Suspended,
    StuckHostTakenOver,
    FailedTrial,
    SoakTogether,
    UrgentSoak,
    UrgentOrder,
    BothFailed,
    BrokenJobLock,
    BrokenMigrationLock,
    ClockBehind,
    ClocksAhead,
    LostStart,
    NoJobHost,
    UnfitJobRelease,
    MovedJob,
    ResolvedEarly,
    SoakAfterLoss,
    NoWitness,
    AbsentHost,
    Discarded,
    SecondLoss,
    NoLedger,
    PresumedRename,
    DeployedAnyway,
    MigrationAfterBrokenSlot,
}

labels! {
    pub(crate) fn exception_label(Exception), EXCEPTIONS:
    Exception::Stop => "P1: stop or downtime",
    Exception::StartTogether => "P1: start after a downtime",
    Exception::Included => "P1: included during a change",
    Exception::StaleBalancer => "batches: stale balancer",
    Exception::StuckHostStopped => "P5: stuck host is stopped",
    Exception::EarlierStart => "P6: start before the change",
    Exception::UntestedSecret => "P6: wrong secret that was staged or stored",
    Exception::Outage => "P6: release ran during an outage",
    Exception::StoppedCanary => "P7: stopped host as canary",
    Exception::StuckCanary => "P7: stuck host as canary",
    Exception::SecretsWhileStopped => "P7: secrets of a stopped service",
    Exception::Alarm => "P12: undone by an alarm",
    Exception::AlarmWhileStopped => "P20: alarm of a stopped service",
    Exception::Partner => "P12: undone with a partner",
    Exception::ProbationRollback => "P12: rollback after a probation",
    Exception::BrokenSlot => "P13: gap after a broken slot",
    Exception::SoakAfterBrokenSlot => "P4: soak after a broken slot",
    Exception::NothingToStart => "P19: partner has the release",
    Exception::EmptyFirstWave => "P19: first wave lost its hosts",
    Exception::SystemFirst => "P19: new host awaits its system",
    Exception::RestoredRollback => "P19: a restore ends a rollback",
    Exception::DequeuedRollback => "P19: a stop ends a queued rollback",
    Exception::DeferredUndo => "joint: deferred undo",
    Exception::Suspended => "P1: stopped during a rollout",
    Exception::StuckHostTakenOver => "P5: stuck host is taken over",
    Exception::FailedTrial => "P13: old release cannot return",
    Exception::SoakTogether => "P4: no soak after the canary",
    Exception::UrgentSoak => "P4: no soak in an urgent rollback",
    Exception::UrgentOrder => "joint: urgent rollback",
    Exception::BothFailed => "P6: both releases of a rollback failed",
    Exception::BrokenJobLock => "P24: broken job lock",
    Exception::BrokenMigrationLock => "P24: broken migration lock",
    Exception::ClockBehind => "P24: a clock was behind",
    Exception::ClocksAhead => "P24: most clocks were ahead",
    Exception::LostStart => "P24: recovery with a wrong clock",
    Exception::NoJobHost => "P24: no host for a job",
    Exception::UnfitJobRelease => "P24: unfit or quarantined release",
    Exception::MovedJob => "P24: job has moved away",
    Exception::SoakAfterLoss => "P4: soak after a lost grant",
    Exception::ResolvedEarly => "P24: running migration was resolved",
    Exception::NoLedger => "P2: log and migrating host are lost",
    Exception::PresumedRename => "P25: lost takeover raises the floor",
    Exception::NoWitness => "P25: no witness had joined",
    Exception::AbsentHost => "P25: host had not joined",
    Exception::Discarded => "P25: discarded by a person",
    Exception::SecondLoss => "P25: second loss came too soon",
    Exception::DeployedAnyway => "P25: deployed over a lost migration",
    Exception::MigrationAfterBrokenSlot => "P27: migration after a broken slot",
}

impl Coverage {
    /// Returns `applies`, and counts the exception if it is true.
    pub(crate) fn exempts(&mut self, exception: Exception, applies: bool) -> bool {
        if applies {
            self.hit(Group::Exception, exception_label(&exception));
        }
        applies
    }
}
