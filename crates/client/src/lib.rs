//! Distributed locks with fencing tokens, for one lockfence server or for a quorum of independent ones.
//!
//! ```no_run
//! use std::time::Duration;
//! use lockfence_client::{Lockfence, Options};
//!
//! # async fn example() -> Result<(), lockfence_client::Error> {
//! let locks = Lockfence::builder()
//!     .node("redis://a.example")
//!     .node("redis://b.example")
//!     .node("redis://c.example")
//!     .build()?;
//! let held = locks.acquire("deploy", Options::wait_up_to(Duration::from_secs(60))).await?;
//! println!("token {}", held.token());
//! // … the work; `held.lost()` returns when it must stop …
//! held.release().await;
//! # Ok(()) }
//! ```
//!
//! # Map
//! Imports run downwards.
//!
//! | floor | parts | job |
//! |---|---|---|
//! | API | `client`, `builder`, [`blocking`], [`admin`], `lock/` | what programs call; one task for each lock |
//! | transport | `transport/` | addresses, TLS, connections, Sentinel and cluster, behind `Node` |
//! | protocol | [`quorum`] | what to send, and when a lock is held, lost or released |
//!
//! # Architecture invariants
//! - [`quorum`] decides everything about locks, without a clock, a socket or randomness of its own. So the tests run the
//!   same code in a simulated world.
//! - Everything else carries out what it says, and hands in replies.
//! - A protected body cannot run without a grant.
//! - This crate never links the server's module API.
#![forbid(unsafe_code)]

mod builder;
mod client;
mod clock;
mod deprecated;
mod error;
mod info;
mod lock;
mod options;
mod owner;
mod stats;
mod transport;
mod warnings;

pub mod admin;
pub mod blocking;
pub mod quorum;

pub use builder::Builder;
pub use client::Lockfence;
pub use error::{ConfigError, Error, Lost, NodeError};
pub use info::LockInfo;
pub use lock::data::DataServer;
pub use lock::fenced::Fenced;
pub use lock::group::Group;
pub use lock::held::Held;
pub use lock::transaction::Transaction;
pub use options::{Options, Wait};
pub use owner::Owner;
pub use quorum::Released;
pub use stats::Stats;

/// The README's examples compile.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
