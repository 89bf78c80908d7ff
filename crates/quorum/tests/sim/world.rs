//! The world: its time, its events, and the programs of its clients.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use lockfence_core::ids::Mode;
use lockfence_quorum::{NodeId, Reply, Settings, order};

use crate::checks::{Granted, Report};
use crate::client::{Client, ClientBug, Did, Doing};
use crate::faults::{CALM_AT, Fault};
use crate::network::Network;
use crate::node::{Make, Node, NodeBug};
use crate::rng::Rng;
use crate::stats::Stats;
use crate::{Ask, Msg, TTL_US};

/// No new attempts after this time, if there were enough grants.
const NO_MORE_AT: u64 = 45_000_000;
const GRANTS_WANTED: u64 = 5;
/// Every world must end by this time.
const END_AT: u64 = 400_000_000;
const LOOK_EVERY_US: u64 = 500_000;

/// A deliberate bug.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Broken {
    pub(crate) client: Option<ClientBug>,
    pub(crate) node: Option<NodeBug>,
    /// The rule that it must break: the beginning of the report. Reports of other rules are ignored.
    pub(crate) rule: &'static str,
}

#[derive(Debug)]
pub(crate) enum Event {
    ToNode(NodeId, Msg, Ask),
    ToClient(Msg, Reply),
    Close(NodeId, Msg),
    NodeTimer(NodeId),
    ClientTimer(usize),
    /// The client's program does the next thing.
    Act(usize, u64),
    Fault(Fault),
    Mend(Fault),
    Look,
}

struct Timed {
    at: u64,
    seq: u64,
    event: Event,
}

impl PartialEq for Timed {
    fn eq(&self, other: &Self) -> bool {
        (self.at, self.seq) == (other.at, other.seq)
    }
}
impl Eq for Timed {}
impl PartialOrd for Timed {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}
impl Ord for Timed {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        (self.at, self.seq).cmp(&(other.at, other.seq))
    }
}

/// How a world is made.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Plan {
    pub(crate) seed: u64,
    pub(crate) broken: Broken,
    /// Prints its events on stderr.
    pub(crate) tell: bool,
    pub(crate) nodes: usize,
    pub(crate) clients: usize,
}

pub(crate) struct World {
    pub(crate) plan: Plan,
    pub(crate) now: u64,
    seq: u64,
    pub(crate) rng: Rng,
    events: BinaryHeap<Reverse<Timed>>,
    pub(crate) nodes: Vec<Node>,
    /// When each node has recovered from its last restart.
    pub(crate) steady_from: Vec<u64>,
    /// When each node's wall clock was last moved.
    pub(crate) stepped_at: Vec<u64>,
    node_timers: Vec<Option<u64>>,
    pub(crate) clients: Vec<Client>,
    acts: Vec<u64>,
    /// Nodes lose nothing that they have confirmed.
    pub(crate) durable: bool,
    /// Of 10,000 attempts, how many ask for a shared lock.
    shared: u64,
    /// How many more confirms are delayed until their lease is lost.
    pub(crate) ambushes: u32,
    pub(crate) network: Network,
    pub(crate) grants: Vec<Granted>,
    pub(crate) excused_until: u64,
    pub(crate) quiet_since: Option<u64>,
    did: Vec<Did>,
    pub(crate) answers: Vec<(Msg, Reply)>,
    pub(crate) stats: Stats,
    pub(crate) report: Option<Report>,
    pub(crate) crowded: bool,
    /// For each client's last request: how often each client had held the lock before it.
    won_before: Vec<Vec<u64>>,
    /// The most grants to one client while another one waited.
    pub(crate) overtaken: u64,
    pub(crate) dropped_at: Option<u64>,
}

impl World {
    pub(crate) fn new(seed: u64, broken: Broken, tell: bool) -> Self {
        let mut rng = Rng::new(seed);
        let nodes = [1, 3, 3, 3, 3, 3, 5, 4][rng.range(0, 8) as usize];
        let clients = rng.range(3, 6) as usize;
        let mut world = Self::of_size(rng, Plan { seed, broken, tell, nodes, clients });
        world.shared = [0, 0, 3_000, 6_000, 9_000][world.rng.range(0, 5) as usize];
        for client in 0..world.clients.len() {
            let at = world.rng.range(0, 600_000);
            world.act_at(client, at);
        }
        world.at(0, Event::Look);
        world.plan_faults();
        world
    }

