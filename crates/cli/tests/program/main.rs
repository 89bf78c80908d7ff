//! The program `lockfence` on real servers, as a shell or a person runs it.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    clippy::arithmetic_side_effects,
    reason = "tests"
)]

mod common;
mod cron;
mod doctor;
mod doctor_failover;
mod doctor_replicas;
mod errors;
mod interrupted;
mod log;
mod lost;
mod manual;
mod pause;
mod released;
mod run;
mod show;
mod slips;
mod tables;
mod terminal;
mod tls;
mod topology;
mod typed;
