//! A state of the world, and the steps that lead from one to the next.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use lockfence_core::clock::Now;
use lockfence_quorum::{Command, Effect, Failure, FailureKind, NodeId, Reply, SendId};

use crate::client::{Client, Effects, LOCK, RELEASES, Step};
use crate::node::{Answers, Asked, Node};
use crate::setup::{Chances, ClientBug, STEP_US, Setup, at};

/// Identifies a request: the client, its state machine, and the number of the request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Key {
    client: usize,
    machine: u8,
    id: SendId,
}

/// Whether a request has `KEEP`.
type Keeps = bool;

/// A message on its way.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Message {
    Request(NodeId, Command, Keeps),
    Reply(Reply),
}

/// Messages may arrive at any later time, in any order, or never, so there is no action that loses one. Timers may fire
/// late, as in a paused program.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct State {
    pub(crate) tick: u64,
    pub(crate) nodes: [Arc<Node>; 3],
    pub(crate) clients: [Arc<Client>; 2],
    messages: BTreeMap<Key, Message>,
    /// Closed connections of dropped waits that the node has not noticed yet.
    closing: BTreeSet<(Key, NodeId)>,
    left: Chances,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    Begin(usize),
    Release(usize),
    Timer(usize),
    /// A request or a reply arrives.
    Arrives(Key),
    /// A request arrives, and will arrive again.
    Doubles(Key),
    /// The connection breaks; the request is still on its way.
    Breaks(Key),
    /// A node learns that a connection was closed.
    Closed(Key, NodeId),
    NodeTimer(usize),
    /// The holder at the beginning releases the lock at that node.
    Leaves(usize),
    Forgets(usize),
    Break(usize),
    BreakAll,
    StepWall,
    Tick,
}

impl State {
    pub(crate) fn new(setup: &Setup) -> Self {
        let state = Self::untouched(setup);
        if setup.begins_in_queue { state.in_queue(setup) } else { state }
    }

    fn untouched(setup: &Setup) -> Self {
        Self {
            tick: 0,
            nodes: [0, 1, 2].map(|node| {
                let mut it = Node::new(setup.counter(node as u64), setup);
                if let Some(ticks_ago) = setup.restarts[node] {
                    it.restarted(ticks_ago);
                }
                Arc::new(if setup.taken[node] { it.taken() } else { it })
            }),
            clients: Default::default(),
            messages: BTreeMap::new(),
            closing: BTreeSet::new(),
            left: setup.chances,
        }
    }

    fn in_queue(&self, setup: &Setup) -> Self {
        let mut state = self.after(setup, Action::Begin(0));
        while let Some((key, _)) =
            state.messages.iter().find(|(_, it)| !matches!(it, Message::Request(.., true)))
        {
            state = state.after(setup, Action::Arrives(*key));
        }
        let wait = *state.messages.keys().next().unwrap();
        state.after(setup, Action::Arrives(wait)).after(setup, Action::Tick)
    }

    pub(crate) fn client_now(&self, setup: &Setup, client: usize) -> Now {
        let steps = self.clients[client].steps;
        let now = at(self.tick, steps);
        if setup.client_bug != Some(ClientBug::WallClock) {
            return now;
        }
        Now { mono: at(self.tick, 0).mono.minus_us(u64::from(steps) * STEP_US), ..now }
    }

    fn node_now(&self) -> Now {
        at(self.tick, 0)
    }

    /// Whether that client regards the lock as held.
    pub(crate) fn holds(&self, setup: &Setup, client: usize) -> bool {
        self.clients[client].holds_until(self.client_now(setup, client)).is_some()
    }