    /// Three nodes without faults, and contenders that ask again at once. The first `readers` of them want a shared
    /// lock.
    pub(crate) fn crowded(seed: u64, clients: usize, readers: usize) -> Self {
        let plan = Plan { seed, broken: Broken::default(), tell: false, nodes: 3, clients };
        let mut world = Self::of_size(Rng::new(seed), plan);
        world.network.calm();
        world.crowded = true;
        for client in 0..world.clients.len() {
            world.clients[client].works_for = Some(if seed.is_multiple_of(2) { 50_000 } else { 600_000 });
            world.clients[client].reads = client < readers;
            world.act_at(client, 0);
        }
        world
    }

    /// The same, with the queue node down for a while.
    pub(crate) fn crowded_with_a_queue_node_that_comes_back(seed: u64, clients: usize) -> Self {
        let mut world = Self::crowded(seed, clients, 0);
        let crash = Fault::Crash { node: world.clients[0].order[0], forgets: false };
        world.at(5_000_000, Event::Fault(crash));
        world.at(7_000_000, Event::Mend(crash));
        world
    }

    pub(crate) fn of_size(mut rng: Rng, plan: Plan) -> Self {
        let Plan { seed, broken, nodes: node_count, clients: client_count, .. } = plan;
        let skew = [20_000, 150_000, 2_500_000][rng.range(0, 3) as usize];
        let durable = rng.chance(5_000);
        // The longest lease, slow clocks included.
        let without = durable && rng.chance(5_000);
        let quarantine_ms = if without { 0 } else { (TTL_US + TTL_US / 50) / 1000 };
        let make = |_| {
            let (ppm, wall_offset) = (rng.around(3_000), rng.around(skew));
            Node::new(Make { ppm, wall_offset, quarantine_ms, bug: broken.node })
        };
        let nodes = (0..node_count).map(make).collect();
        let mut settings = Settings::new(node_count, TTL_US / 1000);
        if broken.client == Some(ClientBug::LongerLeases) {
            settings.ttl_ms *= 2;
        }
        let names: Vec<String> = (0..node_count).map(|node| format!("node-{node}")).collect();
        let order = order(&seed.to_le_bytes(), &names);
        let clients = (0..client_count)
            .map(|id| {
                let clocks = (rng.around(3_000), rng.around(skew));
                let own = Rng::new(rng.next());
                Client::new(id, settings, order.clone(), clocks, broken.client, own)
            })
            .collect();
        Self {
            plan,
            now: 0,
            seq: 0,
            network: Network::draw(&mut rng, node_count),
            rng,
            events: BinaryHeap::new(),
            nodes,
            steady_from: vec![0; node_count],
            stepped_at: vec![0; node_count],
            node_timers: vec![None; node_count],
            clients,
            acts: vec![0; client_count],
            durable,
            shared: 0,
            ambushes: 0,
            grants: Vec::new(),
            excused_until: 0,
            quiet_since: None,
            did: Vec::new(),
            answers: Vec::new(),
            stats: Stats::default(),
            report: None,
            crowded: false,
            won_before: vec![vec![0; client_count]; client_count],
            overtaken: 0,
            dropped_at: None,
        }
    }

    pub(crate) fn run(&mut self) {
        while self.report.is_none() {
            let Some((at, event)) = self.next_event() else { break };
            self.now = at;
            if self.is_over() {
                break;
            }
            if at > END_AT {
                self.fail("a client was still busy at the end".to_owned());
                break;
            }
            self.happen(event);
        }
        if self.report.is_none() {
            self.nothing_left();
        }
    }

    /// Runs until `is_done`, at the longest until `end`, and asserts that no rule is broken. Returns whether it is done.
    pub(crate) fn run_until(&mut self, end: u64, is_done: impl Fn(&Self) -> bool) -> bool {
        while !is_done(self) && self.events.peek().is_some_and(|Reverse(next)| next.at <= end) {
            let (at, event) = self.next_event().unwrap();
            self.now = at;
            self.happen(event);
            assert!(self.report.is_none(), "{:?}", self.report);
        }
        is_done(self)
    }

