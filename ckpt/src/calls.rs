//! Builds the restorer's system call lists, for state that only the process itself can set. They
//! are built on the target, so a peer cannot choose the calls.

mod program;

pub use program::{Placed, Program, Start, END, LOAD_VECTORS, MAY_FAIL, TOUCH};

use self::program::Word::Is;
pub(crate) use self::program::{wide, Word};
use crate::error::EncodeError;
use crate::freeze::Clocks;
use crate::id::Pid;
use crate::limits::AFFINITY_LEN_MAX;
use crate::manifest::{Manifest, Memory};
use crate::object::process_state::{ProcessState, Sandbox};
use crate::object::regions::Regions;
use crate::object::regs::Regs;
use crate::object::thread::Thread;
use crate::object::timer::{Setting, Timer, Timers};
use crate::object::vma::{Vma, VmaFlags};
use crate::xsave::CpuChange;

type Result<T = ()> = core::result::Result<T, EncodeError>;

/// The lowest free descriptor of a process until its open files are installed. It has only one
/// before that, on which the restorer reports to the module.
pub const FIRST_FREE_FD: u32 = 1;

pub(crate) const CLOSE: u64 = 3;
const MPROTECT: u64 = 10;
const MADVISE: u64 = 28;
const SETITIMER: u64 = 38;
const SETPGID: u64 = 109;
const SETRESUID: u64 = 117;
const MLOCKALL: u64 = 151;
pub(crate) const PRCTL: u64 = 157;
const ARCH_PRCTL: u64 = 158;
const SCHED_SETAFFINITY: u64 = 203;
const TIMER_CREATE: u64 = 222;
const TIMER_SETTIME: u64 = 223;
const MEMBARRIER: u64 = 324;
const MLOCK2: u64 = 325;
const CLONE3: u64 = 435;
const LANDLOCK_CREATE_RULESET: u64 = 444;
const LANDLOCK_RESTRICT_SELF: u64 = 446;

const SECOND_NS: u64 = 1_000_000_000;

/// `MADV_*` for each flag.
const ADVICE: [(VmaFlags, u64); 7] = [
    (VmaFlags::RANDOM, 1),
    (VmaFlags::SEQUENTIAL, 2),
    (VmaFlags::DONTFORK, 10),
    (VmaFlags::HUGEPAGE, 14),
    (VmaFlags::NOHUGEPAGE, 15),
    (VmaFlags::DONTDUMP, 16),
    (VmaFlags::WIPEONFORK, 18),
];

impl Program {
    /// Notes that the restorer runs as root, while the process has this effective UID.
    pub fn run_as_root_for(&mut self, user: u32) {
        self.own_user = Some(user);
    }

    /// Adds calls that run with the effective UID of the process.
    pub(crate) fn with_own_user(&mut self, add: impl FnOnce(&mut Self) -> Result) -> Result {
        let Some(user) = self.own_user else { return add(self) };
        let unchanged = Is(u32::MAX.into());
        self.call(SETRESUID, &[unchanged, Is(user.into()), unchanged])?;
        add(self)?;
        self.call(SETRESUID, &[unchanged, Is(0), unchanged])
    }

    /// Maps this kernel's vDSO, beginning with its data pages.
    pub fn map_vdso(&mut self, start: u64) -> Result {
        const ARCH_MAP_VDSO_64: u64 = 0x2003;
        self.call(ARCH_PRCTL, &[Is(ARCH_MAP_VDSO_64), Is(start)])
    }

