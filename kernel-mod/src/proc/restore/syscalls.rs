//! Builds the restorer's system call lists and maps them into the process that is being restored.

use alloc::vec::Vec;

use ckpt::{
    calls::{Program, Start, FIRST_FREE_FD},
    freeze::Clocks,
    manifest::Memory,
    object::{memory_policy::Policy, process_state::Zombie},
    xsave::CpuChange,
    EncodeError, FreezeImage, Manifest,
};
use kapi::{
    alloc::collected,
    mm::{memory_policy, Mm},
    task::current::{has_cpus, may_use_cpu, CurrentTask, Stub},
    uaccess::UserSlice,
    Errno, Result,
};
use netproto::Pid;

/// The codes that a thread reports at the end of a list. The main thread reports `PREPARED`,
/// `CREATED` once it has created the kernel objects behind its descriptors, `CLONED` once it has
/// created the threads that are newer than the manifest, and `FINISHED`. Any other thread reports
/// `BORN` when it starts, and `LOADED` when it has its state.
pub(crate) const BORN: u64 = 0;
pub(crate) const LOADED: u64 = 1;
pub(crate) const PREPARED: u64 = 2;
pub(crate) const CREATED: u64 = 3;
pub(crate) const CLONED: u64 = 4;
pub(crate) const FINISHED: u64 = 5;

/// The restorer's code and system call lists, as they are mapped in one process.
#[derive(Default)]
pub(crate) struct Lists {
    pages: Stub,
    len: u64,
    /// The page that suspends seccomp filters, while the preparation installs any.
    seccomp_page: Option<u64>,
    /// The descriptor on which the restorer makes its ioctl.
    pub(crate) fd: u32,
    /// The address of each list. The preparation has one list. The freeze has one for each thread,
    /// then one that creates the threads that are newer than the manifest, and then one that
    /// creates kernel objects.
    starts: Vec<u64>,
}

/// The input for the lists that run during the freeze.
pub(crate) struct FreezeInput<'a> {
    pub(crate) part: &'a FreezeImage,
    pub(crate) late: &'a [Pid],
    pub(crate) group: Option<Pid>,
    pub(crate) zombies: &'a [Zombie],
    pub(crate) now: Clocks,
    pub(crate) cpu: CpuChange,
    /// The effective UID of the process, if the restorer has root's.
    pub(crate) own_user: Option<u32>,
    /// See [`Program::omits_pollers`].
    pub(crate) omits_pollers: bool,
    /// A thread loses a binding to CPUs that it cannot have here.
    pub(crate) may_unbind: bool,
}

/// Whether the kernel would accept a binding. The restorer has all CPUs of its cpuset.
fn can_bind(cpus: &[u8]) -> bool {
    let bits = cpus.iter().flat_map(|byte| (0..8).map(move |bit| byte >> bit & 1 != 0));
    has_cpus(cpus) && (0..).zip(bits).any(|(cpu, is_set)| is_set && may_use_cpu(cpu))
}

impl FreezeInput<'_> {
    fn write(&self, program: &mut Program) -> core::result::Result<Vec<Start>, EncodeError> {
        let (part, mut starts) = (self.part, Vec::new());
        let numa_nodes = memory_policy::allowed_nodes();
        starts.try_reserve_exact(part.threads.0.len() + 2)?;
        let rings = collected(part.files.rings().map(Ok)).map_err(|_| EncodeError::NoMemory)?;
        for thread in &part.threads.0 {
            starts.push(program.here());
            let is_first = thread.id == part.freeze.process.pid;
            if is_first {
                part.change.map.iter().try_for_each(|vma| program.advise(vma))?;
                self.group.iter().try_for_each(|group| program.join(Pid(0), *group))?;
                let mut joiners = self.zombies.iter().filter(|it| it.joins != Pid(0));
                joiners.try_for_each(|it| program.join(it.pid, it.joins))?;
                part.memory_policies.bind_ranges(program, numa_nodes)?;
                part.ptracer.set(program)?;
                program.regions(&part.regions)?;
                part.files.connect(program)?;
                part.locks.take(program, &part.files)?;
                part.files.add_watches(program)?;
                program.timers(&part.timers, &self.now)?;
            }
            part.memory_policies.set_thread(program, thread.id, numa_nodes)?;
            rings.iter().try_for_each(|(fd, ring)| ring.register(program, *fd, thread.id))?;
            if !thread.affinity.is_empty() && (!self.may_unbind || can_bind(&thread.affinity)) {
                program.bind(&thread.affinity)?;
            }
            program.load_thread(thread, &self.cpu)?;
            program.end(if is_first { FINISHED } else { LOADED })?;
        }
        starts.push(program.here());
        self.late.iter().try_for_each(|id| program.make_thread(*id))?;
        program.end(CLONED)?;
        starts.push(program.here());
        part.files.create(program, FIRST_FREE_FD, &self.now)?;
        program.end(CREATED).map(|()| starts)
    }
}

