//! Sockets as remote files. The [`proxy`] turns each operation into a request, and the node that
//! has the socket attempts it in [`serve`]. `docs/internals/remote-files.md` describes the design.

mod outgoing;
pub(super) mod proxy;
mod rights;
mod serve;

use kapi::net::socket::numbers::*;
use netproto::msg::socket::{self as wire, Action};

use super::hooks::SocketOps;

pub(super) static OPS: SocketOps = SocketOps {
    call: proxy::forward,
    discard: proxy::discard,
    create: serve::create,
    begin: serve::begin,
};

// Actions and buffers pass between the wire and the shims unchanged.
const _: () = {
    let pairs = [
        (Action::CREATE.0 as usize, KPI_SOCKET_CREATE),
        (Action::BIND.0 as usize, KPI_SOCKET_BIND),
        (Action::CONNECT.0 as usize, KPI_SOCKET_CONNECT),
        (Action::LISTEN.0 as usize, KPI_SOCKET_LISTEN),
        (Action::ACCEPT.0 as usize, KPI_SOCKET_ACCEPT),
        (Action::NAME.0 as usize, KPI_SOCKET_NAME),
        (Action::SHUTDOWN.0 as usize, KPI_SOCKET_SHUTDOWN),
        (Action::SET_OPTION.0 as usize, KPI_SOCKET_SET_OPTION),
        (Action::GET_OPTION.0 as usize, KPI_SOCKET_GET_OPTION),
        (Action::IOCTL.0 as usize, KPI_SOCKET_IOCTL),
        (Action::SEND.0 as usize, KPI_SOCKET_SEND),
        (Action::RECEIVE.0 as usize, KPI_SOCKET_RECEIVE),
        (Action::FLUSH.0 as usize, KPI_SOCKET_FLUSH),
        (Action::SET_ATTRIBUTES.0 as usize, KPI_SOCKET_SET_ATTRIBUTES),
        (wire::NAME_LEN_MAX, KPI_SOCKET_NAME_MAX),
        (wire::CONTROL_LEN_MAX, KPI_SOCKET_CONTROL_MAX),
        (wire::DATA_LEN_MAX, KPI_SOCKET_DATA_MAX),
        (wire::FILES_MAX, KPI_SOCKET_FILES_MAX),
    ];
    let mut index = 0;
    while index < pairs.len() {
        assert!(pairs[index].0 == pairs[index].1 as usize);
        index += 1;
    }
};
