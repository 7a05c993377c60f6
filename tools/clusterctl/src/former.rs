//! Prints renamed fields of `-o json` under their old names too, because scripts depend on them.

use serde_json::{Map, Value};

/// A field's name, and its former one.
const FORMER: [(&str, &str); 4] = [
    ("held_pages", "lodgers"),
    ("swapped_bytes", "lodged_bytes"),
    ("to_repair_bytes", "to_mend_bytes"),
    ("repaired_pages", "mended_pages"),
];

/// Adds each renamed field under its former name, behind the others of its object.
pub(crate) fn add_names(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(add_names),
        Value::Object(fields) => {
            fields.values_mut().for_each(add_names);
            add_to(fields);
        }
        _ => {}
    }
}

fn add_to(fields: &mut Map<String, Value>) {
    for (name, former) in FORMER {
        if let Some(value) = fields.get(name).cloned() {
            fields.insert(former.into(), value);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holon_api::rows::{DrainResult, List, MemoryRow, Remaining};

    #[test]
    fn renamed_fields_have_both_names() {
        let row = MemoryRow { swapped_bytes: 4096, ..MemoryRow::default() };
        let mut list = serde_json::to_value(List::new("MemoryList", vec![row])).expect("encodes");
        add_names(&mut list);
        let row = &list["items"][0];
        assert_eq!((&row["swapped_bytes"], &row["lodged_bytes"]), (&4096.into(), &4096.into()));

        let left = Remaining { held_pages: 7, ..Remaining::default() };
        let drained = DrainResult { left, ..DrainResult::default() };
        let mut drained = serde_json::to_value(drained).expect("encodes");
        add_names(&mut drained);
        assert_eq!(
            (&drained["left"]["held_pages"], &drained["left"]["lodgers"]),
            (&7.into(), &7.into())
        );
    }
}
