//! The thread `holon-stock`, which refills the transport's buffer pool. Unlike the send and receive
//! paths, it may wait for memory.

use kapi::{
    thread::{self, KThread},
    Result,
};

use super::transport::{Inner, Net};

/// Wakes the thread if a pool is short of buffers. Never sleeps.
pub(super) fn check(net: &Net, inner: &Inner) {
    if inner.transport.is_pool_low() {
        net.refill.notify();
    }
}

pub(super) fn start(net: &'static Net) -> Result<KThread> {
    KThread::spawn(c"holon-stock", move || {
        while !thread::should_stop() {
            net.refill.wait();
            fill(net);
        }
    })
}

fn fill(net: &Net) {
    while !thread::should_stop() {
        let missing = net.inner.lock().transport.shortage();
        // If allocation fails, the next `check` wakes this thread again.
        let Some(buffer) = missing.and_then(netproto::allocate) else { return };
        net.inner.lock().transport.recycle(buffer);
        thread::cond_resched();
    }
}
