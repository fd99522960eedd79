//! What the account of one namespace may take of the cluster's hosts, ports and volumes: what a stack's token may.

use serde_json::Value;
use skep_core::ownership::{Claim, Copies, Owners};
use skep_proto::command_line::quote;
use skep_proto::model::route::RouteAddress;
use skep_proto::model::service::{PortConfig, PublishMode};
use skep_proto::model::stack::rights::flags;

use crate::kinds::Kind;
use crate::planner::Inputs;
use crate::rbac::{Access, Account};
use crate::refusal::Refusal;
use crate::view::{World, key, ports};

/// Judges what the write adds to its namespace, so that what exists keeps running and can be changed.
///
/// # Errors
/// 403 with the command by which an admin allows it.
pub fn check(
    world: &World,
    account: &Account,
    kind: &Kind,
    live: Option<&Value>,
    object: &Value,
) -> Result<(), Refusal> {
    let everywhere = Access { verb: "create", group: kind.group(), resource: kind.plural(), ..Access::default() };
    let can_claim = kind.namespaced && kind.is_read() && !matches!(kind.kind, "ConfigMap" | "Secret");
    if !can_claim || account.may(world, &everywhere) {
        return Ok(());
    }
    let (namespace, name) = key(object);
    let inputs = Inputs::of(world, &namespace);
    let before = Uses::of(&inputs, None, live);
    let after = Uses::of(&inputs, Some(object), Some(object));
    let hosts = after
        .addresses
        .into_iter()
        .filter(|address| !before.addresses.contains(address))
        .map(|new| Claim::Host(new.host));
    let added: Vec<_> = hosts.chain(after.others.into_iter().filter(|claim| !before.others.contains(claim))).collect();
    if added.is_empty() {
        return Ok(());
    }
    let owners = Owners::new(&world.0, &namespace);
    let approved = world.0.stack(&namespace).map(|stack| stack.rights).unwrap_or_default();
    let mut denials =
        added.iter().filter_map(|claim| owners.judge(claim).err()).filter(|denial| !denial.right.is_in(&approved));
    let Some(first) = denials.next() else { return Ok(()) };
    Err(Refusal::forbidden(format!(
        "{} {name:?} is forbidden: user {:?} is limited to its namespace, and cannot use {}. An admin allows it with \
         `skep stack rights {} {}`",
        kind.resource(),
        account.user(),
        first.what,
        quote(&namespace),
        flags(&denials.map(|denial| denial.right).chain([first.right]).collect()),
    )))
}

struct Uses {
    /// A further path of a host takes further requests.
    addresses: std::collections::BTreeSet<RouteAddress>,
    others: Vec<Claim>,
}

impl Uses {
    /// Of the namespace with `written` in it. A Service asks for its ports before it has pods.
    fn of(inputs: &Inputs<'_>, written: Option<&Value>, own: Option<&Value>) -> Self {
        let (read, _) = inputs.read(written);
        let rules = read.routes.into_iter().flat_map(|(_, routes)| routes.rules);
        let mut uses = Self { addresses: rules.map(|rule| rule.address).collect(), others: Vec::new() };
        for spec in read.parts.services.iter().map(|service| &service.spec) {
            uses.addresses.extend(spec.routes().iter().cloned().map(RouteAddress::from));
            let on_host = spec.ports().filter(|port| port.mode == PublishMode::Host);
            uses.others
                .extend(on_host.map(|port| Claim::Port(PortConfig { name: String::new(), target: 0, ..port.clone() })));
            uses.others.extend(Copies::of(spec).into_iter().map(Claim::Copies));
            for mount in spec.mounts() {
                let Some(volume) = mount.local_volume() else { continue };
                let labels = mount.volume.as_ref().map(|options| options.labels.clone()).unwrap_or_default();
                uses.others.extend([Claim::Volume(volume.to_owned()), Claim::Protection(volume.to_owned(), labels)]);
            }
        }
        let asked = own.into_iter().filter(|object| object["kind"] == "Service").flat_map(ports::asked_by);
        uses.others.extend(asked.map(|(protocol, number)| {
            let name = String::new();
            let published = Some(number);
            let mode = PublishMode::Ingress;
            Claim::Port(PortConfig { name, protocol, target: 0, published, mode, address: None })
        }));
        uses
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use skep_core::stacks::Draft;
    use skep_proto::model::stack::{NAME, Stack};

    use super::*;
    use crate::kinds::known;
    use crate::planner::Step;
    use crate::testing::Cluster;

    fn ingress(namespace: &str, host: &str, path: &str) -> Value {
        let backend = json!({"service": {"name": "web", "port": {"number": 80}}});
        json!({"apiVersion": "networking.k8s.io/v1", "kind": "Ingress", "metadata": {"name": "web", "namespace": namespace},
            "spec": {"rules": [{"host": host, "http": {"paths": [{"path": path, "pathType": "Prefix", "backend": backend}]}}]}})
    }

    fn balancer(port: u16) -> Value {
        json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "web", "namespace": "team"},
            "spec": {"type": "LoadBalancer", "selector": {"app": "web"}, "ports": [{"port": port}]}})
    }

    /// The right that the account of the object's namespace lacks.
    fn lacks(cluster: &Cluster, live: Option<&Value>, object: &Value) -> String {
        let account = Account { namespace: key(object).0, name: "ci".into() };
        let kind = object["kind"].as_str().unwrap();
        let refusal = check(&cluster.world(), &account, known(kind), live, object).err();
        refusal.map(|refusal| refusal.message.rsplit(' ').next().unwrap().replace(['`', '\''], "")).unwrap_or_default()
    }

    #[test]
    fn an_account_takes_no_host_or_port_of_others_until_an_admin_allows_it() {
        let mut cluster = Cluster::default();
        cluster.put(ingress("shop", "blog.test", "/"));
        cluster.settle();
        let hosts = ["blog.test", "*.test", "", "m1", "own.test"];
        let missing = hosts.map(|host| lacks(&cluster, None, &ingress("team", host, "/login")));
        assert_eq!(missing, ["host:blog.test", "host:*.test", "host:", "host:m1", ""]);
        assert_eq!(lacks(&cluster, None, &ingress("shop", "blog.test", "/login")), "");
        assert_eq!([53, 30_053].map(|port| lacks(&cluster, None, &balancer(port))), ["port:53", ""]);
        assert_eq!(lacks(&cluster, Some(&balancer(53)), &balancer(53)), "", "it has the port already");

        let rights = ["host:blog.test".parse().unwrap()].into();
        cluster.apply(Step::Put(Draft::create("team", NAME, &Stack { rights, ..Stack::new("team") })));
        assert_eq!(lacks(&cluster, None, &ingress("team", "blog.test", "/login")), "");
    }
}
