//! What is beyond the limit but can be approved, and the right that each such thing needs.

use skep_core::ownership::{Claim, Denial};
use skep_proto::digest::Digest;
use skep_proto::labels::{REVISION_LABEL, STACK_LABEL};
use skep_proto::model::container::{Driver, Mount, Privileges};
use skep_proto::model::host_options::HostOptions;
use skep_proto::model::stack::rights::{PROXY_LABELS, Right, RightKind as Kind};
use skep_proto::reference::Parts;
use skep_proto::template::task::is_template;

use super::{SLOT, Scope, Verdict, forbidden, unless};
use crate::{StackError, Unattended};

impl Scope<'_> {
    /// A token gets the verdict. A repository passes, and the right is noted unless it is approved, so that one
    /// failure names all that are missing.
    pub(super) fn or_right(&self, kind: Kind, subject: &str, verdict: Verdict) -> Verdict {
        if verdict.is_ok() || self.limit.approved.is_none() {
            return verdict;
        }
        let right = Right::new(kind, subject);
        if !self.limit.allows(&right) {
            self.missing.borrow_mut().insert(right);
        }
        Ok(())
    }

    pub(super) fn option(&self, key: &str, is_unused: bool, what: &str) -> Verdict {
        self.or_right(Kind::Option, key, unless(is_unused, || what.to_owned()))
    }

    pub(super) fn conclude(&self, verdict: Verdict) -> Result<(), StackError> {
        verdict.map_err(|what| forbidden(&what))?;
        let missing = self.missing.take();
        if missing.is_empty() { Ok(()) } else { Err(StackError::NeedsRights(missing)) }
    }

    /// The route of builds checks the same again.
    pub(super) fn builds(&self, Unattended { unbuilt, rights }: &Unattended) -> Verdict {
        for name in unbuilt.iter().filter(|name| !self.limit.owns_image(name, self.state)) {
            self.or_right(Kind::Image, Parts::of(name).name, Err(format!("the image name {name}")))?;
        }
        rights.iter().try_for_each(|right| self.or_right(right.kind, &right.subject, Err(right.to_string())))
    }

    /// The value of one of skep's labels may name any object, so it is a part of the right.
    pub(super) fn or_label_right(&self, key: &str, value: &str, verdict: Verdict) -> Verdict {
        match key {
            _ if key.starts_with("traefik.") => self.or_right(Kind::Label, PROXY_LABELS, verdict),
            _ if [STACK_LABEL, REVISION_LABEL].contains(&key) || is_template(value) => verdict,
            _ => self.or_right(Kind::Label, &format!("{key}={value}"), verdict),
        }
    }

    pub(super) fn claim(&self, claim: &Claim) -> Verdict {
        let Err(Denial { what, right }) = self.owners().judge(claim) else { return Ok(()) };
        self.or_right(right.kind, &right.subject, Err(what))
    }

    pub(super) fn bind(&self, mount: &Mount) -> Verdict {
        let what = format!("the mount of {}: use a volume", mount.source);
        unless(is_fixed(&mount.source), || what.clone())?;
        let options = mount.bind.clone().unwrap_or_default();
        self.option("bind.propagation", !options.propagation.ends_with("shared"), &what)?;
        let is_read_only = mount.read_only && !options.read_only_non_recursive;
        self.or_right(if is_read_only { Kind::Read } else { Kind::Write }, &mount.source, Err(what))
    }

    pub(super) fn volume_driver(&self, volume: &str, driver: &Driver) -> Verdict {
        let what = "a volume with a driver or its options";
        unless(driver.options.values().all(|value| is_fixed(value)), || what.to_owned())?;
        let is_plain = ["", "local"].contains(&&*driver.name) && driver.options.is_empty();
        self.option(&of_driver(&format!("volumes.{volume}"), driver), is_plain, what)
    }

    pub(super) fn privileges(&self, asked: &Privileges) -> Verdict {
        let Privileges { no_new_privileges: _, seccomp_unconfined, apparmor_unconfined, privileged, devices, selinux } =
            asked;
        let what = "privileges, devices or security options";
        self.option("privileged", !privileged, what)?;
        self.option("security_opt.seccomp", !seccomp_unconfined, what)?;
        self.option("security_opt.apparmor", !apparmor_unconfined, what)?;
        self.option("security_opt.label", selinux.is_empty(), what)?;
        devices.iter().try_for_each(|device| self.or_right(Kind::Device, &device.host, Err(what.to_owned())))
    }

    pub(super) fn host_options(&self, asked: &HostOptions) -> Verdict {
        #[rustfmt::skip]
        let HostOptions {
            host_pid, host_ipc, host_uts, host_cgroups, system_paths_unconfined, device_rules, cpu_shares, cpuset,
            annotations, domainname: _,
        } = asked;
        let what = "namespaces of the node, device rules, CPU shares or sets, or annotations";
        let unused = [
            ("pid", !host_pid),
            ("ipc", !host_ipc),
            ("uts", !host_uts),
            ("cgroup", !host_cgroups),
            ("security_opt.systempaths", !system_paths_unconfined),
            ("cpu_shares", *cpu_shares == 0),
            ("cpuset", cpuset.is_empty()),
            ("annotations", annotations.is_empty()),
        ];
        unused.into_iter().try_for_each(|(key, is_unused)| self.option(key, is_unused, what))?;
        device_rules.iter().try_for_each(|rule| self.or_right(Kind::Device, rule, Err(what.to_owned())))
    }
}

