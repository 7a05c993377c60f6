//! Tests of service files and flags.

use super::*;
use crate::args::Command;
use clap::Parser;

const FILE: &str = r#"name = "db"
command = ["server", "--port", 7]
restart = "on-failure"
addr = "192.0.2.7/24"
volume = ["pg"]
weight = { cpu = 0.5, memory = "4G" }
env.A = "1"

[health]
command = "ping"
every = "2s"
"#;

fn request(flags: &str, file: Option<&[u8]>) -> Result<RunSpec, ApiError> {
    let args = Args::try_parse_from(format!("clusterctl run {flags}").split(' ')).expect("valid");
    let Command::Run(run) = args.command else { panic!("not run") };
    assert!(is_meant(&run));
    spec(*run, file.map(|it| file::parse(it, |_| true).expect("valid")).unwrap_or_default())
}

#[test]
fn a_file_from_any_editor_means_the_same_as_the_flags() {
    let flags = "--name db --restart on-failure --addr 192.0.2.7/24 --volume pg --env A=1 \
                 --weight cpu=0.5,memory=4G --health-cmd ping --health-every 2s server --port 7";
    let wanted = request(flags, None).expect("valid");
    let windows = format!("\u{feff}{}", FILE.replace('\n', "\r\n"));
    let wide: Vec<u8> = windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for bytes in [FILE.as_bytes(), windows.as_bytes(), &wide] {
        assert_eq!(request("-f db.toml", Some(bytes)).as_ref(), Ok(&wanted));
    }
}

#[test]
fn flags_override_the_file_and_no_variable_is_inherited() {
    let flags = "-f db.toml --volume other --env A=2 --env PATH=/bin";
    let spec = request(flags, Some(FILE.as_bytes())).expect("valid");
    assert_eq!(spec.env, ["A=2", "PATH=/bin"].map(Arg::from));
    assert_eq!(spec.service.expect("a service").volumes, ["other"]);
}

#[test]
fn no_flag_is_silently_ignored() {
    for flags in ["--volume pg x", "--restart always --health-every 2s x"] {
        assert_eq!(request(flags, None).map_err(|it| it.code), Err(Code::Usage), "{flags}");
    }
}

#[test]
fn a_mistake_is_reported_with_its_line() {
    for (good, bad, line) in [
        ("name = \"db\"", "", 1),
        ("\"server\", \"--port\", 7", "", 2),
        ("\"on-failure\"", "on-failure", 3),
        ("on-failure", "sometimes", 3),
        ("/24", "", 4),
        ("volume", "volumes", 5),
        ("volume = [\"pg\"]", "scratch = [\n\"/a\",\n\"/a/b\"]", 7),
        ("4G", "4X", 6),
        ("env.A", "name", 7),
        ("env.A = \"1\"", "uid = \"stranger\"", 7),
        ("command = \"ping\"", "", 9),
        ("2s", "0s", 11),
    ] {
        let (found, why) =
            file::parse(FILE.replace(good, bad).as_bytes(), |_| false).expect_err(bad);
        assert_eq!(found, line, "{why}");
    }
}

#[test]
fn the_packaged_files_are_valid() {
    let directory = concat!(env!("CARGO_MANIFEST_DIR"), "/../holond/pkg/root/usr/share/holon");
    for name in ["nginx", "postgresql", "redis"] {
        let bytes = std::fs::read(format!("{directory}/services/{name}.toml")).expect("packaged");
        assert_eq!(request("-f it", Some(&bytes)).expect("valid").name.as_deref(), Some(name));
    }
}

#[test]
fn a_refusal_by_the_daemon_gets_the_line_of_its_key() {
    let lines = file::parse(FILE.as_bytes(), |_| true).expect("valid").lines;
    let service = ServiceArgs { file: Some("db.toml".into()), ..ServiceArgs::default() };
    let flags = RunArgs { service, name: Some("other".into()), ..RunArgs::default() };
    let what = |setting: Setting| {
        locate(ApiError::new(Code::RunFailed, "no", "").about(setting), &flags, &lines).what
    };
    assert_eq!(what(Setting::Volume), "db.toml, line 5: no");
    assert_eq!(what(Setting::HealthCommand), "db.toml, line 10: no");
    assert_eq!([Setting::Name, Setting::Cwd].map(what), ["no", "no"]);
}