    /// Adds the calls that run before the freeze. A touch of `seccomp_page` suspends the filters
    /// that have been installed.
    pub fn prepare(&mut self, manifest: &Manifest, memory: &Memory, seccomp_page: u64) -> Result {
        const PR_SET_NO_NEW_PRIVS: u64 = 38;
        /// `MEMBARRIER_CMD_REGISTER_*`: each takes a grace period once there are threads.
        const REGISTRATIONS: [u32; 4] = [1 << 2, 1 << 4, 1 << 6, 1 << 8];
        /// `ARCH_REQ_XCOMP_PERM` and `ARCH_REQ_XCOMP_GUEST_PERM`.
        const XSTATE_REQUESTS: [u64; 2] = [0x1023, 0x1025];
        const XFEATURE_XTILEDATA: u64 = 18;
        for command in
            REGISTRATIONS.into_iter().filter(|bit| memory.process_state.barriers & bit != 0)
        {
            self.call(MEMBARRIER, &[Is(command.into())])?;
        }
        for (request, _) in
            XSTATE_REQUESTS.iter().zip(manifest.attributes.may_use_amx).filter(|it| it.1)
        {
            self.call(ARCH_PRCTL, &[Is(*request), Is(XFEATURE_XTILEDATA)])?;
        }
        memory.vmas.0.iter().try_for_each(|vma| self.finish_mapping(vma))?;
        // A surrogate still has the affinity that the process had when it left.
        self.bind(&[u8::MAX; AFFINITY_LEN_MAX])?;
        // Before the threads, which share them.
        let ProcessState { sandbox, filters, .. } = &memory.process_state;
        let is_sandboxed = *sandbox != Sandbox::default();
        if manifest.creds.no_new_privs && (is_sandboxed || !filters.is_empty()) {
            self.call(PRCTL, &[Is(PR_SET_NO_NEW_PRIVS), Is(1)])?;
        }
        if is_sandboxed {
            self.sandbox(*sandbox)?;
        }
        filters.iter().try_for_each(|filter| filter.install(self, seccomp_page))?;
        memory.process_state.threads.iter().try_for_each(|id| self.make_thread(*id))
    }

    fn sandbox(&mut self, denied: Sandbox) -> Result {
        let attributes = [denied.files, denied.network, denied.scopes].map(Is);
        let at = self.words(&attributes)?;
        self.call(LANDLOCK_CREATE_RULESET, &[at, Is(wide(attributes.len()) * 8)])?;
        let ruleset = Is(FIRST_FREE_FD.into());
        self.call(LANDLOCK_RESTRICT_SELF, &[ruleset])?;
        self.call(CLOSE, &[ruleset])
    }

    /// Creates a thread, which immediately reports the end of its list with code 0.
    pub fn make_thread(&mut self, id: Pid) -> Result {
        /// `CLONE_VM`, `FS`, `FILES`, `SIGHAND`, `THREAD` and `SYSVSEM`.
        const FLAGS: u64 = 0x5_0f00;
        let mut args = [Is(0); 10];
        (args[0], args[8], args[9]) = (Is(FLAGS), self.words(&[Is(id.0.into())])?, Is(1));
        let at = self.words(&args)?;
        self.call(CLONE3, &[at, Is(wide(args.len()) * 8)])
    }

    /// Adds the calls with which a thread restores itself. Its registers have been checked.
    pub fn load_thread(&mut self, thread: &Thread, change: &CpuChange) -> Result {
        const ARCH_SET_GS: u64 = 0x1001;
        const ARCH_SET_FS: u64 = 0x1002;
        let bases = [thread.regs.0[Regs::GS_BASE], thread.regs.0[Regs::FS_BASE]];
        for (which, base) in [ARCH_SET_GS, ARCH_SET_FS].into_iter().zip(bases) {
            self.call(ARCH_PRCTL, &[Is(which), Is(base)])?;
        }
        let (converted, format) = (change.load(&thread.xstate)?, change.target());
        let area =
            self.block(converted.as_deref().unwrap_or(&thread.xstate.0), format.area_len())?;
        self.call(LOAD_VECTORS, &[area, Is(format.is_legacy().into())])
    }

    /// Binds the calling thread to these CPUs.
    pub fn bind(&mut self, processors: &[u8]) -> Result {
        let at = self.block(processors, processors.len())?;
        self.call(SCHED_SETAFFINITY, &[Is(0), Is(wide(processors.len())), at])
    }

    /// Puts a child, or the caller if that is 0, into a process group.
    pub fn join(&mut self, child: Pid, group: Pid) -> Result {
        self.call(SETPGID, &[Is(child.0.into()), Is(group.0.into())])
    }

    /// Gives a mapping the advice that it had.
    pub fn advise(&mut self, vma: &Vma) -> Result {
        let mut given = ADVICE.into_iter().filter(|(flag, _)| vma.flags.contains(*flag));
        given.try_for_each(|(_, advice)| {
            self.call(MADVISE, &[Is(vma.start), Is(vma.end - vma.start), Is(advice)])
        })?;
        self.finish_mapping(vma)
    }

