//! `volume`: creates, lists and removes the volumes of services.

use crate::args::volume::VolumeCommand;
use crate::args::Args;
use crate::commands::done;
use crate::table::{left, loose, render, right, Column};
use crate::{client, output};
use holon_api::request::{Reply, Request};
use holon_api::volume::{VolumeReply, VolumeRequest, VolumeRow, VolumeSpec};
use holon_api::ApiError;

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
    };
    match client::ask_with_progress(args, &Request::Volume(request))? {
        Reply::Volume(VolumeReply::List(list)) => output::list(args, &list, |rows, room| {
            let line = |row: &VolumeRow| Some(format!("{}: {}\n", row.name, row.problem.as_ref()?));
            render(COLUMNS, rows, room) + &rows.iter().filter_map(line).collect::<String>()
        }),
        other => done(args, other),
    }
}
