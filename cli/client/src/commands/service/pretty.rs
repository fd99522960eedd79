//! `skep service inspect --pretty`: readable text, in the order of Docker's client.

use std::collections::BTreeMap;
use std::fmt::{Display, Write};

use skep_docker_json::types::service::{ContainerSpec, FileTarget, Placement, Service, UpdateConfig};
use skep_proto::text::printable;

use super::mode_of;

/// Formats one service. `networks` maps ids to names.
pub fn text(service: &Service, networks: &BTreeMap<String, String>) -> String {
    let spec = &service.spec;
    let task = &service.spec.task_template;
    let mut out = Lines::default();
    out.line("ID", &service.id);
    out.line("Name", &spec.name);
    if !spec.labels.is_empty() {
        out.head("Labels");
        out.0.extend(spec.labels.iter().map(|(key, value)| format!(" {}={}\n", printable(key), printable(value))));
    }
    out.line("Service Mode", &title(mode_of(service)));
    let job = spec.mode.replicated_job.as_ref();
    out.below_some("Replicas", spec.mode.replicated.as_ref().and_then(|mode| mode.replicas));
    out.below_some("Max Concurrent", job.and_then(|job| job.max_concurrent));
    out.below_some("Total Completions", job.and_then(|job| job.total_completions));
    if let Some(update) = &service.update_status {
        out.head("UpdateStatus");
        out.below("State", &update.state);
        out.below("Started", &update.started_at);
        out.below_some("Completed", update.completed_at.as_ref());
        out.below("Message", &update.message);
    }
    if let Some(placement) = &task.placement {
        out.placement(placement);
    }
    if let Some(config) = &spec.update_config {
        out.rollout("UpdateConfig", config);
    }
    if let Some(config) = &spec.rollback_config {
        out.rollout("RollbackConfig", config);
    }
    if let Some(container) = &task.container_spec {
        out.container(container);
    }
    if let Some(resources) = &task.resources {
        if let Some(reserved) = &resources.reservations {
            out.resources("Reservations", reserved.nano_cpus, reserved.memory_bytes, 0);
        }
        if let Some(limits) = &resources.limits {
            out.resources("Limits", limits.nano_cpus, limits.memory_bytes, limits.pids);
        }
    }
    let attached = task.networks.iter().map(|network| networks.get(&network.target).unwrap_or(&network.target));
    out.line("Networks", &attached.cloned().collect::<Vec<_>>().join(" "));
    out.line("Endpoint Mode", &service.endpoint.spec.mode);
    if !service.endpoint.ports.is_empty() {
        out.head("Ports");
    }
    for port in &service.endpoint.ports {
        let _ = writeln!(out.0, " PublishedPort = {}\n Protocol = {}", port.published_port, port.protocol);
        if !port.host_ip.is_empty() {
            let _ = writeln!(out.0, " HostIP = {}", port.host_ip);
        }
        let _ = writeln!(out.0, " TargetPort = {}\n PublishMode = {}", port.target_port, port.publish_mode);
    }
    out.0.push('\n');
    out.0
}

#[derive(Default)]
struct Lines(String);

impl Lines {
    fn line(&mut self, name: &str, value: &str) {
        if !value.is_empty() {
            let _ = writeln!(self.0, "{name}:\t{}{}", if name.len() < 7 { "\t" } else { "" }, printable(value));
        }
    }

    fn head(&mut self, name: &str) {
        let _ = writeln!(self.0, "{name}:");
    }

    /// Adds an indented line, unless the value is empty.
    fn below(&mut self, name: &str, value: &str) {
        self.line(&format!(" {name}"), value);
    }

    fn below_some(&mut self, name: &str, value: Option<impl Display>) {
        self.below(name, &value.map(|value| value.to_string()).unwrap_or_default());
    }

    fn placement(&mut self, placement: &Placement) {
        let spreads = placement.preferences.iter().flat_map(|preference| &preference.spread);
        let spreads: Vec<&str> = spreads.map(|spread| spread.spread_descriptor.as_str()).collect();
        let most = Some(placement.max_replicas).filter(|most| *most > 0);
        if placement.constraints.is_empty() && spreads.is_empty() && most.is_none() {
            return;
        }
        self.head("Placement");
        self.below("Constraints", &placement.constraints.join(", "));
        self.below("Preferences", &spreads.join(", "));
        self.below_some("Max Replicas Per Node", most);
    }

