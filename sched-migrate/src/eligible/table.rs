//! All reasons: code, variant, name, facts that it comes from, what it is about, what would help.
//!
//! A code is for ever, for scripts know it: a new reason goes to the end with the next number, and
//! numbers that are missing are not used again.
//!
//! `Ends` is what execve(2) puts an end to. A fact that covers several things counts if one of them
//! outlives the exec. `Only` is what a move carries and a placed exec does not.
//! Threads and a shared table of descriptors count although they do not: until
//! the target is ready, others could change what was looked at.

use super::define::{reasons, AtExec, Text};

reasons! {
    R03 KernelThread "kernel-thread" [KernelThread: Counts]
        "It is a thread of the kernel."
        "Nothing does.";
    R04 Exiting "exiting" [Exiting: Counts]
        "It is ending, or has ended and waits for its parent."
        "Wait until it is gone.";
    R05 Threads "threads" [Threads: Only, OddThreads: Counts]
        "Its first thread has ended, or its threads differ in rights, open files or directory."
        "Move it when those threads have ended.";
    R06 Children "children" [Children: Only, OddChild: Counts]
        "It is a child whose place can't be made again: under a terminal's job control, in a group \
         or session whose leader is gone, or tied to its parent in an unusual way."
        "Move it by itself, or wait until it has ended.";
    R07 SharedMapping "shared-mapping" [SharedMapping: Ends]
        "It can write shared memory that is a file, that a process outside of its tree has too, or \
         that is over 16 MiB in all."
        "Move the parent of all that share it, or move it after it was unmapped.";
    R08 Socket "socket" [Socket: Counts]
        "It has an open socket."
        "Move it when its sockets are closed.";
    R09 Epoll "epoll" [Epoll: Counts]
        "It has an open epoll instance."
        "Have it use poll, or move it when the instance is closed.";
    R10 Notify "file-watch" [Notify: Counts]
        "It watches files with inotify or fanotify."
        "Move it when the watch is closed.";
    R11 TimerFd "timerfd" [TimerFd: Counts]
        "It has an open timer descriptor."
        "Move it when the descriptor is closed.";
    R12 SignalFd "signalfd" [SignalFd: Counts]
        "It has an open signal descriptor."
        "Move it when the descriptor is closed.";
    R13 EventFd "eventfd" [EventFd: Counts]
        "It has an open event descriptor."
        "Move it when the descriptor is closed.";
    R14 UserFault "userfaultfd" [UserFaultFd: Counts, UserFaultMapping: Ends]
        "It, or someone for it, handles its page faults through userfaultfd."
        "Move it when the descriptor is closed.";
    R15 IoUring "io-uring" [IoUring: Counts]
        "It has an open io_uring."
        "Have it use ordinary calls, or move it when the ring is closed.";
    R16 Traced "traced" [Traced: Counts, Tracer: Counts]
        "It is traced by a debugger or the like, or traces another process."
        "Detach the tracer.";
    R17 Vfork "vfork" [Vfork: Ends]
        "It waits in vfork for its child to execute or end, or is such a child."
        "Try again in a moment.";
    R18 Timers "timers" [IntervalTimer: Only, OddTimer: Ends]
        "It has a timer that wakes the machine, or counts another process' time."
        "Move it when that timer is deleted.";
    R19 Seccomp "seccomp" [Seccomp: Counts]
        "It runs under a seccomp or io_uring filter, which could not be made again elsewhere."
        "Start it without the filter.";
    R21 HugePages "huge-pages" [HugePages: Ends]
        "It maps memory of explicit huge pages (hugetlbfs)."
        "Use transparent huge pages.";
    R22 DeviceMapping "device-mapping" [DeviceMapping: Ends]
        "It maps a device's memory."
        "Nothing does while the mapping is there.";
    R23 DeletedMapping "deleted-mapping" [DeletedMapping: Ends]
        "It maps a file that has no name any more, or another one now."
        "Restart it, as after an upgrade of its libraries.";
    R24 Namespaces "namespaces" [Namespaces: Counts]
        "It has left a namespace of its job."
        "Run it in the job's own namespaces.";
    R25 Root "root" [Root: Counts]
        "Its root directory is not its job's."
        "Run it without chroot.";
    R26 Uninterruptible "uninterruptible" [Uninterruptible: Counts]
        "It waits in the kernel where nothing may interrupt it."
        "Try again in a moment; if it lasts, look at what it waits for.";
    R27 Stopped "stopped" [Stopped: Counts]
        "It is stopped by a signal."
        "Continue it with SIGCONT.";
    R28 FilesShared "files-shared" [FilesShared: Counts, DirectoryShared: Counts]
        "It shares its table of descriptors or its working directory with another process."
        "Move it after one of them has executed or ended.";
    R29 MemoryShared "memory-shared" [MemoryShared: Ends]
        "It shares its address space with another process."
        "Move it after one of them has executed or ended.";
    R30 FileKind "file-kind" [FileKind: Counts]
        "It has an open file of a kind that can't be used from another node."
        "Have it close the file.";
    R31 FileLock "file-lock" [FileLock: Counts, MappedFileLock: Ends]
        "It holds or has a lock or lease on a file that it would lose."
        "Move it when the lock is released.";
    R32 Async "async-io" [FileSignals: Counts, IoUringContext: Ends]
        "It has used io_uring, or has a descriptor that sends it signals."
        "Have it use ordinary calls.";
    R33 MappingKind "mapping-kind" [MappingKind: Ends]
        "It has a mapping with a property that can't be made again elsewhere (sealed, shadow \
         stack, protection key, secret)."
        "Start it without that feature.";
    R34 Architecture "architecture" [Architecture: Counts]
        "It is not a 64-bit program, or has a local descriptor table or permissions for I/O ports."
        "Use a 64-bit build of it.";
    R35 SemaphoreUndo "sysv-ipc" [SemaphoreUndo: Counts]
        "It has System V semaphores to undo at its end."
        "Have it use another kind of semaphore.";
    R36 Realtime "realtime" [Realtime: Counts]
        "It has a real-time or deadline scheduling policy."
        "Give it an ordinary policy with chrt.";
    R37 TooMany "too-much-state" [TooManyFiles: Counts, TooManyMappings: Ends, TooManyTasks: Ends]
        "It has more descriptors, mappings, threads or descendants than an image may hold."
        "Have it close, unmap or end some.";
    R38 Path "no-path" [NoPath: Counts]
        "By the path of its working directory, its program or an open file it would not get the \
         same one again, with the rights that it has now."
        "Use files below the job's root that keep their names.";
    R40 BeingMoved "being-moved" [BeingMoved: Counts]
        "It is being moved already, or its memory of the last move is still coming."
        "Wait for the end of that.";
    R41 OutsideView "outside-view" [NodeLocalFile: Counts]
        "It uses, or is told to use, a place that only this node has: /proc, /sys, /dev/shm, or \
         what can't be served to others."
        "Use files elsewhere, also for TMPDIR.";
    R42 KeyedState "keyed-state" [Keyed: Counts]
        "It has a kernel keyring of its own with keys in it."
        "Move it when the keys are gone.";
    R43 Confined "confined" [Confined: Counts, Sandbox: Only]
        "A security module confines it, and no other node would: AppArmor, SELinux, or a Landlock \
         sandbox that has rules or that other processes have too."
        "Start it without its profile or sandbox.";
    R44 Bound "bound" [Affinity: Only, Bound: Counts, BoundMapping: Ends]
        "It is bound to some of this node's memory nodes."
        "Start it without numactl.";
    R45 Controls "controls" [Controls: Counts]
        "It has set controls of its processor or of its system calls (speculation, time stamp \
         counter, machine checks, cores, tagged addresses, user dispatch), or perf counts it."
        "Start it without them.";
    R46 ManyGroups "many-groups" [ManyGroups: Counts]
        "It is in more groups than the files of its home would know: 512, or 16 with NFS."
        "Start it with fewer groups.";
    R47 DescendantAway "descendant-away" [DescendantAway: Counts]
        "It is a descendant that runs on another node, or is on its way there."
        "A move of its tree fetches it first, or waits for its end.";
}
