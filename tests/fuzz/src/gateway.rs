//! What the gateway reads itself: labels, users, the path of a request, and the header of the PROXY protocol.

use skep_proto::model::Labels;
use skep_proto::model::autoscale::Autoscale;
use skep_proto::model::canary::CanaryRules;
use skep_proto::model::route::{self, path};
use skep_proto::model::users::Users;

pub fn check(input: &[u8]) {
    _ = skep_gateway::parse_proxy_header(input);
    let text = String::from_utf8_lossy(input);
    let pairs = text.lines().filter_map(|line| line.split_once('='));
    let labels: Labels = pairs.map(|(key, value)| (key.to_owned(), value.to_owned())).collect();
    drop((Autoscale::read(&labels), CanaryRules::read(&labels), Users::read(&text)));
    // These become values of headers.
    for route in route::read(&labels).unwrap_or_default() {
        assert!([route.host, route.path, route.redirect_to].concat().bytes().all(|byte| byte.is_ascii_graphic()));
    }
    // A task that normalises the path again finds the one that was matched.
    if let Some(normal) = path::normalised(&text) {
        assert_eq!(path::normalised(&normal).as_ref(), Some(&normal));
        assert!(normal.split('/').all(|segment| segment != ".." && segment != "."));
        drop(path::lenient(&normal));
    }
}

pub fn seeds() -> Vec<Vec<u8>> {
    let inputs: [&[u8]; 6] = [
        b"skep.route=a.test/api -> 3000, http://*.b.test\nskep.route.allow=10.0.0.0/8,::1\nskep.route.max-body=10m\n\
          skep.route.old=c.test\nskep.route.old.redirect-to=https://a.test/x\nskep.route.hold=1m30s",
        b"skep.autoscale.min=0\nskep.autoscale.max=9\nskep.autoscale.cpu=70%\nskep.canary.steps=10,50",
        b"a:$apr1$r31.....$HqJZimcKQFAMYayBlzkrA/\nb:{SHA}VBPuJHI7uixaa6LQGWx4s+5GKNE=",
        b"/a/%2e%2E/b/./c%2f..;x//%7e%25\\d/..",
        b"PROXY TCP4 192.0.2.7 192.0.2.1 56324 443\r\n",
        b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x0c\xc0\0\x02\x07\x7f\0\0\x01\xdc\x04\0\x50",
    ];
    inputs.map(<[u8]>::to_vec).into()
}
