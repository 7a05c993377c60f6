//! The table of reasons and their facts.
//!
//! A reason has a code, a variant, a name and a summary. Scripts depend on codes and names, so
//! these never change: a new reason goes at the end with the next number, and gaps are not reused.
//!
//! A fact has a variant, the operations that it blocks, a description and a remedy. The daemon puts
//! the affected object before the description: "Descriptor 3 (socket:[4711])" "is a socket."
//!
//! Threads and a shared descriptor table block an exec even though the exec would dispose of them,
//! because another task could change the inspected state while the target prepares.

use super::define::{reasons, Blocks};

reasons! {
    R03 KernelThread "kernel-thread" "The process is a kernel thread." {
        KernelThread: Both "is a kernel thread." "Kernel threads never move.";
    }
    R04 Exiting "exiting" "The process is exiting or is a zombie." {
        Exiting: Both "is exiting or is a zombie." "Wait for it to be reaped.";
    }
    R05 Threads "threads"
    "The main thread has exited, or the threads differ in credentials, descriptor table, working \
     directory or namespaces." {
        Threads: Exec "has more than one thread." "Execute the program from a child process.";
        MainThreadExited: Both "is still running after its main thread exited."
            "Have the main thread wait for the others instead of calling pthread_exit.";
        ThreadCredentials: Both "has different credentials from the main thread."
            "Move the process after that thread has exited.";
        ThreadFiles: Both "has its own descriptor table."
            "Move the process after that thread has exited.";
        ThreadDirectory: Both "has its own working directory and umask."
            "Move the process after that thread has exited.";
        ThreadNamespaces: Both "is in different namespaces from the main thread."
            "Move the process after that thread has exited.";
    }
    R06 Children "children"
    "A descendant's process group, session or relation to its parent cannot be recreated." {
        Children: Exec "has children." "Execute the program from a process without children.";
        ChildExitSignal: Both "notifies its parent with a signal other than SIGCHLD when it exits."
            "Move it separately, or wait for it to exit.";
        ChildDeathSignal: Both
            "has a parent-death signal tied to a thread other than its parent's main thread."
            "Move it separately, or wait for it to exit.";
        ChildGroup: Both "is in a process group or session whose leader is not part of the tree."
            "Move it separately, or wait for it to exit.";
        ChildTerminal: Move "has a controlling terminal of its own, as in tmux or script."
            "Move that process by its own ID, JOB.PID. A drain or a checkpoint takes the whole \
            session.";
        ChildJobControl: Both "is in a separate process group on a controlling terminal, and the \
            move is automatic or a process outside the tree shares one of the tree's groups."
            "Move it separately, or wait for it to exit.";
        ChildDetached: Move "is away from home, and shares a file, memory or a process group with \
            a process from which an exit has separated it."
            "The balancer moves them only together, and only home. Use clusterctl migrate.";
        BelowSubreaper: Move "has a subreaper in or above its tree."
            "The balancer leaves a subreaper and its descendants at home. Use clusterctl migrate.";
        ChildWatched: Move "has a descendant or thread whose pidfd is in flight or belongs to \
            another process, which would take the move for its exit."
            "The balancer moves it only with that process. Use clusterctl migrate.";
        ChildLeads: Move "has a descendant that leads a process group or session with members \
            outside the tree, and could not return while these exist."
            "Move that descendant by its own ID, JOB.PID.";
        ChildNoNewPrivs: Both "lacks the no_new_privs flag that the root of the tree has."
            "Move it separately, or wait for it to exit.";
    }
    R07 SharedMapping "shared-mapping"
    "The process shares writable memory with a process outside its tree, or has created shared \
     memory away from home that cannot be copied." {
        SharedFile: Move
            "is a writable shared mapping of a file that only this node can serve, or in a sandbox."
            "Move the process before it maps the file, or after it has unmapped it.";
        SharedWriters: Move
            "is a writable shared mapping of a file that a process outside the tree can write to."
            "Move a common ancestor of these processes, or wait until the others have closed it.";
        SharedOutside: Move "is shared memory that a process outside the tree also uses."
            "Move a common ancestor of all processes that share it.";
        SharedOpen: Move "is shared memory that is also open as a descriptor, and was created away \
            from home, opened again, or sealed against writes."
            "Have the program close the descriptor after mapping it.";
        SharedTooLarge: Move "takes the shared memory that the tree has created away from home \
            over the limit of 16 MiB."
            "Move the process after it has unmapped some shared memory.";
    }
    R08 Socket "socket" "The process has a socket that cannot be used from another node." {
        Socket: Exec "is a socket." "Close it before the exec, or mark it close-on-exec.";
        SocketFamily: Move "is a socket of a family that cannot be used from another node."
            "Move the process when the descriptor is closed.";
        SocketStranded: Move "is a socket that would stay behind on a node other than the home."
            "The balancer leaves such a process where it is. Use clusterctl migrate.";
        AddressBalanced: Move "is a socket of the job's address, whose clients could notice a move."
            "The balancer leaves such a process where it is. Use clusterctl migrate.";
    }
    R09 Epoll "epoll"
    "An epoll instance is shared with a process that would stay behind, or has an entry that \
     cannot be recreated." {
        Epoll: Both "is an epoll instance that a process outside the tree also has open."
            "Move a common ancestor of the processes that share it.";
        EpollStale: Move "is an epoll instance that watches a file by a descriptor that has been \
            closed or reused, and that only a process outside the tree has open."
            "Have the program remove a descriptor with EPOLL_CTL_DEL before it closes it.";
        EpollSignals: Move "is an epoll instance that watches a signalfd, and that several \
            processes have open."
            "Move the process when the others have closed the instance.";
    }
    R10 Notify "file-watch"
    "The process watches files with fanotify or dnotify, or has created an inotify instance away \
     from home." {
        Inotify: Exec "is an inotify instance."
            "Close it before the exec, or mark it close-on-exec.";
        InotifyAway: Move "is an inotify instance that was created away from the job's home."
            "Move the process when the descriptor is closed.";
        Fanotify: Both "is a fanotify group." "Move the process when the descriptor is closed.";
        Dnotify: Both "is a directory set up to send signals (dnotify)."
            "Move the process when the descriptor is closed.";
    }
    R11 TimerFd "timerfd"
    "A timerfd is shared with a process that would stay behind, or depends on this machine's \
     clock." {
        TimerFd: Both "is a timerfd that a process outside the tree also has open."
            "Move a common ancestor of the processes that share it.";
        OddTimerFd: Move "is a timerfd that is on an alarm clock, or may have been cancelled by a \
            change of the time of day."
            "Move the process when it has read or closed the descriptor.";
    }
    R12 SignalFd "signalfd" "A signalfd is shared with a process that would stay behind." {
        SignalFd: Both "is a signalfd that a process outside the tree also has open."
            "Move a common ancestor of the processes that share it.";
    }
    R13 EventFd "eventfd" "An eventfd is shared with a process that would stay behind." {
        EventFd: Both "is an eventfd that a process outside the tree also has open."
            "Move a common ancestor of the processes that share it.";
    }
    R14 UserFault "userfaultfd" "The process has a userfaultfd, or memory registered with one." {
        UserFaultFd: Both "is a userfaultfd." "Move the process when the descriptor is closed.";
        UserFaultMapping: Move "is registered with a userfaultfd."
            "Move the process when the userfaultfd is closed.";
    }
    R15 IoUring "io-uring"
    "The process has an io_uring instance that is in use or cannot be recreated." {
        IoUring: Both "is an io_uring instance that a thread is waiting on, or that a process \
            outside the tree also has open."
            "Try again, or move a common ancestor of the processes that share it.";
        IoUringBusy: Move "is an io_uring instance with requests in flight."
            "Try again, or start it with UV_USE_IO_URING=0 (Node.js, Julia) or io_method=worker \
            (PostgreSQL). The sysctl kernel.io_uring_disabled=2 covers all programs.";
        IoUringState: Move "is an io_uring instance with registered files, buffers, credentials \
            or an eventfd, with restrictions or queues in the program's own memory, or the tree \
            has more than 16 MiB of queues."
            "Start it with the sysctl kernel.io_uring_disabled=2, under which most programs use \
            ordinary system calls.";
        IoUringThread: Move "is an io_uring instance whose polling thread has exited, or whose \
            polling thread or single issuer belongs to another process."
            "Start it with UV_USE_IO_URING=0 (Node.js, Julia) or the sysctl \
            kernel.io_uring_disabled=2.";
        IoUringRelease: Move "is a kind of io_uring instance that a node with an older release \
            cannot recreate."
            "Upgrade all nodes, or start it with UV_USE_IO_URING=0 (Node.js, Julia) or the sysctl \
            kernel.io_uring_disabled=2.";
    }
    R16 Traced "traced" "The process is being traced, or traces another process." {
        Traced: Both "is being traced with ptrace." "Detach the debugger or tracer.";
        Tracer: Both "traces another process with ptrace." "Move it after it has detached.";
    }
    R17 Vfork "vfork" "The process is the parent or child of a vfork that has not completed." {
        Vfork: Move "is the parent or child of a vfork that has not completed."
            "Try again in a moment.";
    }
    R18 Timers "timers"
    "The process has a timer on an alarm clock or on another process's CPU clock." {
        IntervalTimer: Exec "has an interval timer running." "Cancel the timer before the exec.";
        OddTimer: Move "has a POSIX timer on an alarm clock or on another process's CPU clock."
            "Move it after the timer has been deleted.";
    }
    R19 Seccomp "seccomp"
    "The process runs under io_uring restrictions, or has a seccomp filter that cannot move." {
        Seccomp: Exec "runs under seccomp." "Start it without the seccomp filter.";
        SeccompKind: Move "is in strict seccomp mode, has a filter that has a listener or denies \
            restart_syscall, or has given up the privilege with which it installed a filter."
            "Start it without the seccomp filter.";
        SeccompThreads: Move "has threads with different seccomp filters."
            "Have the program install its filters with SECCOMP_FILTER_FLAG_TSYNC.";
        SeccompBalanced: Move
            "has a seccomp filter, and a further one could keep it from returning."
            "The balancer leaves such a process where it is. Use clusterctl migrate.";
        IoUringFilter: Both "runs under io_uring restrictions." "Start it without them.";
    }
    R21 HugePages "huge-pages" "The process maps hugetlbfs memory." {
        HugePages: Move "uses hugetlbfs pages." "Use transparent huge pages instead.";
    }
    R22 DeviceMapping "device-mapping" "The process maps a device or kernel memory." {
        DeviceMapping: Move "maps a device or kernel memory."
            "Move the process after it has unmapped it.";
    }
    R23 DeletedMapping "deleted-mapping" "A mapped file cannot be reopened by its path." {
        MappingDeleted: Move "is backed by a deleted file that the job's home cannot serve."
            "Move the process after it has unmapped the file.";
        MappingNameless: Move "is backed by a file without a path, such as a memfd."
            "Move the process after it has unmapped the file.";
        MappingHidden: Move "is backed by a file that its path no longer leads to."
            "Check for a mount over the path or a renamed file, or restart the program.";
        MappingDenied: Move "is backed by a file that the process may no longer read."
            "Give the process read permission for the file.";
    }
    R24 Namespaces "namespaces"
    "The process has left one of its job's namespaces, or the job has changed one on this node." {
        Namespaces: Both "is not in its job's namespaces." "Run it without unshare or setns.";
        UserNamespace: Both "is in its own user namespace." "Run it without unshare or setns.";
        Hostname: Both "has changed its host name or domain name on this node."
            "Restore the previous name.";
        NamespaceSysctl: Both "has changed a sysctl of its IPC or PID namespace on this node."
            "Restore the previous value.";
        Mount: Move "has mounted a file system that exists only on this node."
            "Unmount it. File systems that the job mounts at home are visible on every node.";
    }
    R25 Root "root" "The process has a different root directory from its job." {
        Root: Both "has a different root directory from its job." "Run it without chroot.";
    }
    R26 Uninterruptible "uninterruptible" "The process is in uninterruptible sleep." {
        Uninterruptible: Both "is in uninterruptible sleep (state D)."
            "Try again. If it persists, /proc/PID/stack shows what the process is waiting for.";
    }
    R27 Stopped "stopped" "The process is stopped by a signal, and cannot move in that state." {
        Stopped: Both "was stopped by a signal while it was reading the clock."
            "Continue it with SIGCONT.";
        StoppedBalanced: Move "is stopped by a signal."
            "The balancer leaves such a process where it is. Use clusterctl migrate.";
    }
    R28 FilesShared "files-shared"
    "The process shares its descriptor table or working directory with another process." {
        FilesShared: Both "shares its descriptor table with another process (CLONE_FILES)."
            "Move it after one of them has called exec or exited.";
        DirectoryShared: Both "shares its working directory with another process (CLONE_FS)."
            "Move it after one of them has exited.";
    }
    R29 MemoryShared "memory-shared" "The process shares its address space with another process." {
        MemoryShared: Move "shares its address space with another process (CLONE_VM)."
            "Move it after one of them has called exec or exited.";
    }
    R30 FileKind "file-kind"
    "The process has a kind of open file that cannot be used from another node." {
        FileKind: Both "is a kind of file that cannot be used from another node."
            "Move the process when the descriptor is closed.";
        PidFd: Both "is a pidfd that refers to a thread or to a process outside the tree, or that \
            such a process also has open."
            "Move a common ancestor of these processes, or wait until the descriptor is closed.";
    }
    R31 FileLock "file-lock" "The process holds a lease, or a file lock that cannot move." {
        FileLock: Exec "holds a file lock or lease."
            "Release the lock before the exec, or mark the descriptor close-on-exec.";
        FileLease: Move "holds a lease." "Move the process after the lease has been released.";
        LockedKind: Move "holds a lock that only this node can keep: on a directory or a device, \
            in a sandbox, or a POSIX lock on a network file system."
            "Move the process after the lock has been released.";
        LockedShared: Move "holds a lock, and a process outside the tree also has it open."
            "Move a common ancestor of the processes that share it.";
        MappedFileLock: Move "is a mapping that keeps a locked file open."
            "Move the process after the lock has been released.";
    }
    R32 Async "async-io"
    "The process uses an io_uring instance without a descriptor of its own, or gets I/O signals \
     that cannot be forwarded." {
        FileSignals: Both "uses signal-driven I/O (O_ASYNC)."
            "Move the process when the descriptor is closed.";
        FileOwner: Both "has an owner or signal set for I/O notifications (F_SETOWN, F_SETSIG)."
            "Move the process when the descriptor is closed.";
        SignalsStay: Move "sends I/O signals, which are forwarded only from the job's home to \
            the root of a tree whose move was requested."
            "Move the process that gets the signals by itself, or after it has closed the file.";
        IoUringContext: Move "has a polling thread or a registration for an io_uring instance that \
            it has closed or inherited."
            "Try again, or start it with the sysctl kernel.io_uring_disabled=2.";
    }
    R33 MappingKind "mapping-kind"
    "A mapping is sealed, is a shadow stack, has a protection key, or belongs to the kernel." {
        MappingSealed: Move "is sealed with mseal." "Start the program without memory sealing.";
        ShadowStack: Move "is a shadow stack." "Start the program without shadow stacks.";
        ProtectionKey: Move "has a memory protection key."
            "Start the program without protection keys.";
        MappingKind: Move "was installed by the kernel and cannot be recreated."
            "Restart the program without the feature that added it, such as a uprobe.";
    }
    R34 Architecture "architecture"
    "The process is not a 64-bit program, or has an LDT or access to I/O ports." {
        Compat: Both "is not a 64-bit program." "Use a 64-bit build.";
        Ldt: Both "has a local descriptor table (modify_ldt)." "Run it on one node.";
        IoPorts: Both "has access to this machine's I/O ports." "Run it on one node.";
    }
    R35 Ipc "sysv-ipc"
    "The job has POSIX message queues, or System V objects that cannot stay behind." {
        SysvSemaphores: Both "has System V semaphores on this node."
            "Move the process after they have been removed (ipcrm, run inside the job).";
        SysvUndo: Move "may have adjustments of System V semaphores (SEM_UNDO), which only the \
            root of a tree keeps."
            "Move this process by itself, or after the semaphores have been removed.";
        SysvQueues: Both "has System V message queues on this node."
            "Move the process after they have been removed (ipcrm, run inside the job).";
        SysvMemory: Both "has System V shared memory that cannot be used from another node."
            "Move the process after it has been detached and removed (ipcrm, run inside the job).";
        PosixQueues: Both "has POSIX message queues on this node."
            "Move the process after they have been closed and unlinked.";
    }
    R36 Realtime "realtime" "A thread has a real-time or deadline scheduling policy." {
        Realtime: Both "has a real-time or deadline scheduling policy."
            "Give it a normal policy with chrt.";
    }
    R37 TooMany "too-much-state"
    "The tree has more descriptors, mappings, threads or processes than a migration supports." {
        TooManyFiles: Both "has more open descriptors than a migration supports."
            "Move it after it has closed some.";
        TooManyMappings: Move "has more mappings than a migration supports."
            "Move it after it has unmapped some.";
        TooManyTasks: Move "has more threads or descendants than a migration supports."
            "Move its descendants separately, or wait for some to exit.";
    }
    R38 Path "no-path"
    "The working directory, the executable or an open directory cannot be reopened by its path." {
        PathDeleted: Both "was deleted or replaced, so it cannot be reopened on another node."
            "Move the process when it no longer uses it, or restart the program.";
        PathHidden: Both "cannot be reopened because its path no longer leads to it."
            "Check for a mount over the path or a renamed file, or restart the program.";
        PathDenied: Both "cannot be reopened with the process's current credentials."
            "Give the process permission to access the path.";
    }
    R40 BeingMoved "being-moved" "The process is already being moved." {
        BeingMoved: Both "is already being moved." "Wait for that move to finish.";
    }
    R41 OutsideView "outside-view"
    "The process uses a file on FUSE, or a file of /proc or /sys that only this node can serve." {
        NodeLocalFile: Both "is a file of this node's kernel that cannot be used remotely."
            "Move the process when the descriptor is closed.";
        FuseFile: Both "is on a FUSE file system."
            "Move the process when it no longer uses that file system.";
    }
    R42 KeyedState "keyed-state" "The process has its own kernel keyring, which holds keys." {
        Keyed: Both "has its own kernel keyring, which holds keys."
            "Move it after the keys have been removed.";
    }
    R43 Confined "confined"
    "The process is confined by AppArmor, SELinux or a Landlock sandbox that cannot be recreated." {
        Confined: Both "is confined by a security module (AppArmor, SELinux or Landlock)."
            "Start it without its profile or sandbox.";
        SandboxShared: Both "may share its Landlock sandbox with another process."
            "Move it after the children that it started in the sandbox have exited.";
        Sandbox: Exec "is in a Landlock sandbox." "Start it without the sandbox.";
    }
    R44 Bound "bound" "The process has a NUMA memory policy that the target cannot follow." {
        Affinity: Exec "is bound to some of this node's CPUs." "Start it without taskset.";
        MemoryPolicy: Exec "has a NUMA memory policy." "Start it without numactl.";
        Bound: Move "has a NUMA memory policy that selects some of this machine's NUMA nodes, or \
            has mode flags."
            "Start it without numactl, or with --localalloc or --interleave=all.";
        BoundMapping: Move "has a NUMA memory policy (mbind) that selects some of this machine's \
            NUMA nodes, or has mode flags."
            "Turn off the program's NUMA option, such as Java's -XX:+UseNUMA.";
    }
    R45 Controls "controls"
    "The process is monitored by perf, or has CPU or system call controls that do not move." {
        Perf: Both "is monitored by perf." "Move it after the measurement has finished.";
        Speculation: Both "has changed its speculation controls (PR_SET_SPECULATION_CTRL)."
            "Start it without that setting.";
        TrappedInstructions: Both "has disabled the RDTSC or CPUID instruction."
            "Start it without that setting.";
        SyscallDispatch: Both "uses syscall user dispatch." "Start it without that setting.";
        MachineCheck: Both "has set a machine check policy (PR_MCE_KILL)."
            "Start it without that setting.";
        IoFlusher: Both "is marked as an I/O flusher (PR_SET_IO_FLUSHER)." "Run it on one node.";
        CoreScheduling: Both "has a core scheduling cookie." "Start it without that setting.";
        UtilizationClamp: Both "has a utilization clamp." "Reset the clamp with uclampset.";
        TaggedAddresses: Both "uses tagged addresses (LAM)." "Start it without that setting.";
    }
    R46 ManyGroups "many-groups" "The process has more than 512 supplementary groups." {
        ManyGroups: Both "has more than 512 supplementary groups." "Start it with fewer groups.";
    }
    R47 DescendantAway "descendant-away" "A descendant runs on another node, or is moving there." {
        DescendantAway: Both "runs on another node, or is moving there."
            "Moving the tree brings it back first, or waits for it to exit.";
    }
    R48 JobControl "job-control"
    "The process is an interactive shell that could not do job control from another node." {
        JobControl: Move "is an interactive shell that shares its process group or a remote \
            terminal with a process outside the tree."
            "Move a common ancestor of these processes, or the commands that the shell runs.";
        JobControlBalanced: Move "is an interactive shell, which the balancer leaves with its \
            terminal."
            "The commands that it runs move by themselves. Use clusterctl migrate for the shell.";
    }
    R49 Privileged "privileged"
    "The process runs as another user or with extra privileges, so only root may move it." {
        OtherUser: Both "runs as another user, for example through sudo."
            "Only root may move it.";
        SetGid: Both "runs with another group, through a set-group-ID program or sudo."
            "Only root may move it.";
        Capabilities: Both "has capabilities." "Only root may move it.";
    }
    R50 Cgroup "cgroup" "The process is not in its job's cgroup." {
        Cgroup: Both "is not in its job's cgroup, and a move would lift its own cgroup's limits."
            "Put it back into the job's cgroup.";
    }
    R51 HomeBound "home-bound"
    "The job's home cannot move, because the process uses something that would stay behind." {
        HomeSocket: Move "is a socket that cannot be recreated on another home."
            "Move the job when the socket is closed. TCP, UDP, Unix and netlink route sockets move \
            with a job that takes its files along.";
        HomeSocketOutside: Move "is a socket with a connection that leaves the job."
            "Add --reset-connections to have the job find it reset afterwards, as after a network \
            failure. Such connections move with a job that is started with --addr.";
        HomeSocketAddress: Move "is bound to an address of its home, and is an unconnected UDP \
            socket, shares its port with one on another address, or has lost that address."
            "Have the program bind to localhost or to all addresses, or start the job with --addr.";
        HomeSocketState: Move "is a socket with state that does not move: multicast, bound to a \
            device, with a filter, TLS, IPsec or timestamping, or with urgent data, errors or \
            netlink replies queued."
            "Move the job when the socket is closed.";
        HomeSocketRights: Move "is a socket that its user could not create, because of its port, \
            its options or its owner."
            "Have the program use a port above 1023, or start the job with --addr.";
        HomeSocketOlder: Move "is a socket, which a node with the previous release cannot restore."
            "Finish the upgrade of the cluster.";
        HomeSocketPeer: Move "is a socket that is connected to a process outside the job, or was \
            set up by another user."
            "Move the job when the socket is closed.";
        HomeSocketBusy: Move "is a socket with a connection that has not been accepted, or with \
            unread data that exceeds 1 MiB or includes its sender's identity or a file that the \
            job no longer has open."
            "Try again.";
        HomeSocketPath: Move "is a socket whose path is on NFS, or is not the process's to replace."
            "Have the program create the socket in its working directory or in /tmp.";
        HomeWatch: Move "has over 65536 watches, or watches a file that is deleted, unreadable, \
            not among the job's files, or in /proc, /sys or /dev."
            "Move the job when it has removed the watch.";
        HomeFile: Move "is not a file that the new home could open, or is used outside the job."
            "Move the job when the descriptor is closed.";
        HomeDeleted: Move "was deleted or replaced, so it exists only on the present home."
            "Move the job when it no longer uses the file, or restart the program.";
        HomeLock: Move "is locked, or is also mapped for writing, and the new home cannot take \
            that over."
            "Move the job when it has released the file.";
        HomeMapping: Move "is shared memory, or a shared mapping of a file that is open for \
            writing, of which the new home gets no copy."
            "Move the job when it has unmapped it.";
        HomeContested: Move "is also locked, mapped or written by a process outside the job, which \
            a copy would cut off."
            "Move the job when the other process has closed the file.";
        HomeUndo: Move "has adjustments of System V semaphores (SEM_UNDO) that do not belong to \
            exactly its own threads, are in too large sets, or cannot be read on this kernel."
            "Move the job when the semaphores have been removed.";
        HomeDirectory: Move "is a directory that is being read." "Try again.";
        HomeSplit: Move "is not the ancestor of all other processes of its job, and one of these \
            has entered the job from outside, or a node runs an older release."
            "Move the job when the other process trees have exited, or finish the upgrade.";
        HomeSignals: Move "is a terminal for which F_SETOWN or F_SETSIG has set up signals."
            "Move the job when it has reset both to 0, or has ended.";
        HomeForeground: Move "has a terminal whose foreground process group has no members."
            "Move the job when a shell has taken the terminal back.";
        HomeTerminal: Move "uses a terminal that is also open outside the job, as an attached \
            client or a command of job exec does."
            "Detach from tmux or screen, or let the command exit.";
        HomeTerminalMode: Move "is a terminal with locked settings or an unusual line discipline, \
            or one that cannot be read on this kernel."
            "Move the job when it has closed the terminal.";
        HomeTerminalScratch: Move "is a terminal that can be read only after a trial on a new \
            one, and the node's /dev/ptmx cannot be opened."
            "Close other terminals or raise kernel.pty.max, and try again.";
        HomeTerminalEcho: Move "is a terminal that could not echo its input yet."
            "Type Ctrl-Q and another key on it, and try again.";
    }
    R52 Address "address" "The job has its own IP address, which cannot move at the moment." {
        AddressSplit: Move "would be separated from the job's address, which moves only with all \
            of the job's processes."
            "Move the job when it is a single process tree. Run servers in the foreground.";
        AddressSocket: Move "is a socket with state that does not move: raw or multicast, with a \
            filter, TLS, IPsec or timestamping, or with urgent data or errors queued."
            "Move the job when the descriptor is closed.";
        AddressSocketShared: Move
            "is a socket that is also in use outside the job, or in a message."
            "Move the job when the others have closed it.";
        AddressBacklog: Move "has sockets that it has passed on and that are still in a message or \
            outside the job, or waiting connections or datagrams that the target cannot restore."
            "Try again. A process outside the job has to close such a socket first.";
    }
}
