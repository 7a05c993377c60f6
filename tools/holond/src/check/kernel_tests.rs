//! Checks what users are told about kernels.

use super::*;
use std::fs;
use std::path::{Path, PathBuf};

fn read(path: impl AsRef<Path>) -> String {
    let text = fs::read_to_string(repository().join(path)).expect("a file of the repository");
    Vec::from_iter(text.split_whitespace()).join(" ")
}

fn repository() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

#[test]
fn the_documents_and_the_build_agree_on_the_supported_kernels() {
    let [others @ .., last] = SUPPORTED.map(|(major, minor)| format!("{major}.{minor}"));
    let list = format!("Linux {}, or {last} or newer", others.join(", "));
    let stating = ["README.md", "docs/guide/install.md", "tools/dev/packages/debian/control"];
    for path in stating {
        assert!(read(path).contains(&list), "{path} must say: {list}");
    }
    let pages = ["docs/guide", "docs/reference", "docs/internals"]
        .into_iter()
        .flat_map(|it| fs::read_dir(repository().join(it)).expect("a directory"))
        .map(|it| it.expect("an entry").path())
        .filter(|it| it.extension().is_some_and(|it| it == "md"));
    for path in pages.chain(stating.map(PathBuf::from)) {
        let text = read(&path);
        for claim in others.iter().flat_map(|it| ["newer", "later"].map(|w| format!("{it} or {w}")))
        {
            assert!(!text.contains(&claim), "{}: {claim} includes untested series", path.display());
        }
    }
    let oldest = format!(" oldest={} ", others[0]);
    assert!(read("kernel-mod/shim/probe/requirements.sh").contains(&oldest));
    let (major, minor) = EVICTS_HUGE_PAGES;
    let test = format!("#define HOLON_MIGRATES_ALL_FOLIOS HOLON_IS_{major}_{minor}_OR_LATER");
    assert!(read("kernel-mod/shim/linux/compat.h").contains(&test));
}

#[test]
fn only_the_listed_series_and_later_ones_are_supported() {
    let all = [(6, 17), (6, 18), (6, 19), (7, 0), (7, 1), (7, 2), (7, 10), (8, 0)];
    assert_eq!(all.map(is_supported), [false, true, false, true, false, true, true, true]);
}

#[test]
fn the_limit_of_remote_swap_is_reported_with_its_remedy() {
    let said = |release: &str, fallbacks: Option<&str>, mode: &str| {
        let root = tempfile::tempdir().expect("a directory");
        let host = Host { root: root.path().into(), ..Host::default() };
        let size = format!("{}/hugepages-2048kB/enabled", huge_pages::SETTINGS);
        for (path, text) in fallbacks.map(|it| (FALLBACKS, it)).into_iter().chain([(&*size, mode)])
        {
            fs::create_dir_all(host.path(path).with_file_name("")).expect("created");
            fs::write(host.path(path), text).expect("written");
        }
        let mut report = Report::default();
        check_remote_swap(&host, release, &mut report);
        report.0.iter().map(|it| format!("{}; {}", it.text, it.remedy)).collect::<String>()
    };
    for (release, fallbacks) in
        [("7.0.13", None), ("6.18.15", None), ("7.3.0", Some("small_pages"))]
    {
        assert!(said(release, fallbacks, "[always]").contains("transparent_hugepage=madvise"));
        assert!(said(release, fallbacks, "[madvise]").contains("skips memory that asks"));
        assert_eq!(said(release, fallbacks, "[never]"), "");
    }
    assert_eq!(said("7.2.0", None, "[always]"), "");
    assert_eq!(said("7.0.13", Some("task_work"), "[always]"), "");
}
