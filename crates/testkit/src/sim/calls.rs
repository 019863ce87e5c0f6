//! RPCs that futures send over the simulated network.
//!
//! A future cannot access the network, which the simulation owns. So [`RpcCalls::call`] queues the
//! request for the simulation to send, and waits for the reply. Either may get lost;
//! a timeout limits the wait.

use std::collections::{BTreeMap, VecDeque};
use std::future::{Future, poll_fn};
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Poll, Waker};

use kiva_base::IgnorePoison;

use super::Host;

/// Id of a call, unique within a run.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct CallId(pub(crate) u64);

/// Request to be sent by the simulation.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RpcCall<Q> {
    /// Id that the reply must carry.
    pub id: CallId,
    /// Caller.
    pub from: Host,
    /// Receiver.
    pub to: Host,
    /// Payload.
    pub request: Q,
}

/// Pending calls. Clones refer to the same calls.
pub struct RpcCalls<Q, A> {
    shared: Arc<Mutex<State<Q, A>>>,
}

struct State<Q, A> {
    outgoing: VecDeque<RpcCall<Q>>,
    pending: BTreeMap<CallId, PendingReply<A>>,
    last_id: u64,
}

enum PendingReply<A> {
    Waiting(Option<Waker>),
    Answered(A),
}

impl<Q, A> Clone for RpcCalls<Q, A> {
    fn clone(&self) -> Self {
        Self { shared: Arc::clone(&self.shared) }
    }
}

impl<Q, A> Default for RpcCalls<Q, A> {
    fn default() -> Self {
        let state = State { outgoing: VecDeque::new(), pending: BTreeMap::new(), last_id: 0 };
        Self { shared: Arc::new(Mutex::new(state)) }
    }
}

impl<Q: Send, A: Send> RpcCalls<Q, A> {
    /// Sends a request and waits for the reply. Dropping the future cancels the call: a later reply
    /// is discarded.
    pub fn call(
        &self,
        from: Host,
        to: Host,
        request: Q,
    ) -> impl Future<Output = A> + Send + use<Q, A> {
        self.call_with_id(from, to, request).1
    }

    /// Like [`RpcCalls::call`], and returns the id of the call.
    pub fn call_with_id(
        &self,
        from: Host,
        to: Host,
        request: Q,
    ) -> (CallId, impl Future<Output = A> + Send + use<Q, A>) {
        let id = {
            let mut state = self.lock();
            state.last_id += 1;
            let id = CallId(state.last_id);
            state.outgoing.push_back(RpcCall { id, from, to, request });
            state.pending.insert(id, PendingReply::Waiting(None));
            id
        };
        let guard = CallGuard { id, calls: self.clone() };
        let reply = poll_fn(move |context| {
            let mut state = guard.calls.lock();
            match state.pending.remove(&guard.id) {
                Some(PendingReply::Answered(reply)) => Poll::Ready(reply),
                _ => {
                    let entry = PendingReply::Waiting(Some(context.waker().clone()));
                    state.pending.insert(guard.id, entry);
                    Poll::Pending
                }
            }
        });
        (id, reply)
    }

    /// Takes the next queued request, to be sent.
    pub fn next_request(&self) -> Option<RpcCall<Q>> {
        self.lock().outgoing.pop_front()
    }

    /// Returns true when requests are queued.
    pub fn has_requests(&self) -> bool {
        !self.lock().outgoing.is_empty()
    }

    /// Completes a call. Ignored when the call was cancelled or has a reply already.
    pub fn reply(&self, id: CallId, reply: A) {
        let waker = {
            let mut state = self.lock();
            match state.pending.get_mut(&id) {
                Some(entry @ PendingReply::Waiting(_)) => {
                    match std::mem::replace(entry, PendingReply::Answered(reply)) {
                        PendingReply::Waiting(waker) => waker,
                        PendingReply::Answered(_) => None,
                    }
                }
                _ => None,
            }
        };
        if let Some(waker) = waker {
            waker.wake();
        }
    }
}

impl<Q, A> RpcCalls<Q, A> {
    fn lock(&self) -> MutexGuard<'_, State<Q, A>> {
        self.shared.lock().ignore_poison()
    }
}

/// Removes a call when its future is dropped.
struct CallGuard<Q, A> {
    id: CallId,
    calls: RpcCalls<Q, A>,
}

impl<Q, A> Drop for CallGuard<Q, A> {
    fn drop(&mut self) {
        let removed = self.calls.lock().pending.remove(&self.id);
        drop(removed);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};
    use std::time::Duration;

    use super::super::{SimExecutor, SimRng, SimTime};
    use kiva_base::clock::with_timeout;

    use super::*;

    /// Calls a store and stores the reply; 999 on timeout.
    fn caller(calls: &RpcCalls<u64, u64>, time: &SimTime, result: &Arc<AtomicU64>) -> SimExecutor {
        let mut executor = SimExecutor::new(SimRng::from_seed(1));
        let result = Arc::clone(result);
        let clock = time.clock();
        let reply = calls.call(Host::Client(1), Host::store(1), 7);
        executor.start(Host::Client(1), "caller", async move {
            let reply = with_timeout(&clock, Duration::from_secs(1), reply).await;
            result.store(reply.unwrap_or(999), Ordering::Relaxed);
        });
        executor
    }

    #[test]
    fn a_call_gets_one_reply() {
        let calls = RpcCalls::default();
        let time = SimTime::new();
        let result = Arc::default();
        let mut executor = caller(&calls, &time, &result);
        while executor.poll_one().is_some() {}
        let call = calls.next_request().expect("a request is queued");
        assert_eq!((call.request, call.to), (7, Host::store(1)));
        calls.reply(call.id, 8);
        calls.reply(call.id, 9);
        while executor.poll_one().is_some() {}
        assert_eq!(result.load(Ordering::Relaxed), 8);
        assert_eq!(time.next_at(), None);
    }

    #[test]
    fn a_call_that_times_out_is_cancelled() {
        let calls = RpcCalls::default();
        let time = SimTime::new();
        let result = Arc::default();
        let mut executor = caller(&calls, &time, &result);
        while executor.poll_one().is_some() {}
        time.advance(time.next_at().expect("a timer is pending"));
        while executor.poll_one().is_some() {}
        assert_eq!(result.load(Ordering::Relaxed), 999);
        calls.reply(calls.next_request().expect("a request is queued").id, 8);
        assert_eq!(executor.count(), 0);
    }
}
