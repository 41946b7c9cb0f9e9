//! Integration tests with real nodes on loopback. They share one binary to save link time.

mod common;
mod contact;
mod group;
mod kill;
mod members;
mod peers;
mod rebuild;
