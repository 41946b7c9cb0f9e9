//! The command line as a process, against an agent with scripted answers: one program, so that it is linked once.

mod archives;
mod back;
mod databases;
mod fleets;
mod follow;
mod gates;
mod hosts;
mod json;
mod logs;
mod operating;
mod screens;
mod support;
mod system;
mod typed;
mod waiting;
