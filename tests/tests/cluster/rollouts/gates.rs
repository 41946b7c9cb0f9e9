//! Gates, alarms and freezes, through the command line.

mod access;
mod alarms;
mod approvals;
mod fixture;
mod freeze;
mod quarantine;
mod waves;
mod windows;
