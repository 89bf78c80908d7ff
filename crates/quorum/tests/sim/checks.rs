//! The rules, checked after each event.

use lockfence_core::ids::Mode;
use lockfence_quorum::{Loss, NodeId, Outcome};

use crate::TTL_US;
use crate::client::{Doing, Use};
use crate::faults::CALM_AT;
use crate::world::{Event, World};

/// While a majority is up and a client waits, some client must get the lock within this time.
const PROGRESS_US: u64 = 4 * TTL_US;

/// A broken rule.
#[derive(Debug)]
pub(crate) struct Report {
    pub(crate) seed: u64,
    pub(crate) at: u64,
    pub(crate) what: String,
}

/// A confirmed grant.
pub(crate) struct Granted {
    confirmed: u64,
    token: u64,
    mode: Mode,
}

fn exclude(one: Mode, other: Mode) -> bool {
    !(one == Mode::Shared && other == Mode::Shared)
}

impl World {
    pub(crate) fn fail(&mut self, what: String) {
        if self.plan.tell {
            eprintln!("{:>9} FAILED {what}", self.now);
        }
        if !what.starts_with(self.plan.broken.rule) {
            return;
        }
        self.report.get_or_insert(Report { seed: self.plan.seed, at: self.now, what });
    }

    pub(crate) fn won(&mut self, client: usize, began: u64, token: u64) {
        let mode = self.clients[client].mode();
        self.say(|| format!("client {client} WON {token} {}, round began {began}", mode.name()));
        self.stats.count("grants", 1);
        self.stats.count("grants_shared", u64::from(mode == Mode::Shared));
        self.note_overtaken(client);
        self.quiet_since = None;
        let mut others = self.grants.iter().filter(|grant| exclude(grant.mode, mode));
        if let Some(same) = others.clone().find(|grant| grant.token == token) {
            self.fail(format!("token {token} was issued twice, before at {}", same.confirmed));
        } else if let Some(before) = others.find(|grant| grant.confirmed < began && grant.token > token) {
            self.fail(format!(
                "token {token} is lower than {}, confirmed at {} before this one began at {began}",
                before.token, before.confirmed
            ));
        }
        self.grants.push(Granted { confirmed: self.now, token, mode });
        self.one_holder(client);
        match self.clients[client].chosen {
            Use::Work(us) => self.act_at(client, self.now + us),
            Use::ToTheEnd => self.no_act(client),
        }
    }

    /// Reports another client whose hold excludes this one, also if that hold is lost.
    fn one_holder(&mut self, client: usize) {
        let (now, mode) = (self.now, self.clients[client].mode());
        let others: Vec<usize> = (0..self.clients.len())
            .filter(|other| *other != client && self.clients[*other].holds(now))
            .collect();
        self.stats.count("grants_together", u64::from(mode == Mode::Shared && !others.is_empty()));
        if now < self.excused_until {
            return;
        }
        if let Some(other) = others.iter().find(|other| exclude(mode, self.clients[**other].mode())) {
            self.fail(format!("two holders: {other} and now {client}"));
        }
        let mut stopping = self.clients.iter().filter(|other| other.may_work(now) && !other.holds(now));
        if let Some(other) = stopping.find(|other| exclude(mode, other.mode())) {
            self.fail(format!("too early: {client} holds it while {} still stops", other.id));
        }
    }

    pub(crate) fn renewed(&mut self, client: usize, proof_sent: u64) {
        self.stats.count("prolonged", 1);
        self.say(|| format!("client {client} prolonged by what was sent at {proof_sent}"));
        if let Doing::Holding(holding) = &self.clients[client].doing
            && let Some(broken_at) = holding.broken_at
            && proof_sent > broken_at
        {
            self.fail(format!("broken at {broken_at}, and prolonged by what was sent at {proof_sent}"));
        }
        self.one_holder(client);
    }

    pub(crate) fn ended(&mut self, client: usize, outcome: &Outcome) {
        self.say(|| format!("client {client} ended {outcome:?}"));
        match outcome {
            Outcome::Held(_) => self.stats.count("ended_held", 1),
            Outcome::TimedOut(_) => self.stats.count("ended_timed_out", 1),
            Outcome::NoQuorum(_) | Outcome::Refused(_) => self.stats.count("ended_no_quorum", 1),
            Outcome::Cancelled | Outcome::Won(_) => self.stats.count("cancelled", 1),
        }
        self.next_act(client);
    }

    pub(crate) fn lost(&mut self, client: usize, loss: &Loss) {
        self.say(|| format!("client {client} lost it: {loss:?}"));
        match loss {
            Loss::Expired => self.stats.count("lost_expired", 1),
            Loss::Broken(_) => self.stats.count("lost_broken", 1),
            Loss::NoQuorum(_) => self.stats.count("lost_no_quorum", 1),
        }
        self.next_act(client);
    }

    /// Whether a waiting client can reach a majority of nodes that are up and past their quarantine.
    fn somebody_could(&self) -> bool {
        if self.now < CALM_AT && self.network.is_bad() {
            return false;
        }
        let majority = self.nodes.len() / 2 + 1;
        let steady = |node: &usize| {
            self.nodes[*node].grants(self.now)
                && self.now >= self.steady_from[*node]
                && self.now >= self.network.stalled_until[*node]
        };
        self.clients.iter().any(|client| {
            let reach =
                (0..self.nodes.len()).filter(steady).filter(|node| !self.is_cut(NodeId(*node), client.id));
            matches!(client.doing, Doing::Trying(_))
                && client.paused_until < self.now
                && reach.count() >= majority
        })
    }

    pub(crate) fn look(&mut self) {
        let held = self.clients.iter().any(|client| client.holds(self.now));
        if held || !self.somebody_could() {
            self.quiet_since = None;
            return;
        }
        let since = *self.quiet_since.get_or_insert(self.now);
        if self.now - since > PROGRESS_US {
            self.fail(format!("no progress since {since}, although a majority is up"));
        }
    }

    /// At the end of a world no lease and no waiter is left.
    pub(crate) fn nothing_left(&mut self) {
        // A waiter that has died may still get a lease.
        let waiters = self.nodes.iter().map(|node| node.waiters() as u64).max().unwrap_or(0);
        let leases = 1 + waiters.min(self.stats.of("died"));
        // Each lasts one ttl by the slowest clock. Then comes the delay of the last messages.
        let after = self.now + leases * (TTL_US + TTL_US / 100) + 2_000_000;
        while let Some((at, event)) = self.next_event() {
            if at > after {
                break;
            }
            self.now = at;
            match event {
                Event::Look | Event::Act(..) => {}
                event => self.happen(event),
            }
        }
        for node in 0..self.nodes.len() {
            if self.nodes[node].is_held(after) || self.nodes[node].waiters() > 0 {
                self.fail(format!("left behind at node {node}"));
            }
        }
    }
}
