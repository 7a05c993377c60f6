//! The options of `clusterctl run` for services.

use super::values::{failure_count, service_time_ms, variable, weight};
use clap::Args;
use holon_api::service::Weight;
use std::path::PathBuf;

/// The options that only a service has.
#[derive(Args, Clone, Debug, Default, PartialEq)]
pub struct ServiceArgs {
    /// Start or update the service that FILE describes; other options override its keys
    ///
    /// There are examples in /usr/share/holon/services.
    #[arg(short, long)]
    pub file: Option<PathBuf>,
    /// Place the service by this expected use until it is measured (for example cpu=2,memory=4G)
    #[arg(long, value_name = "USE", value_parser = weight)]
    pub weight: Option<Weight>,
    /// Mount this volume in the service at /vol/NAME; may be repeated
    #[arg(long = "volume", value_name = "NAME", value_parser = holon_api::volume::name)]
    pub volumes: Vec<String>,
    /// Give the service an empty temporary directory at DIR; may be repeated
    #[arg(long, value_name = "DIR")]
    pub scratch: Vec<PathBuf>,
    /// Set a variable for a service or a --via job, which lack your environment; may be repeated
    #[arg(long, value_name = "NAME=VALUE", value_parser = variable)]
    pub env: Vec<String>,
    /// Restart the service if this shell command, which runs inside it, keeps failing
    #[arg(long, value_name = "LINE")]
    pub health_cmd: Option<String>,
    /// The pause between health checks [default: 10s]
    #[arg(long, value_name = "TIME", value_parser = service_time_ms)]
    pub health_every: Option<u64>,
    /// The time after which a health check has failed [default: 10s]
    #[arg(long, value_name = "TIME", value_parser = service_time_ms)]
    pub health_timeout: Option<u64>,
    /// How many health checks in a row must fail for a restart [default: 3]
    #[arg(long, value_name = "N", value_parser = failure_count)]
    pub health_failures: Option<u32>,
    /// How long the service may take to pass its first health check [default: 60s]
    #[arg(long, value_name = "TIME", value_parser = service_time_ms)]
    pub health_grace: Option<u64>,
    /// How long the service may take to exit after SIGTERM, as for an update [default: 30s]
    #[arg(long, value_name = "TIME", value_parser = service_time_ms)]
    pub stop_timeout: Option<u64>,
    /// Do not wait until the service works
    #[arg(long)]
    pub no_wait: bool,
}
