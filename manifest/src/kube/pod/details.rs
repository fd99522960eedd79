//! The details that all containers of a pod have in common: account, names, namespaces of the kernel, nodes.

use skep_proto::model::ContainerSpec;
use skep_proto::model::kube::details::{ACCOUNT_FOLDER, PodDetails, Variable};
use skep_proto::model::kube::namespace::{api_address, dns_address};
use skep_proto::model::kube::placement::Toleration;
use skep_proto::model::kube::selector::Selector;
use skep_proto::model::task::Placement;

use super::{Context, ORDINAL, Pod, folder, part, placement};
use crate::decode::{boolean, entries, items, text, text_map, unknown_key};
use crate::problem::Problems;
use crate::yaml::{Entry, Node};

pub struct Common {
    pub details: PodDetails,
    subdomain: String,
    has_token: bool,
    /// The part of `nodeSelector` that constraints cannot express.
    selected: Selector,
}

/// The details of one container, which are completed by [`Common::complete`].
pub fn of(container: &mut ContainerSpec) -> &mut PodDetails {
    part(container).details.get_or_insert_default()
}

impl Common {
    pub fn new(context: &Context<'_>) -> Self {
        let namespace = context.namespace();
        let account = context.account().to_owned();
        Self {
            has_token: context
                .objects
                .automounts
                .get(&(context.owner.namespace.clone(), account.clone()))
                .copied()
                .unwrap_or(true),
            details: PodDetails { namespace, account, ..PodDetails::default() },
            subdomain: context.workload.governing.clone().unwrap_or_default(),
            selected: Selector::default(),
        }
    }

    /// Reads a field of the pod. Returns false for one that is none of these details.
    pub fn read(&mut self, field: &Entry, constraints: &mut Placement, problems: &mut Problems) -> bool {
        let key = field.key.as_str();
        let value = &field.value;
        match key {
            "serviceAccountName" | "serviceAccount" => {
                if !crate::kube::meta::is_name(&text(value, key, problems)) {
                    problems.add(value.location, "the name of an account has lower-case letters, digits, - and .");
                }
            }
            "automountServiceAccountToken" => self.has_token = boolean(value, key, problems),
            "hostPID" => self.details.host_pid = boolean(value, key, problems),
            "hostIPC" => self.details.host_ipc = boolean(value, key, problems),
            "shareProcessNamespace" => self.details.shares_processes = boolean(value, key, problems),
            "subdomain" => self.subdomain = text(value, key, problems),
            "tolerations" => {
                let list = items(value, key, problems);
                self.details.tolerations = list.iter().map(|item| toleration(item, problems)).collect();
            }
            "nodeSelector" => {
                let (empty, others) =
                    text_map(value, key, problems).into_iter().partition(|(_, value)| value.is_empty());
                placement::select_nodes(others, value, constraints, problems);
                self.selected = placement::with_present_labels(Selector::of_labels(empty));
            }
            _ => return false,
        }
        if self.details.host_pid && self.details.shares_processes && (key == "hostPID" || key.starts_with("share")) {
            problems.add(field.location, "hostPID and shareProcessNamespace exclude each other");
        }
        true
    }

