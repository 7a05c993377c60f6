//! Keeps the transport's buffers in stock, on a thread of its own: it may wait for memory, which
//! those who send and receive must not.

use kapi::{
    thread::{self, KThread},
    Result,
};

use super::transport::{Inner, Net};

/// Wakes the thread if a pool is short of buffers. Never sleeps.
pub(super) fn check(net: &Net, inner: &Inner) {
    if inner.transport.shortage().is_some() {
        net.stock.notify();
    }
}

/// Starts the thread.
pub(super) fn start(net: &'static Net) -> Result<KThread> {
    KThread::spawn(c"holon-stock", move || {
        while !thread::should_stop() {
            net.stock.wait();
            fill(net);
        }
    })
}

fn fill(net: &Net) {
    while !thread::should_stop() {
        let missing = net.inner.lock().transport.shortage();
        // Without memory the next who finds too few asks again.
        let Some(buffer) = missing.and_then(netproto::allocate) else { return };
        net.inner.lock().transport.recycle(buffer);
        thread::cond_resched();
    }
}
