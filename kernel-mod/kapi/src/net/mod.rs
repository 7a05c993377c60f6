//! The transport's UDP socket, proxy sockets, and the addresses of jobs.

pub mod address;
pub mod interface_filter;
pub mod node_socket;
pub mod socket;
pub mod socket_pair;
pub mod stream;
pub mod udp;
pub mod unix;
