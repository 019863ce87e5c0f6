//! Queue of commands that are executed or forwarded in batches.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::{Mutex, MutexGuard};
use std::task::{Poll, Waker};

use futures_channel::oneshot;
use futures_util::future::select;
use kiva_base::{Clock, IgnorePoison};
use prost::Message;

use crate::error::{EtcdError, EtcdResult};
use crate::limits::{
    BATCH_COMMANDS_MAX, BATCH_SIZE, GATHER_DELAY, GATHERED_MAX, ITEM_OVERHEAD, QUEUE_PURGE_SIZE,
};
use crate::pb::{Command, Reply};

/// Receiver of a reply. [`EtcdError::NOT_LEADER`] means that the command may be sent again.
pub(crate) type ReplySender = oneshot::Sender<EtcdResult<Reply>>;

/// Waiting command.
pub(crate) struct QueuedCommand {
    pub(crate) command: Command,
    pub(crate) reply: ReplySender,
    size: usize,
}

/// Queue that refuses nothing for its size. A waiting caller holds memory of its port for its
/// request, so the ports bound it, and make further callers wait.
#[derive(Default)]
pub(crate) struct CommandQueue {
    state: Mutex<QueueState>,
    /// Held by the consumer that waits for the next batch.
    turn: futures_util::lock::Mutex<()>,
}

#[derive(Default)]
struct QueueState {
    commands: VecDeque<QueuedCommand>,
    size: usize,
    /// Size after the last purge, or the smallest since.
    purged_size: usize,
    has_tick: bool,
    is_closed: bool,
    /// Commands that the next batch is likely to get.
    expected: usize,
    /// Waiting consumer, with the number of commands that it waits for.
    consumer: Option<(usize, Waker)>,
}

impl QueueState {
    fn is_due(&self, count: usize) -> bool {
        self.has_tick || self.commands.len() >= count || self.size >= BATCH_SIZE
    }

    /// Drops the commands of callers that have left, each time that the queue has doubled. Nothing
    /// else bounds them while the consumer is stuck.
    fn purge_if_due(&mut self) {
        self.purged_size = self.purged_size.min(self.size);
        if self.size > QUEUE_PURGE_SIZE.max(2 * self.purged_size) {
            self.commands.retain(|it| !it.reply.is_canceled());
            self.size = self.commands.iter().map(|it| it.size).sum();
            self.purged_size = self.size;
        }
    }
}

impl CommandQueue {
    /// Adds a command at once, and returns its future reply.
    pub(crate) fn push(&self, command: Command) -> impl Future<Output = EtcdResult<Reply>> + use<> {
        self.insert(command, VecDeque::push_back)
    }

    /// Like [`Self::push`], ahead of all waiting commands.
    pub(crate) fn push_first(
        &self,
        command: Command,
    ) -> impl Future<Output = EtcdResult<Reply>> + use<> {
        self.insert(command, VecDeque::push_front)
    }

    fn insert(
        &self,
        command: Command,
        add: fn(&mut VecDeque<QueuedCommand>, QueuedCommand),
    ) -> impl Future<Output = EtcdResult<Reply>> + use<> {
        let (reply, answer) = oneshot::channel();
        let size = command.encoded_len() + ITEM_OVERHEAD;
        self.update(|state| {
            if state.is_closed {
                return drop(reply.send(Err(EtcdError::STOPPED)));
            }
            state.purge_if_due();
            state.size += size;
            add(&mut state.commands, QueuedCommand { command, reply, size });
        });
        // A command that is dropped without a reply may have been executed.
        async { answer.await.unwrap_or(Err(EtcdError::LEADER_FAILED)) }
    }

    /// Ends the wait of the consumer, also without a command.
    pub(crate) fn tick(&self) {
        self.update(|state| state.has_tick = true);
    }

    /// Notes that so many commands were answered, whose callers may send their next ones.
    pub(crate) fn expect_again(&self, count: usize) {
        let mut state = self.state();
        state.expected = (state.commands.len() + count).min(GATHERED_MAX);
    }

    /// Waits for commands or a tick, and takes a batch. Commands of callers that have left are
    /// dropped.
    ///
    /// From `gather_from` callers on it waits a moment for them (PostgreSQL's commit delay): a
    /// batch costs as much as ten commands.
    pub(crate) async fn next_batch(
        &self,
        clock: &dyn Clock,
        gather_from: usize,
    ) -> VecDeque<QueuedCommand> {
        let _only_waiter = self.turn.lock().await;
        self.wait_for(1).await;
        let expected = std::mem::take(&mut self.state().expected);
        if expected >= gather_from {
            let delay = async { clock.sleep(GATHER_DELAY).await };
            select(pin!(self.wait_for(expected)), pin!(delay)).await;
        }
        let mut state = self.state();
        let mut batch = VecDeque::new();
        let before = state.size;
        state.has_tick = false;
        while batch.len() < BATCH_COMMANDS_MAX
            && before - state.size < BATCH_SIZE
            && let Some(next) = state.commands.pop_front()
        {
            state.size -= next.size;
            batch.extend(Some(next).filter(|it| !it.reply.is_canceled()));
        }
        batch
    }

    pub(crate) fn wait_for(&self, count: usize) -> impl Future<Output = ()> {
        poll_fn(move |context| {
            let mut state = self.state();
            if state.is_due(count) {
                return Poll::Ready(());
            }
            state.consumer = Some((count, context.waker().clone()));
            Poll::Pending
        })
    }

    /// Refuses waiting and future commands.
    pub(crate) fn close(&self) {
        self.update(|state| {
            state.is_closed = true;
            fail_all(state.commands.drain(..).map(|it| it.reply), &EtcdError::STOPPED);
        });
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.state().is_closed
    }

    fn update(&self, change: impl FnOnce(&mut QueueState)) {
        let mut state = self.state();
        change(&mut state);
        let is_due = state.consumer.as_ref().is_some_and(|(count, _)| state.is_due(*count));
        let consumer = state.consumer.take_if(|_| is_due);
        drop(state);
        if let Some((_, waker)) = consumer {
            waker.wake();
        }
    }

    fn state(&self) -> MutexGuard<'_, QueueState> {
        self.state.lock().ignore_poison()
    }
}

/// Answers commands with an error.
pub(crate) fn fail_all(senders: impl IntoIterator<Item = ReplySender>, error: &EtcdError) {
    for sender in senders {
        let _ = sender.send(Err(error.clone()));
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use futures_util::FutureExt;

    use super::*;
    use crate::pb::{Op, Operation, PutRequest, RequestOp};

    const MEGABYTE: usize = 1_000_000;

    fn large_put() -> Command {
        let put = PutRequest { value: Bytes::from(vec![0; MEGABYTE]), ..Default::default() };
        let operation = RequestOp { request: Some(Operation::RequestPut(put)) };
        Command { caller: None, op: Some(Op::Kv(operation)) }
    }

    #[test]
    fn no_caller_is_refused_while_it_waits() {
        let queue = CommandQueue::default();
        let put = large_put();
        let mut replies = Vec::from_iter((0..1_000).map(|_| queue.push(put.clone()).boxed()));
        for reply in &mut replies {
            assert_eq!(reply.now_or_never(), None);
        }
    }

    #[test]
    fn commands_of_callers_that_have_left_do_not_pile_up() {
        let queue = CommandQueue::default();
        let put = large_put();
        for _ in 0..1_000 {
            drop(queue.push(put.clone()));
            assert!(queue.state().size < QUEUE_PURGE_SIZE + 2 * MEGABYTE);
        }
    }
}
