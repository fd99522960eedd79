//! The labels have the forms of Traefik's manual, and of Authelia's guide for Traefik.

use skep_proto::model::route::Route;

use crate::fake::{self, FakeDisk};
use crate::stack::Stack;

const SSO: &str = "
  authelia:
    image: x
    labels:
      traefik.http.middlewares.authelia.forwardAuth.address: http://authelia:9091/api/authz/forward-auth
      traefik.http.middlewares.authelia.forwardAuth.trustForwardHeader: 'true'
      traefik.http.middlewares.authelia.forwardAuth.authResponseHeaders: Remote-User,Remote-Groups
";

fn read(keys: &str) -> Stack {
    let text = format!("services:\n  web:\n    image: x\n    {keys}{SSO}");
    fake::read(&[("f.yml", &text)], &fake::options(), &FakeDisk::default()).map_err(|error| error.to_string()).unwrap()
}

/// Each line is a label after `traefik.http.`.
fn hint(labels: &str) -> String {
    let labels: Vec<_> = labels.lines().map(|line| format!("'traefik.http.{}'", line.trim())).collect();
    read(&format!("deploy: {{labels: [{}]}}", labels.join(", "))).warnings.concat()
}

fn routes_of(hint: &str) -> Vec<Route> {
    let stack = read(&hint[hint.find("x-route: ").unwrap()..]);
    assert_eq!(stack.warnings, [""; 0]);
    stack.parts.services.iter().find(|service| service.key == "web").unwrap().spec.routes().to_vec()
}

#[test]
fn the_hint_can_be_pasted_and_says_the_same() {
    let hint = hint(
        "routers.plain.rule=Host(`a.example.com`)
         routers.plain.entrypoints=web
         routers.plain.middlewares=to-https
         middlewares.to-https.redirectscheme.scheme=https
         routers.web.rule=(Host(`a.example.com`) || Host(`b.example.com`)) && PathPrefix(`/api`)
         routers.web.tls.certresolver=le
         routers.web.middlewares=all,authelia@docker
         services.web.loadbalancer.server.port=3000
         middlewares.all.chain.middlewares=strip,safe,slow,zip
         middlewares.strip.stripprefix.prefixes=/api
         middlewares.safe.headers.stsSeconds=31536000
         middlewares.safe.headers.frameDeny=true
         middlewares.safe.headers.customResponseHeaders.X-Price=\"$$5\"
         middlewares.slow.ratelimit.average=6
         middlewares.slow.ratelimit.period=1m
         middlewares.zip.compress=true",
    );
    assert!(!hint.contains("WITHOUT"), "{hint}");
    let written = "x-route: {host: [a.example.com, b.example.com], path: /api, port: 3000, strip-path: true, hsts: 1y, \
                   response-headers: {X-Frame-Options: DENY, X-Price: '\"$$5\"'}, rate-limit: 6/m burst 1, compress: yes, \
                   forward-auth: 'http://authelia:9091/api/authz/forward-auth', \
                   forward-auth-headers: [Remote-User, Remote-Groups]}";
    assert_eq!(routes_of(&hint), routes_of(written));
}

#[test]
fn what_a_route_cannot_say_is_named_and_no_password_is_shown() {
    let hint = hint(
        "routers.a.rule=Host(`a.test`)
         routers.a.entrypoints=vpn
         routers.a.middlewares=users,secured@file,api,loop
         middlewares.api.headers.customrequestheaders.X-Api-Key=hash
         middlewares.users.basicauth.users=bob:hash
         middlewares.loop.chain.middlewares=loop
         routers.b.rule=Host(`b.test`) || Host(`c.test`) && Path(`/x`)
         routers.c.rule=Host(`d.test`) && ClientIP(`10.0.0.0/8`)",
    );
    for part in ["WITHOUT", "entry point vpn", "secured@file", "router b", "router c", "basic-auth", "further"] {
        assert!(hint.contains(part) && !hint.contains("hash"), "{part}: {hint}");
    }
}

#[test]
fn flags_of_hsts_that_browsers_ignore_are_left_out() {
    let route = |options: &str| {
        let options = options.split(' ').map(|option| format!("\nmiddlewares.safe.headers.{option}"));
        let router = "routers.web.rule=Host(`a.example.com`)\nrouters.web.middlewares=safe";
        routes_of(&hint(&format!("{router}{}", options.into_iter().collect::<String>())))
    };
    let written = |options: &str| routes_of(&format!("x-route: {{host: a.example.com, {options}}}"));
    assert_eq!(route("stsSeconds=31536000 stsPreload=true"), written("hsts: 1y"));
    assert_eq!(route("stsPreload=true stsIncludeSubdomains=true"), written(""));
    assert_eq!(
        route("stsSeconds=31536000 stsPreload=true stsIncludeSubdomains=true"),
        written("hsts: 1y, hsts-subdomains: true, hsts-preload: true")
    );
}

#[test]
fn a_hint_that_lacks_a_guard_cannot_be_pasted_unchanged() {
    for (labels, is_accepted) in [
        ("routers.a.middlewares=gzip@file", true),
        ("routers.a.middlewares=secured@file", false),
        ("routers.a.entrypoints=vpn", false),
        ("routers.a.middlewares=m\nmiddlewares.m.digestauth.users=x", false),
        ("routers.b.rule=Host(`a.test`) && PathRegexp(`^/admin`)\nrouters.b.middlewares=authelia", false),
    ] {
        let hint = hint(&format!("routers.a.rule=Host(`a.test`)\n{labels}"));
        let text = format!("services: {{web: {{image: x, {}}}}}", &hint[hint.find("x-route: ").unwrap()..]);
        let read = fake::read(&[("f.yml", &text)], &fake::options(), &FakeDisk::default());
        assert_eq!(read.is_ok(), is_accepted, "{hint}");
    }
}

const ROUTER: &str = "labels: ['traefik.http.routers.a.rule=Host(`a.test`)']";

#[test]
fn the_only_exposed_port_is_that_of_the_route() {
    for (ports, expected) in [("3000", "port: 3000"), ("3000/tcp", "port: 3000"), ("3000, 4000", "WITHOUT the port")] {
        let hint = read(&format!("{ROUTER}\n    expose: [{ports}]")).warnings.concat();
        assert!(hint.contains(expected), "{hint}");
    }
}

#[test]
fn files_that_run_traefik_get_no_hint() {
    for (image, has_hint) in [("traefik:v3.1", false), ("traefik/whoami", true)] {
        let hint = read(&format!("{ROUTER}\n  proxy: {{image: '{image}'}}")).warnings.concat();
        assert_eq!(hint.contains("x-route: "), has_hint, "{hint}");
    }
}
