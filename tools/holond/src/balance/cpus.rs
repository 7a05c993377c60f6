//! Which nodes the balancer and placement leave out for a job, because of their CPUs.

use crate::cluster::record::cpu::CpuNeeds;
use crate::cluster::Cluster;
use ckpt::cpu::Features;

/// The features of the nodes that have told them, by slot.
pub(super) struct Cpus(Vec<(u32, Features)>);

impl Cpus {
    pub(super) fn of(cluster: &Cluster) -> Self {
        let state = cluster.state();
        let known = |slot| Some((slot, state.machines.features(slot)?));
        Self(cluster.node.config.nodes.iter().filter_map(|it| known(it.slot)).collect())
    }

    /// The nodes that would refuse the job's processes from here, or send them away again, as one
    /// bit per slot.
    pub(super) fn barred(&self, cluster: &Cluster, job: u32) -> u64 {
        let own = self.get(cluster.node.own());
        let Some(own) = own.filter(|own| self.0.iter().any(|it| it.1 != *own)) else { return 0 };
        let found = cluster.state().jobs.get(job).map(|it| (it.home, it.cpu.clone()));
        let Some((home, needs)) = found else { return 0 };
        let of_job = cluster.node.device.as_ref().and_then(|it| it.cpu_of_job(job).ok());
        self.barred_for(home, of_job.map_or(own, |it| Features::from_bits(it.relies)), &needs)
    }

    /// Like [`Self::barred`], for running processes. These would also come straight back from a
    /// home that lacks a feature which the job uses here, so they go there only if they must leave.
    pub(super) fn barred_for_moves(&self, cluster: &Cluster, job: u32) -> u64 {
        let (barred, own) = (self.barred(cluster, job), cluster.node.own());
        let state = cluster.state();
        let record = state.jobs.get(job).filter(|_| !state.refuses_guests(own));
        barred | record.and_then(|it| self.poorer_home(own, it.home, &it.cpu)).unwrap_or(0)
    }

    /// The bit of the home, if it lacks a feature that the job uses and the node in `slot` has.
    fn poorer_home(&self, slot: u32, home: u32, needs: &CpuNeeds) -> Option<u64> {
        let missed = needs.lacks(self.get(home)?) & self.get(slot)?;
        1_u64.checked_shl(home).filter(|_| !missed.is_empty())
    }

    fn get(&self, slot: u32) -> Option<Features> {
        self.0.iter().find(|it| it.0 == slot).map(|it| it.1)
    }

    fn barred_for(&self, home: u32, relies: Features, needs: &CpuNeeds) -> u64 {
        let is_barred = |cpu: Features| needs.bars(cpu) || !relies.barred_from(cpu).is_empty();
        let barred = self.0.iter().filter(|it| it.0 != home && is_barred(it.1));
        barred.filter_map(|it| 1_u64.checked_shl(it.0)).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_is_not_sent_back_to_a_home_at_which_it_would_trap() {
        let cpus = Cpus((0..).zip([Features::ABM, Features::ALL, Features::ABM]).collect());
        let trapped = CpuNeeds { uses: Features::AVX.bits(), ..CpuNeeds::default() };
        assert_eq!([0, 1, 2].map(|at| cpus.poorer_home(at, 0, &trapped)), [None, Some(1), None]);
        assert_eq!(cpus.poorer_home(1, 0, &CpuNeeds::default()), None);
    }

    #[test]
    fn a_node_is_barred_by_silent_features_and_by_traps() {
        let own = Features::ABM | Features::AVX;
        let cpus = Cpus((0..).zip([own, Features::ABM, Features::AVX, Features::ALL]).collect());
        let trapped = CpuNeeds { uses: Features::AVX.bits(), ..CpuNeeds::default() };
        assert_eq!(cpus.barred_for(0, own, &CpuNeeds::default()), 0b0100);
        assert_eq!(cpus.barred_for(0, own, &trapped), 0b0110);
        assert_eq!(cpus.barred_for(1, own, &trapped), 0b0100, "the home never is");
    }
}