    fn rollout(&mut self, name: &str, config: &UpdateConfig) {
        let seconds = |nanoseconds| from_nano(nanoseconds).map(|seconds| format!("{seconds}s"));
        self.head(name);
        self.below_some("Parallelism", Some(config.parallelism));
        self.below_some("Delay", seconds(config.delay));
        self.below("On failure", &config.failure_action);
        self.below_some("Monitoring Period", seconds(config.monitor));
        self.below_some("Max failure ratio", Some(config.max_failure_ratio.0));
        self.below("Order", &config.order);
    }

    fn container(&mut self, container: &ContainerSpec) {
        self.head("ContainerSpec");
        self.below("Image", &container.image);
        self.below("Command", &container.command.join(" "));
        self.below("Args", &container.args.join(" "));
        self.below("Env", &container.env.join(" "));
        self.below("Dir", &container.dir);
        self.below("User", &container.user);
        self.below_some("Init", container.init);
        for mount in &container.mounts {
            self.below("Mount", &format!("{} {} -> {}", mount.kind, mount.source, mount.target));
        }
        container.secrets.iter().for_each(|secret| self.file("Secret", &secret.name, secret.file.as_ref()));
        container.configs.iter().for_each(|config| self.file("Config", &config.name, config.file.as_ref()));
    }

    fn file(&mut self, kind: &str, name: &str, target: Option<&FileTarget>) {
        self.below(kind, &format!("{name} -> {}", target.map_or("", |target| &target.name)));
    }

    fn resources(&mut self, name: &str, nano_cpus: i64, memory: i64, pids: i64) {
        if nano_cpus > 0 || memory > 0 || pids > 0 {
            self.head(&format!("Resources {name}"));
            self.below_some("CPU", from_nano(nano_cpus));
            self.below_some("Memory", (memory > 0).then(|| format!("{memory} B")));
            self.below_some("Pids", (pids > 0).then_some(pids));
        }
    }
}

/// Seconds of nanoseconds, or CPUs of nano-CPUs; `None` for zero.
fn from_nano(nano: i64) -> Option<f64> {
    (nano > 0).then(|| nano as f64 / 1e9)
}

/// Capitalises each word.
fn title(words: &str) -> String {
    words.split(' ').map(crate::commands::capitalized).collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn missing_settings_are_omitted() {
        let service = json!({
            "ID": "abc",
            "Spec": {
                "Name": "web", "Labels": {"a": "b"},
                "Mode": {"Replicated": {"Replicas": 3}},
                "TaskTemplate": {
                    "ContainerSpec": {"Image": "x:1", "Args": ["a", "b"]},
                    "Resources": {"Limits": {"NanoCPUs": 500_000_000}},
                    "Networks": [{"Target": "n1"}, {"Target": "n2"}],
                },
                "UpdateConfig": {"Parallelism": 1, "Delay": 2_000_000_000, "Order": "start-first"},
            },
            "Endpoint": {"Spec": {"Mode": "vip"}, "Ports": [
                {"PublishedPort": 80, "TargetPort": 8080, "Protocol": "tcp", "PublishMode": "ingress"},
            ]},
        });
        let wanted = "ID:\t\tabc\nName:\t\tweb\nLabels:\n a=b\nService Mode:\tReplicated\n Replicas:\t3\n\
                      UpdateConfig:\n Parallelism:\t1\n Delay:\t\t2s\n Max failure ratio:\t0\n\
                      \x20Order:\t\tstart-first\n\
                      ContainerSpec:\n Image:\t\tx:1\n Args:\t\ta b\nResources Limits:\n CPU:\t\t0.5\n\
                      Networks:\tback n2\nEndpoint Mode:\tvip\nPorts:\n PublishedPort = 80\n Protocol = tcp\n\
                      \x20TargetPort = 8080\n PublishMode = ingress\n\n";
        let networks = BTreeMap::from([("n1".to_owned(), "back".to_owned())]);
        assert_eq!(text(&serde_json::from_value(service).unwrap(), &networks), wanted);
    }

    #[test]
    fn a_terminal_interprets_nothing_that_a_user_has_written() {
        let task = json!({"ContainerSpec": {"Env": ["A=\u{1b}[2J"]}});
        let service = json!({"Spec": {"Labels": {"\u{1b}a": "b\nName: \u{1b}"}, "TaskTemplate": task}});
        let text = text(&serde_json::from_value(service).unwrap(), &BTreeMap::new());
        assert!(text.contains(r" \u{1b}a=b Name: \u{1b}") && !text.contains('\u{1b}'), "{text}");
    }
}
