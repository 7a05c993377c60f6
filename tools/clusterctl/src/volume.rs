//! `volume`: manages the volumes of services.

use crate::args::volume::VolumeCommand;
use crate::args::Args;
use crate::commands::done;
use crate::table::{left, loose, render, right, Column};
use crate::{client, output};
use holon_api::request::{Reply, Request};
use holon_api::volume::{VolumeReply, VolumeRequest, VolumeRow, VolumeSpec};
use holon_api::{ApiError, Code};
use holon_filetree::publish::{Draft, Existing};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

const COLUMNS: &[Column<VolumeRow>] = &[
    left("NAME", |row| row.name.clone()),
    left("KIND", |row| row.kind.clone()),
    left("STATE", |row| row.state.clone()),
    left("NODE", |row| row.node.clone()),
    right("JOB", |row| row.job.map_or("-".into(), |job| job.to_string())),
    loose("DEVICES", |row| row.devices.join(",")),
];

pub(crate) fn run(args: &Args, command: &VolumeCommand) -> Result<(), ApiError> {
    let request = match command {
        VolumeCommand::List => VolumeRequest::List,
        VolumeCommand::Create(it) => VolumeRequest::Create(VolumeSpec {
            name: it.name.clone(),
            disk: it.disk.clone(),
            mirror: it.mirror.clone(),
            bytes: it.size,
            format: (!it.keep).then(|| it.format.clone()),
            overwrite: it.overwrite,
            user: it.uid.clone(),
        }),
        VolumeCommand::Remove { name } => VolumeRequest::Remove { name: name.clone() },
        VolumeCommand::Replace { name, old, new, overwrite } => VolumeRequest::Replace {
            name: name.clone(),
            old: old.clone(),
            new: new.clone(),
            overwrite: *overwrite,
        },
        VolumeCommand::Accept { name, node, older } => {
            VolumeRequest::Accept { name: name.clone(), node: node.clone(), older: *older }
        }
        VolumeCommand::Grow { name, size } => {
            VolumeRequest::Grow { name: name.clone(), bytes: *size }
        }
        VolumeCommand::Backup { name, file } => return backup(args, name, file),
        VolumeCommand::Mount { name, directory, .. } => {
            let directory = directory.as_deref().map(std::path::absolute).transpose();
            let directory = directory.map_err(|why| {
                ApiError::new(Code::Failure, format!("cannot mount volume {name}"), why)
            })?;
            let directory = directory.map(|it| it.display().to_string());
            VolumeRequest::Mount { name: name.clone(), directory }
        }
        VolumeCommand::Unmount { name } => VolumeRequest::Unmount { name: name.clone() },
    };
    match client::ask_with_progress(args, &Request::Volume(request))? {
        Reply::Volume(VolumeReply::List(list)) => output::list(args, &list, |rows, room| {
            let line = |row: &VolumeRow| Some(format!("{}: {}\n", row.name, row.problem.as_ref()?));
            render(COLUMNS, rows, room) + &rows.iter().filter_map(line).collect::<String>()
        }),
        other => done(args, other),
    }
}

/// Saves an image as a sparse file, which gets its name only when it is complete and durable.
fn backup(args: &Args, name: &str, path: &Path) -> Result<(), ApiError> {
    let failed = |why: io::Error| {
        ApiError::new(Code::Failure, format!("cannot write {}", path.display()), why)
    };
    if path.symlink_metadata().is_ok() {
        return Err(failed(io::Error::other("it exists")).fix("choose another name"));
    }
    let image = Draft::create(path.with_file_name(".holon-backup-"));
    let (image, connection) = (image.map_err(failed)?, client::connect(args)?);
    client::send(&connection, &Request::Volume(VolumeRequest::Backup { name: name.into() }), &[])?;
    let last = loop {
        match client::receive(&connection)? {
            (Reply::Volume(VolumeReply::Data(offset)), bytes) => {
                image.file.write_all_at(&bytes, offset).map_err(failed)?;
            }
            (Reply::Progress { line }, _) => output::note(&line),
            (other, _) => break other,
        }
    };
    if matches!(last, Reply::Done { .. }) {
        image.publish(path, Existing::Refuse).map_err(failed)?;
    }
    done(args, last)
}
