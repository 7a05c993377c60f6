//! The facts in the output of `answers.sh` on which a script may rely, one to a line.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{bail, ensure, Context, Result};
use serde_json::Value;

/// The fields whose numbers are the same in each run. Of the others, only the type is a fact.
const CONSTANT: &str =
    "code cpus exit_code failures moves nodes_total nodes_up restarts slot status uid";
/// The fields with times, IDs, versions and messages, of which only the type is a fact.
const VARYING: &str = "time started ended taken id main process output clusterctl holond module \
    version why what fix text note message fingerprint";
/// The fields whose shape or presence depends on timing or on the guests.
const IGNORED: &str = "machine differences notes alarms cpu_ms measured fault_latencies peers";
/// The types of events that come or not, depending on timing. `service-healthy` is logged by the
/// leader, which may be the node that leaves the cluster.
const OCCASIONAL: &str = "checkpoint-stored no-quorum service-healthy";
/// A later release may add facts that begin like this: fields and events.
const EXTENSIBLE: [&str; 2] = [".", "event "];

type Facts = BTreeSet<String>;

/// The facts of each question.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Record(BTreeMap<String, Facts>);

fn lists(list: &str, word: &str) -> bool {
    list.split(' ').any(|it| it == word)
}

impl Record {
    /// Each answer is between the lines `@@ KIND QUESTION` and `@@ STATUS`.
    pub(crate) fn of_output(output: &str) -> Result<Self> {
        let (mut record, mut earlier) = (Self::default(), Vec::new());
        let output = format!("\n{output}");
        let mut pieces = output.split("\n@@ ").skip(1);
        while let Some(piece) = pieces.next() {
            let (head, text) = piece.split_once('\n').unwrap_or((piece, ""));
            let (kind, question) = head.split_once(' ').context("a question has no kind")?;
            let status = pieces.next().and_then(|it| it.lines().next());
            let mut facts = Facts::from([format!("status {}", status.context("no status")?)]);
            let items = || json_in(text).and_then(|it| it["items"].as_array().cloned());
            match kind {
                "json" => json_in(text).iter().for_each(|it| flatten(it, "", &mut facts)),
                "lines" => facts.extend(text.lines().map(|line| format!("line {line}"))),
                "earlier" => earlier = items().context("no earlier events")?,
                "events" => {
                    let events = items().context("no events")?;
                    facts
                        .extend(events.iter().filter(|it| !earlier.contains(it)).filter_map(event));
                }
                _ => bail!("the question {question} has the unknown kind {kind}"),
            }
            let mut name = question.to_owned();
            while record.0.contains_key(&name) {
                name += " (again)";
            }
            record.0.insert(name, facts);
        }
        Ok(record)
    }

    pub(crate) fn text(&self) -> String {
        let paragraph = |(question, facts): (&String, &Facts)| {
            facts.iter().fold(format!("{question}\n"), |text, fact| format!("{text}\t{fact}\n"))
        };
        self.0.iter().map(paragraph).collect()
    }

    /// Reads what [`Self::text`] has written.
    pub(crate) fn parse(text: &str) -> Self {
        let (mut record, mut question) = (Self::default(), "");
        for line in text.lines() {
            match line.strip_prefix('\t') {
                Some(fact) => _ = record.0.entry(question.into()).or_default().insert(fact.into()),
                None => question = line,
            }
        }
        record
    }

    #[cfg(test)]
    pub(crate) fn questions(&self) -> impl Iterator<Item = &String> {
        self.0.keys()
    }

    /// What a script would find changed in a `later` record.
    pub(crate) fn differences(&self, later: &Self) -> Vec<String> {
        let (none, mut found) = (Facts::new(), Vec::new());
        for question in self.0.keys().chain(later.0.keys()).collect::<BTreeSet<_>>() {
            let [old, new] = [self, later].map(|it| it.0.get(question).unwrap_or(&none));
            let added =
                new.difference(old).filter(|it| !EXTENSIBLE.iter().any(|x| it.starts_with(x)));
            found.extend(old.difference(new).map(|fact| format!("{question} => lacks {fact}")));
            found.extend(added.map(|fact| format!("{question} => has {fact}")));
        }
        found
    }
}

