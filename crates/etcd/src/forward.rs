//! Commands of a follower's clients: sent to the leader in batches.

use std::pin::pin;
use std::sync::atomic::Ordering;

use futures_util::future::{Either, join_all, select};
use kiva_base::StoreId;
use kiva_base::clock::BoxFuture;

use crate::error::{EtcdError, EtcdResult};
use crate::limits::TICK;
use crate::member::EtcdMember;
use crate::pb::{Command, Failure, Outcome, Reply};
use crate::queue::{CommandQueue, fail_all};

/// Connection to the other members.
pub trait LeaderPort: Send + Sync {
    /// Calls [`EtcdMember::execute_forwarded`] on a member, once.
    fn forward(
        &self,
        leader: StoreId,
        commands: Vec<Command>,
    ) -> BoxFuture<'_, Result<Vec<Reply>, ForwardError>>;
}

/// Failure of a call to the leader.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ForwardError {
    /// Not sent: the commands are not executed.
    Unsent,
    /// Sent without an answer: the commands may be executed.
    Lost,
}

impl EtcdMember {
    /// Executes commands of another member's clients. They are never forwarded again.
    pub async fn execute_forwarded(&self, commands: Vec<Command>) -> Vec<Reply> {
        // The sender repeats these commands at the next leader.
        let results = if self.local.is_closed() {
            vec![Err(EtcdError::NOT_LEADER); commands.len()]
        } else {
            join_all(commands.into_iter().map(|it| self.execute_here(it))).await
        };
        let failure = |EtcdError { code, text }| Reply {
            outcome: Some(Outcome::Failure(Failure { code, text: text.into() })),
            ..Default::default()
        };
        results.into_iter().map(|result| result.unwrap_or_else(failure)).collect()
    }

    /// Forwards one batch of a queue after the other.
    pub(crate) async fn run_forwarding(&self, queue: &CommandQueue, port: &dyn LeaderPort) {
        loop {
            let batch = queue.next_batch(&*self.clock, self.options.gather_from).await;
            let (commands, senders): (Vec<_>, Vec<_>) =
                batch.into_iter().map(|it| (it.command, it.reply)).unzip();
            let replies = self.forward(port, commands).await;
            queue.expect_again(senders.len());
            match replies {
                Ok(replies) => {
                    for (sender, reply) in senders.into_iter().zip(replies) {
                        let _ = sender.send(to_result(reply));
                    }
                }
                Err(error) => fail_all(senders, &error),
            }
        }
    }

    async fn forward(
        &self,
        port: &dyn LeaderPort,
        commands: Vec<Command>,
    ) -> EtcdResult<Vec<Reply>> {
        let leader = self.leader().ok_or(EtcdError::NOT_LEADER)?;
        let deposed = pin!(async {
            while self.leader() == Some(leader) {
                self.clock.sleep(TICK).await;
            }
            // After a transfer the former leader still answers.
            self.clock.sleep(2 * TICK).await;
        });
        let replies = match select(port.forward(leader, commands), deposed).await {
            Either::Left((Ok(replies), _)) => replies,
            Either::Left((Err(ForwardError::Unsent), _)) => return Err(EtcdError::NOT_LEADER),
            _ => return Err(EtcdError::LEADER_FAILED),
        };
        // Serializable reads and new watches on this member have to see the client's own writes.
        let sequence = replies.iter().map(|reply| reply.sequence).max().unwrap_or(0);
        self.acknowledged.fetch_max(sequence, Ordering::AcqRel);
        Ok(replies)
    }
}

fn to_result(reply: Reply) -> EtcdResult<Reply> {
    match reply.outcome {
        Some(Outcome::Failure(Failure { code, text })) => {
            Err(EtcdError { code, text: text.into() })
        }
        _ => Ok(reply),
    }
}
