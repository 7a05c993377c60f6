//! The previous versions of the files that `--via` has replaced or removed on this machine.

use super::host_name;
use holon_api::files::versions::Versions;
use holon_api::files::{FilesReply, FilesRequest, KeptRow};
use holon_api::{ApiError, Code};
use holon_filetree::names::as_path;
use holon_filetree::Store;
use holon_workspace::{lock_kept_versions, state_directory};

pub(super) fn list() -> Result<Vec<KeptRow>, ApiError> {
    match answer(FilesRequest::List)? {
        FilesReply::Kept(list) => Ok(list.items),
        _ => Ok(Vec::new()),
    }
}

pub(super) fn answer(mut request: FilesRequest) -> Result<FilesReply, ApiError> {
    let store = Store::of_client().map_err(|it| request.error(Code::Failure, it))?;
    if let FilesRequest::Recover { to: Some(to), .. } = &mut request {
        let path = as_path(to.as_bytes());
        let real = std::fs::create_dir_all(path).and_then(|()| path.canonicalize());
        let what = format!("cannot create {}", path.display());
        *to = real.map_err(|it| ApiError::new(Code::Failure, what, it))?.as_os_str().into();
    }
    let turn = state_directory().ok().and_then(|it| lock_kept_versions(&it));
    Versions { store: &store, node: &host_name() }.answer(&request, turn)
}
