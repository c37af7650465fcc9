//! Deduplication of commands, so that a command can be retried without taking effect twice.
//!
//! A sender that gets no answer to a command cannot know whether it is or will be in the log. So each command has a
//! unique id, which is part of its log entry, and every replica remembers the ids and replies of the commands it
//! applied last. The sender ([`crate::client`]) retries with the same id, on the current leader. A leader appends the
//! command only if no earlier attempt can take effect:
//! - it has applied an entry of its own term, after which no entry of an earlier term can be committed (Raft paper,
//!   5.4.2);
//! - it remembers everything that was applied since the first attempt, and the command is not among that;
//! - the command is not in flight on this leader.
//!
//! This memory is bounded and not replicated. It outlives the process: after a crash the end of the log is applied again, and a
//! node that is stopped saves it ([`crate::saved_operations`]). If it does not reach back far enough, the sender is told so, and
//! the outcome of the command stays unknown.

use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::encoding::{LogId, OperationId};
use crate::runtime::Instant;
#[cfg(test)]
use crate::simulation::{self, Mutant};
use crate::{Proposed, runtime};
use quiver_runtime::timing::OUTCOME_ASKED_MAX;

/// Bytes of applied commands that a replica remembers: some 8,000 with the usual short replies, which a busy group
/// applies in a second or two. That is enough: commands are retried as soon as there is a new leader.
const REMEMBERED_BYTES_MAX: usize = 1 << 20;
/// Memory per command besides its reply, in both collections and with the free slots of hash maps.
const REMEMBERED_BYTES_EACH: usize = 130;

/// How far numbers may be ahead of the clock, in microseconds: they are while it is set back a little.
const AHEAD_MAX: u64 = 1_000_000;

/// Generates the ids of this process's commands. They tell an archive of the log when each command was sent.
pub(crate) struct OperationIds {
    /// The last one. Held briefly.
    last: Mutex<OperationId>,
}

impl OperationIds {
    pub(crate) fn new() -> OperationIds {
        OperationIds { last: Mutex::new(OperationId { process: runtime::random(), number: 0 }) }
    }

    pub(crate) fn next(&self) -> OperationId {
        let (mut last, now) = (self.last.lock(), runtime::unix_micros());
        *last = match last.number > now + AHEAD_MAX {
            // The clock was set back. Ids stay unique, as if another process went on.
            true => OperationId { process: runtime::random(), number: now },
            false => OperationId { process: last.process, number: now.max(last.number + 1) },
        };
        *last
    }
}

/// A command that is sent to the leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct CommandRequest {
    pub(crate) id: OperationId,
    /// The lowest log index at which an earlier attempt may have been appended.
    pub(crate) min_index: u64,
    /// Shared by all attempts.
    pub(crate) command: Bytes,
}

/// What a leader knows about a received command.
pub(crate) enum Lookup {
    /// No earlier attempt can take effect: the command may be proposed while this is held.
    New(InFlight),
    /// It has been proposed here, and its outcome will be known.
    InFlight,
    Applied(Proposed),
    /// It may have been applied earlier than the memory reaches. If it certainly was not, it may be sent again with this
    /// `min_index`.
    Forgotten {
        from: u64,
    },
}

/// The commands of a group that were applied here last, and those in flight on this node as the leader.
#[derive(Default)]
pub(crate) struct Operations(Mutex<State>);

/// Held briefly.
#[derive(Default)]
struct State {
    /// All commands with an id that were applied from this index on are remembered.
    from: u64,
    /// Up to this entry. Those after it are being added.
    upto: Option<LogId>,
    /// When the last one was added.
    added_at: Option<Instant>,
    /// In log order.
    order: VecDeque<OperationId>,
    applied: HashMap<OperationId, Proposed>,
    bytes: usize,
    in_flight: HashSet<OperationId>,
}

/// The applied commands that are remembered. True of the log up to the entry `upto`, and so for ever.
#[derive(Serialize, Deserialize)]
pub(crate) struct Remembered {
    pub(crate) upto: LogId,
    from: u64,
    /// In log order.
    commands: Vec<(OperationId, Proposed)>,
}