    /// All that can happen next.
    pub(crate) fn actions(&self, setup: &Setup, actions: &mut Vec<Action>) {
        if self.is_decided(setup) {
            return;
        }
        for (client, it) in self.clients.iter().enumerate() {
            let now = self.client_now(setup, client);
            if !it.began && self.may_begin(setup, client) {
                actions.push(Action::Begin(client));
            }
            if setup.behaviours[client].releases && it.holds_until(now).is_some() {
                actions.push(Action::Release(client));
            }
            if it.deadline().is_some_and(|at| at <= now.mono) {
                actions.push(Action::Timer(client));
            }
        }
        for (key, message) in &self.messages {
            actions.push(Action::Arrives(*key));
            if let Message::Request(..) = message {
                if self.left.doubles > 0 {
                    actions.push(Action::Doubles(*key));
                }
                if self.left.cuts > 0 && self.awaits(setup, *key) {
                    actions.push(Action::Breaks(*key));
                }
            }
        }
        let closed = self.closing.iter().filter(|(key, _)| !self.messages.contains_key(key));
        actions.extend(closed.map(|(key, node)| Action::Closed(*key, *node)));
        self.faults(setup, actions);
        let is_due = |action: &Action| setup.calm_until.is_some() && !matches!(action, Action::Forgets(_));
        if self.tick < setup.ticks && !actions.iter().any(is_due) {
            actions.push(Action::Tick);
        }
    }

    /// If both clients behave in the same way, the first begins first: the other order gives the same states.
    fn may_begin(&self, setup: &Setup, client: usize) -> bool {
        let first = &self.clients[0];
        let may_second = if setup.in_turn { first.granted.is_some() } else { first.began || !setup.alike() };
        let is_early = setup.after_loss && !first.is_stopping(self.client_now(setup, 0));
        client == 0 || (setup.contenders == 2 && may_second && !is_early)
    }

    /// Whether no rule can be broken any more: no client holds the lock or can still get it.
    fn is_decided(&self, setup: &Setup) -> bool {
        let holds = [0, 1].map(|client| self.holds(setup, client));
        if setup.chances.breaks_all > 0 {
            return self.left.breaks_all == 0
                && (0..2).all(|client| !holds[client] || self.clients[client].broken.is_none());
        }
        let over = self.clients.iter().all(|client| client.granted.is_some()) && holds != [true; 2];
        over || self.clients.iter().any(|client| client.lost)
    }

    fn faults(&self, setup: &Setup, actions: &mut Vec<Action>) {
        for (node, it) in self.nodes.iter().enumerate().take(setup.nodes) {
            if it.is_due(self.node_now()) {
                actions.push(Action::NodeTimer(node));
            }
            if it.is_taken() {
                actions.push(Action::Leaves(node));
            }
            if self.left.crashes > 0 && self.tick >= setup.calm_until.unwrap_or(0) {
                actions.push(Action::Forgets(node));
            }
            if self.left.breaks > 0 {
                actions.push(Action::Break(node));
            }
        }
        if self.left.breaks_all > 0 {
            actions.push(Action::BreakAll);
        }
        if self.left.steps > 0 {
            actions.push(Action::StepWall);
        }
    }

    /// The state after an action.
    pub(crate) fn after(&self, setup: &Setup, action: Action) -> Self {
        let mut state = self.clone();
        match action {
            Action::Begin(client) => state.client(setup, client, Client::begin),
            Action::Release(client) => state.client(setup, client, Client::release),
            Action::Timer(client) => state.client(setup, client, Client::on_time),
            Action::Arrives(key) => state.arrives(setup, key),
            Action::Doubles(key) => {
                state.left.doubles -= 1;
                if let Some(Message::Request(node, command, keeps)) = state.messages.get(&key).cloned() {
                    let _ = state.at_node(setup, key, node, command, keeps);
                }
            }
            Action::Breaks(key) => {
                state.left.cuts -= 1;
                state.reply(setup, key, &Reply::Failed(Failure::new(FailureKind::Unknown, "")));
            }
            Action::Closed(key, node) => {
                state.closing.remove(&(key, node));
                state.node(setup, node.0, |node, now, answers| node.close(key, now, answers));
            }
            Action::NodeTimer(node) => state.node(setup, node, Node::serve),
            Action::Leaves(node) => state.node(setup, node, Node::left),
            Action::Forgets(node) => {
                state.left.crashes -= 1;
                state.node(setup, node, |node, now, _| node.forget(setup, now));
            }
            Action::Break(node) => {
                state.left.breaks -= 1;
                state.node(setup, node, Node::break_lock);
            }
            Action::BreakAll => state.break_all(setup),
            Action::StepWall => {
                state.left.steps -= 1;
                Arc::make_mut(&mut state.clients[0]).steps += 1;
            }
            Action::Tick => state.tick(),
        }
        let stepped = match action {
            Action::Begin(client) | Action::Release(client) | Action::Timer(client) => Some(client),
            Action::Arrives(key) | Action::Breaks(key) => Some(key.client),
            _ => None,
        };
        state.tidy(setup, stepped);
        state
    }

