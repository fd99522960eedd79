//! What users write about backups and standbys: labels, a bucket with its keys, and a recovery password.

use skep_core::volumes::protection::{schedule, targets};
use skep_identity::recovery::RecoveryPassword;
use skep_proto::model::Labels;
use skep_proto::model::protection::{Hooks, Protection};
use skep_proto::model::repository::Bucket;

pub fn check(input: &[u8]) {
    let text = String::from_utf8_lossy(input);
    let pairs = text.lines().filter_map(|line| line.split_once('='));
    let labels: Labels = pairs.map(|(key, value)| (key.to_owned(), value.to_owned())).collect();
    let protection = Protection::of(&labels);
    assert!(Protection::read(&labels).ok().is_none_or(|strict| strict == protection));
    assert_eq!(protection.keep.to_string().parse(), Ok(protection.keep));
    drop((Hooks::read("db", &labels), schedule::calendar(&protection.schedule, &protection.time_zone)));
    let value = |key: &str| labels.get(key).map_or("", String::as_str);
    if let Ok(mut bucket) = Bucket::parse(value("url"), value("endpoint"), value("region")) {
        assert!(bucket.prefix.split('/').all(|part| part != ".."));
        drop(bucket.set_keys(text.as_bytes()));
    }
    drop((targets::split_node_url(value("url")), value("password").parse::<RecoveryPassword>()));
}

pub fn seeds() -> Vec<Vec<u8>> {
    let texts = [
        "skep.backup=0 3 * * 1-5\nskep.backup.timezone=Europe/Berlin\nskep.backup.keep=daily=7,weekly=4\nskep.standby=2\n\
         skep.standby.every=1m30s\nskep.failover=auto\nskep.max-pause=1.5s\nskep.restore-from=far/db",
        "skep.backup.before=sync\nskep.backup.timeout=2h\nurl=node://w3/srv/backups",
        "url=s3://shop/prod\nendpoint=https://s3.example.com:9000\nregion=eu-west-1\nexport AWS_ACCESS_KEY_ID='id'\n\
         aws_secret_access_key = key\npassword=M4T4F-F424H-MMM4B-EKA3S-VMPAQ-MGK01-PVKZG-0KES7",
    ];
    texts.map(|text| text.as_bytes().to_vec()).into()
}
