//! Writes records in the JSON trace event format, as they arrive.
//!
//! A node is a "process" of that format, and each thread on it is a "thread". A track has a slice
//! for each program, which contains a slice for each activity. The file is a plain array, which
//! viewers accept even if its end is missing.

use holon_api::trace::{Activity, Program, Record, Slice};
use serde_json::json;
use std::collections::BTreeMap;
use std::io::{self, Write};

/// Tracks are numbered above the nodes, because viewers treat equal numbers as a main thread. A
/// thread's own ID will not do: it can appear on several nodes.
const FIRST_TRACK: u64 = 1000;

/// A track whose thread still exists.
struct Track {
    number: u64,
    has_program: bool,
    /// The activity whose slice is open.
    activity: Option<Activity>,
    /// The latest time on the track.
    end_us: u64,
}

pub(super) struct Timeline<W> {
    out: W,
    separator: &'static str,
    /// The names of the nodes that have appeared. A node's number is its index plus one.
    nodes: Vec<String>,
    /// The tracks by node number and thread ID.
    tracks: BTreeMap<(usize, u32), Track>,
    tracks_made: u64,
}

impl<W: Write> Timeline<W> {
    pub(super) fn new(mut out: W) -> io::Result<Self> {
        out.write_all(b"[")?;
        Ok(Self { out, separator: "\n", nodes: vec![], tracks: BTreeMap::new(), tracks_made: 0 })
    }

    pub(super) fn tracks_made(&self) -> u64 {
        self.tracks_made
    }

    pub(super) fn add(&mut self, node: &str, records: Vec<Record>) -> io::Result<()> {
        for record in records {
            let node = self.node_number(node)?;
            match record {
                Record::Program(program) => self.program(node, &program)?,
                Record::Slice(slice) => self.slice(node, slice)?,
                Record::Gone(tid) => self.close(node, tid)?,
                Record::Event(at_us, event) => self.write(&json!({
                    "ph": "i", "s": "p", "pid": node, "tid": node, "ts": at_us,
                    "cat": "event", "name": event.kind, "args": event,
                }))?,
            }
        }
        self.out.flush()
    }

    /// Ends all slices and the file.
    pub(super) fn finish(mut self) -> io::Result<()> {
        while let Some(&(node, tid)) = self.tracks.keys().next() {
            self.close(node, tid)?;
        }
        self.out.write_all(b"\n]\n")?;
        self.out.flush()
    }

    fn node_number(&mut self, name: &str) -> io::Result<usize> {
        if let Some(index) = self.nodes.iter().position(|it| it == name) {
            return Ok(index + 1);
        }
        self.nodes.push(name.into());
        let node = self.nodes.len();
        self.write(
            &json!({"ph": "M", "pid": node, "name": "process_name", "args": {"name": name}}),
        )?;
        Ok(node)
    }

    fn take_track(&mut self, node: usize, tid: u32) -> Track {
        self.tracks.remove(&(node, tid)).unwrap_or_else(|| {
            let number = FIRST_TRACK + self.tracks_made;
            self.tracks_made += 1;
            Track { number, has_program: false, activity: None, end_us: 0 }
        })
    }

    fn program(&mut self, node: usize, program: &Program) -> io::Result<()> {
        let Program { tid, pid, name, command, at_us } = program;
        let mut track = self.take_track(node, *tid);
        self.end_slices(node, &track)?;
        (track.has_program, track.activity, track.end_us) = (true, None, *at_us);
        self.write(&json!({
            "ph": "M", "pid": node, "tid": track.number, "name": "thread_name",
            "args": {"name": format!("{name} [{tid}]")},
        }))?;
        self.write(&json!({
            "ph": "B", "pid": node, "tid": track.number, "ts": at_us, "cat": "program",
            "name": name, "args": {"command": command, "pid": pid, "tid": tid},
        }))?;
        self.tracks.insert((node, *tid), track);
        Ok(())
    }

    fn slice(&mut self, node: usize, slice: Slice) -> io::Result<()> {
        let mut track = self.take_track(node, slice.tid);
        if track.activity != Some(slice.activity) || track.end_us != slice.start_us {
            if track.activity.is_some() {
                self.end_slice(node, &track)?;
            }
            // Most of the file is written here, and building a `Value` would cost the job CPU time.
            let (tid, ts, name) = (track.number, slice.start_us, slice.activity.name());
            self.write(&format_args!(
                r#"{{"ph":"B","pid":{node},"tid":{tid},"ts":{ts},"cat":"state","name":"{name}"}}"#
            ))?;
        }
        (track.activity, track.end_us) = (Some(slice.activity), slice.end_us);
        self.tracks.insert((node, slice.tid), track);
        Ok(())
    }

    fn close(&mut self, node: usize, tid: u32) -> io::Result<()> {
        self.tracks.remove(&(node, tid)).map_or(Ok(()), |track| self.end_slices(node, &track))
    }

    fn end_slices(&mut self, node: usize, track: &Track) -> io::Result<()> {
        let open = u8::from(track.activity.is_some()) + u8::from(track.has_program);
        (0..open).try_for_each(|_| self.end_slice(node, track))
    }

    fn end_slice(&mut self, node: usize, track: &Track) -> io::Result<()> {
        let (tid, ts) = (track.number, track.end_us);
        self.write(&format_args!(r#"{{"ph":"E","pid":{node},"tid":{tid},"ts":{ts}}}"#))
    }

    fn write(&mut self, event: &dyn std::fmt::Display) -> io::Result<()> {
        let separator = std::mem::replace(&mut self.separator, ",\n");
        write!(self.out, "{separator}{event}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::Value;

    #[test]
    fn slices_nest_and_continue_across_batches() {
        let program = |name: &str, at_us| {
            Record::Program(Program { tid: 7, name: name.into(), at_us, ..Program::default() })
        };
        let slice = |activity, start_us, end_us| {
            Record::Slice(Slice { tid: 7, activity, start_us, end_us })
        };
        let mut bytes = Vec::new();
        let mut timeline = Timeline::new(&mut bytes).expect("written");
        for (node, records) in [
            ("a", vec![program("s\"h", 0), slice(Activity::Pipe, 0, 5)]),
            (
                "a",
                vec![slice(Activity::Pipe, 5, 9), program("cc", 9), slice(Activity::Move, 9, 12)],
            ),
            ("b", vec![program("cc", 11), slice(Activity::Running, 11, 20), Record::Gone(7)]),
        ] {
            timeline.add(node, records).expect("written");
        }
        timeline.finish().expect("written");
        let events: Vec<Value> = serde_json::from_slice(&bytes).expect("JSON");
        let track = |node: u64| {
            let ours = events.iter().filter(|it| it["pid"] == node && it["ph"] != "M");
            let show =
                |it: &Value| format!("{}@{}", it["name"].as_str().unwrap_or("end"), it["ts"]);
            ours.map(show).collect::<Vec<_>>().join(", ")
        };
        let first = "s\"h@0, pipe@0, end@9, end@9, cc@9, being placed or moved@9, end@12, end@12";
        assert_eq!(track(1), first);
        assert_eq!(track(2), "cc@11, running@11, end@20, end@20");
    }
}
