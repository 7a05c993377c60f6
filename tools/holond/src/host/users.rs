//! The credentials that a job runs under, and the check that its user and groups have the same IDs
//! on another node.

use holon_api::tenancy::Sandbox;
use holon_api::{ApiError, Code};
use nix::unistd::{getgrouplist, Gid, Group, Uid, User};
use serde::{Deserialize, Serialize};
use std::ffi::CString;
use std::path::{Path, PathBuf};

/// The group whose members may use the cluster.
pub(crate) const GROUP: &str = "holon";
/// Has the mount point of each tenant's disk. Only root can enter it.
pub(crate) const TENANTS: &str = "/run/holon/tenants";

pub(crate) fn tenant_directory(uid: u32) -> PathBuf {
    Path::new(TENANTS).join(uid.to_string())
}

/// A user with its groups and restrictions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Account {
    /// The UID.
    pub(crate) uid: u32,
    /// Primary group.
    pub(crate) gid: u32,
    /// All groups.
    pub(crate) groups: Vec<u32>,
    /// The names of the groups that have one. `None` in a record from an older daemon.
    #[serde(default)]
    pub(crate) group_names: Option<Vec<(u32, String)>>,
    /// The user's name, or the UID as text.
    pub(crate) name: String,
    /// Home directory.
    pub(crate) home: String,
    /// Shell.
    pub(crate) shell: String,
    /// The restrictions that the job inherits from the process that started it.
    #[serde(default)]
    pub(crate) denied: Denied,
    /// The login UID of the process that started the command, for audit records.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) login_uid: Option<u32>,
    /// Set if the job has no access to the network or the files of the machine that runs it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) sandbox: Option<Box<Sandbox>>,
    /// Whether it is the temporary user that runs another cluster's jobs for `clusterctl lend`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_tenant: bool,
}

/// Privileges that a process has dropped for itself and all of its descendants.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Denied {
    /// Set-ID programs grant it no privileges (`PR_SET_NO_NEW_PRIVS`).
    pub(crate) new_privileges: bool,
    /// A mask of the capabilities that are missing from its bounding set.
    pub(crate) capabilities: u64,
}

impl Denied {
    /// Whether this includes every restriction of `other`.
    pub(crate) fn covers(self, other: Self) -> bool {
        let has_more = other.new_privileges && !self.new_privileges;
        !has_more && other.capabilities & !self.capabilities == 0
    }
}

impl Account {
    /// A user of whom only the UID is known, without any rights.
    pub(crate) fn named(uid: u32) -> Self {
        Self::plain(uid, user_name(uid), "/".into(), "/bin/sh".into())
    }

    fn plain(uid: u32, name: String, home: String, shell: String) -> Self {
        Self {
            uid,
            gid: uid,
            groups: Vec::new(),
            group_names: None,
            name,
            home,
            shell,
            denied: Denied::default(),
            login_uid: None,
            sandbox: None,
            is_tenant: false,
        }
    }

    /// For a tenant, the directory that has to hold all files of its jobs.
    pub(crate) fn tenant_disk(&self) -> Option<PathBuf> {
        self.is_tenant.then(|| tenant_directory(self.uid))
    }

    /// The same user in other groups.
    pub(crate) fn in_groups(self, gid: u32, groups: Vec<u32>) -> Self {
        let named = |gid: &u32| Some((*gid, group_name(*gid)?));
        let names = groups.iter().chain([&gid]).filter_map(named).collect();
        Self { gid, groups, group_names: Some(names), ..self }
    }

    /// Whether the local user with this UID is the same user, by both UID and name.
    pub(crate) fn is_of(&self, uid: u32) -> bool {
        self.uid == uid && self.name == user_name(uid)
    }

