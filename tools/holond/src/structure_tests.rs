//! Checks the structure of this crate's source code.

use std::fs;
use std::path::{Path, PathBuf};

/// The path below `src` and the text of each source file.
pub(crate) fn sources() -> Vec<(PathBuf, String)> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let (mut todo, mut files) = (vec![root.clone()], Vec::new());
    while let Some(path) = todo.pop() {
        if path.is_dir() {
            let entries = fs::read_dir(path).expect("a directory");
            todo.extend(entries.map(|entry| entry.expect("an entry").path()));
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let text = fs::read_to_string(&path).expect("readable");
            files.push((path.strip_prefix(&root).expect("below src").to_owned(), text));
        }
    }
    files
}
