//! Labels and `x-` keys as people type them.

use skep_proto::model::Labels;
use skep_proto::settings::{self, Object, mistakes};
use skep_proto::text::is_unprintable;

pub fn check(input: &[u8]) {
    let text = String::from_utf8_lossy(input);
    let pairs = text.lines().filter_map(|line| line.split_once('='));
    let mut labels: Labels = pairs.map(|(key, value)| (key.to_owned(), value.to_owned())).collect();
    let of_files = labels.keys().filter_map(|key| mistakes::of_extension(key, Object::ComposeService));
    for mistake in mistakes::of_labels(&labels, Object::Service).chain(of_files) {
        assert!(!mistake.to_string().contains(is_unprintable));
    }
    let typed = labels.clone();
    [Object::Service, Object::Volume].into_iter().for_each(|object| settings::normalise(&mut labels, object));
    // What is rewritten is valid afterwards.
    for (key, value) in labels.iter().filter(|(key, value)| typed[*key] != **value) {
        assert!(settings::find(key).is_some_and(|setting| setting.read(value).is_ok()));
    }
}

pub fn seeds() -> Vec<Vec<u8>> {
    let texts = [
        "skep.route=HTTPS://bücher.test/api -> 81, *.ü.test\nskep.route.sticky=True\nskep.route.max-body=10Mi\n\
         skep.route.timeout=1d 2h\nskep.autoscale.cpu=0.25\nskep.canary.steps=10%, 50%\nskep.backup=@every 15min",
        "skep.bakup=@daily\nSKEP_route_allow=::1\nskep.routes.a.basicauth=x\nx-shedule=1\nio.skep.partition=9",
    ];
    texts.map(|text| text.as_bytes().to_vec()).into()
}
