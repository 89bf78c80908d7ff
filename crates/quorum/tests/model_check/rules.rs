//! The rules for every state, and what must be seen in at least one.

use stateright::{Model, Property};

use crate::setup::Setup;
use crate::state::{Action, State};

pub(crate) const ONE_HOLDER: &str = "one holder";
pub(crate) const UNIQUE: &str = "tokens are unique";
pub(crate) const RISE: &str = "tokens rise";
pub(crate) const STAYS_BROKEN: &str = "what was broken is not prolonged";
pub(crate) const STOPS_FIRST: &str = "a holder has stopped before the next one starts";
pub(crate) const NO_LOSS: &str = "one failure costs no lock";

pub(crate) const STOPS: &str = "a lock is lost while its lease would still run";
pub(crate) const BOTH: &str = "one got it after the other";
pub(crate) const CONFIRMS: &str = "a token is raised";
pub(crate) const PROLONGS: &str = "a renewal makes it last longer";
pub(crate) const QUEUES: &str = "a client waits at a node";
pub(crate) const HEAD_WAITS: &str = "a head waits at the next node";
pub(crate) const RESERVES: &str = "a node reserves the lock for a place";
pub(crate) const SKIPS_ROUND: &str = "a grant from the queue needs no round";

/// The model of a setup.
pub(crate) struct World(pub(crate) Setup);

impl Model for World {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![State::new(&self.0)]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        state.actions(&self.0, actions);
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        Some(state.after(&self.0, action))
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let mut rules = vec![
            Property::always(UNIQUE, |_, state| tokens_are_unique(state)),
            Property::always(RISE, |_, state| tokens_rise(state)),
            Property::sometimes(BOTH, |_, state: &State| state.clients.iter().any(|it| it.came_after())),
            Property::sometimes(CONFIRMS, |_, state: &State| state.confirms()),
            Property::sometimes(HEAD_WAITS, |_, state: &State| state.head_waits()),
            Property::sometimes(RESERVES, |_, state: &State| state.is_reserved()),
            Property::sometimes(SKIPS_ROUND, |_, state: &State| {
                state.clients.iter().any(|it| it.skips_round && it.granted.is_some())
            }),
            Property::sometimes(PROLONGS, prolongs),
            Property::sometimes(STOPS, |world, state| is_stopping(world, state, 0)),
            Property::sometimes(QUEUES, |_, state: &State| {
                state.nodes.iter().any(|node| !node.waiting.is_empty())
            }),
        ];
        if self.0.leases_last() {
            rules.push(Property::always(ONE_HOLDER, one_holder));
            rules.push(Property::always(STOPS_FIRST, stops_first));
        }
        if self.0.calm_until.is_some() && !self.0.after_loss {
            rules.push(Property::always(NO_LOSS, no_loss));
        }
        if self.0.chances.breaks_all > 0 {
            rules.push(Property::always(STAYS_BROKEN, stays_broken));
        }
        rules
    }
}

/// At most one client regards the lock as held.
fn one_holder(world: &World, state: &State) -> bool {
    !(state.holds(&world.0, 0) && state.holds(&world.0, 1))
}

fn is_stopping(world: &World, state: &State, client: usize) -> bool {
    state.clients[client].is_stopping(state.client_now(&world.0, client))
}

/// No client holds the lock while the lease of a lost one would still run.
fn stops_first(world: &World, state: &State) -> bool {
    !(0..2).any(|client| is_stopping(world, state, client) && state.holds(&world.0, 1 - client))
}

/// The first client, which never releases, holds what it was granted.
fn no_loss(world: &World, state: &State) -> bool {
    state.clients[0].granted.is_none() || state.holds(&world.0, 0)
}

fn prolongs(world: &World, state: &State) -> bool {
    (0..2).any(|client| state.clients[client].is_renewed(state.client_now(&world.0, client)))
}

/// The tokens of two confirmed grants differ.
fn tokens_are_unique(state: &State) -> bool {
    let [one, other] = [0, 1].map(|client| state.clients[client].granted);
    one.is_none() || one.map(|granted| granted.token) != other.map(|granted| granted.token)
}

/// A grant whose round began after another was confirmed has the higher token.
fn tokens_rise(state: &State) -> bool {
    state.clients.iter().filter_map(|client| client.granted).all(|granted| granted.token > granted.above)
}

/// After a LOCK.BREAK at all nodes a hold lasts no longer than the requests sent before it allow.
fn stays_broken(world: &World, state: &State) -> bool {
    (0..2).all(|client| {
        let until = state.clients[client].holds_until(state.client_now(&world.0, client));
        until.is_none_or(|until| state.clients[client].broken.is_none_or(|most| until <= most))
    })
}
