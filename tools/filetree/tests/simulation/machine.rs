//! A simulated machine, and the faults that it injects into system calls.

use crate::disk::{Disk, Id};
use crate::planted::Planted;
use holon_simkit::Rng;
use rustix::io::Errno;
use std::cell::{Cell, RefCell, RefMut};
use std::rc::Rc;

/// No attempt needs nearly as many calls, unless it is in an endless loop.
const CALLS_MAX: usize = 100_000;

/// What a system call does, which decides the faults that it can meet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Class {
    Read,
    /// It changes something, and needs no space.
    Change,
    Allocate,
    Sync,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    /// The process dies, and the caches are lost.
    PowerCut,
    /// The process dies, and the caches stay.
    Kill,
    /// A call that writes fails with `EIO`. A sync leaves clean pages that are not on the disk.
    WriteError,
    /// A call that reads fails with `EIO`.
    ReadError,
    /// From this call on, its file system has no space, not even for delayed allocations.
    Full,
    /// Writing in the background fails, which only a later sync reports.
    LostWrite,
    /// Another program runs before this call.
    Race,
    /// Another program opens a file before this call, and writes to it later.
    Open,
}

impl Fault {
    fn can_meet(self, class: Class) -> bool {
        match self {
            Self::PowerCut | Self::Kill | Self::WriteError | Self::LostWrite => {
                class != Class::Read
            }
            Self::ReadError => class == Class::Read,
            Self::Full => matches!(class, Class::Allocate | Class::Sync),
            Self::Race | Self::Open => true,
        }
    }
}

/// A fault, and how many of the calls that could meet it succeed first.
pub(crate) type Injection = (Fault, usize);

#[derive(Default)]
pub(crate) struct Faults {
    /// Each is counted from the one before.
    planned: Vec<Injection>,
    pub(crate) met: Vec<Fault>,
    pub(crate) is_dead: bool,
    pub(crate) has_late_error: bool,
    full: Option<usize>,
    calls: usize,
}

type OtherProgram = Box<dyn FnMut(Fault)>;

pub(crate) struct Machine {
    pub(crate) disk: RefCell<Disk>,
    pub(crate) rng: RefCell<Rng>,
    faults: RefCell<Faults>,
    other_program: RefCell<Option<OtherProgram>>,
    /// The file whose bytes the present call overwrites or cuts off.
    pub(crate) overwritten: Cell<Option<Id>>,
    pub(crate) bug: Option<Planted>,
    pub(crate) is_traced: Cell<bool>,
}

/// A process on a machine.
#[derive(Clone)]
pub(crate) struct Process {
    pub(crate) machine: Rc<Machine>,
    pub(crate) uid: u32,
    /// False for the test's own accesses, which meet neither faults nor permissions.
    pub(crate) is_tested: bool,
}

impl Process {
    /// Starts a process on a new machine.
    pub(crate) fn boot(disk: Disk, uid: u32, seed: u64, bug: Option<Planted>) -> Self {
        let machine = Rc::new(Machine {
            disk: disk.into(),
            rng: Rng::new(seed).into(),
            faults: RefCell::default(),
            other_program: RefCell::default(),
            overwritten: None.into(),
            bug,
            is_traced: false.into(),
        });
        Self { machine, uid, is_tested: true }
    }

    pub(crate) fn observer(&self) -> Self {
        Self { is_tested: false, ..self.clone() }
    }

    pub(crate) fn disk(&self) -> RefMut<'_, Disk> {
        self.machine.disk.borrow_mut()
    }

    pub(crate) fn cut_power(&self) {
        self.trace(format_args!("POWER CUT"));
        self.disk().cut_power(&mut self.machine.rng.borrow_mut());
    }

    pub(crate) fn trace(&self, what: std::fmt::Arguments<'_>) {
        if self.machine.is_traced.get() {
            println!("{what}");
        }
    }

    /// Notes that a sync has reported the error of an earlier write.
    pub(crate) fn note_late_error(&self) {
        self.machine.faults.borrow_mut().has_late_error = true;
    }

    /// Runs `work` with these faults, and returns what has become of them.
    pub(crate) fn with_faults<T>(
        &self,
        planned: &[Injection],
        other_program: OtherProgram,
        work: impl FnOnce() -> T,
    ) -> (T, Faults) {
        self.machine.faults.replace(Faults { planned: planned.into(), ..Faults::default() });
        self.machine.other_program.replace(Some(other_program));
        let result = work();
        self.machine.other_program.take();
        let faults = self.machine.faults.take();
        if faults.met.contains(&Fault::PowerCut) {
            self.cut_power();
        }
        (result, faults)
    }

    /// Begins a system call on the inode `id`. A dead process is one whose calls all fail without
    /// an effect, with `ESRCH`.
    pub(crate) fn enter(&self, class: Class, id: Id) -> Result<(), Errno> {
        if !self.is_tested {
            return Ok(());
        }
        let mut faults = self.machine.faults.borrow_mut();
        faults.calls += 1;
        assert!(faults.calls < CALLS_MAX, "an endless loop");
        let volume = self.disk().inodes[id].volume;
        let mut due = None;
        if let Some((fault, left)) = faults.planned.first_mut().filter(|it| it.0.can_meet(class)) {
            match left.checked_sub(1) {
                Some(fewer) => *left = fewer,
                None => due = Some(*fault),
            }
        }
        if let Some(fault) = due.filter(|_| !faults.is_dead) {
            self.trace(format_args!("FAULT {fault:?}"));
            faults.planned.remove(0);
            faults.met.push(fault);
            match fault {
                Fault::PowerCut | Fault::Kill => faults.is_dead = true,
                Fault::WriteError | Fault::ReadError => return Err(Errno::IO),
                Fault::Full => faults.full = Some(volume),
                Fault::LostWrite => {
                    self.disk().fail_writes(&mut self.machine.rng.borrow_mut(), |_, _| true);
                }
                Fault::Race | Fault::Open => {
                    self.machine.other_program.borrow_mut().iter_mut().for_each(|it| it(fault));
                }
            }
        }
        match class {
            _ if faults.is_dead => Err(Errno::SRCH),
            Class::Allocate | Class::Sync if faults.full == Some(volume) => Err(Errno::NOSPC),
            _ => Ok(()),
        }
    }
}