    /// `of_volumes` has the node affinity of each volume that has one. With `has_names` the pod uses the cluster's
    /// resolver. `gid` is the group of the pod's volumes.
    pub fn complete(
        mut self,
        pod: &mut Pod,
        of_volumes: &[Vec<Selector>],
        has_names: bool,
        gid: Option<u32>,
        context: &Context<'_>,
    ) {
        let selected = (!self.selected.is_empty()).then(|| vec![self.selected.clone()]);
        for terms in of_volumes.iter().chain(&selected) {
            self.details.affinity = both(&self.details.affinity, terms);
        }
        let domain = format!("{}.svc.cluster.local", self.details.namespace);
        let is_named = !pod.hostname.is_empty() || context.workload.governing.is_some() || context.workload.is_indexed;
        if is_named && !self.subdomain.is_empty() && !pod.host_network {
            self.details.domain = format!("{}.{domain}", self.subdomain);
        }
        pod.subdomain = self.subdomain;
        let variables = variables(pod.host_network && !context.has_host_relay(), context);
        for container in &mut pod.containers {
            let PodDetails { variables: mut own, mut folders, non_root, stdin_once, termination, .. } =
                std::mem::take(of(container));
            if own.is_empty() {
                container.env.splice(..0, variables.iter().map(|(name, value)| format!("{name}={value}")));
            } else {
                own.splice(
                    ..0,
                    variables.iter().map(|(name, value)| Variable {
                        name: (*name).into(),
                        value: value.clone(),
                        from: None,
                    }),
                );
            }
            let mut targets =
                container.mounts.iter().map(|mount| &mount.target).chain(folders.iter().map(|f| &f.target));
            if self.has_token && !targets.any(|target| target.trim_end_matches('/') == ACCOUNT_FOLDER) {
                folders.push(folder::of_account(&self.details.namespace, gid));
            }
            *of(container) =
                PodDetails { variables: own, folders, non_root, stdin_once, termination, ..self.details.clone() };
            if has_names {
                let dns = container.dns.get_or_insert_default();
                if pod.host_network {
                    dns.nameservers.splice(..0, context.objects.known.subnet.and_then(dns_address).map(Into::into));
                }
                dns.search.splice(..0, [domain.clone(), "svc.cluster.local".into(), "cluster.local".into()]);
                if !dns.options.iter().any(|option| option.starts_with("ndots:")) {
                    dns.options.push("ndots:5".into());
                }
            }
        }
    }
}

/// What every container gets before its own variables.
fn variables(is_cut_off: bool, context: &Context<'_>) -> Vec<(&'static str, String)> {
    let api = if is_cut_off { None } else { context.objects.known.subnet.and_then(api_address) };
    let of_api = api.into_iter().flat_map(|address| {
        [
            ("KUBERNETES_SERVICE_HOST", address.to_string()),
            ("KUBERNETES_SERVICE_PORT", "443".to_owned()),
            ("KUBERNETES_SERVICE_PORT_HTTPS", "443".to_owned()),
            ("KUBERNETES_PORT", format!("tcp://{address}:443")),
            ("KUBERNETES_PORT_443_TCP_ADDR", address.to_string()),
            ("KUBERNETES_PORT_443_TCP_PORT", "443".to_owned()),
        ]
    });
    of_api.chain(context.workload.is_indexed.then(|| ("JOB_COMPLETION_INDEX", ORDINAL.to_owned()))).collect()
}

/// The terms that a node matches if it matches one of each list. An empty first list admits all nodes.
fn both(first: &[Selector], second: &[Selector]) -> Vec<Selector> {
    /// Bounds the product; terms beyond it admit no node.
    const MAX_TERMS: usize = 256;
    if first.is_empty() {
        return second.to_vec();
    }
    let joined =
        |a: &Selector, b: &Selector| Selector { requirements: [&a.requirements[..], &b.requirements].concat() };
    first.iter().flat_map(|a| second.iter().map(move |b| joined(a, b))).take(MAX_TERMS).collect()
}

fn toleration(node: &Node, problems: &mut Problems) -> Toleration {
    let mut toleration = Toleration { value: Some(String::new()), ..Toleration::default() };
    let mut exists = false;
    for field in entries(node, "a toleration", problems) {
        let written = text(&field.value, &field.key, problems);
        match field.key.as_str() {
            "key" => toleration.key = written,
            "value" => toleration.value = Some(written),
            "effect" => toleration.effect = written,
            "operator" if matches!(written.as_str(), "Exists" | "Equal") => exists = written == "Exists",
            "operator" => {
                problems.add(field.value.location, format!("an operator is Exists or Equal, not {written:?}"))
            }
            "tolerationSeconds" => problems.warn(field.location, "tolerationSeconds is left out: the pod stays"),
            _ => unknown_key(field, "a toleration", &["key", "value", "effect", "operator"], problems),
        }
    }
    toleration.value.take_if(|_| exists);
    toleration
}