    pub(crate) fn next_event(&mut self) -> Option<(u64, Event)> {
        self.events.pop().map(|Reverse(Timed { at, event, .. })| (at, event))
    }

    fn is_over(&self) -> bool {
        self.now >= NO_MORE_AT
            && self.stats.of("grants") >= GRANTS_WANTED
            && self.clients.iter().all(Client::is_idle)
    }

    /// How often each client got the lock.
    pub(crate) fn won_by_each(&self) -> Vec<u64> {
        self.clients.iter().map(|client| client.won).collect()
    }

    /// Counts how often each other client got the lock while this one waited.
    pub(crate) fn note_overtaken(&mut self, client: usize) {
        let since =
            self.won_by_each().into_iter().zip(&self.won_before[client]).map(|(now, before)| now - before);
        let others = since.enumerate().filter(|(other, _)| *other != client).map(|(_, won)| won);
        self.overtaken = self.overtaken.max(others.max().unwrap_or(0));
    }

    pub(crate) fn say(&self, what: impl FnOnce() -> String) {
        if self.plan.tell {
            eprintln!("{:>9} {}", self.now, what());
        }
    }

    pub(crate) fn at(&mut self, at: u64, event: Event) {
        self.seq += 1;
        self.events.push(Reverse(Timed { at: at.max(self.now), seq: self.seq, event }));
    }

    pub(crate) fn happen(&mut self, event: Event) {
        match event {
            Event::ToNode(node, msg, ask) => self.arrive_at_node(node, msg, ask),
            Event::ToClient(msg, reply) => self.arrive_at_client(msg, reply),
            Event::Close(node, msg) => self.close(node, msg),
            Event::NodeTimer(node) => {
                if self.node_timers[node.0] == Some(self.now) {
                    self.node_timers[node.0] = None;
                    self.after_node(node);
                }
            }
            Event::ClientTimer(client) => {
                if self.clients[client].timer == Some(self.now) {
                    self.clients[client].timer = None;
                    if self.is_paused(client) {
                        return self.set_timer(client);
                    }
                    let now = self.now;
                    let mut did = std::mem::take(&mut self.did);
                    self.clients[client].on_time(now, &mut did);
                    self.after_client(client, did);
                }
            }
            Event::Act(client, number) => {
                if self.acts[client] == number {
                    self.act(client);
                }
            }
            Event::Fault(fault) => self.fault(fault),
            Event::Mend(fault) => self.mend(fault),
            Event::Look => {
                self.look();
                self.at(self.now + LOOK_EVERY_US, Event::Look);
            }
        }
    }

    pub(crate) fn set_node_timer(&mut self, node: NodeId) {
        let wakes_at = if self.nodes[node.0].up { self.nodes[node.0].wakes_at(self.now) } else { None };
        if wakes_at != self.node_timers[node.0] {
            self.node_timers[node.0] = wakes_at;
            if let Some(at) = wakes_at {
                self.at(at, Event::NodeTimer(node));
            }
        }
    }

    pub(crate) fn is_paused(&self, client: usize) -> bool {
        self.clients[client].paused_until > self.now
    }

    fn arrive_at_client(&mut self, msg: Msg, reply: Reply) {
        if self.is_paused(msg.client) {
            return self.at(self.clients[msg.client].paused_until, Event::ToClient(msg, reply));
        }
        let now = self.now;
        let mut did = std::mem::take(&mut self.did);
        self.clients[msg.client].on_reply(now, msg, reply, &mut did);
        self.after_client(msg.client, did);
    }

    pub(crate) fn act_at(&mut self, client: usize, at: u64) {
        self.acts[client] += 1;
        let number = self.acts[client];
        self.at(at, Event::Act(client, number));
    }

    /// Cancels the next step of the client's program.
    pub(crate) fn no_act(&mut self, client: usize) {
        self.acts[client] += 1;
    }

