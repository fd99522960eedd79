use skep_proto::model::Labels;
use skep_proto::model::autoscale::{Autoscale, Target};
use skep_proto::model::route::{self, Route, TaskProtocol, Tls};

use crate::fake::{self, FakeDisk};

const WEB: &str = "\
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec: {containers: [{name: web, image: web, ports: [{name: http, containerPort: 8080}]}]}
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {selector: {app: web}, ports: [{name: front, port: 80, targetPort: http}]}
---
";
const BACKEND: &str = "{service: {name: web, port: {number: 80}}}";

/// The labels of the Deployment, or the problems.
fn labels(objects: &str) -> Result<Labels, String> {
    let read = fake::read(&[("k.yml", &format!("{WEB}{objects}"))], &fake::options(), &FakeDisk::default());
    let stack = read.map_err(|problems| problems.into_error().to_string())?;
    Ok(stack.parts.services[0].spec.annotations.labels.to_labels())
}

/// `annotation` is one of ingress-nginx, and `more` continues the spec.
fn routes(annotations: &[&str], path: &str, more: &str) -> Result<Vec<Route>, String> {
    let annotations: Vec<_> = annotations.iter().map(|one| format!("nginx.ingress.kubernetes.io/{one}")).collect();
    let ingress = format!(
        "apiVersion: networking.k8s.io/v1\nkind: Ingress\nmetadata: {{name: web, annotations: {{{}}}}}\nspec:\n  \
         rules: [{{host: a.example.com, http: {{paths: [{{path: '{path}', pathType: Prefix, backend: {BACKEND}}}]}}}}]\n{more}",
        annotations.join(", ")
    );
    labels(&ingress).map(|labels| route::read(&labels).unwrap())
}

fn autoscale(version: &str, more: &str) -> Result<Autoscale, String> {
    let target = "scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: web}";
    let head = format!("apiVersion: autoscaling/{version}\nkind: HorizontalPodAutoscaler\nmetadata: {{name: web}}");
    let labels = labels(&format!("{head}\nspec: {{{target}, maxReplicas: 9, {more}}}"))?;
    Ok(Autoscale::read(&labels).unwrap().unwrap())
}

#[test]
fn a_rule_leads_to_the_port_of_the_pod() {
    let all = routes(&[], "/api", "  defaultBackend: {service: {name: web, port: {name: front}}}").unwrap();
    let found: Vec<_> = all.iter().map(|route| (route.address(), route.port, route.tls.clone())).collect();
    assert_eq!(found, [("a.example.com/api".into(), 8080, Tls::None), ("*".into(), 8080, Tls::None)]);
}

#[test]
fn a_secret_that_the_files_lack_is_ordered() {
    let tls = "  tls: [{hosts: [a.example.com], secretName: own}]\n";
    assert_eq!(routes(&[], "/", tls).unwrap()[0].tls, Tls::Acme);
    let secret = "---\napiVersion: v1\nkind: Secret\nmetadata: {name: own}\nstringData: {tls.crt: c, tls.key: k}";
    assert!(matches!(routes(&[], "/", &format!("{tls}{secret}")).unwrap()[0].tls, Tls::Secret { .. }));
}

