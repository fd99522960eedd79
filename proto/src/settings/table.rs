//! The rows. Clusters store the keys, so none may change.

use std::time::Duration;

use super::Object::{
    Binding, Claim, ComposeDeploy, ComposeService, ConfigMapOrSecret, Container, Engine, Ingress, KubernetesLabel,
    KubernetesService, Network, Node, PodTemplate, SecretOrConfig, Service, Volume, Workload,
};
use super::Type::{
    Choice, Cpu, Filter, Flag, Mapping, Memory, Networks, Number, Percent, Routes, Schedule, Seconds, Secret, Size,
    Steps, Text, Url,
};
use super::{Setting, Type, Writer};
use crate::model::route::filters::Syntax;
use crate::model::volume::{MANY, ONE, POLICIES};

const HOUR: u64 = 3600;
const DAY: u64 = 24 * HOUR;
const MAX_TASKS: u64 = 100_000;
const ANY: Type = Text("text");
const COMMAND: Type = Text("a shell command");
const JSON: Type = Text("a mapping in JSON");
const ZONE: Type = Text("a time zone like Europe/Berlin");

/// A duration whose whole seconds are in this range.
const fn seconds(least: u64, most: u64) -> Type {
    Type::Duration(Duration::from_secs(least), Duration::new(most, 999_999_999))
}

const fn millis(least: u64, most_seconds: u64) -> Type {
    Type::Duration(Duration::from_millis(least), Duration::from_secs(most_seconds))
}