    /// Why the user or one of its groups has a different identity here than on `home`, if so.
    pub(crate) fn stranger(&self, home: &str, here: &str) -> Option<String> {
        let name_here = User::from_uid(Uid::from_raw(self.uid)).ok().flatten().map(|u| u.name);
        let uid_here = User::from_name(&self.name).ok().flatten().map(|u| u.uid.as_raw());
        let is_named = self.name != self.uid.to_string();
        let user = Named { kind: "user", name: is_named.then_some(&self.name), number: self.uid };
        if let Some(why) = user.differs(uid_here, name_here, home, here) {
            return Some(why);
        }
        let names = self.group_names.as_ref()?;
        self.groups.iter().chain([&self.gid]).find_map(|gid| {
            let name = names.iter().find(|(of, _)| of == gid).map(|(_, name)| name);
            let gid_here =
                name.and_then(|name| Group::from_name(name).ok().flatten()).map(|g| g.gid.as_raw());
            let name_here = group_name(*gid);
            // A package creates such a group on the nodes that have it. Here it grants nothing.
            if *gid != self.gid && gid_here.is_none() && name_here.is_none() {
                return None;
            }
            // A job can take such a group to another node, and start a job there that comes back.
            // The group then has no name on that home, but grants its member here nothing new.
            let is_member = || account(&self.name).is_ok_and(|it| it.groups.contains(gid));
            if name.is_none() && is_named && is_member() {
                return None;
            }
            Named { kind: "group", name, number: *gid }.differs(gid_here, name_here, home, here)
        })
    }

    /// Why holonfs requests cannot carry this user's credentials to the home, if they cannot.
    pub(crate) fn unknown_to_server(&self) -> Option<String> {
        let (count, most) = (self.groups.len(), netproto::msg::fs::GROUPS_MAX);
        (count > most).then(|| {
            format!("{} is in {count} groups, but holonfs supports at most {most}", self.name)
        })
    }
}

/// A user or a group as the job's home knows it.
struct Named<'a> {
    kind: &'static str,
    name: Option<&'a String>,
    number: u32,
}

impl Named<'_> {
    /// Describes how it differs on this node, given the local ID of its name and the local name of
    /// its ID.
    fn differs(
        &self,
        number_here: Option<u32>,
        name_here: Option<String>,
        home: &str,
        here: &str,
    ) -> Option<String> {
        let Self { kind, number, .. } = self;
        match (self.name, number_here, name_here) {
            (Some(_), Some(there), _) if there == *number => None,
            (Some(name), Some(there), _) => {
                Some(format!("{kind} {name} has ID {number} on {home} but {there} on {here}"))
            }
            (Some(name), None, _) => Some(format!("{here} has no {kind} {name}")),
            (None, _, Some(other)) => {
                Some(format!("{kind} {number} has no name on {home} and is {other} on {here}"))
            }
            (None, _, None) => None,
        }
    }
}

fn group_name(gid: u32) -> Option<String> {
    Group::from_gid(Gid::from_raw(gid)).ok().flatten().map(|group| group.name)
}

/// A user's name, or the number as text.
pub(crate) fn user_name(uid: u32) -> String {
    let found = User::from_uid(Uid::from_raw(uid)).ok().flatten();
    found.map_or_else(|| uid.to_string(), |user| user.name)
}

/// Whether the user database has this user in [`GROUP`].
pub(crate) fn is_member(name: &str) -> bool {
    let groups = account(name).ok().and_then(|it| it.group_names).unwrap_or_default();
    groups.iter().any(|(_, group)| group == GROUP)
}