    /// Sets the properties of a mapping that the module cannot set when it maps it.
    fn finish_mapping(&mut self, vma: &Vma) -> Result {
        const MADV_MERGEABLE: u64 = 12;
        let (start, len) = (Is(vma.start), Is(vma.end - vma.start));
        if vma.flags.contains(VmaFlags::WAS_WRITABLE) {
            self.call(MPROTECT, &[start, len, Is(vma.flags.protection())])?;
        }
        if vma.flags.contains(VmaFlags::MERGEABLE) {
            self.call(MADVISE, &[start, len, Is(MADV_MERGEABLE)])?;
        }
        Ok(())
    }

    /// Restores guard regions and locks. Pages are locked on fault, since none can be fetched yet.
    pub fn regions(&mut self, regions: &Regions) -> Result {
        const MADV_GUARD_INSTALL: u64 = 102;
        const MLOCK_ONFAULT: u64 = 1;
        let kinds = [
            (&regions.guards, MADVISE, MADV_GUARD_INSTALL),
            (&regions.locked, MLOCK2, MLOCK_ONFAULT),
        ];
        for (spans, call, how) in kinds {
            for span in spans {
                self.call(call, &[Is(span.start), Is(span.end - span.start), Is(how)])?;
            }
        }
        match regions.lock_future {
            0 => Ok(()),
            flags => self.call(MLOCKALL, &[Is(flags.into())]),
        }
    }

    /// Makes and arms timers.
    pub fn timers(&mut self, timers: &Timers, now: &Clocks) -> Result {
        const PR_TIMER_CREATE_RESTORE_IDS: u64 = 77;
        const ITIMER_REAL: u64 = 0;
        for (which, mut setting) in (0..).zip(timers.interval).filter(|(_, it)| it.value_ns != 0) {
            if which == ITIMER_REAL {
                setting.value_ns = setting.value_ns.saturating_sub(now.monotonic_ns).max(1);
            }
            let at = self.setting(setting, 1000)?;
            self.call(SETITIMER, &[Is(which), at])?;
        }
        if timers.posix.is_empty() {
            return Ok(());
        }
        self.call(PRCTL, &[Is(PR_TIMER_CREATE_RESTORE_IDS), Is(1)])?;
        timers.posix.iter().try_for_each(|timer| self.timer(timer, now))?;
        self.call(PRCTL, &[Is(PR_TIMER_CREATE_RESTORE_IDS), Is(0)])
    }

    fn timer(&mut self, timer: &Timer, now: &Clocks) -> Result {
        const TIMER_ABSTIME: u64 = 1;
        let mut event = [Is(0); 8];
        let how = u64::from(timer.signo) | u64::from(timer.notify) << 32;
        (event[0], event[1], event[2]) = (Is(timer.value), Is(how), Is(timer.thread.into()));
        let (clock, id) = (u32::from_le_bytes(timer.clock.to_le_bytes()), Is(timer.id.into()));
        let args = [Is(clock.into()), self.words(&event)?, self.words(&[id])?];
        self.call(TIMER_CREATE, &args)?;
        let (flags, value_ns) = match timer.setting.value_ns {
            0 => return Ok(()),
            at if !timer.is_relative => (TIMER_ABSTIME, at),
            // No system call can set a relative expiry in the past, so the module corrects it.
            at => (0, at.saturating_sub(now.monotonic_ns).max(1)),
        };
        let setting = self.setting(Setting { value_ns, ..timer.setting }, 1)?;
        self.call(TIMER_SETTIME, &[id, Is(flags), setting])
    }

    /// Adds an `itimerspec` or `itimerval`, rounded up so that the timer never fires early.
    pub(crate) fn setting(&mut self, setting: Setting, unit_ns: u64) -> Result<Word> {
        let per_second = SECOND_NS / unit_ns;
        let units = [setting.interval_ns, setting.value_ns].map(|ns| ns.div_ceil(unit_ns));
        self.words(
            units.map(|units| [Is(units / per_second), Is(units % per_second)]).as_flattened(),
        )
    }
}
