//! The eviction policy of remote swap: when to evict, and which pages.
//!
//! | module | input | decision |
//! |---|---|---|
//! | [`regions`] | accessed bits, refaults | which pages to evict next |
//! | [`rounds`] | the duration of the last scan | when to sample accessed bits again |
//! | [`pressure`] | free memory, PSI, the shrinker | how many pages to evict |
//! | [`oom`] | OOM notifications | whether to delay the OOM killer |
//! | [`reserve`] | refaults | how much memory to keep available |
//! | [`job_usage`] | a job's limit | how many of the job's pages may be evicted |

pub mod bits;
pub mod job_usage;
pub mod oom;
pub mod pressure;
pub mod regions;
pub mod reserve;
pub mod rounds;