/// Progress and warnings may come before it.
fn json_in(text: &str) -> Option<Value> {
    let start = if text.starts_with('{') { 0 } else { text.find("\n{")? };
    serde_json::Deserializer::from_str(&text[start..]).into_iter().next()?.ok()
}

fn flatten(value: &Value, path: &str, facts: &mut Facts) {
    let field = path.rsplit('.').next().unwrap_or_default();
    match value {
        _ if lists(IGNORED, field) => {}
        Value::Object(all) => {
            all.iter().for_each(|(name, it)| flatten(it, &format!("{path}.{name}"), facts));
        }
        Value::Array(all) => {
            facts.insert(format!("{path} has {} items", all.len()));
            all.iter().zip(0..).for_each(|(it, n)| flatten(it, &format!("{path}[{n}]"), facts));
        }
        Value::Number(_) if !lists(CONSTANT, field) => {
            _ = facts.insert(format!("{path} is a number"))
        }
        Value::String(_) if lists(VARYING, field) => {
            _ = facts.insert(format!("{path} is a string"))
        }
        _ => _ = facts.insert(format!("{path} = {value}")),
    }
}

fn event(event: &Value) -> Option<String> {
    let kind = event["type"].as_str().filter(|it| !lists(OCCASIONAL, it))?;
    let named = |field| Some(format!(" {field} {}", event[field].as_str()?));
    let nodes: String = ["node", "from", "to"].into_iter().filter_map(named).collect();
    Some(format!("event {kind}{nodes}"))
}

/// The differences in paragraphs that each begin with a comment.
pub(crate) fn corrections(text: &str) -> Result<Vec<String>> {
    let mut all = Vec::new();
    for paragraph in text.split("\n\n") {
        ensure!(paragraph.starts_with("# "), "no wrong result is named for:\n{paragraph}");
        all.extend(paragraph.lines().filter(|it| !it.starts_with('#')).map(String::from));
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn differences(kind: &str, old: &str, new: &str) -> Vec<String> {
        let record = |answer: &str| {
            let (status, text) = answer.split_once(' ').expect("a status");
            let record = Record::of_output(&format!("@@ {kind} q\n{text}\n@@ {status}\n"));
            let record = record.expect("valid");
            assert_eq!(Record::parse(&record.text()), record);
            record
        };
        record(old).differences(&record(new))
    }

    #[test]
    fn fields_events_times_and_messages_may_differ() {
        let old = r#"0 {"job": 1, "time": "noon"}"#;
        let new = "0 warning\n{\"job\": 2, \"time\": \"night\", \"more\": [1]}";
        assert_eq!(differences("json", old, new), [""; 0]);
        let (old, new) = (r#"0 {"items": []}"#, r#"0 {"items": [{"type": "a", "to": "b"}]}"#);
        assert_eq!(differences("events", old, new), [""; 0]);
        assert_eq!(differences("events", new, old), ["q => lacks event a to b"]);
    }

    #[test]
    fn statuses_values_types_lengths_and_lines_may_not() {
        assert_eq!(differences("json", "0 a", "3 a"), ["q => lacks status 0", "q => has status 3"]);
        assert_eq!(differences("lines", "0 A=1", "0 A=1\nB=2"), ["q => has line B=2"]);
        for (old, new, fact) in [
            (r#"{"lender": "desk"}"#, r#"{"lender": "key"}"#, r#".lender = "desk""#),
            (r#"{"job": 1}"#, r#"{"job": "1"}"#, ".job is a number"),
            (r#"{"status": 0}"#, r#"{"status": 1}"#, ".status = 0"),
            (r#"{"items": []}"#, r#"{"items": [1]}"#, ".items has 0 items"),
        ] {
            let found = differences("json", &format!("0 {old}"), &format!("0 {new}"));
            assert_eq!(found, [format!("q => lacks {fact}")]);
        }
    }

    #[test]
    fn a_correction_needs_its_wrong_result() {
        assert_eq!(corrections("# Head\n\n# It was wrong.\na\nb\n").expect("valid"), ["a", "b"]);
        assert!(corrections("# Head\n\na\n").is_err());
    }
}