    /// Whether a confirm is on its way.
    pub(crate) fn confirms(&self) -> bool {
        let raises =
            |it: &Message| matches!(it, Message::Request(_, Command::Extend { min_token: Some(_), .. }, _));
        self.messages.values().any(raises)
    }

    /// Whether the wait of a head is on its way: only that one lacks `KEEP`.
    pub(crate) fn head_waits(&self) -> bool {
        let waits = |it: &Message| {
            matches!(it, Message::Request(_, Command::Acquire { wait_ms: Some(_), .. }, false))
        };
        self.messages.values().any(waits)
    }

    pub(crate) fn is_reserved(&self) -> bool {
        self.nodes.iter().any(|node| node.reserved_for(self.node_now()).is_some())
    }

    fn tick(&mut self) {
        self.tick += 1;
        let now = self.node_now();
        self.nodes.iter_mut().for_each(|node| Arc::make_mut(node).tidy(now));
    }

    /// The rule is not checked for a client with an ACQUIRE still on its way, since that may be granted afterwards.
    fn break_all(&mut self, setup: &Setup) {
        self.left.breaks_all -= 1;
        for client in 0..self.clients.len() {
            let now = self.client_now(setup, client);
            let comes = self.messages.iter().any(|(key, it)| {
                key.client == client && matches!(it, Message::Request(_, Command::Acquire { .. }, _))
            });
            if self.clients[client].holds_until(now).is_some() && !comes {
                Arc::make_mut(&mut self.clients[client]).broken = Some(now.mono.plus_ms(setup.ttl_ms()));
            }
        }
        for node in 0..self.nodes.len() {
            self.node(setup, node, Node::break_lock);
        }
    }

