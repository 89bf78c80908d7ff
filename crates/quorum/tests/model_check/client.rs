//! A client: the protocol's own state machines, for one acquisition.

use lockfence_core::clock::{Instant, Now};
use lockfence_quorum::{
    Attempt, Contention, Context, Effect, Failure, FailureKind, Hints, Hold, Machine as _, NodeId, Outcome,
    Plan, Reply, SendId,
};

use crate::setup::{ClientBug, Setup};

/// The machine that gets the replies: the attempt or hold. Releases have a number for each node instead.
pub(crate) const LOCK: u8 = 0;
pub(crate) const RELEASES: u8 = 1;

/// A confirmed grant.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Granted {
    pub(crate) token: u64,
    /// The highest token that others had confirmed before its round began; its own must be higher.
    pub(crate) above: u64,
    /// The end of the first lease, if it may be renewed.
    pub(crate) first_until: Option<Instant>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Client {
    pub(crate) began: bool,
    attempt: Option<Attempt>,
    hold: Option<Hold>,
    /// The open requests of the attempt, and when the transport may give them up.
    timeouts: Vec<(Instant, SendId)>,
    drawn: u8,
    /// For [`ClientBug::CountsHigher`]: the token that it has chosen.
    pub(crate) caps_tokens_at: Option<u64>,
    /// How often its wall clock was stepped back.
    pub(crate) steps: u8,
    /// The highest token that others had confirmed before the last round began.
    pub(crate) above: u64,
    /// Whether a wait in the queue took the place of that round.
    pub(crate) skips_round: bool,
    pub(crate) granted: Option<Granted>,
    /// The end of its last lease. After a loss, its program goes on until then. `None` once it has let go.
    works_until: Option<Instant>,
    /// Whether it ended without the lock.
    pub(crate) lost: bool,
    /// After a LOCK.BREAK at all nodes: the latest end that requests sent before it can lead to.
    pub(crate) broken: Option<Instant>,
}

pub(crate) type Effects = Vec<(u8, Effect)>;

/// The client that makes the step, and the time.
#[derive(Clone, Copy)]
pub(crate) struct Step<'s> {
    pub(crate) setup: &'s Setup,
    pub(crate) client: usize,
    pub(crate) now: Now,
}

/// The hints after the only node has refused a round.
fn refused(plan: Plan, cx: &mut Context<'_>) -> Hints {
    let mut attempt = Attempt::start(plan, Hints::default(), cx);
    let Some(Effect::Send { id, .. }) = attempt.effect() else { panic!("no round") };
    attempt.on_reply(cx, id, Reply::Taken(Contention::default()));
    attempt.hints().clone()
}

impl Client {
    pub(crate) fn begin(&mut self, step: Step<'_>) -> Effects {
        self.began = true;
        let order = (0..step.setup.nodes).map(NodeId).collect();
        let (settings, limit) = (step.setup.settings(step.client), step.setup.wait_limit(step.client));
        let plan = Plan { settings, order, limit, seen: 0, waiting_since: None, may_queue_at_once: true };
        self.attempt = Some(self.step(step, |_, cx| {
            let hints = if step.setup.was_refused { refused(plan.clone(), cx) } else { Hints::default() };
            Attempt::start(plan, hints, cx)
        }));
        self.collect(step)
    }

    pub(crate) fn release(&mut self, step: Step<'_>) -> Effects {
        self.hold.iter_mut().for_each(Hold::release);
        self.works_until = None;
        self.collect(step)
    }

    pub(crate) fn on_time(&mut self, step: Step<'_>) -> Effects {
        for (_, id) in self.timeouts.extract_if(.., |(at, _)| *at <= step.now.mono).collect::<Vec<_>>() {
            self.take(step, LOCK, id, &Reply::Failed(Failure::new(FailureKind::Unknown, "")));
        }
        self.step(step, |client, cx| {
            client.attempt.iter_mut().for_each(|attempt| attempt.on_time(cx));
            client.hold.iter_mut().for_each(|hold| hold.on_time(cx));
        });
        self.collect(step)
    }

    pub(crate) fn on_reply(&mut self, step: Step<'_>, machine: u8, id: SendId, reply: &Reply) -> Effects {
        self.take(step, machine, id, reply);
        self.collect(step)
    }

    fn take(&mut self, step: Step<'_>, machine: u8, id: SendId, reply: &Reply) {
        let reply = match (reply, self.caps_tokens_at) {
            (&Reply::Granted { token, free_slots }, Some(cap)) => {
                &Reply::Granted { token: cap.min(token), free_slots }
            }
            _ => reply,
        };
        self.step(step, |client, cx| match (&mut client.hold, &mut client.attempt) {
            _ if machine != LOCK => {}
            (Some(hold), _) => hold.on_reply(cx, id, reply.clone()),
            (None, Some(attempt)) => attempt.on_reply(cx, id, reply.clone()),
            (None, None) => {}
        });
    }

