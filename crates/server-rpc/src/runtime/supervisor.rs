//! Supervision of the tasks and threads that live as long as their server.
//!
//! None of them is restarted after a panic: its state is unknown, and a server without it would
//! keep its leaders while it cannot serve them. The panic fails the whole server instead. Its owner
//! waits for that and stops it: a command exits, and a cluster within a program closes its ports
//! and reports the failure, because the process is not its own to end.

use std::future::Future;
use std::thread;

use tokio::sync::watch;

/// Failure of a part without which a server cannot go on.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{0} has failed, see the log; acknowledged writes are on disk: fix the cause and restart")]
pub struct ServerFailure(pub &'static str);

/// Receiver of the first failure of a server. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct Supervisor(watch::Sender<Option<ServerFailure>>);

/// Reports a part as failed if it is dropped by a panic.
struct PanicGuard(Supervisor, &'static str);

impl Supervisor {
    /// Returns a task that fails the server if it panics. It may end, or be dropped.
    pub fn task<F: Future>(
        &self,
        name: &'static str,
        task: F,
    ) -> impl Future<Output = F::Output> + use<F> {
        let supervisor = self.clone();
        async move {
            let _guard = PanicGuard(supervisor, name);
            task.await
        }
    }

    /// Like [`Self::task`], for the function of a thread.
    pub fn thread<F: FnOnce()>(&self, name: &'static str, run: F) -> impl FnOnce() + use<F> {
        let supervisor = self.clone();
        move || {
            let _guard = PanicGuard(supervisor, name);
            run();
        }
    }

    /// Fails the server because of this part, unless it has failed before.
    pub fn fail(&self, name: &'static str) {
        self.0.send_modify(|first| *first = first.or(Some(ServerFailure(name))));
    }

    /// Returns the first failure, if there was one.
    pub fn check(&self) -> Result<(), ServerFailure> {
        self.0.borrow().map_or(Ok(()), Err)
    }

    /// Resolves once the server has failed.
    pub fn failed(&self) -> impl Future<Output = ()> + Send + use<> {
        let sender = self.0.clone();
        async move { drop(sender.subscribe().wait_for(Option::is_some).await) }
    }
}

impl Drop for PanicGuard {
    fn drop(&mut self) {
        if thread::panicking() {
            let Self(supervisor, name) = self;
            tracing::error!("{name} has panicked: shutting down");
            supervisor.fail(name);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use tokio::task::yield_now;

    use super::*;

    #[tokio::test]
    async fn only_a_panic_fails_the_server_and_the_first_one_is_named() {
        let supervisor = Supervisor::default();
        tokio::spawn(supervisor.task("a task that ends", async {})).await.unwrap();
        let aborted = tokio::spawn(supervisor.task("a task that is dropped", pending::<()>()));
        yield_now().await;
        aborted.abort();
        aborted.await.unwrap_err();
        assert_eq!(supervisor.check(), Ok(()));

        tokio::spawn(supervisor.task("a task", async { panic!("a bug") }));
        supervisor.failed().await;
        thread::spawn(supervisor.thread("a thread", || panic!("a bug"))).join().unwrap_err();
        assert_eq!(supervisor.check(), Err(ServerFailure("a task")));
    }
}
