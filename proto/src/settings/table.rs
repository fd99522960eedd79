//! The rows. Clusters store the keys, so none may change.

use std::time::Duration;

use super::Object::{
    Binding, Claim, ComposeDeploy, ComposeService, ConfigMapOrSecret, Container, Engine, Ingress, KubernetesLabel,
    KubernetesService, Network, Node, PodTemplate, SecretOrConfig, Service, Volume, Workload,
};
use super::Type::{
    Choice, Cpu, Filter, Flag, Integer, Mapping, Memory, Networks, Number, Percent, Routes, Schedule, Seconds, Secret,
    Size, Steps, Text, Url,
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
        "The port of the tasks to which the gateway sends requests";
    ROUTE_EXACT_LABEL = "skep.route.exact", [Service, Ingress], Flag, "false", Stack,
        "The route matches only its exact path, and not the paths below it";
    ROUTE_PROTOCOL_LABEL = "skep.route.protocol", [Service, Ingress], Choice(&["http", "h2c", "grpc", "https"]), "http",
        Stack, "The protocol that the gateway uses to reach the tasks";
    ROUTE_TLS_LABEL = "skep.route.tls", [Service, Ingress], Secret("auto, internal, none or the name of a secret"),
        "auto", Stack, "Where the certificate comes from; a secret must hold the certificate chain and the key in PEM";
    ROUTE_TLS_KEY_LABEL = "skep.route.tls-key", [Service], Secret("the name of a secret"), "", Stack,
        "The secret with the private key, if the secret of `tls` holds only the certificate chain";
    ROUTE_REDIRECT_HTTP_LABEL = "skep.route.redirect-http", [Service, Ingress], Flag, "true", Stack,
        "Plain HTTP requests are redirected to HTTPS with status 308, once the host has a certificate";
    ROUTE_STRIP_PATH_LABEL = "skep.route.strip-path", [Service, Ingress], Flag, "false", Stack,
        "Tasks get the path without the route's prefix";
    ROUTE_REDIRECT_TO_LABEL = "skep.route.redirect-to", [Service, Ingress], Url, "", Stack,
        "Where requests are redirected, with the rest of their path";
    ROUTE_ALLOW_LABEL = "skep.route.allow", [Service, Ingress], Networks, "", Stack,
        "The addresses and networks of the clients that may use the route; other clients get 403";
    ROUTE_BASIC_AUTH_LABEL = "skep.route.basic-auth", [Service], Secret("the name of a secret"), "", Stack,
        "The secret that lists the allowed users, in the format of `htpasswd`; other clients get 401";
    ROUTE_STICKY_LABEL = "skep.route.sticky", [Service, Ingress], Flag, "false", Stack,
        "A cookie sends all requests of a browser to the same task";
    ROUTE_HOLD_LABEL = "skep.route.hold", [Service, Ingress], seconds(0, HOUR), "30s", Stack,
        "How long a request waits for a task that accepts it";
    ROUTE_DRAIN_LABEL = "skep.route.drain", [Service, Ingress], seconds(0, HOUR), "30s", Stack,
        "How long a task may finish its requests in flight before it is stopped";
    ROUTE_TIMEOUT_LABEL = "skep.route.timeout", [Service, Ingress], seconds(1, 7 * DAY), "5m", Stack,
        "How long a task may take to begin its response after the end of the request";
    ROUTE_MAX_BODY_LABEL = "skep.route.max-body", [Service, Ingress], Size, "", Stack,
        "The maximum size of a request's body; larger requests get 413";
    ROUTE_GROUP_LABEL = "skep.route.group", [Service, Ingress], Text("a name"), "", Stack,
        "Services that name the same group may share a route";
    ROUTE_WEIGHT_LABEL = "skep.route.weight", [Service, Ingress], Percent, "", Stack,
        "The service's share of its group's requests";
    ROUTE_REQUEST_HEADERS_LABEL = "skep.route.request-headers", [Service, Ingress], Filter(Syntax::Headers), "", Stack,
        "Headers that are set on requests to the tasks; an empty value removes the header";
    ROUTE_RESPONSE_HEADERS_LABEL = "skep.route.response-headers", [Service, Ingress],
        Filter(Syntax::Headers), "", Stack,
        "Headers that are set on responses to clients; an empty value removes the header";
    ROUTE_HSTS_LABEL = "skep.route.hsts", [Service, Ingress], seconds(0, 3650 * DAY), "", Stack,
        "How long browsers use only HTTPS for the host";
    ROUTE_HSTS_SUBDOMAINS_LABEL = "skep.route.hsts-subdomains", [Service, Ingress], Flag, "false", Stack,
        "HSTS also applies to all subdomains of the host";
    ROUTE_HSTS_PRELOAD_LABEL = "skep.route.hsts-preload", [Service, Ingress], Flag, "false", Stack,
        "The host may be added to the HSTS preload list of browsers";
    ROUTE_CORS_ORIGINS_LABEL = "skep.route.cors-origins", [Service, Ingress], Filter(Syntax::Origins), "", Stack,
        "The sites whose scripts may read responses";
    ROUTE_CORS_METHODS_LABEL = "skep.route.cors-methods", [Service, Ingress],
        Filter(Syntax::Names), "GET,HEAD,POST,PUT,PATCH,DELETE", Stack,
        "The methods that scripts from `cors-origins` may use";
    ROUTE_CORS_HEADERS_LABEL = "skep.route.cors-headers", [Service, Ingress], Filter(Syntax::Names), "", Stack,
        "The headers that scripts from `cors-origins` may send; by default, all headers";
    ROUTE_CORS_EXPOSE_LABEL = "skep.route.cors-expose", [Service, Ingress], Filter(Syntax::Names), "", Stack,
        "Additional response headers that scripts from `cors-origins` may read";
    ROUTE_CORS_CREDENTIALS_LABEL = "skep.route.cors-credentials", [Service, Ingress], Flag, "false", Stack,
        "Scripts from `cors-origins` may send requests with the user's cookies";
    ROUTE_CORS_MAX_AGE_LABEL = "skep.route.cors-max-age", [Service, Ingress], seconds(0, 365 * DAY), "10m", Stack,
        "How long browsers keep the answer to a preflight";
    ROUTE_FORWARD_AUTH_LABEL = "skep.route.forward-auth", [Service, Ingress], Filter(Syntax::AuthUrl), "", Stack,
        "The authentication service that the gateway asks about each request; a 2xx status admits the request";
    ROUTE_AUTH_HEADERS_LABEL = "skep.route.forward-auth-headers", [Service, Ingress],
        Filter(Syntax::OwnNames), "", Stack,
        "The response headers of the authentication service that are passed to the tasks; by default, the headers in \
         which Authelia and oauth2-proxy name the user";
    ROUTE_AUTH_SIGN_IN_LABEL = "skep.route.forward-auth-sign-in", [Service, Ingress],
        Filter(Syntax::Template), "", Stack, "Where a client is redirected if the authentication service answers 401";
    ROUTE_RATE_LIMIT_LABEL = "skep.route.rate-limit", [Service, Ingress], Filter(Syntax::Rates), "", Stack,
        "The rate of requests that one client may send to one node; further requests get 429";
    ROUTE_RATE_EXEMPT_LABEL = "skep.route.rate-limit-exempt", [Service, Ingress], Networks, "", Stack,
        "The clients to which `rate-limit` does not apply";
    ROUTE_COMPRESS_LABEL = "skep.route.compress", [Service, Ingress], Flag, "false", Stack,
        "Text responses are compressed with zstd or gzip";
    ROUTE_REDIRECT_URL_LABEL = "skep.route.redirect-url", [Service, Ingress], Filter(Syntax::Template), "", Stack,
        "Where requests are redirected, without their path";
    ROUTE_REDIRECT_STATUS_LABEL = "skep.route.redirect-status", [Service, Ingress],
        Choice(&["301", "302", "303", "307", "308"]), "308", Stack, "The status of `redirect-to` and `redirect-url`";
    ROUTE_REDIRECT_ROOT_LABEL = "skep.route.redirect-root", [Service, Ingress], Filter(Syntax::Template), "", Stack,
        "Where requests for the route's own path are redirected, with 302";

    // Autoscaling and canaries
    AUTOSCALE_MIN_LABEL = "skep.autoscale.min", [Service], Number(0, MAX_TASKS), "1", Stack,
        "The minimum number of tasks";
    AUTOSCALE_MAX_LABEL = "skep.autoscale.max", [Service], Number(1, MAX_TASKS), "", Stack,
        "The maximum number of tasks; autoscaling requires this label";
    AUTOSCALE_CPU_LABEL = "skep.autoscale.cpu", [Service], Cpu, "", Stack,
        "The CPU that each task should use; 70% if there is no other target";
    AUTOSCALE_MEMORY_LABEL = "skep.autoscale.memory", [Service], Memory, "", Stack,
        "The memory that each task should use";
    AUTOSCALE_REQUESTS_LABEL = "skep.autoscale.requests", [Service], Number(1, MAX_TASKS), "", Stack,
        "The requests in flight that each task should have";
    AUTOSCALE_IDLE_LABEL = "skep.autoscale.idle", [Service], seconds(5, 30 * DAY), "10m", Stack,
        "With a minimum of 0, the time without a request after which no task runs";
    AUTOSCALE_TOGETHER_LABEL = "skep.autoscale.together", [Service], Flag, "false", Stack,
        "All services of a stack that have this label and a minimum of 0 sleep and wake together, including services \
         without a route";
    AUTOSCALE_WINDOW_LABEL = "skep.autoscale.window", [Service], seconds(0, 30 * DAY), "5m", Stack,
        "The service shrinks only to the highest number of tasks that it has needed during this period";
    CANARY_STEPS_LABEL = "skep.canary.steps", [Service], Steps, "10,50", Stack,
        "The shares of the requests that a new version gets before the update continues";
    CANARY_INTERVAL_LABEL = "skep.canary.interval", [Service], seconds(1, 7 * DAY), "1m", Stack,
        "The length of each step";
    CANARY_NO_TRAFFIC_LABEL = "skep.canary.no-traffic", [Service], Choice(&["pause", "continue"]), "continue", Stack,
        "What happens if a step gets too few requests to judge the new version";

    // Scheduled jobs
    SCHEDULE_LABEL = "skep.schedule", [Service], Schedule("a schedule like 0 3 * * * or @daily"), "", Stack,
        "When a job runs";
    ZONE_LABEL = "skep.schedule.timezone", [Service], ZONE, "", Stack,
        "The time zone of the schedule, if it is not UTC";
    CONCURRENCY_LABEL = "skep.schedule.concurrency", [Service], Choice(&["forbid", "replace", "allow"]), "forbid",
        Stack, "What a run does while the previous one is still running";
    DEADLINE_LABEL = "skep.schedule.deadline-seconds", [Service], Seconds, "", Stack,
        "How long after its scheduled time a missed run may still start";
    SUSPENDED_LABEL = "skep.schedule.suspended", [Service], Flag, "false", Stack,
        "The schedule is suspended, so it starts no runs";

    // Other settings of services
    DEPENDS_ON_LABEL = "skep.depends-on", [Service], Text("a list of SERVICE:CONDITION"), "", Stack,
        "What the tasks wait for; `depends_on` of a Compose file sets it";
    START_TIMEOUT_LABEL = "skep.start-timeout", [Service], seconds(0, DAY), "3m", Stack,
        "The time within which a new task must listen on the ports of its routes and on its published ports; with \
         `0s`, the task is ready as soon as it starts";
    JUDGE_ANSWERS_LABEL = "skep.judge-answers", [Service], Choice(&["true", "false"]), "true", Stack,
        "With `false`, error responses on the service's routes do not make a release of a Compose file fail";
    CONTAINER_NAME_LABEL = "skep.container-name", [Service], Text("a name"), "", Stack,
        "A name for the container of the service's task; `container_name` of a Compose file sets it";
    EXPOSE_LABEL = "skep.expose", [Service], Text("ports, separated by commas"), "", Stack,
        "Ports that `inspect` shows for the service's containers, but that are not published; `expose` of a Compose \
         file sets it";
    REACHABLE_LABEL = "skep.reachable", [Service], Choice(&["healthy", "started"]), "healthy", Stack,
        "With `started`, the service's name and published ports lead to tasks that are not ready, as long as no task \
         is ready. `started` is the default for services that restart in place";
    CONFIDENTIAL_LABEL = "skep.confidential", [Service, Container], Text("keys of labels, separated by commas"), "",
        Stack, "The labels whose values only admins see; an apply adds those that have the value of a stored variable";
    REBALANCE_LABEL = "skep.rebalance", [Service], Choice(&["auto", "once"]), "", Stack,
        "Moves running tasks so that they are spread over the nodes";
    PRIORITY_LABEL = "skep.priority", [Service], Integer, "0", Admin,
        "Scarce room goes to the service with the higher number, which may displace tasks of lower ones";
    DISPLACE_LABEL = "skep.displace", [Service], Flag, "true", Stack,
        "Whether the service's priority may displace tasks; otherwise its own tasks wait for room";
    BESIDE_LABEL = "skep.beside", [Service], Text("names of services, with commas"), "", Stack,
        "A new task goes only to a node that has a task of each of these services";
    APART_LABEL = "skep.apart", [Service], Text("names of services, with commas"), "", Stack,
        "A new task goes to no node that has a task of one of these services";
    MAX_SKEW_LABEL = "skep.max-skew", [Service], Number(1, 1_000_000), "", Stack,
        "A task waits rather than give a zone of the first spread preference more than so many tasks above another";
    PLACEMENT_LABEL = "skep.placement", [Service], Choice(&["spread", "pack"]), "spread", Stack,
        "With `pack`, tasks go to the fullest node that has room, and not to the emptiest; replicas still stay apart";
    KEEP_LOGS_LABEL = "skep.keep-logs", [Service], seconds(0, 365 * DAY), "", Stack,
        "How long nodes keep the logs and failures of the service's tasks; it overrides the daemon's `--keep-logs`, \
         and `0s` keeps none";
    VOLUME_POLICY_LABEL = "skep.volume-policy", [Service], Choice(&POLICIES), "follow", Stack,
        "What happens to a task that cannot run on the node that has its volume; `move` is an older name for `empty`";
    VOLUME_WRITERS_LABEL = "skep.volume-writers", [Service], Choice(&[ONE, MANY]), "one", Stack,
        "With `many`, a new task may start while the task that it replaces still writes to the volume";
    BEFORE_BACKUP_LABEL = "skep.backup.before", [Service, PodTemplate], COMMAND, "", Stack,
        "Runs in the container before a backup of its volume";
    AFTER_BACKUP_LABEL = "skep.backup.after", [Service, PodTemplate], COMMAND, "", Stack,
        "Runs in the container once a backup has copied its volume, and also if the backup has failed";
    DUMP_LABEL = "skep.backup.dump", [Service, PodTemplate], COMMAND, "", Stack,
        "Runs in the container before a backup, and its output is saved with the backup";
    HOOK_TIMEOUT_LABEL = "skep.backup.timeout", [Service, PodTemplate], millis(1000, DAY), "5m", Stack,
        "The time limit for each of the commands `before`, `dump` and `after`";
    HOOK_CONTAINER_LABEL = "skep.backup.container", [Service, PodTemplate], Text("a name"), "", Stack,
        "The pod's container in which the backup commands run; by default, the first that mounts the volume";

    // Volumes
    PER_NODE_LABEL = "skep.per-node", [Volume], Flag, "false", Stack,
        "Under `skep apply`, each node has its own volume of this name, as in Swarm";
    BACKUP_LABEL = "skep.backup", [Volume, Claim], Schedule("never or a schedule"), "never", Stack,
        "When backups begin";
    BACKUP_ZONE_LABEL = "skep.backup.timezone", [Volume, Claim], ZONE, "", Stack,
        "The time zone of the schedule, if it is not UTC";
    BACKUP_TARGET_LABEL = "skep.backup.target", [Volume, Claim], Text("a name"), "", Stack,
        "The backup target; by default, the target that was used last, or the only target";
    BACKUP_KEEP_LABEL = "skep.backup.keep", [Volume, Claim], Text("all, or counts like daily=7,weekly=4"), "all", Stack,
        "The backups that are kept";
    // Each standby costs the volume's containers a pause in every interval.
    STANDBY_LABEL = "skep.standby", [Volume, Claim], Number(0, 4), "0", Stack,
        "The number of copies on other nodes";
    STANDBY_INTERVAL_LABEL = "skep.standby.every", [Volume, Claim], millis(1000, DAY), "30s", Stack,
        "The time between two rounds, which update the standbys";
    FAILOVER_LABEL = "skep.failover", [Volume, Claim], Choice(&["manual", "auto"]), "manual", Stack,
        "Whether a standby takes over by itself";
    MAX_LOSS_LABEL = "skep.failover.max-loss", [Volume, Claim], millis(30_000, 365 * DAY), "5m", Stack,
        "A standby that is further behind than this takes over only if an operator accepts the loss";
    CONSISTENCY_LABEL = "skep.consistency", [Volume, Claim], Choice(&["freeze", "live"]), "freeze", Stack,
        "Whether containers are frozen while the volume is read";
    MAX_PAUSE_LABEL = "skep.max-pause", [Volume, Claim], millis(10, HOUR), "5s", Stack,
        "The longest time for which containers are frozen while the volume is read";
    RESTORE_FROM_LABEL = "skep.restore-from", [Volume, Claim], Text("TARGET/VOLUME"), "", Admin,
        "A new volume is filled from the latest backup of the volume that this label names";

    // Nodes
    ALLOW_LABEL = "io.skep.allow", [Node], Text("a list of privileged, device and socket"), "", Admin,
        "The additional privileges that tasks may have on the node; `skep node policy` sets it";
    LEAVE_VOLUMES_LABEL = "io.skep.leave-volumes", [Node], ANY, "", Admin,
        "A drain leaves the volumes on the node; the label is removed when the drain ends";
    FORCE_DRAIN_LABEL = "io.skep.force-drain", [Node], ANY, "", Admin,
        "A drain stops the node's tasks at once, also those that have no other place; the label is removed when the \
         drain ends";
    POOL_LABEL = "skep.pool", [Node], Text("a name"), "", Admin,
        "The node takes only tasks whose constraints name this label, or the node itself";
    TAINT_LABEL = "io.skep.taint.EFFECT/KEY", [Node], ANY, "", Admin,
        "A taint with its value; `kubectl taint` sets it";
    SSH_LABEL = "skep.ssh", [Node], Text("a destination of ssh"), "", Admin,
        "How `skep cluster` reaches the server";
    PUBLIC_ADDRESS_LABEL = "skep.public-address", [Node], Text("addresses with commas, or none"), "", Admin,
        "The node's addresses in the DNS records of routes; `none` keeps the node out of the records";

    // What Kubernetes cannot express
    DEFAULTS_ANNOTATION = "skep.defaults", [Workload], Text("docker"), "", Admin,
        "Missing settings have Docker's defaults, not those of Kubernetes";
    NAME_ANNOTATION = "skep.name", [Workload, KubernetesService], Text("a name"), "", Admin,
        "The object's name in the stack, if Kubernetes does not allow that name";
    NETWORKS_ANNOTATION = "skep.networks", [Workload], JSON, "", Admin,
        "The settings of the workload's networks, by name; `null` stands for a network that must already exist";
    SPEC_ANNOTATION = "skep.spec", [Workload], JSON, "", Admin,
        "Further settings for the spec of the workload's service, as a merge patch (RFC 7396)";
    FILES_ANNOTATION = "skep.files", [ConfigMapOrSecret], JSON, "", Admin,
        "For each key of the object, the name of its config or secret in the cluster";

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
        "The key of the secret or config in the manifest, since its name in the cluster may have a number appended";
    EMPTY_LABEL = "io.skep.empty", [SecretOrConfig], ANY, "", Apply,
        "The secret or config is empty; without this label, empty content is refused";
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
        "The id of the document that the service was made from; the two are removed together";
    APPLIED_LABEL = "io.skep.applied", [Service], ANY, "", Skep,
        "The generation and the digest of the document's spec that was last applied to the service";
    TEMPLATE_LABEL = "io.skep.template", [Service], ANY, "", Skep,
        "The hash of the template that the service's tasks are created from";
    GUEST_LABEL = "io.skep.guest-of", [Service, PodTemplate], ANY, "", Skep,
        "The task that an ephemeral container debugs";
    GUEST_TARGET_ANNOTATION = "io.skep.guest-target", [PodTemplate], ANY, "", Skep,
        "The `targetContainerName` of an ephemeral container";
    CONTENT_LABEL = "io.skep.content", [SecretOrConfig], ANY, "", Skep,
        "The document and generation that the content is from";
    NETWORK_LABEL = "io.skep.planned", [Network], ANY, "", Skep,
        "The network was created for a namespace";
    SERVICE_LABEL = "skep.service", [KubernetesLabel], ANY, "", Skep,
        "On pods of Docker's services, for selectors: the service's name";
    SELECTOR_LABEL = "skep.service/NAME", [KubernetesLabel], ANY, "", Skep,
        "On exported pods, for the selector of a Service that several workloads share";
    DOCKER_SERVICE_ANNOTATION = "skep.docker-service", [Workload, KubernetesService], ANY, "", Skep,
        "The name of the Docker service that the object shows";
    HIDDEN_TEMPLATE_ANNOTATION = "skep.hidden-template", [PodTemplate], ANY, "", Skep,
        "On a template whose values are hidden: the name of the template's revision";
    ENFORCED_ANNOTATION = "io.skep.enforced", [Binding], ANY, "", Skep,
        "The binding, the IngressClass or the guard of an Ingress is enforced. skep sets the annotation when the \
         object is written, and does not show it";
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
        "On the job of `skep service run`: the name of the service that the job was made from";
    MOVED_LABEL = "io.skep.moved", [Service, Container], ANY, "", Skep,
        "In a swarm that is being imported: what the service was before it was stopped";
    CONTAINER_LABEL = "skep.container", [Container], ANY, "", Skep,
        "The container's name among the containers of its task";
    PRE_DEPLOY_LABEL = "io.skep.pre-deploy", [Container], ANY, "", Skep,
        "The container runs a pre-deploy step of its service";
    PINNED_LABEL = "skep.pinned", [Volume], ANY, "", Skep,
        "The tasks that use the volume must stay on the volume's node";
    SCRATCH_LABEL = "skep.task", [Volume], ANY, "", Skep,
        "The id of a task; the volume is removed together with that task";
    IPV6_LABEL = "io.skep.ipv6", [Engine], ANY, "", Skep,
        "`true` if the node's tasks can use IPv6 addresses";
    DOCKER_SOCKET_LABEL = "io.skep.docker-socket", [Engine], ANY, "", Skep,
        "`false` if the host had no `/var/run/docker.sock` when the daemon started";
}
