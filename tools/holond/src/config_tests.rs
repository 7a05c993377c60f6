//! Checks which nodes.toml files are accepted, and the errors for the others.

use super::*;

const GOOD: &str = r#"
    [holon]
    port = 789
    timescale = 4
    place = ["cc1"]
    encryption = "plain"
    [[node]]
    slot = 1
    name = "node2"
    addr = "10.1.0.2:9"
    [[node]]
    slot = 0
    name = "node1"
    addr = "10.1.0.1"
"#;

const SEALED: &str = r#"
    [[node]]
    slot = 0
    name = "node1"
    addr = "10.1.0.1"
    key = "AQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQE="
    [[node]]
    slot = 5
    name = "node2"
    addr = "[2001:db8::2]:65535"
    key = "AgICAgICAgICAgICAgICAgICAgICAgICAgICAgICAgI="
"#;

fn wrong(text: &str, host: &str, what: &str) {
    let error = Config::parse(text, host).expect_err("bad");
    let error = format!("{error:#}");
    assert!(error.contains(what), "{error}");
}

#[test]
fn finds_itself() {
    let config = Config::parse(GOOD, "node2.example.org").expect("good");
    assert_eq!((config.own, config.timescale, config.nodes.len()), (1, 4, 2));
    assert_eq!(config.nodes[0].addr, "10.1.0.1:789".parse().expect("an address"));
    assert_eq!(config.own_node().addr.port(), 9);
    assert_eq!(config.scaled(Duration::from_secs(1)), Duration::from_secs(4));
    assert_eq!(config.encryption, Encryption::Plain);
    assert!(config.nodes.iter().all(|node| node.addr == node.outer));
}

#[test]
fn says_what_is_wrong() {
    wrong(GOOD, "node7", "node7");
    wrong(&GOOD.replace("slot = 1", "slot = 0"), "node1", "twice");
    wrong(&GOOD.replace("slot = 1", "slot = 64"), "node1", "64");
    wrong(&GOOD.replace("node2", "node1"), "node1", "another");
    wrong(&GOOD.replace("10.1.0.2:9", "10.1.0.1"), "node1", "another");
    wrong(&GOOD.replace("timescale = 4", "timescale = 0"), "node1", "timescale");
    wrong(&GOOD.replace("timescale", "timescales"), "node1", "timescales");
    for mtu in [1231, 8953, 70_000] {
        let text = GOOD.replace("timescale = 4", &format!("mtu = {mtu}"));
        wrong(&text, "node1", "from 1232 to 8952");
    }
    wrong(&GOOD.replace("node2", "a b"), "node1", "name");
    wrong(&GOOD.replace("plain", "rot13"), "node1", "rot13");
    wrong("", "node1", "node1");
}

#[test]
fn majority_of_the_configured() {
    let config = Config::parse(GOOD, "node1").expect("good");
    assert!(!config.is_majority(1));
    assert!(config.is_majority(2));
}

#[test]
fn without_a_choice_traffic_is_encrypted() {
    let config = Config::parse(SEALED, "node1").expect("good");
    assert_eq!(config.encryption, Encryption::Wireguard);
    let node = |slot| config.node(slot).expect("a node");
    let at = |text: &str| text.parse::<SocketAddr>().expect("an address");
    assert_eq!((node(0).addr, node(0).outer), (at("10.213.77.1:288"), at("10.1.0.1:7788")));
    assert_eq!(node(5).addr, at("10.213.77.6:288"));
    assert_eq!(node(5).outer, at("[2001:db8::2]:65535"));
}

/// Without encryption the port is what tells a node from its users.
#[test]
fn in_clear_only_root_has_the_port() {
    let ports = |text: &str| -> Vec<(u16, u16)> {
        let config = Config::parse(text, "node1").expect("good");
        config.nodes.iter().map(|node| (node.addr.port(), node.outer.port())).collect()
    };
    assert_eq!(ports(GOOD), [(789, 789), (9, 9)]);
    assert_eq!(ports(&GOOD.replace("port = 789", "")), [(288, 288), (9, 9)]);
    for port in ["7788", "1024", "1023", "0"] {
        let text = GOOD.replace("port = 789", &format!("port = {port}"));
        assert_eq!(ports(&text), [(288, 288), (9, 9)], "port {port}");
    }
    assert_eq!(ports(&GOOD.replace(":9\"", ":7788\"")), [(789, 789), (288, 288)]);
    assert_eq!(ports(&GOOD.replace("port = 789", "port = 1022"))[0], (1022, 1022));
}