/// Options may name any device, so the right holds for exactly these. They may also have a password, hence the hash.
pub(super) fn of_driver(object: &str, driver: &Driver) -> String {
    let hash = Digest::of(serde_json::json!([driver.name, driver.options]).to_string().as_bytes());
    format!("{object}.driver@{}", &hash.hex()[..32])
}

/// Other placeholders can stand for a label, which the next commit may set to anything.
fn is_fixed(text: &str) -> bool {
    !is_template(&text.replace(SLOT, "1"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Cluster, STACK};
    use crate::{Request, StackLimit};

    /// The missing rights, or the refusal.
    fn lacks(keys: &str, approved: &str) -> String {
        let cluster = Cluster::new();
        let unattended = Some(Unattended { unbuilt: ["demo-a".into(), "myapp:1".into()].into(), rights: [].into() });
        let request = Request { unattended, ..cluster.request(&format!("services: {{a: {{image: x, {keys}}}}}")) };
        let approved = Some(approved.split_whitespace().map(|right| right.parse().unwrap()).collect());
        match (StackLimit { approved, ..StackLimit::of_repository(STACK, &cluster.state()) })
            .check_request(&request, &cluster.state())
        {
            Err(StackError::NeedsRights(rights)) => rights.into_iter().map(String::from).collect::<Vec<_>>().join(" "),
            other => other.err().map(|error| error.to_string()).unwrap_or_default(),
        }
    }

    #[test]
    fn all_rights_are_named_at_once_and_each_holds_for_its_subject_only() {
        let keys = "ports: ['8080:80', '127.0.0.1:5432:5432'], volumes: ['/etc/localtime:/etc/localtime:ro'], \
                    ulimits: {memlock: -1}";
        let all = "port:127.0.0.1:5432 port:8080 read:/etc/localtime image:myapp ulimit:memlock";
        assert_eq!([lacks(keys, ""), lacks(keys, all), lacks(keys, &all.replace("read", "write"))], [all, "", ""]);
        for (more, missing) in [
            ("ports: ['5432:5432', '8080:80/udp']", "port:5432 port:8080/udp"),
            ("volumes: ['/etc/localtime:/a', '/etc:/b:ro']", "read:/etc write:/etc/localtime"),
            ("privileged: true, pid: host, cap_add: [NET_ADMIN]", "capability:NET_ADMIN option:pid option:privileged"),
            ("network_mode: host, labels: {traefik.enable: 'true'}", "network:host label:traefik.*"),
        ] {
            assert_eq!(lacks(more, all), missing);
        }
    }

    #[test]
    fn a_path_that_a_commit_can_steer_is_never_approved() {
        let said = lacks("volumes: ['/{{.Service.Name}}:/a']", "write:/{{.Service.Name}}");
        assert!(said.contains("cannot use the mount"), "{said}");
    }
}
