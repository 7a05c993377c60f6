//! Checks machines whose files are in a temporary directory.

use super::host::Host;
use super::members::{self, Others};
use super::report::{Level, Report};
use super::signature::SECURE_BOOT;
use super::{check_agreement, check_machine, kernel, ports};
use crate::config::Config;
use crate::host::accounts::Accounts;
use crate::join::survey::Description;
use crate::kernel::module::{FORBIDDEN, LOCKDOWN, REQUIRED, SIG_ENFORCE};
use ckpt::cpu::Features;
use holon_api::rows::{NodeRow, Status};
use holon_api::NodeState;
use std::fs;
use std::net::{SocketAddr, TcpListener, UdpSocket};
use tempfile::TempDir;

const RELEASE: &str = "/proc/sys/kernel/osrelease";
const CONFIG: &str = "/boot/config-6.18.15-amd64";
const HEADERS: &str = "/lib/modules/6.18.15-amd64/build/Module.symvers";
const ENROLLED: &str = "/sys/firmware/efi/mok-variables/MokListRT";
const SIGNED: &str = "signer:         DKMS module signing key\nsig_key:        41:42:43\n";

/// A machine on which the packages have just been installed.
struct Machine {
    host: Host,
    _root: TempDir,
}

impl Machine {
    fn new() -> Self {
        let root = tempfile::tempdir().expect("a directory");
        let host = Host {
            root: root.path().into(),
            is_synchronized: true,
            modinfo: Some(String::new()),
            ..Host::default()
        };
        Self { host, _root: root }
            .with(RELEASE, "6.18.15-amd64\n")
            .with(CONFIG, &(options() + "CONFIG_PREEMPT=y"))
            .with(HEADERS, "")
            .with(kernel::FANOTIFY, "")
            .with("/proc/cpuinfo", "model\t: 1\nflags\t\t: fpu abm avx\n")
            .with("/etc/passwd", "root:x:0:0::/:\nsshd:x:105:99::/:\nanna:x:1000:1000::/:\n")
            .with(
                "/etc/group",
                "root:x:0:\nssl:x:110:\nkvm:x:111:anna\nanna:x:1000:\nholon:x:787:\n",
            )
    }

    fn with(self, path: &str, text: &str) -> Self {
        let path = self.host.path(path);
        fs::create_dir_all(path.with_file_name("")).expect("created");
        fs::write(path, text).expect("written");
        self
    }

    fn without(self, path: &str) -> Self {
        fs::remove_file(self.host.path(path)).expect("removed");
        self
    }

    fn with_module(mut self, modinfo: Option<&str>) -> Self {
        self.host.modinfo = modinfo.map(String::from);
        self
    }

    fn check(&self) -> Report {
        let mut report = Report::default();
        check_machine(&self.host, None, &mut report);
        report
    }

    /// Compares it with a member that has described itself between 9 and 10 s after 1970.
    fn compare(&self, member: &Self, cpu: Features, time_ms: u64) -> Report {
        let (name, accounts) = ("node1".to_owned(), Accounts::read(&member.host.root));
        let kernel = member.host.release();
        let others = Others {
            cpus: [(name.clone(), cpu)].into(),
            described: vec![Description {
                name,
                kernel,
                time_ms,
                accounts,
                ..Description::default()
            }],
            asked_ms: (9000, 10_000),
            remedy: None,
        };
        let mut report = Report::default();
        check_agreement(&self.host, &others, &mut report);
        report
    }
}

fn options() -> String {
    let names =
        REQUIRED.lines().filter(|it| !it.starts_with('#')).filter_map(|it| it.split(' ').next());
    names.map(|name| format!("{name}=y\n")).collect()
}

#[track_caller]
fn assert_finds(report: &Report, level: Level, words: &str) {
    let mut found = report.0.iter().filter(|it| it.level == level);
    assert!(
        found.any(|it| format!("{}; {}", it.text, it.remedy).contains(words)),
        "{}",
        report.text()
    );
    assert!(report.0.iter().all(|it| it.remedy.is_empty() == (it.level == Level::Ok)));
    assert_eq!(report.is_suitable(), level != Level::Failed, "{}", report.text());
}