/// Looks an account up by name or number; a number without a name is fine.
pub(crate) fn account(wanted: &str) -> Result<Account, ApiError> {
    let by_name = User::from_name(wanted).ok().flatten();
    let found = by_name.or_else(|| {
        let uid = wanted.parse().ok()?;
        User::from_uid(Uid::from_raw(uid)).ok().flatten()
    });
    if let Some(user) = found {
        let groups = CString::new(user.name.as_str())
            .ok()
            .and_then(|name| getgrouplist(&name, user.gid).ok())
            .unwrap_or_else(|| vec![user.gid]);
        let (home, shell) = (user.dir.to_string_lossy(), user.shell.to_string_lossy());
        let account =
            Account::plain(user.uid.as_raw(), user.name, home.into_owned(), shell.into_owned());
        let groups = groups.iter().map(|gid| gid.as_raw()).collect();
        return Ok(account.in_groups(user.gid.as_raw(), groups));
    }
    match wanted.parse::<u32>() {
        Ok(uid) if uid != u32::MAX => {
            let account = Account::plain(uid, uid.to_string(), "/".into(), "/bin/sh".into());
            Ok(account.in_groups(uid, vec![uid]))
        }
        _ => Err(ApiError::new(
            Code::RunFailed,
            "cannot start the job",
            format!("there is no user \"{wanted}\""),
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_numbers() {
        let root = account("root").expect("everywhere");
        assert_eq!((root.uid, root.gid, root.name.as_str()), (0, 0, "root"));
        assert_eq!(account("0").expect("by number"), root);
        let nobody = account("4000123").expect("a number is enough");
        assert_eq!((nobody.uid, nobody.name.as_str()), (4_000_123, "4000123"));
        assert!(account("no such user").is_err());
        assert!(account("4294967295").is_err(), "-1 means: leave as it is");
    }

    #[test]
    fn who_is_somebody_else_here_is_named() {
        let root = account("root").expect("everywhere");
        let why = |account: &Account| account.stranger("a", "b");
        assert_eq!(why(&root), None);
        assert_eq!(why(&account("4000123").expect("good")), None, "nameless on both");
        let said = |account: Account, words: &str| {
            let why = why(&account).expect("somebody else");
            assert!(why.contains(words), "{why}");
        };
        said(Account { uid: 4, ..root.clone() }, "user root has ID 4 on a but 0 on b");
        said(Account { name: "nosuchuser".into(), ..root.clone() }, "b has no user nosuchuser");
        said(Account { name: "0".into(), ..root.clone() }, "user 0 has no name on a and is root");
        let group = |gid, name: &str| Account {
            groups: vec![0, gid],
            group_names: Some(vec![(0, "root".into()), (gid, name.into())]),
            ..root.clone()
        };
        said(group(4_000_123, "root"), "group root has ID 4000123 on a but 0 on b");
        let unknown = group(4_000_123, "nosuchgroup");
        assert_eq!(why(&unknown), None, "neither its name nor its ID is assigned");
        said(Account { gid: 4_000_123, ..unknown }, "b has no group nosuchgroup");
        said(group(1, "nosuchgroup"), "b has no group nosuchgroup");
        let nameless = Account { gid: 0, groups: vec![0], ..account("4000123").expect("good") };
        said(
            Account { group_names: Some(Vec::new()), ..nameless },
            "group 0 has no name on a and is root on b",
        );
    }

    #[test]
    fn a_group_without_a_name_at_home_is_accepted_only_from_its_members() {
        let root = account("root").expect("everywhere");
        let why = |gid| {
            let (groups, group_names) = (vec![gid], Some(Vec::new()));
            Account { gid: 4_000_123, groups, group_names, ..root.clone() }.stranger("a", "b")
        };
        assert_eq!(why(0), None);
        let foreign = (1..100).find(|it| group_name(*it).is_some() && !root.groups.contains(it));
        assert!(why(foreign.expect("another group")).is_some_and(|it| it.contains("has no name")));
        // The account of a mere number is in the group of that number, but is no member of it.
        let is_only_a_group =
            |id: &u32| group_name(*id).is_some() && user_name(*id) == id.to_string();
        let id = (1..1000).find(is_only_a_group).expect("a group such as kmem");
        let nameless = account(&id.to_string()).expect("a number is enough");
        assert!(Account { group_names: Some(Vec::new()), ..nameless }.stranger("a", "b").is_some());
    }

    #[test]
    fn who_has_lost_more_is_not_covered() {
        let denied = |new_privileges, capabilities| Denied { new_privileges, capabilities };
        let free = Denied::default();
        assert!(free.covers(free) && denied(true, 6).covers(free));
        assert!(denied(true, 6).covers(denied(true, 2)));
        assert!(!free.covers(denied(true, 0)) && !denied(true, 2).covers(denied(false, 4)));
    }

    #[test]
    fn groups_that_a_server_would_not_see_are_too_many() {
        let of =
            |count: u32| account("4000123").expect("good").in_groups(5, (5..5 + count).collect());
        assert_eq!(of(512).unknown_to_server(), None);
        assert!(of(513).unknown_to_server().is_some());
    }

    #[test]
    fn peers_understand_it() {
        let account = account("root").expect("everywhere");
        assert!(account.group_names.as_ref().is_some_and(|names| !names.is_empty()));
        let text = serde_json::to_string(&account).expect("encodes");
        assert_eq!(serde_json::from_str::<Account>(&text).expect("decodes"), account);
    }

    #[test]
    fn a_record_of_an_older_daemon_is_read() {
        let old =
            r#"{"uid":0,"gid":0,"groups":[0],"name":"root","home":"/root","shell":"/bin/sh"}"#;
        let account: Account = serde_json::from_str(old).expect("read");
        assert_eq!((account.denied, account.stranger("a", "b")), (Denied::default(), None));
    }
}
