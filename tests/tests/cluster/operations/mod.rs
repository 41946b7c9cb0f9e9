//! Operators' commands, their advice and their exit codes.

mod advice;
mod commands;
mod exit_codes;
mod maintenance;
mod stops;
