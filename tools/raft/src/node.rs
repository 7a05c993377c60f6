//! Owns the current [`Engine`], and replaces it.

use crate::engine::{Context, Engine};
use crate::format::{Entry, Ids, Members, Payload, Position, Vote};
use crate::journal::{Journal, Record};
use crate::store::{State, Store};
use crate::wire::CALL_TIME;
use crate::{LogName, Machine, Network, NodeId, Options};
use parking_lot::Mutex;
use std::io;
use std::sync::Arc;
use tokio::runtime::{Builder, Runtime};

pub(crate) struct Node {
    pub(crate) options: Options,
    pub(crate) context: Arc<Context>,
    state: Arc<Mutex<State>>,
    engine: Mutex<Arc<Engine>>,
    /// Held while the engine is replaced. Taken before `state`.
    pub(crate) restarting: Mutex<()>,
    runtime: Option<Runtime>,
}

impl Node {
    pub(crate) fn open(
        options: Options,
        machine: Arc<dyn Machine>,
        network: Arc<dyn Network>,
    ) -> io::Result<Self> {
        let state = State::new(Journal::open(&options.dir, options.slot)?, machine.clone());
        let mut builder = Builder::new_multi_thread();
        let runtime = builder.worker_threads(1).thread_name("log").enable_time().build()?;
        let (handle, signals, second) =
            (runtime.handle().clone(), Default::default(), options.second);
        let context = Arc::new(Context { runtime: handle, machine, network, signals, second });
        let engine = Mutex::new(Engine::start(&context, Store::new(&state))?);
        Ok(Self {
            options,
            context,
            state,
            engine,
            restarting: Mutex::default(),
            runtime: Some(runtime),
        })
    }

    pub(crate) fn engine(&self) -> Arc<Engine> {
        self.engine.lock().clone()
    }

    /// Changes the state, and replaces `old` with an engine that starts from the result.
    pub(crate) fn restart(
        &self,
        old: &Engine,
        change: &dyn Fn(&mut State) -> io::Result<()>,
    ) -> io::Result<()> {
        let _turn = self.restarting.lock();
        {
            let mut state = self.state.lock();
            if self.context.signals.is_stopped() || !std::ptr::eq(old, &*self.engine()) {
                return Err(io::Error::other("the log has changed in the meantime"));
            }
            change(&mut state)?;
            state.epoch += 1;
        }
        old.run(CALL_TIME, |raft| async move { raft.shutdown().await });
        let new = Engine::start(&self.context, Store::new(&self.state))?;
        *self.engine.lock() = new;
        self.context.signals.raise(|flags| flags.check = true);
        self.context.changed();
        Ok(())
    }

    pub(crate) fn discard(&self, old: &Engine) -> io::Result<()> {
        log::info!("log: discarding this node's copy");
        crate::force::withdraw(self)?;
        self.restart(old, &|state| state.discard(self.options.slot))
    }

    /// Replaces the log `before` with one that has the same entries and these voters. This is a
    /// single write, so that a crash cannot leave a log without members.
    pub(crate) fn found(
        &self,
        old: &Engine,
        before: Option<LogName>,
        log: LogName,
        voters: &Ids,
    ) -> io::Result<()> {
        let own = voters.iter().copied().find(|id| id.slot() == self.options.slot);
        let own: NodeId = own.ok_or_else(|| io::Error::other("this node is not a member"))?;
        self.restart(old, &|state| {
            let content = &state.journal.content;
            if content.log != before {
                return Err(io::Error::other("this node already belongs to another log"));
            }
            let term = content.vote.map_or(0, |vote| vote.term + 1);
            let last = content.last().max(content.snapshot.as_ref().and_then(|it| it.at));
            let at = Position { term, leader: own, index: last.map_or(0, |at| at.index + 1) };
            let members = Members { voters: vec![voters.clone()], all: voters.clone() };
            state.journal.write(vec![
                Record::Id(own),
                Record::Log(log),
                Record::Vote(Vote { term, node: own, is_elected: true }),
                Record::Entry(Entry { at, payload: Payload::Members(members) }),
                Record::Committed((voters.len() == 1).then_some(at)),
            ])
        })
    }

    /// Afterwards, neither the journal nor the machine changes any more.
    pub(crate) fn stop(&self) {
        self.context.signals.raise(|flags| flags.stop = true);
        let _turn = self.restarting.lock();
        self.state.lock().epoch += 1;
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        // The default would wait for the calls to other nodes.
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}