    /// Whether a reply to that request changes anything.
    pub(crate) fn awaits(&self, step: Step<'_>, machine: u8, id: SendId) -> bool {
        let mut after = self.clone();
        after.take(step, machine, id, &Reply::Failed(Failure::new(FailureKind::Unknown, "cut")));
        after != *self
    }

    /// When it wants to be called again.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        let attempt = self.attempt.as_ref().and_then(Attempt::deadline);
        let timeouts = self.timeouts.iter().map(|(at, _)| *at);
        timeouts.chain(attempt).chain(self.hold.as_ref().and_then(Hold::deadline)).min()
    }

    /// The deadline until which it regards the lock as held.
    pub(crate) fn holds_until(&self, now: Now) -> Option<Instant> {
        self.hold.as_ref().and_then(|hold| hold.valid_until(now.mono))
    }

    /// Whether it has lost the lock, and its program has not stopped yet.
    pub(crate) fn is_stopping(&self, now: Now) -> bool {
        self.hold.is_none() && self.works_until.is_some_and(|until| now.mono < until)
    }

    /// Whether its round began after the other client had got the lock.
    pub(crate) fn came_after(&self) -> bool {
        self.granted.is_some_and(|granted| granted.above > 0)
    }

    pub(crate) fn is_renewed(&self, now: Now) -> bool {
        let first_until = self.granted.and_then(|granted| granted.first_until);
        self.holds_until(now).zip(first_until).is_some_and(|(until, first_until)| until > first_until)
    }

    /// The "random" bits are unique, but the low ones, which vary times, are always zero.
    fn step<R>(&mut self, step: Step<'_>, work: impl FnOnce(&mut Self, &mut Context<'_>) -> R) -> R {
        let mut drawn = self.drawn;
        let mut bits = || {
            drawn += u8::from(step.setup.client_bug != Some(ClientBug::OneOwner));
            (step.client as u128 + 1) << 64 | u128::from(drawn) << 16
        };
        let result = work(self, &mut Context { now: step.now, bits: &mut bits });
        self.drawn = drawn;
        result
    }

    /// Collects the machines' effects and outcomes.
    fn collect(&mut self, step: Step<'_>) -> Effects {
        let mut effects = Effects::new();
        let attempt = self.attempt.as_mut().into_iter().flat_map(|it| std::iter::from_fn(|| it.effect()));
        effects.extend(attempt.map(|effect| (LOCK, effect)));
        self.outcome(step);
        self.note_timeouts(step, &effects);
        self.works_until =
            self.holds_until(step.now).or(self.works_until).filter(|until| step.now.mono < *until);
        if self.works_until.is_none() || step.setup.client_bug == Some(ClientBug::ReleasesAtLoss) {
            self.hold.iter_mut().filter(|hold| hold.deadline().is_none()).for_each(Hold::release);
        }
        let hold = self.hold.as_mut().into_iter().flat_map(|it| std::iter::from_fn(|| it.effect()));
        effects.extend(hold.map(|effect| (LOCK, effect)));
        if self.hold.as_ref().is_some_and(|hold| hold.deadline().is_none()) {
            self.hold = None;
        }
        effects
    }

    /// With a lease of one tick, a round ends by itself when its requests time out.
    fn note_timeouts(&mut self, step: Step<'_>, effects: &Effects) {
        let new = effects.iter().filter_map(|(_, effect)| match effect {
            Effect::Send { id, answer_by, .. } | Effect::Keep { id, answer_by, .. } => {
                Some(((*answer_by)?, *id))
            }
            _ => None,
        });
        let all: Vec<_> = self.timeouts.drain(..).chain(new).collect();
        let matters = |id| step.setup.ttl > 1 && self.attempt.is_some() && self.awaits(step, LOCK, id);
        self.timeouts = all.into_iter().filter(|(_, id)| matters(*id)).collect();
    }

    fn outcome(&mut self, step: Step<'_>) {
        let Some(attempt) = &mut self.attempt else { return };
        let outcome = attempt.outcome();
        if attempt.deadline().is_none() {
            self.attempt = None;
        }
        self.lost |= matches!(outcome, Some(Outcome::Held(_) | Outcome::TimedOut(_) | Outcome::NoQuorum(_)));
        if let Some(Outcome::Won(grant)) = outcome {
            let renews = step.setup.behaviours[step.client].renews;
            let settings = step.setup.settings(step.client);
            self.hold = Some(self.step(step, |_, cx| Hold::new(settings, &grant, renews, cx)));
            let first_until = renews.then_some(grant.valid_until);
            self.granted = Some(Granted { token: grant.token, above: self.above, first_until });
        }
    }
}