/// Marks a command as in flight on this leader, until it is dropped.
pub(crate) struct InFlight {
    operations: Arc<Operations>,
    id: OperationId,
}

impl Drop for InFlight {
    fn drop(&mut self) {
        self.operations.0.lock().in_flight.remove(&self.id);
    }
}

impl Operations {
    /// Forgets all applied commands; new ones are remembered from the entry after `applied` on.
    pub(crate) fn reset(&self, applied: Option<LogId>) {
        let from = applied.map_or(0, |applied| applied.index + 1);
        let mut state = self.0.lock();
        let in_flight = std::mem::take(&mut state.in_flight);
        *state = State { from, upto: applied, in_flight, ..State::default() };
    }

    /// All applied commands up to this entry have been added.
    pub(crate) fn note_applied(&self, upto: LogId) {
        self.0.lock().upto = Some(upto);
    }

    /// What is remembered; `None` if no sender can ask for it any more.
    pub(crate) fn remembered(&self) -> Option<Remembered> {
        let state = self.0.lock();
        let (upto, added_at) = (state.upto?, state.added_at?);
        if Instant::now() - added_at > OUTCOME_ASKED_MAX {
            return None;
        }
        let commands = state.order.iter().filter_map(|id| Some((*id, state.applied.get(id)?.clone())));
        Some(Remembered { upto, from: state.from, commands: commands.collect() })
    }

    /// Replaces what is remembered.
    pub(crate) fn restore(&self, Remembered { upto, from, commands }: Remembered) {
        self.reset(Some(upto));
        self.0.lock().from = from;
        commands.into_iter().for_each(|(id, proposed)| self.remember(id, proposed));
    }

    /// Remembers an applied command, which is later in the log than all others.
    pub(crate) fn remember(&self, id: OperationId, proposed: Proposed) {
        #[cfg(test)]
        if simulation::has(Mutant::ForgetsCommands) {
            return;
        }
        let mut state = self.0.lock();
        let state = &mut *state;
        state.bytes += REMEMBERED_BYTES_EACH + proposed.reply.len();
        state.added_at = Some(Instant::now());
        state.order.push_back(id);
        state.applied.insert(id, proposed);
        while state.bytes > REMEMBERED_BYTES_MAX {
            let Some(oldest) = state.order.pop_front().and_then(|id| state.applied.remove(&id)) else { break };
            state.bytes -= REMEMBERED_BYTES_EACH + oldest.reply.len();
            state.from = oldest.index + 1;
        }
    }

    /// Whether a command may be proposed by this node, which leads and has applied an entry of its own term.
    pub(crate) fn look_up(self: &Arc<Operations>, request: &CommandRequest) -> Lookup {
        let mut state = self.0.lock();
        if let Some(proposed) = state.applied.get(&request.id) {
            return Lookup::Applied(proposed.clone());
        }
        if request.min_index < state.from {
            // Not the first one that is remembered: under load, that is forgotten before the sender is back.
            let last = state.order.back().and_then(|id| state.applied.get(id));
            return Lookup::Forgotten { from: last.map_or(state.from, |last| last.index + 1) };
        }
        match state.in_flight.insert(request.id) {
            true => Lookup::New(InFlight { operations: Arc::clone(self), id: request.id }),
            false => Lookup::InFlight,
        }
    }
}