#[test]
fn the_kernel_and_the_module_are_judged_without_loading_it() {
    let new = Machine::new;
    assert_finds(&new().check(), Level::Ok, "has all required options");
    let mounts = "1 0 8:1 / / rw - ext4 /dev/sda1 rw\n2 1 0:9 / /home rw - nfs4 disk:/home rw";
    let lacking =
        options().replace("CONFIG_DEVICE_PRIVATE=y", "# CONFIG_DEVICE_PRIVATE is not set");
    for (machine, level, words) in [
        (new().with(RELEASE, "6.12.48+deb13-amd64"), Level::Failed, "older than 6.18"),
        (new().with(RELEASE, "6.9.0"), Level::Failed, "older than 6.18"),
        (new().with(CONFIG, &lacking), Level::Failed, "lacks CONFIG_DEVICE_PRIVATE; install"),
        (new().with(CONFIG, &(options() + "CONFIG_CFI=y")), Level::Failed, "not have CONFIG_CFI"),
        (new().without(CONFIG), Level::Unknown, "install its headers"),
        (new().without(HEADERS), Level::Warning, "linux-headers-6.18.15-amd64"),
        (new().without(HEADERS).with_module(None), Level::Failed, "linux-headers-6.18.15-amd64"),
        (new().with_module(None), Level::Failed, "dkms install holon/"),
        (new().with(RELEASE, "7.0.0-14-generic"), Level::Warning, " linux-headers-generic`"),
        (new().with(RELEASE, "7.2.1+deb13-cloud-amd64"), Level::Warning, "headers-cloud-amd64`"),
        (new().with(RELEASE, "7.1.2"), Level::Warning, "not been tested"),
        (new().without(kernel::FANOTIFY), Level::Warning, "without CONFIG_FANOTIFY"),
        (new().with("/proc/self/mountinfo", mounts), Level::Warning, "which is on nfs4"),
        (new().with("/run/systemd/container", "lxc"), Level::Failed, "is a container"),
        (new().with("/proc/sys/holon/fallbacks", "one two\n"), Level::Warning, "one, two"),
    ] {
        assert_finds(&machine.check(), level, words);
    }
}

#[test]
fn an_old_kernel_must_be_preemptible() {
    let new = |more: &str| Machine::new().with(CONFIG, &(options() + more));
    let dynamic = |line| new("CONFIG_PREEMPT_DYNAMIC=y").with("/proc/cmdline", line);
    for machine in
        [dynamic("ro"), dynamic("preempt=none"), new("").with("/proc/cmdline", "preempt=full")]
    {
        assert_finds(&machine.check(), Level::Failed, "add preempt=full");
    }
    let fixed = dynamic("ro").with("/proc/kallsyms", "0 T softleaf_entry_wait_on_locked\n");
    for machine in [dynamic("ro preempt=full"), new("CONFIG_PREEMPT_LAZY=y"), fixed] {
        assert_finds(&machine.check(), Level::Ok, "has all required options");
    }
}

#[test]
fn the_requirements_are_those_of_the_build() {
    let script = include_str!("../../../../kernel-mod/shim/probe/requirements.sh");
    let (major, minor) = kernel::OLDEST;
    assert!(script.contains(&format!("\noldest={major}.{minor}\n")));
    assert_eq!(script.matches("a configuration without").count(), FORBIDDEN.len());
    assert!(FORBIDDEN.iter().all(|name| script.contains(&format!("without {name} "))));
}

