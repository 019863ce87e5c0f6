//! Queue of the admitted commands that wait for the memory of their class.
//!
//! Whoever releases memory hands it to the first commands. So a command whose future is not polled,
//! such as a read of a paused stream, holds up no other.
//!
//! Invariant: commands wait only while their class is full.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard};
use std::task::{Context, Poll, Waker};

use kiva_base::{IgnorePoison, RegionError};

use super::{AdmissionPermit, ClassUsage};

/// Waiting commands of one class.
#[derive(Default)]
pub(super) struct MemoryQueue {
    /// Spares all commands the lock while none waits.
    is_used: AtomicBool,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// Bytes and waker of each command, in order of arrival.
    waiting: BTreeMap<u64, (usize, Waker)>,
    /// Sum of these bytes.
    bytes: usize,
    /// Commands that have joined the queue since the start.
    arrived: u64,
    /// Those of them that have got their memory.
    served: u64,
}

/// Place in the queue. Resolves when the command has its bytes.
#[must_use = "a dropped wait leaves the queue"]
pub struct MemoryWait<'a> {
    permit: &'a mut AdmissionPermit,
    bytes: usize,
    ticket: u64,
    /// Number of served commands at the last check for progress.
    served: u64,
}

impl MemoryQueue {
    pub(super) fn is_used(&self) -> bool {
        self.is_used.load(Ordering::SeqCst)
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().ignore_poison()
    }
}

impl ClassUsage {
    /// Gives memory to the waiting commands until the class is full.
    pub(super) fn serve_waiting(&self) {
        let mut wakers = Vec::new();
        let mut state = self.queue.lock();
        while !self.is_full()
            && let Some((_, (bytes, waker))) = state.waiting.pop_first()
        {
            self.bytes.fetch_add(bytes, Ordering::Relaxed);
            state.bytes -= bytes;
            state.served += 1;
            wakers.push(waker);
        }
        self.queue.is_used.store(!state.waiting.is_empty(), Ordering::SeqCst);
        drop(state);
        for waker in wakers {
            waker.wake();
        }
    }
}

impl<'a> MemoryWait<'a> {
    /// Joins the queue, unless its commands have as many bytes as the class may take.
    pub(super) fn join(permit: &'a mut AdmissionPermit, bytes: usize) -> Result<Self, RegionError> {
        let usage = permit.usage();
        let mut state = usage.queue.lock();
        if bytes > 0 && state.bytes >= usage.bytes_max {
            let reason = format!("{} bytes of {} wait for memory", state.bytes, usage.name);
            return Err(permit.shared.reject(reason));
        }
        let ticket = state.arrived;
        let served = state.served;
        state.arrived += 1;
        state.bytes += bytes;
        state.waiting.insert(ticket, (bytes, Waker::noop().clone()));
        usage.queue.is_used.store(true, Ordering::SeqCst);
        drop(state);
        // Memory may have been released before the queue was marked as used.
        usage.serve_waiting();
        Ok(Self { permit, bytes, ticket, served })
    }

    /// Returns true if a command has got its memory since the last call.
    pub fn has_progressed(&mut self) -> bool {
        let served = self.permit.usage().queue.lock().served;
        std::mem::replace(&mut self.served, served) != served
    }
}

impl Future for MemoryWait<'_> {
    type Output = ();

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let mut state = self.permit.usage().queue.lock();
        let Some((_, waker)) = state.waiting.get_mut(&self.ticket) else { return Poll::Ready(()) };
        waker.clone_from(context.waker());
        Poll::Pending
    }
}

impl Drop for MemoryWait<'_> {
    fn drop(&mut self) {
        let mut state = self.permit.usage().queue.lock();
        if state.waiting.remove(&self.ticket).is_some() {
            state.bytes -= self.bytes;
        } else {
            drop(state);
            // The class counts them already, and the permit releases them.
            self.permit.bytes += self.bytes;
        }
    }
}