#[test]
fn a_node_without_a_key_is_named() {
    let open = GOOD.replace("encryption = \"plain\"", "");
    wrong(&open, "node1", "no key for node1, node2");
    wrong(&open, "node1", "holond key");
    wrong(&open, "node1", "encryption = \"plain\"");
    let one = SEALED.replace("key = \"AQ", "# key = \"AQ");
    wrong(&one, "node2", "no key for node1:");
}

#[test]
fn bad_keys_and_networks_are_refused() {
    let first = "AQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQE=";
    let second = "AgICAgICAgICAgICAgICAgICAgICAgICAgICAgICAgI=";
    wrong(&SEALED.replace(second, first), "node1", "node2 has the key of node1");
    wrong(&SEALED.replace(second, "short"), "node1", "the key of node2");
    let with = |line: &str| format!("[holon]\nnetwork = \"{line}\"\n{SEALED}");
    wrong(&with("10.1.0.0/24"), "node1", "node1 is at 10.1.0.1");
    wrong(&with("10.1.0.0"), "node1", "10.1.0.0");
    let config = Config::parse(&with("172.20.5.128/25"), "node1").expect("good");
    assert_eq!(config.node(5).expect("a node").addr.ip().to_string(), "172.20.5.134");
}

#[test]
fn a_file_that_anybody_may_write_is_refused() {
    use std::os::unix::fs::PermissionsExt;
    let path = tempfile::NamedTempFile::new().expect("created").into_temp_path();
    fs::write(&path, GOOD).expect("writes");
    fs::set_permissions(&path, fs::Permissions::from_mode(0o666)).expect("chmod");
    let error = Config::load(&path).expect_err("refused");
    assert!(error.to_string().contains("chmod o-w"), "{error}");
}

#[test]
fn an_empty_file_is_called_empty() {
    for content in [&b""[..], b" \r\n", &[0; 300]] {
        let file = tempfile::NamedTempFile::new().expect("a file");
        fs::write(&file, content).expect("written");
        let faults = Config::load(file.path()).expect_err("refused");
        let [line] = &faults.lines().collect::<Vec<_>>()[..] else { panic!("{faults}") };
        assert!(line.contains("the file is empty") && line.contains("holond reset"), "{line}");
        assert!(faults.may_pass(), "the daemon starts once the file has been restored");
    }
}

/// What a file with these bytes means, or what is wrong with it.
fn saved(bytes: &[u8]) -> String {
    let config = text::decode(bytes).and_then(|text| Config::parse(&text, "node1"));
    config.map_or_else(|faults| faults.to_string(), |config| format!("{config:?}"))
}

#[test]
fn a_file_is_read_as_people_and_windows_save_it() {
    let meant = saved(GOOD.as_bytes());
    assert!(meant.starts_with("Config"), "{meant}");
    let wide = |mark: [u8; 2], bytes: fn(u16) -> [u8; 2]| -> Vec<u8> {
        mark.into_iter().chain(GOOD.encode_utf16().flat_map(bytes)).collect()
    };
    assert_eq!(saved(&wide([0xff, 0xfe], u16::to_le_bytes)), meant);
    assert_eq!(saved(&wide([0xfe, 0xff], u16::to_be_bytes)), meant);
    for (text, how) in [
        (format!("\u{feff}{GOOD}"), "a byte-order mark"),
        (GOOD.replace('\n', "\r\n"), "lines of Windows"),
        (GOOD.replace('\n', "\r"), "lines of old Macs"),
        (GOOD.replace('\n', " \t\n"), "blanks at the end"),
        (GOOD.replace(" = ", "\u{a0}=\u{a0}"), "blanks of a web page"),
        (GOOD.replace("node2\"", "node2 \u{a0}\""), "blanks in quotes"),
        (GOOD.replace("node2", "\u{200b}node2"), "what nobody sees"),
        (GOOD.replace("\"node2\"", "“node2”"), "quotation marks of a word processor"),
        (GOOD.replace("= 1\n", "= \"1\"\n"), "numbers in quotes"),
        (GOOD.replace("plain", "Plain").replace("slot", "Slot"), "capitals"),
    ] {
        assert_eq!(saved(text.as_bytes()), meant, "{how}");
    }
    let latin = [b"[holon]\n# f\xfcr alle\n", GOOD.as_bytes()].concat();
    assert!(saved(&latin).starts_with("line 2: invalid UTF-8"));
}

