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
mod contention;
mod cron;
mod dns;
mod doctor;
mod doctor_conditions;
mod doctor_defaults;
mod doctor_failover;
mod doctor_ignored;
mod doctor_remedies;
mod doctor_replicas;
mod doctor_slow;
mod doctor_stops;
mod errors;
mod groups;
mod host;
mod interrupted;
mod killed;
mod listings;
mod log;
mod lost;
mod manual;
mod nested;
mod old_server;
mod pages;
mod patient;
mod pause;
mod relay;
mod released;
mod run;
mod safe_operations;
mod safe_setup;
mod show;
mod signals;
mod slips;
mod stalled;
mod standby;
mod tables;
mod terminal;
mod tls;
mod topology;
mod typed;
