//! The main sequence of a restore helper, from reading the manifest to the final exec.

use super::program::Program;
use super::{context, descendants, directory, forest, orphans, rights};
use crate::host::sys;
use crate::kernel::process::Image;
use crate::kernel::Device;
use ckpt::{Body, Manifest};
use holon_uapi::proc as uapi;
use nix::errno::Errno;
use nix::fcntl::{fcntl, AtFlags, FcntlArg, FdFlag};
use nix::sys::memfd::{memfd_create, MFdFlags};
use sched_migrate::{Failure, Step};
use std::convert::Infallible;
use std::ffi::{CStr, CString};
use std::io::Write;
use std::os::fd::{AsFd, OwnedFd};

/// The lowest descriptor that the helper uses for itself. Few programs have any as high.
const OWN_FD_MIN: u32 = 1000;

/// Converts the error of a restore step into the failure that is sent to the source.
pub(crate) fn failed_at(step: Step) -> impl Fn(Errno) -> Failure {
    move |errno| Failure::Helper { step, errno: u16::try_from(errno as i32).unwrap_or(u16::MAX) }
}

/// Which task the restore helper runs in.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Place {
    /// A new child of the job's init, or a descendant of it. It has root's credentials.
    Fresh,
    /// The surrogate of a process that returns to its origin, or a descendant of it. It has the
    /// surrogate's credentials.
    Home,
}

/// Runs in a new child of a job's init, which either becomes the process or exits. With
/// `has_copies`, this node is about to become the job's home, and has only copies of its files.
pub(crate) fn run(device: &Device, image: u64, has_copies: bool) -> ! {
    let Ok(own) = device.as_fd().try_clone_to_owned() else { std::process::exit(1) };
    restore(Device::from_fd(own), image, Place::Fresh, has_copies)
}

/// Runs in a surrogate that has executed `holon-restore`. The task either becomes the process or
/// turns back into the surrogate.
pub fn run_at_home(image: u64, device_fd: i32) -> ! {
    let Ok(own) = sys::take_fd(device_fd) else { std::process::exit(1) };
    restore(Device::from_fd(own), image, Place::Home, false)
}

fn restore(mut device: Device, image: u64, place: Place, has_copies: bool) -> ! {
    // This includes the signals that libc reserves, one of which its timers send.
    let _ = sys::block_signals(u64::MAX);
    let mut own = std::panic::AssertUnwindSafe(&mut device);
    let result =
        std::panic::catch_unwind(move || become_process(&mut own, image, place, has_copies));
    let failure = match result {
        Ok(Ok(never)) => match never {},
        Ok(Err(failure)) => failure,
        Err(_) => failed_at(Step::Other)(Errno::EFAULT),
    };
    // At home this does not return, because the task turns back into the surrogate.
    let _ = device.image_fail(image, failure);
    std::process::exit(1)
}

fn become_process(
    device: &mut Device,
    image: u64,
    place: Place,
    has_copies: bool,
) -> Result<Infallible, Failure> {
    let (image, members, own, is_whole_job) = fork_and_attach(device, image, place)?;
    let manifest = &members[own];
    raise(device, own_fd_min(manifest)).map_err(failed_at(Step::Files))?;
    context::begin(manifest, place).map_err(failed_at(Step::Creds))?;
    let zombies = manifest.memory().map_or(&[][..], |memory| &memory.process_state.zombies);
    for zombie in zombies {
        if !is_whole_job && orphans::has_forked(&members, zombie) {
            continue;
        }
        descendants::make_zombie(device, image.id, zombie, is_whole_job)
            .map_err(failed_at(Step::Fork))?;
    }
    descendants::group_zombies(device, image.id, zombies, &members)
        .map_err(failed_at(Step::Fork))?;
    descendants::drop_child_signal().map_err(failed_at(Step::Fork))?;
    rights::take_on(&manifest.creds, place).map_err(failed_at(Step::Creds))?;
    device.image_files(&image).map_err(failed_at(Step::Files))?;
    directory::enter(&manifest.fs, has_copies).map_err(failed_at(Step::Cwd))?;
    context::end(manifest, place).map_err(failed_at(Step::Creds))?;
    match &manifest.body {
        Body::Live(_) => exec_image(&image, manifest).map_err(failed_at(Step::Exec)),
        Body::Exec(exec) => {
            let program = Program::open(exec).map_err(failed_at(Step::Exec))?;
            match device.exec_go(image.id) {
                Ok(()) => {}
                Err(Errno::ECANCELED) => std::process::exit(0),
                Err(errno) => return Err(failed_at(Step::Exec)(errno)),
            }
            exec_program(exec, &program)
        }
    }
}