impl Lists {
    /// Maps the list that runs before the freeze. `vdso_start` is 0 for a process without a vDSO.
    pub(crate) fn prepare(
        &mut self,
        current: &CurrentTask,
        manifest: &Manifest,
        memory: &Memory,
        vdso_start: u64,
    ) -> Result {
        let mut program = Program::default();
        let start = program.here();
        if vdso_start != 0 {
            program.map_vdso(vdso_start).map_err(|_| Errno::ENOMEM)?;
        }
        // A surrogate still has the policy that the process had when it left. The helpers of its
        // children have inherited that, and the threads would too.
        if memory_policy::of_thread(&current.thread()?).mode != 0 {
            let numa_nodes = memory_policy::allowed_nodes();
            Policy::DEFAULT.set(&mut program, numa_nodes).map_err(|_| Errno::ENOMEM)?;
        }
        let has_filters = !memory.process_state.filters.is_empty();
        self.seccomp_page = has_filters.then(|| current.map_seccomp_page()).transpose()?;
        program
            .prepare(manifest, memory, self.seccomp_page.unwrap_or(0))
            .and_then(|()| program.end(PREPARED))
            .map_err(|_| Errno::ENOMEM)?;
        self.map(current, program, &[start])
    }

    /// Maps the lists that run during the freeze.
    pub(crate) fn end(&mut self, current: &CurrentTask, ending: &FreezeInput<'_>) -> Result {
        let mut program = Program::default();
        ending.own_user.into_iter().for_each(|user| program.run_as_root_for(user));
        program.omits_pollers = ending.omits_pollers;
        program.has_cpu = Some(may_use_cpu);
        let starts = ending.write(&mut program);
        self.map(current, program, &starts.map_err(|_| Errno::ENOMEM)?)
    }

    fn map(&mut self, current: &CurrentTask, program: Program, starts: &[Start]) -> Result {
        self.len = program.size();
        self.pages = current.map_restorer(self.len)?;
        let (bytes, placed) = program.place(self.pages.data).map_err(|_| Errno::ENOMEM)?;
        self.starts = collected(starts.iter().map(|start| Ok(placed.address(*start))))?;
        UserSlice::new(self.pages.data, bytes.len()).write(&bytes)
    }

    /// Unmaps the restorer. No thread of the process may be in user mode.
    pub(crate) fn unmap(&mut self, current: &CurrentTask) -> Result {
        self.seccomp_page.take().map_or(Ok(()), |page| current.unmap(page, Mm::PAGE))?;
        current.unmap(self.pages.code, Mm::PAGE)?;
        current.unmap(self.pages.data, self.len)
    }

    /// The addresses of the restorer's code and of the list `index`.
    pub(crate) fn entry(&self, index: usize) -> Result<Stub> {
        Ok(Stub { data: *self.starts.get(index).ok_or(Errno::EINVAL)?, ..self.pages })
    }

    /// Makes the calling thread execute the list `index` when it returns to user mode.
    pub(crate) fn enter(&self, current: &CurrentTask, index: usize) -> Result {
        self.entry(index).map(|entry| current.enter_stub(&entry, self.fd))
    }
}
