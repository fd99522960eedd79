//! `skep` and Docker's CLI make the same objects from the same flags.

use serde_json::Value;
use skep_tests::Lab;

const SERVICE: &str = "--replicas 0 --no-resolve-image -e A=1 -e B=2 -l a=b --container-label c=d --hostname h -u 1:2 \
    -w /tmp --network one --network two --secret source=key,target=k,mode=0400 --config source=conf,target=/c --dns 1.1.1.1 \
    --dns-search a.example --mount type=volume,src=vol,dst=/v,ro,volume-nocopy --mount type=tmpfs,dst=/t,tmpfs-size=1m \
    --limit-cpu 0.5 --limit-memory 64M --limit-pids 9 --reserve-memory 8M --generic-resource gpu=1 \
    --constraint node.role==manager --placement-pref spread=node.labels.zone --replicas-max-per-node 2 \
    --restart-condition on-failure --restart-delay 2s --restart-max-attempts 3 --restart-window 1m \
    --health-cmd true --health-interval 3s --health-retries 2 --cap-add NET_ADMIN --cap-drop CHOWN \
    --sysctl net.core.somaxconn=9 --ulimit nofile=1:2 --group 7 --init --read-only --stop-signal SIGINT \
    --stop-grace-period 3s --log-driver json-file --log-opt max-size=1m --entrypoint /whoami skep/whoami:latest whoami";

const UPDATE: &str = "--env-rm A --env-add B=3 --label-rm a --container-label-add e=f --network-rm one --secret-rm key \
    --dns-rm 1.1.1.1 --dns-add 2.2.2.2 --mount-rm /t --limit-memory 32M --generic-resource-rm gpu --host-add x:1.2.3.4 \
    --constraint-rm node.role==manager --placement-pref-rm spread=node.labels.zone --health-retries 5 \
    --sysctl-rm net.core.somaxconn --ulimit-add nofile=3:4 --group-rm 7 --args 'a b' --force";

const CONTAINER: &str = "-h h -u 1 -w /tmp -e A=1 -l a=b --expose 90 -p 127.0.0.1:8000:80/udp -v vol:/v:ro -v /anonymous \
    --tmpfs /t:size=1m --mount type=tmpfs,dst=/m --restart on-failure:3 -m 64M --cpus 0.5 --pids-limit 9 \
    --shm-size 1m --ulimit nofile=1:2 --device /dev/null:/dev/x:r --dns 1.1.1.1 --add-host x:1.2.3.4 --group-add 7 \
    --health-cmd true --health-interval 3s --health-start-interval 1s --health-start-period 2s --init --read-only \
    --stop-timeout 3 --oom-score-adj 5 --pid host --security-opt no-new-privileges --log-opt max-size=1m skep/whoami";

pub fn the_same_flags_make_the_same_services_and_containers(lab: &Lab) {
    for network in ["one", "two"] {
        lab.docker("m1", &format!("network create -d overlay {network}")).unwrap();
    }
    lab.create_config("m1", "conf", b"content").unwrap();
    lab.skep("m1", "secret create key /etc/passwd").unwrap();
    let both = |line: &str| {
        lab.docker("m1", &line.replace('@', "theirs")).unwrap();
        lab.skep("m1", &line.replace('@', "ours")).unwrap();
    };
    let compare = |kind: &str, part: &str| {
        let [ours, theirs] = ["ours", "theirs"].map(|name| {
            let shown = lab.docker("m1", &[kind, "inspect", "--format", &format!("{{{{json {part}}}}}"), name]);
            let mut shown = without_zeros(serde_json::from_str(&shown.unwrap()).unwrap());
            // Docker's CLI sorts networks by their random ids; skep keeps the order of the flags.
            if let Some(Value::Array(networks)) = shown.get_mut("Networks") {
                networks.sort_by_key(Value::to_string);
            }
            shown
        });
        assert!(!ours.is_null() && ours == theirs, "{part} of skep:\n{ours:#}\nof docker:\n{theirs:#}");
    };

    both(&format!("service create -d --name @ {SERVICE}"));
    compare("service", ".Spec.TaskTemplate");
    compare("service", ".Spec.Labels");
    both(&format!("service update -d {UPDATE} @"));
    compare("service", ".Spec.TaskTemplate");

    both(&format!("create --name @ {CONTAINER}"));
    compare("container", ".Config");
    compare("container", ".HostConfig");
    both("update --cpus 0.25 --restart always @");
    compare("container", ".HostConfig");
}

/// The API treats an empty list or object, a zero and a missing key alike.
fn without_zeros(value: Value) -> Value {
    let value: Value = match value {
        Value::Object(entries) => {
            let entries = entries.into_iter().map(|(key, value)| (key, without_zeros(value)));
            entries.filter(|(_, value)| !value.is_null()).collect()
        }
        Value::Array(items) => items.into_iter().map(without_zeros).collect(),
        other => other,
    };
    let is_zero = ["{}", "[]", "0", "false", "\"\""].contains(&value.to_string().as_str());
    if is_zero { Value::Null } else { value }
}
