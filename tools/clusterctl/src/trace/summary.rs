//! Adds up a trace: the time of all threads, by node and by activity.

use crate::table::{self, Align};
use holon_api::trace::{Activity, Batch, Record, Totals};
use serde::{Serialize, Serializer};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// The summary, which is also the output of `-o json`.
#[derive(Serialize)]
pub(super) struct Summary {
    #[serde(rename = "apiVersion")]
    api_version: &'static str,
    kind: &'static str,
    file: String,
    interval_ms: u64,
    pub(super) duration_us: u64,
    nodes: BTreeMap<String, Node>,
    /// Why the recording ended early, by node.
    lost: BTreeMap<String, String>,
}

#[derive(Default, Serialize)]
struct Node {
    #[serde(serialize_with = "by_name")]
    time_us: BTreeMap<Activity, u64>,
    #[serde(flatten)]
    totals: Totals,
}

fn by_name<S: Serializer>(times: &BTreeMap<Activity, u64>, out: S) -> Result<S::Ok, S::Error> {
    out.collect_map(times.iter().map(|(activity, time)| (activity.name(), time)))
}

fn seconds(time_us: u64) -> String {
    format!("{:.2}", time_us as f64 / 1e6)
}

impl Summary {
    pub(super) fn new(file: &Path, interval_ms: u64) -> Self {
        Self {
            api_version: holon_api::API_VERSION,
            kind: "TraceSummary",
            file: file.display().to_string(),
            interval_ms,
            duration_us: 0,
            nodes: BTreeMap::new(),
            lost: BTreeMap::new(),
        }
    }

    pub(super) fn add(&mut self, node: &str, batch: &Batch) {
        let node = self.nodes.entry(node.into()).or_default();
        node.totals = batch.totals;
        for record in &batch.records {
            if let Record::Slice(slice) = record {
                let time = slice.end_us.saturating_sub(slice.start_us);
                *node.time_us.entry(slice.activity).or_default() += time;
            }
        }
    }

    pub(super) fn lose(&mut self, node: &str, why: &str) {
        self.lost.insert(node.into(), why.into());
    }

    pub(super) fn is_complete(&self) -> bool {
        self.gaps().is_empty()
    }

    /// A sentence about each kind of data that is missing.
    fn gaps(&self) -> Vec<String> {
        let lost = |(node, why)| format!("the recording of {node} ended early: {why}");
        let mut gaps: Vec<String> = self.lost.iter().map(lost).collect();
        for (name, node) in &self.nodes {
            let Totals { dropped_records: dropped, skipped_threads: skipped, .. } = node.totals;
            if dropped > 0 {
                gaps.push(format!("{name} dropped {dropped} records; use a longer interval"));
            }
            if skipped > 0 {
                gaps.push(format!("{name} had too many threads, and left out up to {skipped}"));
            }
        }
        gaps
    }

    pub(super) fn text(&self) -> String {
        let used = || self.nodes.iter().filter(|(_, node)| !node.time_us.is_empty());
        let row = |name: &str, time: &dyn Fn(&Node) -> u64| {
            let times: Vec<u64> = used().map(|(_, node)| time(node)).collect();
            let cells = times.iter().copied().chain([times.iter().sum()]).map(seconds);
            std::iter::once(name.to_owned()).chain(cells).collect::<Vec<_>>()
        };
        let activities: BTreeSet<_> = used().flat_map(|(_, node)| node.time_us.keys()).collect();
        let mut rows: Vec<_> = activities
            .into_iter()
            .map(|it| row(it.name(), &|node| node.time_us.get(it).copied().unwrap_or(0)))
            .collect();
        rows.push(row("(CPU time of the job)", &|node| node.totals.job_cpu_us));
        rows.push(row("(CPU time of sampling)", &|node| node.totals.sampler_cpu_us));
        let mut heads = vec![("SECONDS", Align::Left)];
        heads.extend(used().map(|(name, _)| (name.as_str(), Align::Right)));
        heads.push(("TOTAL", Align::Right));
        let gaps: String = self.gaps().iter().map(|gap| format!("! {gap}\n")).collect();
        format!(
            "{}{gaps}Wrote {} s to {}; open it at https://ui.perfetto.dev\n",
            table::lay_out(&heads, rows, None),
            seconds(self.duration_us),
            self.file
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holon_api::trace::Slice;

    #[test]
    fn times_are_added_up_and_gaps_are_reported() {
        let slice = Slice { tid: 2, activity: Activity::Pipe, start_us: 0, end_us: 250_000 };
        let mut batch = Batch { records: vec![Record::Slice(slice)], ..Batch::default() };
        let mut summary = Summary::new(Path::new("t.json"), 50);
        ["a", "a", "b"].into_iter().for_each(|node| summary.add(node, &batch));
        let text = summary.text();
        let row: Vec<_> = text.lines().nth(1).expect("a row").split_whitespace().collect();
        assert_eq!(row, ["pipe", "0.50", "0.25", "0.75"]);
        assert!(summary.is_complete());
        batch.totals.dropped_records = 3;
        summary.add("b", &batch);
        assert!(!summary.is_complete() && summary.text().contains("! b dropped 3 records"));
    }
}
