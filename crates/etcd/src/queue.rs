//! Queue of commands that are executed or forwarded in batches.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::task::{Poll, Waker};

use futures_channel::oneshot;
use prost::Message;

use crate::error::{EtcdError, EtcdResult};
use crate::limits::{BATCH_COMMANDS_MAX, BATCH_SIZE, ITEM_OVERHEAD, QUEUE_SIZE_MAX};
use crate::pb::{Command, Reply};

/// Receiver of a reply. [`EtcdError::NOT_LEADER`] means that the command may be sent again.
pub(crate) type ReplySender = oneshot::Sender<EtcdResult<Reply>>;

/// Waiting command.
pub(crate) struct QueuedCommand {
    pub(crate) command: Command,
    pub(crate) reply: ReplySender,
    size: usize,
}

/// Bounded queue. Its consumers belong to one task.
#[derive(Default)]
pub(crate) struct CommandQueue(Mutex<QueueState>);

#[derive(Default)]
struct QueueState {
    commands: VecDeque<QueuedCommand>,
    size: usize,
    has_tick: bool,
    is_closed: bool,
    consumer: Option<Waker>,
}

impl CommandQueue {
    /// Adds a command at once, and returns its future reply.
    pub(crate) fn push(&self, command: Command) -> impl Future<Output = EtcdResult<Reply>> + use<> {
        let (reply, answer) = oneshot::channel();
        let size = command.encoded_len() + ITEM_OVERHEAD;
        self.update(|state| {
            if state.is_closed {
                return drop(reply.send(Err(EtcdError::STOPPED)));
            }
            if state.size > QUEUE_SIZE_MAX {
                return drop(reply.send(Err(EtcdError::TOO_MANY_REQUESTS)));
            }
            state.size += size;
            state.commands.push_back(QueuedCommand { command, reply, size });
        });
        async { answer.await.unwrap_or(Err(EtcdError::LEADER_FAILED)) }
    }

    /// Ends the wait of the consumer, also without a command.
    pub(crate) fn tick(&self) {
        self.update(|state| state.has_tick = true);
    }

    /// Waits for commands or a tick, and takes a batch. Commands of callers that have left are dropped.
    pub(crate) async fn next_batch(&self) -> VecDeque<QueuedCommand> {
        poll_fn(|context| {
            let mut state = self.state();
            if !std::mem::take(&mut state.has_tick) && state.commands.is_empty() {
                state.consumer = Some(context.waker().clone());
                return Poll::Pending;
            }
            let (mut batch, before) = (VecDeque::new(), state.size);
            while batch.len() < BATCH_COMMANDS_MAX
                && before - state.size < BATCH_SIZE
                && let Some(next) = state.commands.pop_front()
            {
                state.size -= next.size;
                batch.extend(Some(next).filter(|it| !it.reply.is_canceled()));
            }
            Poll::Ready(batch)
        })
        .await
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
        let consumer = state.consumer.take();
        drop(state);
        consumer.into_iter().for_each(Waker::wake);
    }

    fn state(&self) -> MutexGuard<'_, QueueState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Answers commands with an error.
pub(crate) fn fail_all(senders: impl IntoIterator<Item = ReplySender>, error: &EtcdError) {
    senders.into_iter().for_each(|sender| drop(sender.send(Err(error.clone()))));
}