    fn step<'s>(&self, setup: &'s Setup, client: usize) -> Step<'s> {
        Step { setup, client, now: self.client_now(setup, client) }
    }

    fn client(&mut self, setup: &Setup, client: usize, work: impl FnOnce(&mut Client, Step<'_>) -> Effects) {
        let step = self.step(setup, client);
        let effects = work(Arc::make_mut(&mut self.clients[client]), step);
        for (machine, effect) in effects {
            self.effect(setup, client, machine, effect);
        }
    }

    fn effect(&mut self, setup: &Setup, client: usize, machine: u8, effect: Effect) {
        match effect {
            Effect::Send { id, node, command, .. } => {
                self.note(client, machine, command);
                if let (Some(ClientBug::CountsHigher), Command::Extend { min_token, .. }) =
                    (setup.client_bug, command)
                {
                    Arc::make_mut(&mut self.clients[client]).caps_tokens_at = min_token;
                }
                let confirms = matches!(command, Command::Extend { min_token: Some(_), .. });
                let message = if confirms && setup.client_bug == Some(ClientBug::ConfirmsItself) {
                    Message::Reply(Reply::Done(true))
                } else {
                    Message::Request(node, command, false)
                };
                self.messages.insert(Key { client, machine, id }, message);
            }
            Effect::Keep { id, node, command, .. } => {
                self.note(client, machine, command);
                self.messages.insert(Key { client, machine, id }, Message::Request(node, command, true));
            }
            // It changes no node. Its reply can only make a waiter begin again, as a silent queue node does.
            Effect::Look { .. } => {}
            Effect::Abandon(id) | Effect::Withdraw { id, .. } => {
                let key = Key { client, machine, id };
                let on_its_way = self.messages.get(&key).and_then(|message| match message {
                    Message::Request(node, ..) => Some(*node),
                    Message::Reply(_) => None,
                });
                let waits = |node: &&Arc<Node>| node.waiting.iter().any(|waiting| waiting.key == Some(key));
                let node = on_its_way.or_else(|| self.nodes.iter().position(|node| waits(&node)).map(NodeId));
                self.closing.extend(node.map(|node| (key, node)));
            }
            Effect::Release { owner, nodes } => {
                for node in nodes {
                    let key = Key { client, machine: RELEASES + node.0 as u8, id: SendId(owner.0 as u64) };
                    self.messages.insert(key, Message::Request(node, Command::Release { owner }, false));
                }
            }
        }
    }

    /// At the beginning of a round, or of a wait that needs none, stores the highest token confirmed so far.
    fn note(&mut self, client: usize, machine: u8, command: Command) {
        if let Command::Acquire { min_token: Some(_), wait_ms, .. } = command
            && machine == LOCK
            && self.clients[client].granted.is_none()
        {
            let other = self.clients[1 - client].granted;
            let client = Arc::make_mut(&mut self.clients[client]);
            client.above = other.map_or(0, |granted| granted.token);
            client.skips_round = wait_ms.is_some();
        }
    }

    /// Drops messages that can no longer change anything.
    fn tidy(&mut self, setup: &Setup, stepped: Option<usize>) {
        let idle: Vec<Key> = self
            .messages
            .iter()
            .filter(|(key, it)| self.is_idle(setup, stepped, **key, it))
            .map(|(key, _)| *key)
            .collect();
        for key in idle {
            self.messages.remove(&key);
        }
    }

    fn is_idle(&self, setup: &Setup, stepped: Option<usize>, key: Key, message: &Message) -> bool {
        // A client that waits or renews may send another request for the same owner.
        let again = setup.behaviours[key.client].waits || setup.behaviours[key.client].renews;
        let (node, owner) = match message {
            Message::Reply(_) => return stepped == Some(key.client) && !self.awaits(setup, key),
            Message::Request(_, Command::Check { .. }, _) => return !self.awaits(setup, key),
            Message::Request(node, Command::Release { owner } | Command::Extend { owner, .. }, _)
                if !again =>
            {
                (*node, *owner)
            }
            Message::Request(..) => return false,
        };
        let comes = self.messages.values().any(|it| {
            matches!(it, Message::Request(to, Command::Acquire { owner: of, .. }, _) if *to == node && *of == owner)
        });
        !comes && !self.nodes[node.0].knows(owner) && !self.awaits(setup, key)
    }

    fn awaits(&self, setup: &Setup, key: Key) -> bool {
        self.clients[key.client].awaits(self.step(setup, key.client), key.machine, key.id)
    }

    fn arrives(&mut self, setup: &Setup, key: Key) {
        match self.messages.remove(&key) {
            Some(Message::Request(node, command, keeps)) => {
                if let Some(reply) = self.at_node(setup, key, node, command, keeps) {
                    self.answer(setup, key, reply);
                }
            }
            Some(Message::Reply(reply)) => self.reply(setup, key, &reply),
            None => {}
        }
    }

    fn reply(&mut self, setup: &Setup, key: Key, reply: &Reply) {
        self.client(setup, key.client, |client, step| client.on_reply(step, key.machine, key.id, reply));
    }

    fn at_node(
        &mut self,
        setup: &Setup,
        key: Key,
        node: NodeId,
        command: Command,
        keeps: Keeps,
    ) -> Option<Reply> {
        let asked = Asked { key, command, keeps, mode: setup.behaviours[key.client].mode };
        self.node(setup, node.0, |node, now, answers| node.handle(setup, now, asked, answers))
    }

    fn node<R>(
        &mut self,
        setup: &Setup,
        node: usize,
        work: impl FnOnce(&mut Node, Now, &mut Answers) -> R,
    ) -> R {
        let (now, mut answers) = (self.node_now(), Answers::new());
        let result = work(Arc::make_mut(&mut self.nodes[node]), now, &mut answers);
        for (key, reply) in answers {
            self.answer(setup, key, reply);
        }
        result
    }

    /// Sends a reply, if the client still waits for it.
    fn answer(&mut self, setup: &Setup, key: Key, reply: Reply) {
        self.closing.retain(|(closing, _)| *closing != key);
        if self.awaits(setup, key) {
            self.messages.insert(key, Message::Reply(reply));
        }
    }
}
