//! Tests of service files and flags.

use super::file::ServiceFile;
use super::*;
use crate::args::Command;
use clap::Parser;
use holon_api::arg::Arg;
use holon_api::service::{Setting, Weight};
use std::fs;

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

fn command(line: &str) -> Command {
    Args::try_parse_from(format!("clusterctl {line}").split(' ')).expect("valid").command
}

/// Reads the flags, with a file `db.toml` that has the `content`, and `db.env` beside it.
fn with_change<T>(mut flags: RunArgs, content: Option<&[u8]>, work: impl Fn(Change) -> T) -> T {
    let directory = tempfile::tempdir().expect("a directory");
    let [file, variables] = ["db.toml", "db.env"].map(|name| directory.path().join(name));
    fs::write(&variables, "PASSWORD=s3cr3t\n").expect("written");
    flags.env.env_files.fill(variables);
    flags.service.file = content.map(|it| fs::write(&file, it).map(|()| file).expect("written"));
    work(Change::read(flags, true).expect("readable"))
}

fn request(flags: &str, file: Option<&[u8]>) -> Result<RunSpec, ApiError> {
    let Command::Run(mut run) = command(&format!("run {flags}")) else { panic!("not run") };
    run.settle(false)?;
    assert!(run.is_service());
    with_change(*run, file, |it| Ok(it.for_run()?.0))
}

fn applied(old: Option<&RunSpec>, flags: &str, file: Option<&str>) -> Result<RunSpec, ApiError> {
    let line = format!("service apply db {flags}");
    let Command::Service(ServiceCommand::Apply(options)) = command(line.trim()) else {
        panic!("not apply")
    };
    let flags = RunArgs { name: Some("db".into()), ..options.flags() };
    with_change(flags, file.map(str::as_bytes), |it| Ok(it.for_apply(old.cloned(), &options)?.0))
}

fn change_of(text: &str, flags: RunArgs) -> Change {
    let file = ServiceFile { path: "db.toml".into(), text: text.into(), is_user: |_| false };
    Change { flags, file: Some(file), variables: Vec::new() }
}

/// A service in which no setting has its default.
fn elaborate() -> RunSpec {
    let flags = "--env-file db.env --uid 7 --cwd /vol/pg --memory 1.1G --cpus 0.07 --no-balance \
                 --reset-connections --scratch /run/db --after a --with b --apart c \
                 --stop-timeout 1500ms --health-timeout 2m --health-failures 9 --health-grace 1h \
                 --env a.b=\t\u{9b}\"\\ --env SCRIPT=\n'''\"\"\"\\\n";
    applied(None, flags, Some(FILE)).expect("valid")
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
        ("env.A = \"1\"", "env_file = \"/nonexistent\"", 7),
        ("env.A = \"1\"", "after = [\"a b\"]", 7),
        ("command = \"ping\"", "", 9),
        ("2s", "0s", 11),
    ] {
        let change = change_of(&FILE.replace(good, bad), RunArgs::default());
        let error = change.for_run().expect_err(bad);
        assert_eq!(error.what, format!("db.toml, line {line}"), "{error}");
    }
}

#[test]
fn the_packaged_files_are_valid() {
    let directory = concat!(env!("CARGO_MANIFEST_DIR"), "/../holond/pkg/root/usr/share/holon");
    for name in ["nginx", "postgresql", "redis"] {
        let bytes = fs::read(format!("{directory}/services/{name}.toml")).expect("packaged");
        let spec = request("-f it", Some(&bytes)).expect("valid");
        assert_eq!(spec.name.as_deref(), Some(name));
        let text = print::file(&Settings::of(spec.clone()), false).expect("text");
        assert_eq!(request("-f it", Some(text.as_bytes())), Ok(spec), "{text}");
    }
}

#[test]
fn a_refusal_by_the_daemon_gets_the_line_of_its_key() {
    let change = change_of(FILE, RunArgs { name: Some("other".into()), ..RunArgs::default() });
    let (_, lines) = change.for_run().expect("valid");
    let what = |setting: Setting| {
        change.locate(ApiError::new(Code::RunFailed, "no", "").about(setting), &lines).what
    };
    assert_eq!(what(Setting::Volume), "db.toml, line 5: no");
    assert_eq!(what(Setting::HealthCommand), "db.toml, line 10: no");
    assert_eq!([Setting::Name, Setting::Cwd].map(what), ["no", "no"]);
}

#[test]
fn an_update_keeps_what_it_does_not_mention() {
    let old = elaborate();
    assert_eq!(applied(Some(&old), "", None).as_ref(), Ok(&old));
    assert_eq!(applied(Some(&old), "", Some(FILE)).as_ref(), Ok(&old));

    let mut wanted = old.clone();
    let service = wanted.service.as_mut().expect("a service");
    service.weight = Weight { cpu_percent: 200, memory_bytes: 4 << 30 };
    service.health.as_mut().expect("a check").every_ms = 5000;
    service.volumes.clear();
    let new = applied(Some(&old), "--weight cpu=2", Some("volume = []\nhealth.every = 5"));
    assert_eq!(new, Ok(wanted));
}

#[test]
fn every_optional_key_can_be_unset() {
    let (old, keys) = (elaborate(), settings::OPTIONAL_KEYS.replace(" or", ","));
    let flags: String = keys.split(", ").map(|key| format!("--unset {key} ")).collect();
    let plain = applied(None, "-- x", None).expect("valid");
    assert_eq!(applied(Some(&old), &(flags + "-- x"), None).as_ref(), Ok(&plain));
    assert_eq!(applied(Some(&old), "--replace -- x", None), Ok(plain));
    let env = applied(Some(&old), "--unset env.PASSWORD", None).expect("valid").env;
    assert_eq!(env.len(), old.env.len() - 2, "the secret or its mark is left: {env:?}");
}

#[test]
fn an_incomplete_service_is_refused() {
    let code = |old, flags| applied(old, flags, None).expect_err(flags).code;
    let old = applied(None, "-- x", None).expect("valid");
    assert_eq!(code(None, "--memory 1G"), Code::NotFound);
    for flags in ["--replace", "--unset command", "--health-every 2s"] {
        assert_eq!(code(Some(&old), flags), Code::Usage, "{flags}");
    }
}

#[test]
fn a_printed_file_gives_the_same_settings_and_shows_no_secret() {
    let old = elaborate();
    let print = |has_secrets| print::file(&Settings::of(old.clone()), has_secrets).expect("text");
    let (whole, text) = (print(true), print(false));
    assert_eq!(crate::plain::lines(&whole), whole);
    assert_eq!(applied(None, "", Some(&whole)).as_ref(), Ok(&old), "{whole}");
    assert!(!text.contains("s3cr3t"), "{text}");
    assert_eq!(applied(Some(&old), "", Some(&text)).as_ref(), Ok(&old));
    assert!(applied(None, "", Some(&text)).expect_err("no secret").why.contains("PASSWORD"));
    assert_eq!(applied(None, "--env-file db.env", Some(&text)).as_ref(), Ok(&old));
    assert_eq!(applied(None, "", Some(&format!("env_file = 'db.env'\n{text}"))), Ok(old));
}