/// Each row is `CONSTANT = key, [objects], type, default, writer, description;`.
macro_rules! table {
    ($(
        $name:ident = $key:literal, [$($object:ident),+], $kind:expr, $default:literal, $writer:ident, $text:literal;
    )+) => {
        pub(crate) mod keys {
            $(#[doc = $text] pub const $name: &str = $key;)+
        }
        use keys::*;

        pub static TABLE: &[Setting] = &[$(Setting {
            key: $name,
            objects: &[$($object),+],
            kind: $kind,
            default: $default,
            writer: Writer::$writer,
            description: $text,
        }),+];
    };
}

table! {
    // Routes
    ROUTE_LABEL = "skep.route", [Service], Routes, "", Stack,
        "Where the gateway serves the service";
    NAMED_ROUTE_LABEL = "skep.route.NAME", [Service], Routes, "", Stack,
        "Further routes, whose options are `skep.route.NAME.OPTION`";
    ROUTE_PORT_LABEL = "skep.route.port", [Service, Ingress], Number(1, 65535), "80", Stack,
        "The port of the tasks";
    ROUTE_EXACT_LABEL = "skep.route.exact", [Service, Ingress], Flag, "false", Stack,
        "The path is no prefix";
    ROUTE_PROTOCOL_LABEL = "skep.route.protocol", [Service, Ingress], Choice(&["http", "h2c", "grpc", "https"]), "http",
        Stack, "The protocol towards the tasks";
    ROUTE_TLS_LABEL = "skep.route.tls", [Service, Ingress], Secret("auto, internal, none or the name of a secret"),
        "auto", Stack, "Where the certificate comes from; a secret has chain and key in PEM";
    ROUTE_TLS_KEY_LABEL = "skep.route.tls-key", [Service], Secret("the name of a secret"), "", Stack,
        "The key, if the secret of `tls` has only the chain";
    ROUTE_REDIRECT_HTTP_LABEL = "skep.route.redirect-http", [Service, Ingress], Flag, "true", Stack,
        "Plain requests get 308 once there is a certificate";
    ROUTE_STRIP_PATH_LABEL = "skep.route.strip-path", [Service, Ingress], Flag, "false", Stack,
        "Tasks get the path without the route's prefix";
    ROUTE_REDIRECT_TO_LABEL = "skep.route.redirect-to", [Service, Ingress], Url, "", Stack,
        "Where requests are redirected, with the rest of their path";
    ROUTE_ALLOW_LABEL = "skep.route.allow", [Service, Ingress], Networks, "", Stack,
        "The addresses and networks of clients; others get 403";
    ROUTE_BASIC_AUTH_LABEL = "skep.route.basic-auth", [Service], Secret("the name of a secret"), "", Stack,
        "The users, in the format of `htpasswd`; others get 401";
    ROUTE_STICKY_LABEL = "skep.route.sticky", [Service, Ingress], Flag, "false", Stack,
        "A cookie keeps a browser with its task";
    ROUTE_HOLD_LABEL = "skep.route.hold", [Service, Ingress], seconds(0, HOUR), "30s", Stack,
        "How long a request waits for a task that accepts it";
    ROUTE_DRAIN_LABEL = "skep.route.drain", [Service, Ingress], seconds(0, HOUR), "30s", Stack,
        "How long a task that is to stop waits for its requests";
    ROUTE_TIMEOUT_LABEL = "skep.route.timeout", [Service, Ingress], seconds(1, 7 * DAY), "5m", Stack,
        "The time from the end of a request to the head of its response";
    ROUTE_MAX_BODY_LABEL = "skep.route.max-body", [Service, Ingress], Size, "", Stack,
        "Larger requests get 413";
    ROUTE_GROUP_LABEL = "skep.route.group", [Service, Ingress], Text("a name"), "", Stack,
        "Services that name the same group may share a route";
    ROUTE_WEIGHT_LABEL = "skep.route.weight", [Service, Ingress], Percent, "", Stack,
        "The service's share of its group's requests";
    ROUTE_REQUEST_HEADERS_LABEL = "skep.route.request-headers", [Service, Ingress], Filter(Syntax::Headers), "", Stack,
        "Headers that tasks get; an empty value removes one";
    ROUTE_RESPONSE_HEADERS_LABEL = "skep.route.response-headers", [Service, Ingress],
        Filter(Syntax::Headers), "", Stack, "Headers that clients get; an empty value removes one";
    ROUTE_HSTS_LABEL = "skep.route.hsts", [Service, Ingress], seconds(0, 3650 * DAY), "", Stack,
        "How long browsers use only HTTPS for the host";
    ROUTE_HSTS_SUBDOMAINS_LABEL = "skep.route.hsts-subdomains", [Service, Ingress], Flag, "false", Stack,
        "Also for all names below it";
    ROUTE_HSTS_PRELOAD_LABEL = "skep.route.hsts-preload", [Service, Ingress], Flag, "false", Stack,
        "The host may be added to the browsers' own list";
    ROUTE_CORS_ORIGINS_LABEL = "skep.route.cors-origins", [Service, Ingress], Filter(Syntax::Origins), "", Stack,
        "The sites whose scripts may read responses";
    ROUTE_CORS_METHODS_LABEL = "skep.route.cors-methods", [Service, Ingress],
        Filter(Syntax::Names), "GET,HEAD,POST,PUT,PATCH,DELETE", Stack, "The methods that they may use";
    ROUTE_CORS_HEADERS_LABEL = "skep.route.cors-headers", [Service, Ingress], Filter(Syntax::Names), "", Stack,
        "The headers that they may send, if not all";
    ROUTE_CORS_EXPOSE_LABEL = "skep.route.cors-expose", [Service, Ingress], Filter(Syntax::Names), "", Stack,
        "Further headers that they may read";
    ROUTE_CORS_CREDENTIALS_LABEL = "skep.route.cors-credentials", [Service, Ingress], Flag, "false", Stack,
        "They may use the user's cookies";
    ROUTE_CORS_MAX_AGE_LABEL = "skep.route.cors-max-age", [Service, Ingress], seconds(0, 365 * DAY), "10m", Stack,
        "How long browsers keep the answer to a preflight";
    ROUTE_FORWARD_AUTH_LABEL = "skep.route.forward-auth", [Service, Ingress], Filter(Syntax::AuthUrl), "", Stack,
        "It is asked about each request, and admits it with a status of 2xx";
    ROUTE_AUTH_HEADERS_LABEL = "skep.route.forward-auth-headers", [Service, Ingress],
        Filter(Syntax::OwnNames), "", Stack,
        "The headers of its answer that tasks get, if not those of Authelia and oauth2-proxy";
    ROUTE_AUTH_SIGN_IN_LABEL = "skep.route.forward-auth-sign-in", [Service, Ingress],
        Filter(Syntax::Template), "", Stack, "Where a client is redirected if it answers 401";
    ROUTE_RATE_LIMIT_LABEL = "skep.route.rate-limit", [Service, Ingress], Filter(Syntax::Rates), "", Stack,
        "The requests of one client on one node; further ones get 429";
    ROUTE_RATE_EXEMPT_LABEL = "skep.route.rate-limit-exempt", [Service, Ingress], Networks, "", Stack,
        "The clients without that limit";
    ROUTE_COMPRESS_LABEL = "skep.route.compress", [Service, Ingress], Flag, "false", Stack,
        "Text is sent with zstd or gzip";
    ROUTE_REDIRECT_URL_LABEL = "skep.route.redirect-url", [Service, Ingress], Filter(Syntax::Template), "", Stack,
        "Where requests are redirected, without their path";
    ROUTE_REDIRECT_STATUS_LABEL = "skep.route.redirect-status", [Service, Ingress],
        Choice(&["301", "302", "303", "307", "308"]), "308", Stack, "The status of `redirect-to` and `redirect-url`";
    ROUTE_REDIRECT_ROOT_LABEL = "skep.route.redirect-root", [Service, Ingress], Filter(Syntax::Template), "", Stack,
        "Where requests for the route's own path are redirected, with 302";

    // Autoscaling and canaries
    AUTOSCALE_MIN_LABEL = "skep.autoscale.min", [Service], Number(0, MAX_TASKS), "1", Stack,
        "The fewest tasks";
    AUTOSCALE_MAX_LABEL = "skep.autoscale.max", [Service], Number(1, MAX_TASKS), "", Stack,
        "The most tasks; autoscaling needs it";
    AUTOSCALE_CPU_LABEL = "skep.autoscale.cpu", [Service], Cpu, "", Stack,
        "The CPU that each task should use; 70% if there is no other target";
    AUTOSCALE_MEMORY_LABEL = "skep.autoscale.memory", [Service], Memory, "", Stack,
        "The memory that each task should use";
    AUTOSCALE_REQUESTS_LABEL = "skep.autoscale.requests", [Service], Number(1, MAX_TASKS), "", Stack,
        "The requests in flight that each task should have";
    AUTOSCALE_IDLE_LABEL = "skep.autoscale.idle", [Service], seconds(5, 30 * DAY), "10m", Stack,
        "With a minimum of 0, the time without a request after which no task runs";
    AUTOSCALE_TOGETHER_LABEL = "skep.autoscale.together", [Service], Flag, "false", Stack,
        "With a minimum of 0, the services of a stack that have it sleep and wake as one, also those without a route";
    AUTOSCALE_WINDOW_LABEL = "skep.autoscale.window", [Service], seconds(0, 30 * DAY), "5m", Stack,
        "The service shrinks to the most tasks that it has needed in this time";
    CANARY_STEPS_LABEL = "skep.canary.steps", [Service], Steps, "10,50", Stack,
        "The shares of the requests that a new version gets before the update continues";
    CANARY_INTERVAL_LABEL = "skep.canary.interval", [Service], seconds(1, 7 * DAY), "1m", Stack,
        "The length of each step";
    CANARY_NO_TRAFFIC_LABEL = "skep.canary.no-traffic", [Service], Choice(&["pause", "continue"]), "continue", Stack,
        "What a step does that has too few requests to judge";

    // Scheduled jobs
    SCHEDULE_LABEL = "skep.schedule", [Service], Schedule("a schedule like 0 3 * * * or @daily"), "", Stack,
        "When a job runs";
    ZONE_LABEL = "skep.schedule.timezone", [Service], ZONE, "", Stack,
        "The time zone of the schedule, if it is not UTC";
    CONCURRENCY_LABEL = "skep.schedule.concurrency", [Service], Choice(&["forbid", "replace", "allow"]), "forbid",
        Stack, "What a run does while the previous one is still running";
    DEADLINE_LABEL = "skep.schedule.deadline-seconds", [Service], Seconds, "", Stack,
        "How late a missed run still starts";
    SUSPENDED_LABEL = "skep.schedule.suspended", [Service], Flag, "false", Stack,
        "No runs start";

    // Other settings of services
    DEPENDS_ON_LABEL = "skep.depends-on", [Service], Text("a list of SERVICE:CONDITION"), "", Stack,
        "What the tasks wait for; `depends_on` of a Compose file sets it";
    START_TIMEOUT_LABEL = "skep.start-timeout", [Service], seconds(0, DAY), "3m", Stack,
        "The time in which a new task must listen on the ports of its routes, and on published ones; with `0s` it is ready at its start";
    JUDGE_ANSWERS_LABEL = "skep.judge-answers", [Service], Choice(&["true", "false"]), "true", Stack,
        "With `false`, a release of a Compose file does not fail for errors that the service answers on its routes";
    CONTAINER_NAME_LABEL = "skep.container-name", [Service], Text("a name"), "", Stack,
        "A name for the container of its task; `container_name` of a Compose file sets it";
    EXPOSE_LABEL = "skep.expose", [Service], Text("ports, separated by commas"), "", Stack,
        "Ports that inspections of its containers show without publishing them; `expose` of a Compose file sets it";
    REACHABLE_LABEL = "skep.reachable", [Service], Choice(&["healthy", "started"]), "healthy", Stack,
        "With `started`, the service's name and published ports lead to tasks that are not ready, while there is no other; the default of services that restart in place";
    REBALANCE_LABEL = "skep.rebalance", [Service], Choice(&["auto", "once"]), "", Stack,
        "Moves running tasks so that they are spread over the nodes";
    KEEP_LOGS_LABEL = "skep.keep-logs", [Service], seconds(0, 365 * DAY), "", Stack,
        "How long nodes keep the logs and failures of its tasks, if not as `--keep-logs` says; `0s` keeps none";
    VOLUME_POLICY_LABEL = "skep.volume-policy", [Service], Choice(&POLICIES), "follow", Stack,
        "What a task does when the node with its volume cannot take it; `move` is the first name of `empty`";
    VOLUME_WRITERS_LABEL = "skep.volume-writers", [Service], Choice(&[ONE, MANY]), "one", Stack,
        "Whether a task may start on a volume that the task before it still writes to";
    BEFORE_BACKUP_LABEL = "skep.backup.before", [Service, PodTemplate], COMMAND, "", Stack,
        "Runs in the container before a backup of its volume";
    AFTER_BACKUP_LABEL = "skep.backup.after", [Service, PodTemplate], COMMAND, "", Stack,
        "Runs after a backup, also after a failure";
    DUMP_LABEL = "skep.backup.dump", [Service, PodTemplate], COMMAND, "", Stack,
        "Its output is saved with the backup";
    HOOK_TIMEOUT_LABEL = "skep.backup.timeout", [Service, PodTemplate], millis(1000, DAY), "5m", Stack,
        "The time for each of these commands";
    HOOK_CONTAINER_LABEL = "skep.backup.container", [Service, PodTemplate], Text("a name"), "", Stack,
        "The container of a pod in which they run, if not the first that mounts the volume";

    // Volumes
    PER_NODE_LABEL = "skep.per-node", [Volume], Flag, "false", Stack,
        "Under `skep apply`, each node has its own volume of this name, as in Swarm";
    BACKUP_LABEL = "skep.backup", [Volume, Claim], Schedule("never or a schedule"), "never", Stack,
        "When backups begin";
    BACKUP_ZONE_LABEL = "skep.backup.timezone", [Volume, Claim], ZONE, "", Stack,
        "The time zone of the schedule, if it is not UTC";
    BACKUP_TARGET_LABEL = "skep.backup.target", [Volume, Claim], Text("a name"), "", Stack,
        "Where backups go, if not to the target used last, or the only one";
    BACKUP_KEEP_LABEL = "skep.backup.keep", [Volume, Claim], Text("all, or counts like daily=7,weekly=4"), "all", Stack,
        "The backups that are kept";
    // Each standby costs the volume's containers a pause in every interval.
    STANDBY_LABEL = "skep.standby", [Volume, Claim], Number(0, 4), "0", Stack,
        "The number of copies on other nodes";
    STANDBY_INTERVAL_LABEL = "skep.standby.every", [Volume, Claim], millis(1000, DAY), "30s", Stack,
        "The time between the rounds that update them";
    FAILOVER_LABEL = "skep.failover", [Volume, Claim], Choice(&["manual", "auto"]), "manual", Stack,
        "Whether a standby takes over by itself";
    MAX_LOSS_LABEL = "skep.failover.max-loss", [Volume, Claim], millis(30_000, 365 * DAY), "5m", Stack,
        "An older copy takes over only if an operator accepts the loss";
    CONSISTENCY_LABEL = "skep.consistency", [Volume, Claim], Choice(&["freeze", "live"]), "freeze", Stack,
        "Whether containers are frozen while the volume is read";
    MAX_PAUSE_LABEL = "skep.max-pause", [Volume, Claim], millis(10, HOUR), "5s", Stack,
        "The longest freeze";
    RESTORE_FROM_LABEL = "skep.restore-from", [Volume, Claim], Text("TARGET/VOLUME"), "", Admin,
        "The volume whose latest backup fills this one when it is new";

    // Nodes
    ALLOW_LABEL = "io.skep.allow", [Node], Text("a list of privileged, device and socket"), "", Admin,
        "The additional privileges that tasks may have there; `skep node policy` sets it";
    LEAVE_VOLUMES_LABEL = "io.skep.leave-volumes", [Node], ANY, "", Admin,
        "The volumes of the drained node stay; it is removed when the drain ends";
    TAINT_LABEL = "io.skep.taint.EFFECT/KEY", [Node], ANY, "", Admin,
        "A taint with its value; `kubectl taint` sets it";
    SSH_LABEL = "skep.ssh", [Node], Text("a destination of ssh"), "", Admin,
        "How `skep cluster` reaches the server";
    PUBLIC_ADDRESS_LABEL = "skep.public-address", [Node], Text("addresses with commas, or none"), "", Admin,
        "What the DNS records of routes have for the node";

    // What Kubernetes cannot express
    DEFAULTS_ANNOTATION = "skep.defaults", [Workload], Text("docker"), "", Admin,
        "Missing settings have Docker's defaults, not those of Kubernetes";
    NAME_ANNOTATION = "skep.name", [Workload, KubernetesService], Text("a name"), "", Admin,
        "Its name in the stack, if Kubernetes does not allow that name";
    NETWORKS_ANNOTATION = "skep.networks", [Workload], JSON, "", Admin,
        "Its networks by name; `null` for one that must exist";
    SPEC_ANNOTATION = "skep.spec", [Workload], JSON, "", Admin,
        "Further settings of its service's spec, as a merge patch (RFC 7396)";
    FILES_ANNOTATION = "skep.files", [ConfigMapOrSecret], JSON, "", Admin,
        "The names of its configs or secrets in the cluster, by key";

    // Compose files
    ROUTE_KEY = "x-route", [ComposeService],
        Mapping { short: "a route, a port or false, also in a list", family: ROUTE_LABEL,
            renamed: &[("host", ROUTE_LABEL), ("path", ROUTE_LABEL)] },
        "", Stack, "Sets `skep.route` and its options; `host` and `path` may be lists";
    PRE_DEPLOY_KEY = "x-pre-deploy", [ComposeService], Text("a mapping with command, like a step of pre_start"), "",
        Stack, "Runs once for a new or changed service, before any task is replaced";
    AUTOSCALE_KEY = "x-autoscale", [ComposeDeploy],
        Mapping { short: "MIN-MAX or false", family: crate::labels::AUTOSCALE_LABEL, renamed: &[] },
        "", Stack, "Sets `skep.autoscale.*`";
    CANARY_KEY = "x-canary", [ComposeDeploy],
        Mapping { short: "true or false", family: crate::labels::CANARY_LABEL, renamed: &[] },
        "", Stack, "Sets `skep.canary.*`";
    SCHEDULE_KEY = "x-schedule", [ComposeDeploy],
        Mapping { short: "a schedule", family: SCHEDULE_LABEL,
            renamed: &[("times", SCHEDULE_LABEL), ("deadline", DEADLINE_LABEL), ("suspend", SUSPENDED_LABEL)] },
        "", Stack, "Sets `skep.schedule` and its options";

    // What skep records about stacks
    FILE_LABEL = "io.skep.stack.file", [SecretOrConfig], ANY, "", Apply,
        "Its key in the manifest, since its name in the cluster may have a number appended";
    EMPTY_LABEL = "io.skep.empty", [SecretOrConfig], ANY, "", Apply,
        "It has no content, which is refused without this label";
    REVISION_LABEL = "skep.stack.revision", [SecretOrConfig], ANY, "", Skep,
        "The number of the stack's revision that the config stores, with all its variables";
    PART_LABEL = "skep.stack.part", [SecretOrConfig], ANY, "", Skep,
        "The part of the revision and the number of parts, like `1/3`";
    FAILED_LABEL = "skep.stack.failed", [SecretOrConfig], ANY, "", Skep,
        "On the first part of a revision: whether its services failed to converge";

    // What skep records about objects of Kubernetes
    OBJECT_LABEL = "skep.kubernetes", [Service], ANY, "", Skep,
        "The original object, as `KIND NAMESPACE/NAME`";
    DOCUMENT_LABEL = "io.skep.document", [Service], ANY, "", Skep,
        "The id of the document that it was made from; they are removed together";
    APPLIED_LABEL = "io.skep.applied", [Service], ANY, "", Skep,
        "The generation and the digest of the document's spec that it was last given";
    TEMPLATE_LABEL = "io.skep.template", [Service], ANY, "", Skep,
        "The hash of the template that its tasks are created from";
    GUEST_LABEL = "io.skep.guest-of", [Service, PodTemplate], ANY, "", Skep,
        "The task that an ephemeral container debugs";
    GUEST_TARGET_ANNOTATION = "io.skep.guest-target", [PodTemplate], ANY, "", Skep,
        "The `targetContainerName` of an ephemeral container";
    CONTENT_LABEL = "io.skep.content", [SecretOrConfig], ANY, "", Skep,
        "The document and generation that the content is from";
    NETWORK_LABEL = "io.skep.planned", [Network], ANY, "", Skep,
        "It was made for a namespace";
    SERVICE_LABEL = "skep.service", [KubernetesLabel], ANY, "", Skep,
        "On pods of Docker's services, for selectors: the service's name";
    SELECTOR_LABEL = "skep.service/NAME", [KubernetesLabel], ANY, "", Skep,
        "On exported pods, for the selector of a Service that several workloads share";
    DOCKER_SERVICE_ANNOTATION = "skep.docker-service", [Workload, KubernetesService], ANY, "", Skep,
        "The name of the Docker service that the object shows";
    HIDDEN_TEMPLATE_ANNOTATION = "skep.hidden-template", [PodTemplate], ANY, "", Skep,
        "Values of the template are hidden; the name of its revision";
    ENFORCED_ANNOTATION = "io.skep.enforced", [Binding], ANY, "", Skep,
        "The binding, IngressClass or guard of an Ingress has an effect; set when it is written, and not shown";
    MEMBERS_LABEL = "io.skep.members", [Service], ANY, "", EarlierRelease,
        "The `podManagementPolicy` of a StatefulSet";
    PARTITION_LABEL = "io.skep.partition", [Service], ANY, "", EarlierRelease,
        "The `partition` of a StatefulSet, or the strategy `OnDelete`";
    RUN_DEADLINE_LABEL = "io.skep.deadline-seconds", [Service], ANY, "", EarlierRelease,
        "The `activeDeadlineSeconds` of a Job";
    BACKOFF_LIMIT_LABEL = "io.skep.backoff-limit", [Service], ANY, "", EarlierRelease,
        "The `backoffLimit` of a Job";

    // What skep records about other objects
    RUN_OF_LABEL = "skep.run-of", [Service], ANY, "", Skep,
        "On the job of `skep service run`: the name of the original";
    MOVED_LABEL = "io.skep.moved", [Service, Container], ANY, "", Skep,
        "In a swarm that is being imported: what the service was before it was stopped";
    CONTAINER_LABEL = "skep.container", [Container], ANY, "", Skep,
        "Its name among the containers of its task";
    PRE_DEPLOY_LABEL = "io.skep.pre-deploy", [Container], ANY, "", Skep,
        "It runs a pre-deploy step of its service";
    PINNED_LABEL = "skep.pinned", [Volume], ANY, "", Skep,
        "It keeps the tasks that use it on its node";
    SCRATCH_LABEL = "skep.task", [Volume], ANY, "", Skep,
        "The id of the task with which it is removed";
    IPV6_LABEL = "io.skep.ipv6", [Engine], ANY, "", Skep,
        "`true` where tasks can use IPv6 addresses";
    DOCKER_SOCKET_LABEL = "io.skep.docker-socket", [Engine], ANY, "", Skep,
        "`false` where the host had no `/var/run/docker.sock` when the daemon started";
}