#[test]
fn annotations_of_ingress_nginx_are_followed_or_refused() {
    let known =
        ["rewrite-target: /$2", "backend-protocol: GRPC", "proxy-body-size: 8m", "allowlist-source-range: 10.0.0.0/24"];
    let route = routes(&known, "/something(/|$)(.*)", "").unwrap().remove(0);
    assert_eq!((&*route.path, route.strips_path, route.protocol), ("/something", true, TaskProtocol::H2c));
    assert_eq!((route.max_body, route.allow.len()), (Some(8 << 20), 1));
    for (annotation, path, expected) in [
        ("auth-url: https://sso.example.com", "/", "auth-url is not supported"),
        ("configuration-snippet: 'deny all;'", "/", "only have more_set_headers"),
        ("custom-headers: other/headers", "/", "no ConfigMap other/headers"),
        ("limit-rps: many", "/", "limits are numbers"),
        ("auth-signin: https://sso.example.com", "/", "needs forward-auth"),
        ("auth-secret: users", "/", "no Secret users"),
        ("use-regex: 'true'", "/v[0-9]", "is not supported"),
        ("rewrite-target: /other", "/a", "can only strip a prefix"),
        ("use-regex: 'true', nginx.ingress.kubernetes.io/allowlist-source-range: '::1'", "/js", "paths like /jsx"),
        ("auth-realm: x, ingress.kubernetes.io/auth-type: basic", "/", "guards nothing here"),
        ("auth-realm: x, traefik.ingress.kubernetes.io/router.entrypoints: 'websecure,vpn'", "/", "entry point"),
        ("whitelist-source-range: office", "/", "a list like"),
    ] {
        let error = routes(&[annotation], path, "").unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
}

/// The annotations and their defaults are from the manuals of ingress-nginx and Authelia.
#[test]
fn annotations_for_filters_say_the_same_as_options() {
    let headers = "---\napiVersion: v1\nkind: ConfigMap\nmetadata: {name: more}\ndata: {X-B: c}";
    for (annotations, options) in [
        (
            "auth-url: 'https://$host/oauth2/auth'|auth-signin: 'https://$host/oauth2/start?rd=$escaped_request_uri'",
            "forward-auth=https://$host/oauth2/auth|forward-auth-sign-in=https://$host/oauth2/start?rd=$escaped_request_uri",
        ),
        (
            "auth-url: 'http://authelia.sso.svc.cluster.local/api/authz/auth-request'|auth-method: GET|\
             auth-response-headers: 'Remote-User, Remote-Name'",
            "forward-auth=http://sso_authelia/api/authz/auth-request|forward-auth-headers=Remote-User,Remote-Name",
        ),
        (
            "enable-cors: 'true'|cors-allow-headers: X-A",
            "cors-origins=*|cors-methods=GET,PUT,POST,DELETE,PATCH,OPTIONS|cors-headers=X-A|cors-max-age=1728000s",
        ),
        (
            "enable-cors: 'true'|cors-allow-origin: 'https://*.b.test:4443, http://b.test'|cors-allow-methods: PUT|\
             cors-allow-headers: X-A|cors-max-age: '600'",
            "cors-origins=https://*.b.test:4443,http://b.test|cors-methods=PUT|cors-headers=X-A|cors-credentials=true",
        ),
        (
            "limit-rps: '10'|limit-rpm: '100'|limit-whitelist: 10.0.0.0/8",
            "rate-limit=10/s burst 50,100/m burst 500|rate-limit-exempt=10.0.0.0/8",
        ),
        ("limit-rpm: '6'|limit-burst-multiplier: '2'", "rate-limit=6/m burst 12"),
        ("permanent-redirect: https://b.test", "redirect-url=https://b.test|redirect-status=301"),
        ("permanent-redirect: https://b.test|permanent-redirect-code: '308'", "redirect-url=https://b.test"),
        (
            "temporal-redirect: 'https://b.test$request_uri'",
            "redirect-url=https://b.test$request_uri|redirect-status=302",
        ),
        ("app-root: /app1", "redirect-root=/app1"),
        (
            "configuration-snippet: 'more_set_headers \"X-A: b; c\";'|custom-headers: more",
            "response-headers=X-A: b; c\nX-B: c",
        ),
    ] {
        let options = options.split('|').filter_map(|option| option.split_once('='));
        let labels = options.map(|(name, value)| (format!("skep.route.{name}"), value.to_owned()));
        let expected = route::read(&labels.chain([("skep.route".into(), "a.test".into())]).collect()).unwrap();
        let found = routes(&annotations.split('|').collect::<Vec<_>>(), "/", headers).unwrap();
        assert_eq!(found[0].filters, expected[0].filters, "{annotations}");
    }
    assert_eq!(routes(&["app-root: /app1"], "/app1", "").unwrap()[0].filters, None, "it would redirect to itself");
}

#[test]
fn annotations_that_ask_for_https_get_it() {
    let tls = |annotation| routes(&[annotation], "/", "").unwrap().remove(0).tls;
    assert_eq!(tls("force-ssl-redirect: 'true'"), Tls::Internal);
    assert_eq!(tls("auth-realm: x, traefik.ingress.kubernetes.io/router.tls: 'true'"), Tls::Acme);
    assert_eq!(tls("auth-realm: x, traefik.ingress.kubernetes.io/router.entrypoints: websecure"), Tls::Acme);
    assert_eq!(tls("auth-realm: x, traefik.ingress.kubernetes.io/router.entrypoints: 'web,websecure'"), Tls::None);
}

#[test]
fn the_other_form_of_a_host_is_redirected() {
    let all = routes(&["from-to-www-redirect: 'true'"], "/", "").unwrap();
    let found: Vec<_> = all.iter().map(|route| (&*route.host, &*route.redirect_to)).collect();
    assert_eq!(found, [("a.example.com", ""), ("www.a.example.com", "http://a.example.com")]);
}

#[test]
fn both_versions_of_an_autoscaler_become_labels() {
    let usual = autoscale("v1", "").unwrap();
    assert_eq!((usual.min, usual.max, usual.cpu), (1, 9, Some(Target::Percent(80))));
    assert_eq!(autoscale("v1", "targetCPUUtilizationPercentage: 50").unwrap().cpu, Some(Target::Percent(50)));
    let memory = "{type: Resource, resource: {name: memory, target: {type: AverageValue, averageValue: 500Mi}}}";
    let spec =
        format!("minReplicas: 2, metrics: [{memory}], behavior: {{scaleDown: {{stabilizationWindowSeconds: 60}}}}");
    let Autoscale { min, cpu, memory, window, .. } = autoscale("v2", &spec).unwrap();
    assert_eq!((min, cpu, memory, window.as_secs()), (2, None, Some(Target::Amount(500 << 20)), 60));
    assert!(autoscale("v2", "metrics: [{type: External}]").unwrap_err().contains("type External is not supported"));
    assert!(autoscale("v2", "minReplicas: 0").unwrap_err().contains("needs a route"));
}

#[test]
fn a_compose_file_says_the_same_in_short() {
    let read = |service: &str| {
        let text = format!("services:\n  shop:\n    image: shop\n{service}");
        let stack = fake::read(&[("compose.yml", &text)], &fake::options(), &FakeDisk::default());
        stack.map(|mut stack| stack.parts.services.remove(0).spec).map_err(|problems| problems.into_error().to_string())
    };
    let long = "{host: a.test, path: api, port: 3000, allow: [10.0.0.0/8, '::1']}";
    let spec =
        read(&format!("    x-route: [shop.example.com, {long}]\n    deploy: {{x-autoscale: 0-5, x-canary: true}}"));
    let spec = spec.unwrap();
    let of = |route: &Route| (route.address(), route.port, route.allow.len());
    let found: Vec<_> = spec.routes().iter().map(of).collect();
    assert_eq!(found, [("shop.example.com".into(), 80, 0), ("a.test/api".into(), 3000, 2)]);
    assert_eq!(Autoscale::of(&spec).map(|bounds| (bounds.min, bounds.max)), Some((0, 5)));
    assert_eq!(skep_proto::model::canary::CanaryRules::of(&spec).unwrap().steps, [10, 50]);
    let guarded = read("    x-route: [a.test, b.test]\n    deploy: {labels: {skep.route.allow: '::1'}}").unwrap();
    assert!(guarded.routes().iter().all(Route::has_guard));
    let error = read("    x-route: a.test\n    labels: {traefik.http.routers.a.middlewares: authelia}").unwrap_err();
    assert!(error.contains("is for another proxy, and leaves the service open"), "{error}");
    let error = read("    x-route: {host: a.test, stiky: true}").unwrap_err();
    assert!(error.contains("compose.yml:4") && error.contains("sticky"), "{error}");
}