#[test]
fn capitals_in_names_make_no_difference() {
    let config = Config::parse(&GOOD.replace("node2", "Node2"), "NODE2.example.org").expect("good");
    assert_eq!((config.own, config.name(1).as_str()), (1, "Node2"));
    assert_eq!(config.by_name("nodE2").map(|node| node.slot), Some(1));
    let alike = Config::parse(&GOOD.replace("node2", "NODE1"), "node1").expect_err("one name");
    assert!(alike.to_string().contains("another node is named node1"), "{alike}");
}

#[test]
fn all_that_is_wrong_is_told_with_its_line() {
    let text = "[holon]\nport = \"x\"\nspeed = 1\n[[node]]\nslot = 0\nname = \"a b\"\n\
                addr = \"10.1.2\"\n[[node]]\nslot = 0\naddr = \"10.1.0.2\"\n";
    let faults = Config::parse(text, "node1").expect_err("bad").of_file("f");
    let lines: Vec<String> = faults.lines().collect();
    let begins = [
        "f:2: port must be",
        "f:3: unknown key \"speed\" in [holon]",
        "f:6: \"a b\"",
        "f:7: \"10.1.2\"",
    ];
    for (line, begin) in lines.iter().zip(begins) {
        assert!(line.starts_with(begin), "{line}");
    }
    assert_eq!(lines.len(), 5, "{lines:?}");
    assert!(lines[4].starts_with("f:8: this [[node]] has no name"), "{}", lines[4]);
}

#[test]
fn what_a_broken_line_hides_is_not_missed() {
    let only = |text: &str, begin: &str| {
        let faults = Config::parse(text, "node1").expect_err("bad");
        let lines: Vec<String> = faults.lines().collect();
        assert!(lines.len() == 1 && lines[0].starts_with(begin), "{lines:?}");
    };
    only(&GOOD.replace("\"node1\"", "node1"), "line 13: name must be a quoted string");
    only(&GOOD.replace("plain", "plain."), "line 6: encryption is \"plain.\"");
}

#[test]
fn a_name_without_an_address_may_get_one() {
    // Too long for a question, so none is sent.
    let name = format!("{}.example", "a".repeat(64));
    let faults = Config::parse(&GOOD.replace("10.1.0.1", &name), "node1").expect_err("unknown");
    assert!(faults.may_pass() && faults.to_string().contains("cannot resolve"), "{faults}");
    let local = Config::parse(&GOOD.replace("10.1.0.1", "localhost:77"), "node1").expect("known");
    assert_eq!(local.own_node().addr.port(), 77);
}

#[test]
fn the_time_for_a_shutdowns_drain_is_read_without_the_rest() {
    let of = |line: &str| {
        let text = format!("[holon]\n{line}\n[[node]]\nname = \"node1\"\naddr = \"no.such.host\"");
        parse::shutdown_drain_of(&text).as_secs()
    };
    assert_eq!(of("shutdown_drain_s = 0"), 0);
    assert_eq!(of("shutdown_drain_s = 600"), 600);
    assert_eq!([of(""), of("shutdown_drain_s = 9999"), of("shutdown_drain_s = \"x\"")], [60; 3]);
    let text = GOOD.replace("timescale = 4", "shutdown_drain_s = 1501");
    wrong(&text, "node1", "shutdown_drain_s is 1501");
    Config::parse(&text.replace("1501", "1500"), "node1").expect("good");
}

#[test]
fn only_a_new_installation_carries_files_by_default() {
    assert!(parse::drain_carries_of(include_str!("../pkg/nodes.toml.example")));
    assert!(!parse::drain_carries_of(GOOD));
    wrong(&GOOD.replace("timescale = 4", "drain_carries = 1"), "node1", "true or false");
}