#[test]
fn lockdown_needs_the_very_key_that_has_signed_the_module() {
    let secure = || Machine::new().with(SECURE_BOOT, "\x06\0\0\0\x01");
    let locked = || secure().with(LOCKDOWN, "none [integrity]").with_module(Some(SIGNED));
    let (right, earlier) = ("0ABC.DKMS module signing key", "0XYZ.DKMS module signing key");
    let pending = "/sys/firmware/efi/efivars/MokNew-605dab50-e046-4300-abb6-3dd810dd8b23";
    let as_root = |keys| {
        let mut machine = locked().with("/proc/keys", keys);
        machine.host.is_root = true;
        machine
    };
    for (machine, level, words) in [
        (Machine::new(), Level::Ok, "loads unsigned modules"),
        (locked().with_module(Some("")), Level::Failed, "is not signed"),
        (locked(), Level::Unknown, "as root"),
        (locked().with(ENROLLED, right), Level::Ok, "accepts the module's key"),
        (locked().with(ENROLLED, earlier), Level::Failed, "import /var/lib/dkms/mok.pub"),
        (as_root("").with("/var/lib/shim-signed/mok/MOK.der", ""), Level::Failed, "MOK.der`"),
        (locked().with(ENROLLED, "Debian").with(pending, right), Level::Failed, "Enroll MOK"),
        (as_root("asymmetri DKMS module signing key: 12: X509"), Level::Ok, "accepts"),
        (as_root("asymmetri Debian: 12: X509"), Level::Failed, "is not enrolled"),
    ] {
        assert_finds(&machine.check(), level, words);
    }
}

#[test]
fn an_enrolled_key_does_not_count_without_secure_boot() {
    for (is_root, keys, level, words) in [
        (true, "", Level::Failed, "ignores enrolled keys; turn Secure Boot on"),
        (false, "", Level::Failed, "without module.sig_enforce=1"),
        (true, "asymmetri DKMS module signing key: 12: X509", Level::Ok, "accepts"),
    ] {
        let mut machine = Machine::new()
            .with(SECURE_BOOT, "\x06\0\0\0\0")
            .with(SIG_ENFORCE, "Y\n")
            .with(ENROLLED, "0ABC.DKMS module signing key")
            .with("/proc/keys", keys)
            .with_module(Some(SIGNED));
        machine.host.is_root = is_root;
        assert_finds(&machine.check(), level, words);
    }
}

#[test]
fn a_port_is_taken_unless_holon_has_it() {
    let socket =
        |port: u16, state| format!("sl local\n 7: 00000000:{port:04X} 00000000:0000 {state}");
    let tunnel = || Machine::new().with("/proc/net/udp6", &socket(7788, "07"));
    let tcp = |state| Machine::new().with("/proc/net/tcp", &socket(288, state));
    for (machine, level, words) in [
        (tunnel(), Level::Failed, "UDP port 7788 is taken"),
        (tunnel().with("/sys/class/net/holon0", ""), Level::Ok, "UDP 7788, 288, 289"),
        (Machine::new().with("/proc/net/udp", &socket(289, "07")), Level::Failed, "port 289"),
        (tcp("0A"), Level::Warning, "TCP port 288"),
    ] {
        assert_finds(&machine.check(), level, words);
    }
    assert!(!tcp("06").check().text().contains("TCP"), "a closed connection does not count");
}

#[test]
fn the_ports_of_a_member_are_tried() {
    let tcp = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let udp = UdpSocket::bind("127.0.0.1:0").expect("a free port");
    let addrs = [tcp.local_addr(), udp.local_addr()].map(|it| it.expect("bound"));
    let levels = || {
        let mut report = Report::default();
        ports::check_listener(addrs[0], &mut report);
        ports::check_tunnel(addrs[1], Level::Failed, &mut report);
        Vec::from_iter(report.0.iter().map(|it| it.level))
    };
    assert_eq!(levels(), [Level::Ok; 2]);
    // These keep their ports, but reject the probes.
    rustix::net::shutdown(&tcp, rustix::net::Shutdown::Read).expect("it has listened");
    udp.connect(addrs[1]).expect("connected to itself");
    assert_eq!(levels(), [Level::Warning, Level::Failed]);
}

