//! Compares the steps for each kind of job with `steps.txt`.

use super::*;
use serde_json::{json, Value};

/// Mounts the two stores of a portable job below `root`.
pub(crate) fn create_stores(root: &Path) -> Result<()> {
    let mut plan = Plan::new(root);
    plan.store(&SCRATCH, 0o1777, (&[], &[]), &Scratch::default());
    plan.store(&CONFIGURATION, 0o755, (&[], &[]), &Scratch::default());
    plan.execute()
}

fn describe(step: &Step<'_>) -> String {
    let names = |flags: &MsFlags| Vec::from_iter(flags.iter_names().map(|it| &it.0[3..])).join("|");
    match step {
        Mount(source, kind, flags, options) => {
            format!("Mount({source:?} {kind} {} {options:?})", names(flags))
        }
        Attach(source, flags) => format!("Attach({source:?} {})", names(flags)),
        Change(flags, options) => format!("Change({} {options:?})", names(flags)),
        If(condition, steps) => {
            format!("If{condition:?}({})", Vec::from_iter(steps.iter().map(describe)).join(" "))
        }
        Mode(mode) => format!("Mode({mode:o})"),
        Umask(mask) => format!("Umask({mask:o})"),
        Nfs(_) | FreshNfs(_) | CarriedPoint(_) | Carried(_) | SandboxEtc(_) | Describe(_)
        | Place(..) => format!("{step:?}").split('(').take(1).collect(),
        _ => format!("{step:?}"),
    }
}

fn kinds() -> Result<Vec<(&'static str, Value, Option<Account>)>> {
    let nfs = [("/data", "ro"), ("/home", "rw"), ("/srv/a/b", "rw")].map(|(point, flag)| {
        json!({"point": point, "source": "s:/", "fs_type": "nfs4", "flags": [flag], "options": []})
    });
    let carried = ["/home/a", "/srv/a", "/tmp/a"]
        .map(|path| json!({"path": path, "source": {"Copy": "/copy"}}));
    let scratch = json!({"paths": ["/run/db"], "uid": 7, "gid": 8, "mount_points": ["/db"]});
    let (log, arrival) = ("/var/log/holon/job-5.out", json!({}));
    let user = crate::host::users::account("4000123")?;
    let tenant = Account { is_tenant: true, ..user.clone() };
    let service = json!({"nfs": nfs, "log": log, "carried": carried, "scratch": scratch});
    let stored = json!({"stored": "/tree"});
    let places = [("/env", &stored), ("/tmp/env", &stored), ("/left", &json!("missing"))].map(
        |(path, source)| json!({"path": path, "node": "a", "need": "certain", "source": source}),
    );
    let installation = json!({"tree": "system-ab", "release": 1, "source": stored});
    let moved = json!({
        "nfs": nfs, "log": log, "arrival": arrival, "copies": "/old", "will_return": true,
        "software": {"installation": installation, "places": places}, "user": user,
    });
    let lent = json!({"nfs": [], "log": log, "arrival": arrival, "shared_etc": "/detached"});
    let displaced = json!({"placeholders": "/stubs", "nfs": nfs, "log": log, "arrival": arrival});
    Ok(vec![
        ("at home", json!("Served"), None),
        ("away from home", json!("Tree"), None),
        ("displaced", json!({"Displaced": displaced}), None),
        ("a new service", json!({"Portable": service}), None),
        ("carried away", json!({"Portable": moved}), None),
        ("a new job in a sandbox", json!({"Portable": {"nfs": [], "log": log}}), Some(user)),
        ("a tenant's, with a shared /etc", json!({"Portable": lent}), Some(tenant)),
    ])
}

#[test]
fn each_kind_of_job_has_the_listed_steps() -> Result<()> {
    let mut text = String::new();
    for (name, view, sandbox) in kinds()? {
        text += &format!("# {name}\n");
        let view = serde_json::from_value(view)?;
        for (path, steps) in plan(&view, sandbox.as_ref(), 1, 5)?.list {
            let steps = Vec::from_iter(steps.iter().map(describe)).join(" ");
            text += &format!("{}: {}\n", path.display(), steps.replace(STAGE, "ROOT"));
        }
    }
    assert!(text == include_str!("steps.txt"), "the steps are now:\n{text}");
    Ok(())
}
