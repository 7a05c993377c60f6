//! Two daemons without a module, each with its own root directory, that call each other directly.

use super::needs::{self, Located};
use super::{store, transfer};
use crate::cluster::record::checkpoints::{Stored, Wanted};
use crate::cluster::record::tests::record;
use crate::host::users::{account, Account};
use crate::init::software::{Installation, Need, Place, Software, Source, TreeId};
use crate::job_files::blocked::{Blocked, Cause};
use crate::job_files::JobFiles;
use crate::rpc::Envelope;
use anyhow::Result;
use std::fs::{self, File, Permissions};
use std::os::unix::fs::{chown, symlink, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

struct Pair {
    top: tempfile::TempDir,
    nodes: [Arc<JobFiles>; 2],
    /// How many files have been asked for.
    fetched: Arc<AtomicUsize>,
}

impl Pair {
    /// Both have the same installation.
    fn new() -> Self {
        let top = tempfile::tempdir().expect("a directory");
        fs::set_permissions(&top, Permissions::from_mode(0o755)).expect("set");
        let nodes = [0, 1].map(|slot| {
            let root = top.path().join(slot.to_string());
            fs::create_dir_all(root.join("state")).expect("created");
            let daemon = crate::daemon::tests::daemon_storing_in(&root.join("state"), 2, slot);
            daemon.job_files.software.catalog.root.get_or_init(|| root);
            daemon.cluster.state().peer_up(1 - slot);
            daemon.job_files.clone()
        });
        let fetched = Arc::<AtomicUsize>::default();
        for from in [0, 1] {
            let (peer, fetched) = (nodes[1 - from as usize].cluster.clone(), fetched.clone());
            let deliver = move |_, request: &[u8], blob: &[u8]| {
                let count = String::from_utf8_lossy(request).matches("\"index\"").count();
                fetched.fetch_add(count, Ordering::Relaxed);
                Ok(peer.handlers.handle(request, Envelope { from, blob: blob.into() }))
            };
            assert!(nodes[from as usize].cluster.fake_peers.set(Box::new(deliver)).is_ok());
        }
        let this = Self { top, nodes, fetched };
        for slot in [0, 1] {
            this.write(&format!("{slot}/usr/lib/os-release"), "13");
            this.write(&format!("{slot}/usr/bin/sh"), "shell");
            symlink("usr/bin", this.path(&format!("{slot}/bin"))).expect("linked");
        }
        this
    }

    fn path(&self, name: &str) -> PathBuf {
        self.top.path().join(name)
    }

    /// All files have the same date, like those of one package.
    fn write(&self, name: &str, content: impl AsRef<[u8]>) {
        let path = self.path(name);
        fs::create_dir_all(path.parent().expect("below the top")).expect("created");
        fs::write(&path, content).expect("written");
        fs::set_permissions(&path, Permissions::from_mode(0o644)).expect("set");
        File::open(path).and_then(|it| it.set_modified(UNIX_EPOCH)).expect("dated");
    }

    fn installation(&self) -> Software {
        let own = self.nodes[0].software.catalog.installation().expect("listed");
        let (tree, release) = (own.listing.id.clone(), own.listing.release);
        let installation = Some(Installation { tree, release, source: Source::Own });
        Software { installation, places: Vec::new() }
    }

    fn place(&self, user: &Account, name: &str) -> Software {
        let listed = self.nodes[0].software.catalog.place(user, &self.path(name)).expect("listed");
        let place = Place::new(&self.path(name), "node1", Need::Certain);
        let places = vec![Place { tree: Some(listed.listing.id.clone()), ..place }];
        Software { installation: None, places }
    }

    /// Returns the number of files that were fetched.
    fn send(&self, software: &Software) -> Result<usize, Blocked> {
        let sent =
            transfer::send(&self.nodes[0].cluster, (1, false), &needs::wanted(software), &drop);
        sent.expect("supported").map(|()| self.fetched.swap(0, Ordering::Relaxed))
    }

    fn locate(&self, software: &Software) -> Result<Located> {
        needs::locate(&self.nodes[1], software, &root())
    }

    /// The second node's copy of a file that a job sees at `path`.
    fn copy(&self, software: &Software, path: impl AsRef<Path>) -> PathBuf {
        self.locate(software).expect("found").software.stored(path.as_ref()).expect("stored")
    }

    fn stored(&self) -> usize {
        fs::read_dir(self.path("1/state/software")).map_or(0, Iterator::count)
    }
}

fn root() -> Account {
    account("root").expect("everywhere")
}

fn read(path: PathBuf) -> String {
    fs::read_to_string(path).expect("there")
}

#[test]
fn equal_nodes_store_nothing_whatever_their_kernels_caches_and_dates() -> Result<()> {
    holon_simkit::needs_root!(Ok(()));
    let pair = Pair::new();
    pair.write("0/usr/lib/modules/7.3/a.ko", "");
    pair.write("1/usr/lib/modules/7.0/a.ko", "");
    pair.write("0/usr/bin/__pycache__/a.pyc", "");
    File::open(pair.path("1/usr/bin/sh"))?.set_modified(UNIX_EPOCH + Duration::from_secs(9))?;
    let software = pair.installation();
    assert_eq!((pair.send(&software).ok(), pair.stored()), (Some(0), 0));
    let found = pair.locate(&software)?;
    assert!(!found.is_upgraded && found.software == software);
    Ok(())
}

#[test]
fn an_unlike_node_fetches_only_what_it_lacks() -> Result<()> {
    holon_simkit::needs_root!(Ok(()));
    let pair = Pair::new();
    pair.write("0/usr/bin/jq", "only at home");
    fs::hard_link(pair.path("0/usr/bin/jq"), pair.path("0/usr/bin/jq-1"))?;
    pair.write("1/usr/bin/extra", "only there");
    (0..2).for_each(|slot| pair.write(&format!("{slot}/opt/tool"), "edited in place"));
    let software = pair.installation();
    assert_eq!(pair.send(&software).ok(), Some(1));
    let copy = |path| pair.copy(&software, path);
    assert_eq!(read(copy("/bin/jq-1")), "only at home");
    assert!(!copy("/usr/bin/extra").exists());
    let inode = |path: PathBuf| path.metadata().map(|it| it.ino()).ok();
    assert_eq!(inode(copy("/usr/bin/sh")), inode(pair.path("1/usr/bin/sh")));
    pair.write("1/opt/tool", "other");
    assert_eq!(read(copy("/opt/tool")), "edited in place");
    assert_eq!((pair.send(&software).ok(), pair.stored()), (Some(0), 1));
    Ok(())
}

#[test]
fn a_size_and_a_date_prove_nothing_between_distributions() {
    holon_simkit::needs_root!();
    let pair = Pair::new();
    pair.write("1/usr/lib/os-release", "14");
    pair.write("1/usr/bin/sh", "SHELL");
    let software = pair.installation();
    assert!(pair.locate(&software).is_err(), "a failover must not use that node's programs");
    assert_eq!(pair.send(&software).ok(), Some(2));
    assert_eq!(read(pair.copy(&software, "/usr/bin/sh")), "shell");
}

#[test]
fn a_version_that_is_gone_is_replaced_by_its_successor_with_a_notice() -> Result<()> {
    holon_simkit::needs_root!(Ok(()));
    let pair = Pair::new();
    let software = pair.installation();
    assert!(!pair.locate(&software)?.is_upgraded);
    pair.write("1/usr/bin/sh", "a later shell");
    assert!(pair.locate(&software)?.is_upgraded);
    needs::fetch(&pair.nodes[1], (&software, &root()), &[0], &drop);
    assert_eq!(read(pair.copy(&software, "/usr/bin/sh")), "shell");
    Ok(())
}

#[test]
fn a_new_version_of_an_environment_shares_its_unchanged_files() -> Result<()> {
    holon_simkit::needs_root!(Ok(()));
    let pair = Pair::new();
    let large: Vec<u8> =
        (0..1_300_000_u32).map(|it| (it % 251 * u32::from(it < 9000)) as u8).collect();
    pair.write("env/lib/large.so", &large);
    (0..1100).for_each(|it| pair.write(&format!("env/lib/{it}.py"), ""));
    let first = pair.place(&root(), "env");
    assert_eq!(pair.send(&first).ok(), Some(1103));
    assert!(fs::read(pair.copy(&first, pair.path("env/lib/large.so")))? == large);
    pair.write("env/lib/__pycache__/7.pyc", "");
    assert_eq!(pair.place(&root(), "env"), first);
    pair.write("env/lib/7.py", "edited");
    let second = pair.place(&root(), "env");
    assert_eq!((pair.send(&second).ok(), pair.stored()), (Some(2), 2));
    let contents = [&first, &second].map(|it| read(pair.copy(it, pair.path("env/lib/7.py"))));
    assert_eq!(contents, ["", "edited"]);
    Ok(())
}

#[test]
fn files_with_other_paths_are_not_equal_by_their_times() {
    holon_simkit::needs_root!();
    let pair = Pair::new();
    pair.write("a.cfg", "lr=0.1");
    let tree = pair.nodes[0].software.catalog.place(&root(), &pair.path("a.cfg")).expect("listed");
    let (listing, entry) = (&tree.listing, &tree.listing.entries[0]);
    let twin = super::listing::Listing::new(Some(0), &pair.path("b.cfg"), 0, vec![entry.clone()]);
    assert!(listing.proves_equal(entry, listing, entry));
    assert!(!listing.proves_equal(entry, &twin, entry));
}

#[test]
fn a_file_that_changes_during_the_copy_leaves_nothing_behind() {
    holon_simkit::needs_root!();
    let pair = Pair::new();
    pair.write("data", "old");
    let software = pair.place(&root(), "data");
    pair.write("data", "newer");
    assert_eq!(pair.send(&software).map_err(|it| it.cause), Err(Cause::Change));
    assert!(pair.stored() == 0 && pair.locate(&software).is_err());
    let software = pair.place(&root(), "data");
    assert!(pair.send(&software).is_ok());
    assert_eq!(read(pair.copy(&software, pair.path("data"))), "newer");
}

#[test]
fn a_user_gets_nothing_that_is_another_users() -> Result<()> {
    holon_simkit::needs_root!(Ok(()));
    let (pair, user) = (Pair::new(), account("nobody")?);
    ["env/open", "env/secret", "env/private/key"].iter().for_each(|it| pair.write(it, "text"));
    for (name, mode) in [("env", 0o755), ("env/secret", 0o600), ("env/private", 0o700)] {
        fs::set_permissions(pair.path(name), Permissions::from_mode(mode))?;
    }
    symlink("/etc/shadow", pair.path("env/link"))?;
    chown(pair.path("env/open"), Some(user.uid), None)?;
    let (of_root, of_user) = (pair.place(&root(), "env"), pair.place(&user, "env"));
    assert_eq!([&of_root, &of_user].map(|it| pair.send(it).ok()), [Some(3), Some(1)]);
    let found = needs::locate(&pair.nodes[1], &of_user, &user)?.software;
    let copy = |name| found.stored(&pair.path(name)).expect("stored");
    assert_eq!([read(copy("env/open")), read(copy("env/secret"))], ["text", ""]);
    assert!(!copy("env/private/key").exists() && copy("env/link").is_symlink());
    assert!(needs::locate(&pair.nodes[1], &of_root, &user).is_err());
    assert_eq!(pair.path("1/state/software").metadata()?.mode() & 0o777, 0o700);
    Ok(())
}

#[test]
fn a_forgotten_installation_is_supplied_unless_it_has_changed() {
    holon_simkit::needs_root!();
    let pair = Pair::new();
    pair.write("0/usr/bin/jq", "old");
    let old = pair.installation();
    pair.write("0/usr/bin/jq", "newer");
    pair.nodes[0].software.catalog.forget();
    let new = pair.installation();

    pair.nodes[0].software.catalog.forget();
    assert!(pair.send(&old).is_err_and(|it| it.error.why.contains("does not have that version")));
    pair.nodes[0].software.catalog.forget();
    assert_eq!(pair.send(&new).ok(), Some(1));
    assert_eq!(read(pair.copy(&new, "/usr/bin/jq")), "newer");
}

#[test]
fn a_tree_that_does_not_fit_is_refused_before_it_is_copied() -> Result<()> {
    holon_simkit::needs_root!(Ok(()));
    let pair = Pair::new();
    File::create(pair.path("0/usr/huge"))?.set_len(1 << 43)?;
    let (cluster, trees) = (&pair.nodes[0].cluster, needs::wanted(&pair.installation()));
    for is_dry_run in [true, false] {
        let sent = transfer::send(cluster, (1, is_dry_run), &trees, &drop).expect("supported");
        assert!(sent.is_err_and(|it| it.error.why.contains("free some space")));
    }
    assert_eq!((pair.stored(), pair.fetched.load(Ordering::Relaxed)), (0, 0));
    Ok(())
}

#[test]
fn a_copy_stays_while_a_checkpoint_needs_it() {
    holon_simkit::needs_root!();
    let pair = Pair::new();
    pair.write("env/a", "");
    let software = pair.place(&root(), "env");
    assert!(pair.send(&software).is_ok());
    fs::create_dir(pair.path("1/state/software/0-ab.part")).expect("created");
    let held_by = |holders: Vec<u32>, trees: Option<Vec<Wanted>>, grace| {
        let mut job = record(7, 0);
        job.checkpoints.last = Some(Stored { holders, trees, ..Stored::default() });
        pair.nodes[1].cluster.state().jobs = Default::default();
        pair.nodes[1].cluster.state().jobs.merge(job);
        store::sweep(&pair.nodes[1], grace);
        pair.stored()
    };
    let trees = || Some(needs::wanted(&software));
    assert_eq!(held_by(vec![0, 1], trees(), Duration::ZERO), 1);
    assert_eq!(held_by(vec![0, 1], None, Duration::ZERO), 1, "an older node has dropped the list");
    assert_eq!(held_by(vec![0], trees(), store::GRACE_TIME), 1);
    assert_eq!(held_by(vec![0], trees(), Duration::ZERO), 0);
}

#[test]
fn an_exported_checkpoint_can_name_only_an_installation() {
    holon_simkit::needs_root!();
    let pair = Pair::new();
    pair.write("0/usr/bin/jq", "only at home");
    pair.write("env/a", "");
    let places = pair.place(&root(), "env").places;
    let import = |named| needs::import(&pair.nodes[1], named, (&root(), false), &drop);
    let system = Place::new(Path::new("/etc/ssh"), "node2", Need::Certain);
    let found = import(Software { places: vec![system], ..pair.installation() });
    assert!(!found.is_upgraded && found.software.places.is_empty());
    assert!(found.software.stored(Path::new("/usr/bin/jq")).is_some_and(|it| it.exists()));
    let naming = |tree| {
        let installation =
            Some(Installation { tree, release: 0, source: Source::Stored("/".into()) });
        Software { installation, places: Vec::new() }
    };
    let of_user = import(naming(places[0].tree.clone().expect("listed")));
    let unknown = import(naming(TreeId::new(None, &[1])));
    assert!(unknown.is_upgraded);
    assert_eq!([of_user.software, unknown.software], [Software::default(), Software::default()]);
}

#[test]
fn a_listing_cannot_lead_out_of_its_tree() {
    let id = TreeId::new(None, &[1]);
    let is_valid = |entries: &[(&str, &str)]| {
        let entry = |(path, form): &(&str, &str)| {
            format!(r#"{{"p": "{path}", "f": {form}, "o": [0, 0, 0], "m": [0, 0]}}"#)
        };
        let all = [("", r#""Directory""#)].iter().chain(entries).map(entry);
        let entries = Vec::from_iter(all).join(",");
        let json =
            format!(r#"{{"id": "system-01", "top": "/", "release": 0, "entries": [{entries}]}}"#);
        super::listing::Listing::decode(&id, json.as_bytes()).is_ok()
    };
    let (directory, link, file) = (r#""Directory""#, r#"{"Link": "/etc"}"#, r#"{"File": 1}"#);
    assert!(is_valid(&[("a", directory), ("a/b", file)]));
    assert!(!is_valid(&[("a", link), ("a/b", file)]));
    assert!(["..", "/a", "a/b", ""].iter().all(|path| !is_valid(&[(path, file)])));
}

#[test]
fn a_released_store_keeps_its_trees() {
    holon_simkit::needs_root!();
    let write = |dir: &Path| {
        let pair = Pair::new();
        pair.write("0/usr/bin/jq", "only at home");
        pair.write("0/venv/lib/six.py", "version = 2");
        for software in [pair.installation(), pair.place(&root(), "0/venv")] {
            assert_eq!(pair.send(&software).ok(), Some(1));
        }
        fs::rename(pair.path("1/state/software"), dir.join("software")).expect("moved");
    };
    holon_simkit::samples::check("software", write, |dir| {
        let daemon = crate::daemon::tests::daemon_storing_in(dir, 2, 1);
        let mut owners = Vec::new();
        for name in fs::read_dir(dir.join("software")).expect("there").flatten() {
            let id = TreeId::try_from(name.file_name().to_string_lossy().into_owned());
            let id = id.expect("the name of a tree");
            let tree = store::load(&daemon.job_files, &id).expect("valid").expect("stored");
            let (path, content) = match id.user() {
                Some(_) => ("lib/six.py", "version = 2"),
                None => ("usr/bin/jq", "only at home"),
            };
            assert!(tree.listing.entries.iter().any(|it| it.path() == Path::new(path)));
            assert_eq!(read(tree.top.join(path)), content);
            owners.push(id.user());
        }
        owners.sort_unstable();
        assert_eq!(owners, [None, Some(0)]);
    });
}