#[test]
fn differences_from_a_member_are_named() {
    let (machine, same) = (Machine::new(), Features::ABM | Features::AVX);
    let equal = Machine::new().with("/etc/passwd", "sshd:x:106:99::/:\nanna:x:1000:1000::/:\n");
    let report = machine.compare(&equal, same | Features::APX, 11_000);
    assert!(report.text().ends_with("this machine is suitable\n"), "{}", report.text());

    let other = Machine::new()
        .with(RELEASE, "7.3.1")
        .with("/etc/passwd", "anna:x:1001:1000::/:\nbo:x:1000:1000::/:\n")
        .with("/etc/group", "ssl:x:5:\nkvm:x:112:\nanna:x:1000:\nholon:x:787:\n");
    let report = machine.compare(&other, Features::ABM | Features::BMI1, 4000);
    for words in [
        "node1 runs Linux 7.3.1",
        "compared with node1, it lacks bmi1, and adds avx",
        "user anna has ID 1000 here but 1001 on node1; user bo (ID 1000 on node1) is missing here; \
         group kvm has ID 111 here but 112 on node1; these users' jobs",
        "it is 5 s ahead of that of node1",
    ] {
        assert_finds(&report, Level::Warning, words);
    }
    assert_finds(&machine.compare(&equal, same, 13_000), Level::Warning, "3 s behind");
}

#[test]
fn a_stopped_daemon_and_a_missing_cluster_are_no_failure() {
    for (machine, level, words) in [
        (Machine::new(), Level::Unknown, "holond check --token"),
        (Machine::new().with(crate::config::PATH, ""), Level::Warning, "it is not running"),
    ] {
        let mut report = Report::default();
        let others = members::ask(&machine.host, None, None, &mut report);
        check_agreement(&machine.host, &others, &mut report);
        assert_finds(&report, level, words);
        assert_finds(&report, Level::Unknown, "not compared");
    }
}

#[test]
fn without_a_daemon_the_members_are_sought_where_they_have_moved() {
    const FILE: &str = "/var/lib/holon/addresses.json";
    // The second entry is outdated, so a daemon would delete it.
    const STORED: &str = r#"{
        "1": {"configured": "192.0.2.2:288", "current": "192.0.2.12"},
        "2": {"configured": "192.0.2.9:288", "current": "192.0.2.13"}}"#;
    let node = |n: u8| format!("[[node]]\nslot={}\nname=\"n{n}\"\naddr=\"192.0.2.{n}\"\n", n - 1);
    let nodes: String = (1..=4).map(node).collect();
    let text = format!("[holon]\nencryption=\"plain\"\n{nodes}");
    let config = Config::parse(&text, "n1").expect("valid");
    let at = |host: u8| SocketAddr::from(([192, 0, 2, host], 288));
    let machine = Machine::new().with(FILE, STORED);
    let found = members::peer_addresses(&machine.host, &config, &[(3, at(14))].into());
    assert_eq!(found, [12, 3, 14].map(at));
    assert_eq!(machine.host.text(FILE).as_deref(), Some(STORED), "a check changes nothing");
}

#[test]
fn a_running_daemon_tells_which_members_it_reaches() {
    let node = |name: &str, state| NodeRow { name: name.into(), state, ..NodeRow::default() };
    let nodes = vec![node("a", NodeState::Up), node("b", NodeState::Down)];
    let mut status = Status { node: "a".into(), nodes, ..Status::default() };
    status.module.problem = "no module".into();
    for (loaded, file, level, words) in [
        (true, "old", Level::Warning, "b is not reachable"),
        (false, "old", Level::Failed, "no module"),
        (false, "new", Level::Warning, "no module"),
    ] {
        let machine =
            Machine::new().with(crate::config::READ, "old").with(crate::config::PATH, file);
        let mut report = Report::default();
        status.module.loaded = loaded;
        members::check_status(&machine.host, &status, &mut report);
        assert_finds(&report, level, words);
    }
}
