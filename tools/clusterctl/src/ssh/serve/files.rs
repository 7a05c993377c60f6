//! Serves `clusterctl files` for a client.

use super::workspace::Area;
use holon_api::files::{FilesRequest, Item};
use holon_api::frame::Connection;
use holon_api::request::Reply;
use holon_api::{ApiError, Code};

pub(super) fn serve(
    client: &Connection,
    area: &Area,
    mut request: FilesRequest,
) -> Result<(), ApiError> {
    // The directory is the client's, so the files go to its workspace.
    if let FilesRequest::Recover { id, to: Some(to), is_local, .. } = &mut request {
        // For any other item, the client has sent no workspace, and the answer is a refusal.
        if matches!(Item::of(id), Item::Versions(_)) {
            (*to, *is_local) = (area.selected_path()?.as_os_str().into(), true);
        }
    }
    let progress = |line| drop(client.send(&Reply::Progress { line }));
    let reply = crate::files::answer(area, &request, &progress)?;
    client.send(&Reply::Files(reply)).map_err(|error| request.error(Code::Failure, error))
}