/// A leader's response to a command.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum CommandResponse {
    Applied(Proposed),
    /// The leader does not remember everything that was applied since the command was first sent. A command that is sent for the
    /// first time now gets this index or a higher one.
    Forgotten {
        from: u64,
    },
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::encoding::log_id;
    use crate::term::Term;

    fn id(number: u64) -> OperationId {
        OperationId { process: 9, number }
    }

    fn request(number: u64, min_index: u64) -> CommandRequest {
        CommandRequest { id: id(number), min_index, command: Bytes::new() }
    }

    fn proposed(index: u64, reply_bytes: usize) -> Proposed {
        Proposed { index, reply: vec![7; reply_bytes] }
    }

    /// The result of a lookup: "new", "in flight", the index where the command was applied, or "forgotten".
    fn look_up(operations: &Arc<Operations>, number: u64, min_index: u64) -> String {
        match operations.look_up(&request(number, min_index)) {
            Lookup::New(_) => "new".to_owned(),
            Lookup::InFlight => "in flight".to_owned(),
            Lookup::Applied(proposed) => proposed.index.to_string(),
            Lookup::Forgotten { .. } => "forgotten".to_owned(),
        }
    }

    #[test]
    fn ids_ascend_and_have_the_time() {
        let begin = runtime::unix_micros();
        let ids = OperationIds::new();
        let numbers: Vec<u64> = (0..1_000).map(|_| ids.next().number).collect();
        assert!(numbers.is_sorted_by(|one, next| one < next));
        assert!(numbers[0] >= begin && numbers[999] <= runtime::unix_micros() + 1_000);
        // As if the clock had been a year ahead.
        ids.last.lock().number += 31_536_000_000_000;
        let wrong = *ids.last.lock();
        let right = ids.next();
        assert!(right.process != wrong.process && right.number <= runtime::unix_micros());
    }

    #[test]
    fn a_command_is_proposed_once() {
        let operations = Arc::new(Operations::default());
        operations.reset(Some(log_id(Term(1), 4)));
        assert_eq!(look_up(&operations, 1, 4), "forgotten");
        let Lookup::New(in_flight) = operations.look_up(&request(1, 5)) else { panic!("it is new") };
        assert_eq!(look_up(&operations, 1, 5), "in flight");
        operations.remember(id(1), proposed(5, 3));
        assert_eq!(look_up(&operations, 1, 5), "5");
        drop(in_flight);
        assert_eq!(look_up(&operations, 1, 5), "5");
        // After an installed snapshot, earlier commands are unknown.
        operations.reset(Some(log_id(Term(1), 7)));
        assert_eq!(look_up(&operations, 1, 5), "forgotten");
        assert_eq!(look_up(&operations, 2, 8), "new");
        assert_eq!(look_up(&operations, 2, 8), "new", "a command that was not proposed in the end is still new");
    }

    #[test]
    fn the_memory_is_bounded_and_older_commands_are_reported_as_forgotten() {
        let operations = Arc::new(Operations::default());
        let count = (REMEMBERED_BYTES_MAX / REMEMBERED_BYTES_EACH) as u64;
        (0..count + 10).for_each(|number| operations.remember(id(number), proposed(2 * number, 0)));
        // The last of the ten forgotten commands was at index 18.
        assert_eq!(
            (look_up(&operations, 9, 18), look_up(&operations, 10, 18)),
            ("forgotten".to_owned(), "20".to_owned())
        );
        let Lookup::Forgotten { from } = operations.look_up(&request(count + 10, 18)) else {
            panic!("it may have been applied before")
        };
        assert_eq!(look_up(&operations, count + 10, from), "new");
        // A reply larger than the limit is forgotten at once, with everything before it.
        operations.remember(id(count + 10), proposed(2 * count + 20, REMEMBERED_BYTES_MAX));
        assert_eq!(look_up(&operations, count + 10, 2 * count + 20), "forgotten");
        assert_eq!(look_up(&operations, count + 10, 2 * count + 21), "new");
        assert_eq!(operations.0.lock().bytes, 0);
    }

    #[test]
    fn a_forgotten_command_can_be_sent_again_while_others_are_applied() {
        let operations = Arc::new(Operations::default());
        let count = (REMEMBERED_BYTES_MAX / REMEMBERED_BYTES_EACH) as u64;
        let apply = |indexes: std::ops::Range<u64>| {
            indexes.for_each(|index| operations.remember(id(index), proposed(index, 0)))
        };
        apply(0..2 * count);
        let Lookup::Forgotten { from } = operations.look_up(&request(u64::MAX, 0)) else {
            panic!("it may have been applied before")
        };
        // While it is on its way, each of these takes the place of an earlier one.
        apply(2 * count..2 * count + 100);
        assert_eq!(look_up(&operations, u64::MAX, from), "new");
    }
}
