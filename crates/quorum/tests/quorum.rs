//! Single cases of the quorum protocol, step by step, that the simulation meets only by chance.
#![allow(clippy::unwrap_used, clippy::panic, clippy::arithmetic_side_effects, reason = "tests")]

use std::collections::BTreeSet;

use lockfence_core::clock::{Instant, Now, Wall};
use lockfence_core::ids::Mode;
use lockfence_quorum::{
    Attempt, Command, Contention, Context, Effect, Failure, FailureKind, Hints, Hold, Loss, Machine as _,
    NodeId, Outcome, OwnerId, Plan, Release, Released, Reply, SendId, Settings, WaitLimit,
};

const TOKEN: u64 = 1_764_428_400_000_000;
const TTL_MS: u64 = 30_000;

/// One client, and its clock.
struct Story {
    at: Instant,
    bits: u128,
}

/// A request without an answer.
type Sent = (SendId, NodeId, Command);

impl Story {
    const fn new() -> Self {
        Self { at: Instant::from_micros(1_000_000), bits: 0 }
    }

    fn step<T>(&mut self, step: impl FnOnce(&mut Context<'_>) -> T) -> T {
        let now = Now { mono: self.at, wall: Wall::from_micros(TOKEN) };
        let bits = &mut self.bits;
        let mut draw = || {
            *bits += 1 << 32;
            *bits
        };
        step(&mut Context { now, bits: &mut draw })
    }

    fn attempt(&mut self, settings: Settings, limit: WaitLimit) -> Attempt {
        self.step(|cx| Attempt::start(plan(settings, limit), Hints::default(), cx))
    }

    /// A waiter on one node that may queue at once.
    fn lone_waiter(&mut self, limit: WaitLimit, hints: Hints) -> Attempt {
        let plan = Plan { may_queue_at_once: true, ..plan(Settings::new(1, TTL_MS), limit) };
        self.step(|cx| Attempt::start(plan, hints, cx))
    }

    /// The hints after one node has just refused a round.
    fn refused(&mut self) -> Hints {
        let mut attempt = self.lone_waiter(WaitLimit::Forever, Hints::default());
        let round = requests(&mut attempt);
        self.answer(&mut attempt, &round, [taken(0)]);
        attempt.hints().clone()
    }

    /// The attempt at its next deadline.
    fn wait(&mut self, attempt: &mut Attempt) -> Vec<Sent> {
        self.at = attempt.deadline().unwrap().max(self.at);
        self.step(|cx| attempt.on_time(cx));
        requests(attempt)
    }

    fn answer(&mut self, attempt: &mut Attempt, sent: &[Sent], replies: impl IntoIterator<Item = Reply>) {
        for ((id, ..), reply) in sent.iter().zip(replies) {
            self.step(|cx| attempt.on_reply(cx, *id, reply));
        }
    }

    /// A lock that was won at once and is renewed.
    fn held(&mut self, settings: Settings) -> Hold {
        let mut attempt = self.attempt(settings, WaitLimit::None);
        let asked = requests(&mut attempt);
        self.answer(&mut attempt, &asked, std::iter::repeat(granted()));
        self.hold(settings, attempt)
    }

    fn hold(&mut self, settings: Settings, mut attempt: Attempt) -> Hold {
        let Some(Outcome::Won(grant)) = attempt.outcome() else { panic!("{attempt:?}") };
        self.step(|cx| Hold::new(settings, &grant, true, cx))
    }
}

fn plan(settings: Settings, limit: WaitLimit) -> Plan {
    let order = (0..settings.nodes).map(NodeId).collect();
    Plan { settings, order, limit, seen: 0, waiting_since: None, may_queue_at_once: false }
}

fn sent(effect: impl FnMut() -> Option<Effect>) -> Vec<Sent> {
    let send = |effect| match effect {
        Effect::Send { id, node, command, .. } | Effect::Keep { id, node, command, .. } => {
            Some((id, node, command))
        }
        Effect::Look { .. } | Effect::Abandon(_) | Effect::Withdraw { .. } | Effect::Release { .. } => None,
    };
    std::iter::from_fn(effect).filter_map(send).collect()
}

fn requests(attempt: &mut Attempt) -> Vec<Sent> {
    sent(|| attempt.effect())
}

fn granted() -> Reply {
    Reply::Granted { token: TOKEN, free_slots: 0 }
}

fn taken(waiters: u64) -> Reply {
    Reply::Taken(Contention { owner: Some(b"other".to_vec().into()), waiters, ttl_ms: 9_000 })
}

fn failed(kind: FailureKind) -> Reply {
    Reply::Failed(Failure::new(kind, "…"))
}

fn waits(command: Command) -> bool {
    matches!(command, Command::Acquire { wait_ms: Some(_), .. })
}

/// Taking it again would undo the administrator's LOCK.BREAK.
#[test]
fn a_broken_lock_is_lost_within_a_second_and_not_taken_again() {
    for nodes in [1, 3] {
        let mut story = Story::new();
        let mut hold = story.held(Settings::new(nodes, TTL_MS));
        let won_at = story.at;
        story.at = hold.deadline().unwrap();
        assert!(story.at.since_us(won_at) <= 1_000_000);
        story.step(|cx| hold.on_time(cx));
        let (id, _, command) = sent(|| hold.effect())[0];
        assert_eq!(command, Command::Check { token: TOKEN });
        story.step(|cx| hold.on_reply(cx, id, Reply::Done(false)));
        assert_eq!(hold.valid_until(story.at), None);
        let Some(Loss::Broken(reasons)) = hold.loss() else { panic!("{hold:?}") };
        // Of three nodes two had granted it, so one loss is enough. The others have given no reason.
        assert_eq!(reasons.count(|reason| reason.is_some()), 1, "{reasons:?}");
    }
}

/// For example because replicas must acknowledge it. Repeats would lengthen the queue of a client with many locks.
#[test]
fn a_slow_renewal_counts_and_is_not_repeated() {
    let mut story = Story::new();
    let mut hold = story.held(Settings::new(1, TTL_MS));
    let until = story.at.plus_ms(4 * TTL_MS);
    let mut answers = BTreeSet::new();
    while story.at < until {
        let due = hold.deadline().unwrap();
        if let Some((at, id)) = answers.first().copied().filter(|(at, _)| *at <= due) {
            answers.remove(&(at, id));
            story.at = at;
            story.step(|cx| hold.on_reply(cx, id, Reply::Done(true)));
        } else {
            story.at = due;
            story.step(|cx| hold.on_time(cx));
        }
        assert!(hold.valid_until(story.at).is_some(), "{hold:?}");
        for (id, _, command) in sent(|| hold.effect()) {
            let takes_ms = if matches!(command, Command::Extend { .. }) { 3_000 } else { 1 };
            assert!(takes_ms == 1 || answers.is_empty(), "a second renewal");
            answers.insert((story.at.plus_ms(takes_ms), id));
        }
    }
}

/// A frozen primary answers them when it thaws, long after its successor has renewed the lease.
#[test]
fn answers_to_requests_from_before_a_confirmed_renewal_end_no_lock() {
    let mut story = Story::new();
    let mut hold = story.held(Settings::new(1, TTL_MS));
    let mut asked: Vec<Sent> = Vec::new();
    while asked.iter().filter(|(.., command)| matches!(command, Command::Extend { .. })).count() < 2 {
        story.at = hold.deadline().unwrap();
        story.step(|cx| hold.on_time(cx));
        asked.extend(sent(|| hold.effect()));
    }
    let (renewal, ..) = asked.pop().unwrap();
    story.step(|cx| hold.on_reply(cx, renewal, Reply::Done(true)));
    for (id, ..) in asked {
        story.step(|cx| hold.on_reply(cx, id, Reply::Done(false)));
    }
    assert_eq!(hold.loss(), None);

    story.at = hold.deadline().unwrap();
    story.step(|cx| hold.on_time(cx));
    let (check, ..) = sent(|| hold.effect()).pop().unwrap();
    story.step(|cx| hold.on_reply(cx, check, Reply::Done(false)));
    assert!(matches!(hold.loss(), Some(Loss::Broken(_))));
}

/// Until a majority has renewed the lock without it: another client may have had the lock there and at the silent node.
#[test]
fn a_lease_that_was_taken_later_does_not_count_at_once() {
    for (node_1_hangs_after_ms, survives) in [(0, false), (TTL_MS / 2, true)] {
        let mut story = Story::new();
        let mut hold = story.held(Settings::new(3, TTL_MS)); // by nodes 0 and 1
        let (hangs_from, until) = (story.at.plus_ms(node_1_hangs_after_ms), story.at.plus_ms(2 * TTL_MS));
        while let Some(due) = hold.deadline().filter(|at| *at < until) {
            story.at = due;
            story.step(|cx| hold.on_time(cx));
            for (id, node, command) in sent(|| hold.effect()) {
                let reply = match command {
                    _ if node == NodeId(1) && story.at >= hangs_from => failed(FailureKind::Unknown),
                    Command::Acquire { .. } => granted(),
                    _ => Reply::Done(true),
                };
                story.step(|cx| hold.on_reply(cx, id, reply));
            }
        }
        assert_eq!(hold.valid_until(story.at).is_some(), survives, "{hold:?}");
    }
}

/// If another reader has the token to which a node is to raise a shared lease, the node issues a higher one.
#[test]
fn a_raised_shared_lock_is_lost_only_when_a_renewal_fails() {
    for is_broken in [false, true] {
        let mut story = Story::new();
        let settings = Settings { mode: Mode::Shared, ..Settings::new(3, TTL_MS) };
        let mut attempt = story.attempt(settings, WaitLimit::None);
        let asked = requests(&mut attempt);
        let higher = Reply::Granted { token: TOKEN + 1, free_slots: 0 };
        story.answer(&mut attempt, &asked, [granted(), higher, failed(FailureKind::NotSent)]);
        let raise = requests(&mut attempt);
        assert!(
            matches!(raise[..], [(_, NodeId(0), Command::Extend { min_token: Some(_), .. })]),
            "{raise:?}"
        );
        story.answer(&mut attempt, &raise, [Reply::Done(true)]);
        let mut hold = story.hold(settings, attempt);
        let until = story.at.plus_ms(2 * TTL_MS);
        while let Some(due) = hold.deadline().filter(|at| *at < until) {
            story.at = due;
            story.step(|cx| hold.on_time(cx));
            for (id, node, command) in sent(|| hold.effect()) {
                let reply = match (node, command) {
                    (NodeId(2), _) => failed(FailureKind::NotSent),
                    (NodeId(0), Command::Check { .. }) => Reply::Done(false),
                    _ => Reply::Done(!is_broken),
                };
                story.step(|cx| hold.on_reply(cx, id, reply));
            }
        }
        assert_eq!(hold.valid_until(story.at).is_none(), is_broken, "{hold:?}");
    }
}

/// Two of three nodes decide. The client waits for the third, even the queue node, no longer than the two took.
#[test]
fn a_node_that_hangs_is_not_waited_for() {
    for silent in 0..3 {
        for reply in [granted(), taken(0)] {
            let mut story = Story::new();
            let began = story.at;
            let mut attempt = story.attempt(Settings::new(3, TTL_MS), WaitLimit::None);
            let mut asked = requests(&mut attempt);
            asked.remove(silent);
            story.at = story.at.plus_us(300);
            story.answer(&mut attempt, &asked, std::iter::repeat(reply.clone()));
            let outcome = attempt.outcome().or_else(|| {
                story.wait(&mut attempt);
                attempt.outcome()
            });
            assert!(matches!(outcome, Some(Outcome::Won(_) | Outcome::Held(_))), "{silent}: {attempt:?}");
            assert!(story.at.since_us(began) < 2_000);
        }
    }
}

/// The head of the queue at node 0, whose first round the nodes answer so. Returns what it sends next.
fn head(story: &mut Story, replies: Vec<Reply>) -> (Attempt, Vec<Sent>) {
    let mut attempt = story.attempt(Settings::new(replies.len(), TTL_MS), WaitLimit::Forever);
    let asked = requests(&mut attempt);
    story.answer(&mut attempt, &asked, std::iter::repeat(taken(0)));
    let wait = requests(&mut attempt);
    assert!(matches!(wait[..], [(_, NodeId(0), command)] if waits(command)), "{wait:?}");
    story.answer(&mut attempt, &wait, [granted()]);
    let asked = requests(&mut attempt);
    story.answer(&mut attempt, &asked, replies);
    let next = requests(&mut attempt);
    (attempt, next)
}

/// The last holder's release has not arrived at the other nodes yet.
#[test]
fn the_head_of_the_queue_asks_again_as_soon_as_the_next_node_grants() {
    let mut story = Story::new();
    let (mut attempt, wait) = head(&mut story, vec![granted(), taken(0), taken(0)]);
    assert!(matches!(wait[..], [(_, NodeId(1), command)] if waits(command)), "{wait:?}");
    story.answer(&mut attempt, &wait, [granted()]);
    let asked = requests(&mut attempt);
    story.answer(&mut attempt, &asked, std::iter::repeat(granted()));
    assert!(matches!(attempt.outcome(), Some(Outcome::Won(_))), "{attempt:?}");
}

/// The next node has a stray lease.
#[test]
fn a_head_that_waits_at_one_node_wins_with_another() {
    let mut story = Story::new();
    let began = story.at;
    let (mut attempt, wait) = head(&mut story, vec![granted(), taken(0), taken(0)]);
    let asked = story.wait(&mut attempt);
    assert!(story.at.since_us(began) <= 2_000);
    story.answer(&mut attempt, &asked, [granted(), taken(1), granted()]);
    let mut hold = story.hold(Settings::new(3, TTL_MS), attempt);
    assert_eq!(hold.effect(), Some(Effect::Abandon(wait[0].0)));
}

/// Otherwise two heads could wait for each other.
#[test]
fn a_head_waits_only_at_a_node_that_comes_after_its_leases() {
    let down = || failed(FailureKind::NotSent);
    for (replies, next) in [
        (vec![granted(), taken(0), granted(), taken(0), taken(0)], Some(NodeId(3))),
        (vec![granted(), down(), taken(0)], Some(NodeId(2))),
        (vec![granted(), taken(0), taken(0), granted(), down()], None),
    ] {
        let (_, wait) = head(&mut Story::new(), replies);
        assert_eq!(wait.first().map(|(_, node, _)| *node), next);
    }
}

/// The holder has the other two nodes, and should get the third one too.
#[test]
fn after_one_ttl_a_head_gives_up_its_lease_and_queues_behind_the_holder() {
    let mut story = Story::new();
    let began = story.at;
    let (mut attempt, first) = head(&mut story, vec![granted(), taken(0), taken(0)]);
    let mut effects = Vec::new();
    while effects.is_empty() && story.at.since_ms(began) < 2 * TTL_MS {
        let asked = story.wait(&mut attempt);
        story.answer(&mut attempt, &asked, [granted(), taken(1), taken(0)]);
        effects.extend(std::iter::from_fn(|| attempt.effect()));
    }
    assert!((TTL_MS..=TTL_MS + 1_000).contains(&story.at.since_ms(began)));
    let [Effect::Withdraw { id, .. }, Effect::Release { nodes, .. }, Effect::Keep { node, command, .. }] =
        &effects[..]
    else {
        panic!("{effects:?}")
    };
    assert_eq!((*id, nodes.len(), *node, waits(*command)), (first[0].0, 3, NodeId(1), true));
}

/// The last node is down, so each head needs the other's node. If both moved, their queues would swap forever.
#[test]
fn two_queues_that_block_each_other_merge_at_the_earlier_node() {
    let down = || failed(FailureKind::NotSent);
    for (joins, replies, within_ms) in [
        ([taken(2), taken(0), taken(0)], [granted(), taken(2), down()], TTL_MS + 1_000),
        ([taken(0), taken(2), taken(0)], [taken(2), granted(), down()], 0),
    ] {
        let mut story = Story::new();
        let began = story.at;
        let mut attempt = story.attempt(Settings::new(3, TTL_MS), WaitLimit::Forever);
        let asked = requests(&mut attempt);
        story.answer(&mut attempt, &asked, joins);
        let wait = requests(&mut attempt);
        story.answer(&mut attempt, &wait, [granted()]);
        let mut asked = requests(&mut attempt);
        loop {
            story.answer(&mut attempt, &asked, replies.clone());
            if requests(&mut attempt).iter().any(|(_, node, command)| *node == NodeId(0) && waits(*command)) {
                break;
            }
            asked = story.wait(&mut attempt);
            assert!(story.at.since_ms(began) <= within_ms, "{replies:?}");
        }
    }
}

/// The other nodes are free. A lease that is renewed belongs to a head that waits for one of them.
#[test]
fn a_waiter_leaves_the_queue_only_for_a_lease_that_runs_down() {
    for is_renewed in [false, true] {
        let mut story = Story::new();
        let began = story.at;
        let mut attempt = story.attempt(Settings::new(3, TTL_MS), WaitLimit::Forever);
        let asked = requests(&mut attempt);
        story.answer(&mut attempt, &asked, std::iter::repeat(taken(0)));
        let mut wait = requests(&mut attempt);
        let mut has_left = false;
        while !has_left && story.at.since_ms(began) < 2_000 {
            story.at = story.at.plus_ms(1_000);
            let ttl_ms = if is_renewed { TTL_MS } else { TTL_MS - story.at.since_ms(began) };
            let lease = Contention { owner: Some(b"other".to_vec().into()), waiters: 1, ttl_ms };
            story.answer(&mut attempt, &wait, [Reply::Taken(lease.clone())]);
            while let Some(effect) = attempt.effect() {
                match effect {
                    Effect::Keep { id, node, command, .. } => wait = vec![(id, node, command)],
                    Effect::Look { id, node, .. } => {
                        let seen = if node == NodeId(0) { lease.clone() } else { Contention::default() };
                        story.step(|cx| attempt.on_reply(cx, id, Reply::Taken(seen)));
                    }
                    other => has_left |= matches!(other, Effect::Withdraw { id, .. } if id == wait[0].0),
                }
            }
        }
        assert_eq!(has_left, !is_renewed);
    }
}

/// An only node may have closed the connection of a grant that its replicas did not confirm. On a quorum, another node can
/// take over the queue.
#[test]
fn a_wait_that_ends_early_keeps_its_owner_and_its_place() {
    for (nodes, replies, stays) in [
        (1, vec![taken(1), failed(FailureKind::Refused), failed(FailureKind::Unknown)], true),
        (1, vec![failed(FailureKind::Fatal)], false),
        (3, vec![failed(FailureKind::Refused), taken(1)], true),
        (3, vec![failed(FailureKind::Refused), failed(FailureKind::Refused)], false),
        (3, vec![failed(FailureKind::Unknown)], false),
    ] {
        let mut story = Story::new();
        let mut attempt = story.attempt(Settings::new(nodes, TTL_MS), WaitLimit::Forever);
        let asked = requests(&mut attempt);
        story.answer(&mut attempt, &asked, std::iter::repeat(taken(0)));
        let first = requests(&mut attempt);
        let mut wait = first.clone();
        for reply in &replies {
            story.answer(&mut attempt, &wait, [reply.clone()]);
            story.at = attempt.deadline().unwrap();
            story.step(|cx| attempt.on_time(cx));
            wait = requests(&mut attempt);
        }
        assert_eq!(wait[0].2 == first[0].2, stays, "{replies:?}");
    }
}

/// Each of three clients has got one of the three nodes, and none of them waits.
#[test]
fn of_clients_that_try_at_the_same_time_the_one_with_the_queue_node_wins() {
    let mut story = Story::new();
    let mut winner = story.attempt(Settings::new(3, TTL_MS), WaitLimit::None);
    let mut other = story.attempt(Settings::new(3, TTL_MS), WaitLimit::None);
    let [for_winner, for_other] = [&mut winner, &mut other].map(requests);
    story.answer(&mut winner, &for_winner, [granted(), taken(0), taken(0)]);
    story.answer(&mut other, &for_other, [taken(0), granted(), granted()]);
    assert!(matches!(other.outcome(), Some(Outcome::Held(_))), "{other:?}");
    let asked = story.wait(&mut winner);
    story.answer(&mut winner, &asked, std::iter::repeat(granted()));
    assert!(matches!(winner.outcome(), Some(Outcome::Won(_))), "{winner:?}");
}

/// The rival that has the other nodes gives way to this client. If both gave up, a cron job would run on no host.
#[test]
fn a_try_that_a_rival_has_just_beaten_waits_a_moment_for_the_queue_node() {
    for hangs in [false, true] {
        let mut story = Story::new();
        let began = story.at;
        let mut attempt = story.attempt(Settings::new(3, TTL_MS), WaitLimit::None);
        let asked = requests(&mut attempt);
        let rival = Contention { owner: Some(b"rival".to_vec().into()), waiters: 0, ttl_ms: TTL_MS - 1 };
        story.answer(&mut attempt, &asked[1..], std::iter::repeat(Reply::Taken(rival)));
        story.wait(&mut attempt);
        assert_eq!(attempt.outcome(), None);
        if hangs {
            story.wait(&mut attempt);
            assert!(matches!(attempt.outcome(), Some(Outcome::Held(Some(_)))));
            assert!(story.at.since_us(began) < 60_000);
        } else {
            story.answer(&mut attempt, &asked, [granted()]);
            let asked = story.wait(&mut attempt);
            story.answer(&mut attempt, &asked, std::iter::repeat(granted()));
            assert!(matches!(attempt.outcome(), Some(Outcome::Won(_))));
        }
    }
}

/// After a failure of the first node, for example. A second queue would overtake the first.
#[test]
fn a_client_queues_where_others_wait() {
    let mut story = Story::new();
    let mut attempt = story.attempt(Settings::new(3, TTL_MS), WaitLimit::Forever);
    let asked = requests(&mut attempt);
    story.answer(&mut attempt, &asked, [taken(0), taken(2), taken(1)]);
    let wait = requests(&mut attempt);
    assert!(matches!(wait[..], [(_, NodeId(1), command)] if waits(command)), "{wait:?}");
}

/// One late answer must not give a client a queue of its own for a second. A node that stays late costs one more round.
#[test]
fn a_waiter_that_missed_the_queue_node_looks_for_it_once_more() {
    let (mut story, mut hints) = (Story::new(), Hints::default());
    let mut begins_with_round = |story: &mut Story, answering: usize| {
        let plan = plan(Settings::new(3, TTL_MS), WaitLimit::Forever);
        let mut attempt = story.step(|cx| Attempt::start(plan, hints.clone(), cx));
        let asked = requests(&mut attempt);
        let is_round = asked.len() == 3;
        if is_round {
            story.answer(&mut attempt, &asked[..answering], [taken(0), taken(0), taken(30)]);
            if answering < 3 {
                story.wait(&mut attempt);
            }
        }
        hints = attempt.hints().clone();
        is_round
    };
    assert_eq!([3, 3].map(|answering| begins_with_round(&mut story, answering)), [true, false]);
    story.at = story.at.plus_ms(1_000);
    assert_eq!([2, 2, 2].map(|answering| begins_with_round(&mut story, answering)), [true, true, false]);
}

/// The two near nodes answer at once, but one has restarted. The distant one has a later token than `MINTOKEN`.
#[test]
fn a_distant_node_is_waited_for_if_the_near_ones_cannot_agree() {
    let mut story = Story::new();
    let began = story.at;
    let mut attempt = story.attempt(Settings::new(3, TTL_MS), WaitLimit::None);
    let asked = requests(&mut attempt);
    story.answer(
        &mut attempt,
        &asked,
        [Reply::Granted { token: TOKEN + 15_000_000, free_slots: 0 }, granted()],
    );
    assert!(attempt.deadline() > Some(began.plus_ms(400)));
    story.at = began.plus_ms(400);
    story.answer(&mut attempt, &asked[2..], [Reply::Granted { token: TOKEN + 1, free_slots: 0 }]);
    let raise = requests(&mut attempt);
    story.answer(&mut attempt, &raise, [Reply::Done(true)]);
    assert!(matches!(attempt.outcome(), Some(Outcome::Won(grant)) if grant.token == TOKEN + 1));
}

/// One node is down, and another has just started with a token so high that the third refuses it. The lock is free, so
/// the error must not name a holder.
#[test]
fn a_node_that_refuses_a_high_token_is_not_reported_as_held() {
    let mut story = Story::new();
    let mut attempt = story.attempt(Settings::new(3, TTL_MS), WaitLimit::None);
    let mut asked = requests(&mut attempt);
    let outcome = loop {
        for (id, node, command) in std::mem::take(&mut asked) {
            let reply = match (node, command) {
                (NodeId(2), _) => failed(FailureKind::NotSent),
                (_, Command::Extend { .. }) => failed(FailureKind::TooFarAhead),
                (NodeId(0), _) => Reply::Granted { token: TOKEN + 30_000_000, free_slots: 0 },
                _ => granted(),
            };
            story.step(|cx| attempt.on_reply(cx, id, reply));
        }
        if let Some(outcome) = attempt.outcome() {
            break outcome;
        }
        asked = requests(&mut attempt);
        if asked.is_empty() {
            asked = story.wait(&mut attempt);
        }
    };
    let Outcome::NoQuorum(causes) = outcome else { panic!("{outcome:?}") };
    assert_eq!(causes[NodeId(1)].as_ref().map(|cause| cause.kind), Some(FailureKind::TooFarAhead));
}

#[test]
fn a_node_that_refuses_every_wait_is_asked_again_only_after_a_pause() {
    for to_wait in [failed(FailureKind::Refused), taken(0), granted()] {
        let (mut story, mut asked) = (Story::new(), 0);
        let until = story.at.plus_ms(60_000);
        let mut attempt = story.attempt(Settings::new(1, TTL_MS), WaitLimit::Forever);
        while story.at < until {
            let mut open = requests(&mut attempt);
            if open.is_empty() {
                open = story.wait(&mut attempt);
            }
            for (id, _, command) in open {
                asked += 1;
                story.at = story.at.plus_us(100);
                let reply = if waits(command) { to_wait.clone() } else { taken(1) };
                story.step(|cx| attempt.on_reply(cx, id, reply));
            }
        }
        assert!((10..600).contains(&asked), "{asked} times: {to_wait:?}");
    }
}

/// After restarts, a node refuses tokens that are more than 10 s above its own.
#[test]
fn a_free_lock_is_won_although_nodes_refuse_each_others_tokens() {
    let token = |seconds: u64| TOKEN + seconds * 1_000_000;
    for (floors, expected) in [(&[0, 30, 32][..], 32), (&[30, 41, 52], 41), (&[0, 30, 41, 52, 63], 41)] {
        let mut story = Story::new();
        let mut attempt = story.attempt(Settings::new(floors.len(), TTL_MS), WaitLimit::None);
        while let Some(Effect::Send { id, node, command, .. }) = attempt.effect() {
            let reply = match command {
                Command::Extend { min_token, .. } if min_token > Some(token(floors[node.0] + 10)) => {
                    failed(FailureKind::TooFarAhead)
                }
                Command::Extend { .. } => Reply::Done(true),
                _ => Reply::Granted { token: token(floors[node.0]), free_slots: 0 },
            };
            story.step(|cx| attempt.on_reply(cx, id, reply));
        }
        let outcome = attempt.outcome();
        assert!(
            matches!(&outcome, Some(Outcome::Won(grant)) if grant.token == token(expected)),
            "{floors:?}: {outcome:?}"
        );
    }
}

#[test]
fn a_stalled_holder_does_not_blame_the_nodes() {
    for has_asked in [false, true] {
        let mut story = Story::new();
        let mut hold = story.held(Settings::new(1, TTL_MS));
        if has_asked {
            story.at = hold.deadline().unwrap();
            story.step(|cx| hold.on_time(cx));
        }
        story.at = story.at.plus_ms(TTL_MS);
        story.step(|cx| hold.on_time(cx));
        assert_eq!(hold.loss(), Some(Loss::Expired));
    }
}

/// Node 2 lacked the lease, as after a quarantine, when node 1 stopped. Its new lease can never count.
#[test]
fn a_lease_that_expires_beside_a_node_that_does_not_count_names_both_nodes() {
    for to_acquire in [granted(), taken(0)] {
        let mut story = Story::new();
        let mut hold = story.held(Settings::new(3, TTL_MS));
        while let Some(deadline) = hold.deadline() {
            story.at = deadline;
            story.step(|cx| hold.on_time(cx));
            for (id, node, command) in sent(|| hold.effect()) {
                let reply = match (node, command) {
                    (NodeId(1), _) => failed(FailureKind::NotSent),
                    (_, Command::Acquire { .. }) => to_acquire.clone(),
                    _ => Reply::Done(true),
                };
                story.step(|cx| hold.on_reply(cx, id, reply));
            }
        }
        let Some(Loss::NoQuorum(reasons)) = hold.loss() else { panic!("{hold:?}") };
        assert_eq!([0, 1, 2].map(|node| reasons[NodeId(node)].is_some()), [false, true, true]);
    }
}

#[test]
fn a_wait_that_ends_during_a_round_does_not_blame_the_nodes() {
    let mut story = Story::new();
    let mut attempt = story.attempt(Settings::new(3, TTL_MS), WaitLimit::Until(story.at.plus_ms(5)));
    let asked = requests(&mut attempt);
    story.answer(&mut attempt, &asked, std::iter::repeat(taken(0)));
    let wait = requests(&mut attempt);
    story.answer(&mut attempt, &wait, [granted()]);
    story.wait(&mut attempt);
    assert!(matches!(attempt.outcome(), Some(Outcome::TimedOut(Some(_)))));
}

#[test]
fn a_short_wait_learns_its_cause_before_it_ends() {
    for reply in [Some(taken(1)), Some(failed(FailureKind::Refused)), None] {
        let mut story = Story::new();
        let (hints, limit) = (story.refused(), WaitLimit::Until(story.at.plus_ms(800)));
        let mut attempt = story.lone_waiter(limit, hints);
        let wait = requests(&mut attempt);
        assert!(matches!(wait[..], [(_, _, Command::Acquire { wait_ms: Some(400), .. })]), "{wait:?}");
        story.at = story.at.plus_ms(400);
        story.answer(&mut attempt, &wait, reply.clone());
        while attempt.deadline().is_some() {
            story.wait(&mut attempt);
        }
        match (attempt.outcome().unwrap(), reply) {
            (Outcome::TimedOut(Some(seen)), Some(Reply::Taken(told))) => assert_eq!(seen, told),
            (Outcome::NoQuorum(causes), Some(Reply::Failed(told))) => {
                assert_eq!(causes[NodeId(0)], Some(told))
            }
            (Outcome::NoQuorum(_), None) => {}
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn a_waiter_on_one_node_tries_first_unless_it_was_refused_within_a_second() {
    for (may_queue_at_once, later_ms, queues) in [(true, 999, true), (true, 1_000, false), (false, 0, false)]
    {
        let mut story = Story::new();
        let hints = story.refused();
        story.at = story.at.plus_ms(later_ms);
        let plan = Plan { may_queue_at_once, ..plan(Settings::new(1, TTL_MS), WaitLimit::Forever) };
        let mut attempt = story.step(|cx| Attempt::start(plan, hints, cx));
        let mut asked = requests(&mut attempt);
        assert_eq!(waits(asked.first().unwrap().2), queues);
        if !queues {
            story.answer(&mut attempt, &asked, [taken(0)]);
            asked = requests(&mut attempt);
            assert!(waits(asked.first().unwrap().2));
        }
        story.answer(&mut attempt, &asked, [granted()]);
        assert_eq!(matches!(attempt.outcome(), Some(Outcome::Won(_))), may_queue_at_once);
    }
}

#[test]
fn a_grant_from_the_queue_counts_from_its_request_or_is_renewed_first() {
    for (waited_ms, is_won) in [(TTL_MS / 3, true), (TTL_MS / 3 + 1, false)] {
        let mut story = Story::new();
        let (began, settings) = (story.at, Settings::new(1, TTL_MS));
        let hints = story.refused();
        let mut attempt = story.lone_waiter(WaitLimit::Forever, hints);
        let wait = requests(&mut attempt);
        story.at = began.plus_ms(waited_ms);
        story.answer(&mut attempt, &wait, [granted()]);
        let round = requests(&mut attempt);
        assert_eq!(round.is_empty(), is_won);
        story.answer(&mut attempt, &round, [granted()]);
        let counts_from = if is_won { began } else { story.at };
        assert_eq!(
            story.hold(settings, attempt).valid_until(story.at),
            Some(settings.lease_end(counts_from))
        );
    }
}

#[test]
fn a_release_is_repeated_while_it_can_still_end_a_lease() {
    for (reply, outcome, requests) in [
        (Reply::Done(true), Released::Ended, 1..=1),
        (Reply::Done(false), Released::NotHeld, 2..=2),
        (failed(FailureKind::Fatal), Released::Unconfirmed, 1..=1),
        (failed(FailureKind::NotSent), Released::Unconfirmed, 30..=40),
    ] {
        let (mut story, mut count) = (Story::new(), 0);
        let mut release = Release::start(Settings::new(1, TTL_MS), OwnerId(1), &[NodeId(0)], story.at);
        while let Some(Effect::Send { id, .. }) = release.effect() {
            count += 1;
            story.step(|cx| release.on_reply(cx, id, reply.clone()));
            assert_eq!(release.outcome(), Some(outcome));
            story.at = story.at.plus_ms(1_000);
            story.step(|cx| release.on_time(cx));
        }
        assert!(requests.contains(&count) && release.deadline().is_none(), "{reply:?}: {count}");
    }
}

#[test]
fn a_holder_whose_renewals_fail_tries_again_in_the_last_seconds_of_its_lease() {
    let mut story = Story::new();
    let mut hold = story.held(Settings::new(1, 600_000));
    let ends_at = hold.valid_until(story.at).unwrap();
    let mut left_us = Vec::new();
    while let Some(deadline) = hold.deadline() {
        story.at = deadline;
        story.step(|cx| hold.on_time(cx));
        for (id, _, command) in sent(|| hold.effect()) {
            if matches!(command, Command::Extend { .. }) {
                left_us.push(ends_at.since_us(story.at));
            }
            let failure = Failure::new(FailureKind::NotSent, "no connection");
            story.step(|cx| hold.on_reply(cx, id, Reply::Failed(failure)));
        }
    }
    assert!(left_us.iter().any(|left| (1_000_000..=2_000_000).contains(left)), "{left_us:?}");
}