    /// The next step of a client's program: it acquires, releases, cancels or dies.
    fn act(&mut self, client: usize) {
        if self.is_paused(client) {
            let at = self.clients[client].paused_until;
            return self.act_at(client, at);
        }
        let now = self.now;
        let mut did = std::mem::take(&mut self.did);
        let dies = !self.crowded && now < CALM_AT && self.rng.chance(300);
        let idle = matches!(self.clients[client].doing, Doing::Nothing);
        if idle {
            if !self.clients[client].is_done()
                && (now < NO_MORE_AT || self.stats.of("grants") < GRANTS_WANTED)
            {
                self.ask(client, &mut did);
            }
        } else if dies {
            self.say(|| format!("client {client} dies"));
            self.stats.count("died", 1);
            self.clients[client].die();
            let at = now + self.rng.range(10_000, 5_000_000);
            self.act_at(client, at);
        } else {
            self.say(|| format!("client {client} releases or calls it off"));
            self.clients[client].release(now, &mut did);
            self.next_act(client);
        }
        self.after_client(client, did);
    }

    fn ask(&mut self, client: usize, did: &mut Vec<Did>) {
        let now = self.now;
        let wait = match self.rng.range(0, 10) {
            _ if self.crowded => None,
            0 => Some(0),
            1..4 => Some(self.rng.range(50_000, 15_000_000)),
            _ => None,
        };
        let shared = self.clients[client].reads || (self.shared > 0 && self.rng.chance(self.shared));
        let mode = if shared { Mode::Shared } else { Mode::Exclusive };
        self.say(|| format!("client {client} asks, {} wait {wait:?}", mode.name()));
        self.won_before[client] = self.won_by_each();
        self.clients[client].acquire(now, mode, wait, did);
        if !self.crowded && self.rng.chance(800) {
            let at = now + self.rng.range(1_000, 2_000_000);
            self.act_at(client, at);
        }
    }

    pub(crate) fn next_act(&mut self, client: usize) {
        let pause = if self.crowded {
            self.rng.range(0, 10_000) * (self.plan.seed % 3)
        } else if self.rng.chance(3_000) {
            self.rng.range(500_000, 4_000_000)
        } else {
            self.rng.range(0, 300_000)
        };
        self.act_at(client, self.now + pause);
    }

    fn after_client(&mut self, client: usize, mut did: Vec<Did>) {
        for done in did.drain(..) {
            match done {
                Did::Ask(node, msg, ask) => self.request(node, msg, ask),
                Did::Abandon(msg) => self.abandon(msg),
                Did::Won { began, token } => self.won(client, began, token),
                Did::Prolonged { proof_sent } => self.renewed(client, proof_sent),
                Did::Ended(outcome) => self.ended(client, &outcome),
                Did::Overdue => self.fail("deadline: a wait went on after it".to_owned()),
                Did::Lost(loss) => self.lost(client, &loss),
                Did::Dropped => {
                    self.say(|| format!("client {client} DROPS it"));
                    self.dropped_at = Some(self.now);
                    self.next_act(client);
                }
            }
        }
        self.did = did;
        self.set_timer(client);
    }

    fn request(&mut self, node: NodeId, msg: Msg, ask: Ask) {
        if let Some(reply) = self.plan.broken.client.and_then(|bug| bug.answers(ask)) {
            return self.at(self.now, Event::ToClient(msg, reply));
        }
        self.stats.count("confirmed_by_extend", u64::from(ask.raises()));
        self.stats.count("through_the_queue", u64::from(ask.waits()));
        self.send(node, msg, ask);
    }

    fn abandon(&mut self, msg: Msg) {
        for node in 0..self.nodes.len() {
            let at = self.now + self.delay();
            self.at(at, Event::Close(NodeId(node), msg));
        }
    }

    pub(crate) fn set_timer(&mut self, client: usize) {
        let paused_until = self.clients[client].paused_until;
        let at = self.clients[client].deadline().map(|at| at.max(self.now + 1).max(paused_until));
        if at != self.clients[client].timer {
            self.clients[client].timer = at;
            if let Some(at) = at {
                self.at(at, Event::ClientTimer(client));
            }
        }
    }
}