/// Returns in the helper of each process, with all manifests, the index of its own, and whether
/// they make up a whole job.
fn fork_and_attach(
    device: &Device,
    id: u64,
    place: Place,
) -> Result<(Image, Vec<Manifest>, usize, bool), Failure> {
    let bad_manifest = failed_at(Step::Manifest);
    let decode = |bytes: nix::Result<Vec<u8>>| {
        let members = bytes.and_then(|it| ckpt::tree::decode(&it).map_err(|_| Errno::EBADMSG));
        members.map_err(&bad_manifest)
    };
    match device.image_read(id) {
        // Only the image of a whole job can be read before attaching.
        Err(Errno::EPERM) => {
            let image = device.image_attach(id).map_err(&bad_manifest)?;
            let members = decode(device.image_read(id))?;
            let own = descendants::fork_all(device, id, &members, place);
            Ok((image, members, own.map_err(failed_at(Step::Fork))?, false))
        }
        bytes => {
            let members = decode(bytes)?;
            let own = forest::fork_all(&members).map_err(failed_at(Step::Fork))?;
            Ok((device.image_attach(id).map_err(&bad_manifest)?, members, own, true))
        }
    }
}

/// The lowest descriptor for the helper's own use, which is above all of the process's.
fn own_fd_min(manifest: &Manifest) -> u32 {
    let highest = manifest.files.fds.iter().map(|fd| fd.fd).max().unwrap_or(0);
    OWN_FD_MIN.max(highest.saturating_add(1))
}

/// Moves the device to a descriptor of at least `min`, and closes all lower ones. It is replaced in
/// place, so that the caller can still report a failure through it.
fn raise(device: &mut Device, min: u32) -> nix::Result<()> {
    context::make_room_for_fds(min)?;
    let number = i32::try_from(min).map_err(|_| Errno::EMFILE)?;
    let high = fcntl(&*device, FcntlArg::F_DUPFD_CLOEXEC(number))?;
    let own = sys::take_fd(high).map_err(|_| Errno::EBADF)?;
    *device = Device::from_fd(own);
    sys::close_range(0, min - 1)
}

/// Executes a small file that tells the module's loader which image to load.
fn exec_image(image: &Image, manifest: &Manifest) -> nix::Result<Infallible> {
    let file: OwnedFd = memfd_create(c"holon-image", MFdFlags::MFD_CLOEXEC)?;
    let high = fcntl(&file, FcntlArg::F_DUPFD_CLOEXEC(i32::try_from(OWN_FD_MIN).unwrap_or(0)))?;
    drop(file);
    let mut file: std::fs::File = sys::take_fd(high).map_err(|_| Errno::EBADF)?.into();
    let mut bytes = uapi::IMAGE_MAGIC.to_vec();
    bytes.extend_from_slice(&image.id.to_le_bytes());
    file.write_all(&bytes).map_err(|_| Errno::EIO)?;
    fcntl(&file, FcntlArg::F_SETFD(FdFlag::FD_CLOEXEC))?;
    let name = CString::new(manifest.task.comm.as_slice()).map_err(|_| Errno::EINVAL)?;
    let none: [&CStr; 0] = [];
    nix::unistd::execveat(file.as_fd(), c"", &[name], &none, AtFlags::AT_EMPTY_PATH)
}

/// Executes a placed program. A failure can now be reported only as its exit status.
fn exec_program(exec: &ckpt::object::exec::Exec, program: &Program) -> ! {
    let strings = |list: &[ckpt::Bytes]| -> Vec<CString> {
        list.iter().filter_map(|s| CString::new(s.as_slice()).ok()).collect()
    };
    let (argv, envp) = (strings(&exec.argv), strings(&exec.envp));
    let errno = match context::set_signals(exec.blocked, exec.ignored) {
        Err(errno) => errno,
        Ok(()) => program.exec(&argv, &envp),
    };
    std::process::exit(if errno == Errno::ENOENT { 127 } else { 126 })
}
