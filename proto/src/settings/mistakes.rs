//! Keys that do not do what their author meant: unknown, misplaced or nearly right ones.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::fmt;

use ipnet::IpNet;

use super::{Object, Setting, Type, Writer, find, foreign_guards, is_reserved, option_in, options, similar};
use crate::labels::{
    NAMED_ROUTE_LABEL, OBJECT_LABEL, ROUTE_ALLOW_LABEL, ROUTE_CORS_ORIGINS_LABEL, ROUTE_FORWARD_AUTH_LABEL, ROUTE_LABEL,
};
use crate::model::{ContainerSpec, Labels, ServiceSpec, protection};
use crate::text::printable;
use crate::units::parse_flag;

/// Mistakes that are reported for one object at most.
pub const MAX_REPORTED: usize = 20;
/// Bytes of a key that a message repeats.
const MAX_SHOWN: usize = 200;
/// Endings that the name of a secret may have, and no host has.
const FILE_ENDINGS: [&str; 8] = ["htpasswd", "passwd", "users", "secret", "txt", "pem", "crt", "key"];
/// What people guess to be options of routes, from other proxies.
const GUESSED_OPTIONS: &str = "deny denylist blacklist block ips users gzip headers cors rewrite";

/// `Display` says what is wrong, and names the right key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Mistake<'a> {
    pub key: &'a str,
    pub found_on: Object,
    pub kind: Kind,
    pub meant: Option<&'static Setting>,
    /// It would leave a route open, or add one that nobody wants. A new one is refused; others get a warning.
    pub is_unsafe: bool,
    /// The setting that was meant belongs to another object.
    is_elsewhere: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Unknown,
    Misplaced,
    /// A label of [`Writer::EarlierRelease`].
    Internal,
    /// `skep.route.NAME`, where an option was meant.
    NotAnOption,
    /// A route whose value is a flag, a number, or the path of another route.
    NotAHost,
    /// Another proxy's guard, beside a route that has none of its kind.
    ForeignGuard,
}

/// Checks the key of a label or an annotation. It counts as being on all objects of `here`; messages name the first.
pub fn of_key<'a>(key: &'a str, here: &[Object]) -> Option<Mistake<'a>> {
    let mistake = |kind, meant| Some(Mistake::new(key, here, kind, meant));
    let setting = if is_reserved(key) { find(key) } else { None };
    let Some(setting) = setting else {
        let meant = similar::label(key, here);
        let is_ours = is_reserved(&key[..key.floor_char_boundary(MAX_SHOWN)].to_ascii_lowercase());
        return if is_ours || meant.is_some() { mistake(Kind::Unknown, meant) } else { None };
    };
    match setting.writer {
        Writer::Apply | Writer::Skep => None,
        Writer::EarlierRelease => mistake(Kind::Internal, None),
        Writer::Stack | Writer::Admin if setting.objects.iter().any(|object| here.contains(object)) => None,
        Writer::Stack | Writer::Admin if setting.key == NAMED_ROUTE_LABEL => {
            let option = option_in(key, ROUTE_LABEL).and_then(similar::route_option);
            mistake(Kind::Misplaced, option.filter(|option| is_guard(option)).or(Some(setting)))
        }
        Writer::Stack | Writer::Admin => mistake(Kind::Misplaced, Some(setting)),
    }
}

/// Checks an `x-` key of a Compose file. Those of other programs are no mistake.
pub fn of_extension(key: &str, here: Object) -> Option<Mistake<'_>> {
    match find(key) {
        Some(setting) if setting.objects.contains(&here) => None,
        Some(setting) => Some(Mistake::new(key, &[here], Kind::Misplaced, Some(setting))),
        None => Some(Mistake::new(key, &[here], Kind::Unknown, Some(similar::extension(key)?))),
    }
}

pub fn of_labels(labels: &Labels, object: Object) -> impl Iterator<Item = Mistake<'_>> {
    labels.keys().filter_map(move |key| of_key(key, &[object]))
}

/// Checks the labels of a service, of its containers and of its volumes.
pub fn of_service(spec: &ServiceSpec) -> impl Iterator<Item = Mistake<'_>> {
    let labels = &*spec.annotations.labels;
    let own = of_labels(labels, Object::Service)
        .filter(move |mistake| mistake.kind != Kind::Internal || !labels.contains_key(OBJECT_LABEL));
    let routes = labels.iter().filter_map(|(key, value)| of_route(key, value));
    let containers = spec.task.containers.iter();
    // What the service has too is in effect, or is reported for the service.
    let of_containers = containers.clone().flat_map(|container| of_labels(&container.labels, Object::Container));
    let of_containers = of_containers.filter(move |mistake| !labels.contains_key(mistake.key));
    let volumes = containers.flat_map(|container| &container.mounts).flat_map(|mount| &mount.volume);
    let of_volumes = volumes.flat_map(|volume| of_labels(&volume.labels, Object::Volume));
    let guards = similar::GUARDS.iter().map(|(guard, _)| *guard);
    let has = |guard: &str| labels.keys().any(|key| find(key).is_some_and(|setting| setting.key == guard));
    let lacking: Vec<_> = if spec.has_routes() { guards.filter(|guard| !has(guard)).collect() } else { Vec::new() };
    let is_open = lacking.len() == similar::GUARDS.len();
    let all_labels = spec.task.containers.iter().map(|container| &container.labels).chain([labels]);
    let is_unmatched =
        |key: &&str| is_open || spec.forwarded_routes().any(|route| !foreign_guards::is_matched_by(key, route));
    let foreign = all_labels.flat_map(foreign_guards::labels).take(MAX_REPORTED).find(is_unmatched);
    let foreign = foreign
        .map(|key| Mistake { is_unsafe: is_open, ..Mistake::new(key, &[Object::Service], Kind::ForeignGuard, None) });
    let mut seen = BTreeSet::new();
    let others = own.chain(of_containers).chain(of_volumes).map(move |mistake| Mistake {
        is_unsafe: mistake.meant.is_some_and(|meant| lacking.contains(&meant.key)),
        ..mistake
    });
    routes.chain(others).chain(foreign).filter(move |mistake| seen.insert((mistake.key, mistake.found_on.noun())))
}

/// Warnings for a container that belongs to no service.
pub fn of_plain_container(spec: &ContainerSpec) -> impl Iterator<Item = String> {
    let own = of_labels(&spec.labels, Object::Container).map(|mistake| mistake.to_string());
    let mounts = spec.mounts.iter().filter_map(|mount| Some((&mount.source, mount.volume.as_ref()?)));
    let keys = mounts.flat_map(|(name, volume)| volume.labels.keys().map(move |key| (name, key)));
    own.chain(keys.filter_map(|(name, key)| of_plain_volume(name, key))).take(MAX_REPORTED)
}

/// For a label with which a volume is created outside a service. Says what to do if it was meant to protect the volume,
/// and will not.
pub fn of_plain_volume(name: &str, key: &str) -> Option<String> {
    if protection::is_label(key) {
        let name = if name.is_empty() { "NAME".into() } else { shown(name) };
        let key = shown(key);
        return (!protection::is_own_label(&key)).then(|| {
            format!("the label {key} of the volume {name} has no effect without a service: give it to the mount of one")
        });
    }
    let mistake = of_key(key, &[Object::Volume])?;
    mistake.meant.filter(|meant| meant.objects.contains(&Object::Claim)).map(|_| mistake.to_string())
}

/// Refuses the unsafe mistakes of a service. Those that it has had `before` stay accepted, so that it can still be
/// scaled and updated.
///
/// # Errors
/// The first one.
pub fn check_service<'a>(spec: &'a ServiceSpec, before: Option<&ServiceSpec>) -> Result<(), Mistake<'a>> {
    let known = before.into_iter().flat_map(of_service).filter(|mistake| mistake.is_unsafe);
    let known: BTreeSet<_> = known.map(|mistake| mistake.key).collect();
    let new = of_service(spec).find(|mistake| mistake.is_unsafe && !known.contains(mistake.key));
    new.map_or(Ok(()), Err)
}

/// Any name after `skep.route.` that is no option names a route, so only the value tells a mistake from a route.
fn of_route<'a>(key: &'a str, value: &str) -> Option<Mistake<'a>> {
    find(key).filter(|setting| setting.kind == Type::Routes)?;
    let mistake =
        |kind, meant, is_unsafe| Some(Mistake { is_unsafe, ..Mistake::new(key, &[Object::Service], kind, meant) });
    let name = option_in(key, ROUTE_LABEL).and_then(similar::plain).unwrap_or_default();
    if ["path", "paths", "prefix", "pathprefix"].contains(&name.as_str()) && value.starts_with('/') {
        return mistake(Kind::NotAHost, None, true);
    }
    let is_letter = |letter: &char| *letter != '-';
    let same = options(ROUTE_LABEL).find(|(option, _)| option.chars().filter(is_letter).eq(name.chars()));
    if value.split(',').any(is_clearly_route) {
        // The values of these two options look like routes.
        let takes_it = |option: &&Setting| option.kind.parse(value).is_some();
        let auth =
            similar::route_option(&name).filter(|option| option.key == ROUTE_FORWARD_AUTH_LABEL).filter(takes_it);
        let cors = if name == "cors" { find(ROUTE_CORS_ORIGINS_LABEL).filter(takes_it) } else { None };
        let meant = auth.or(cors).or(same.map(|(_, option)| option))?;
        return mistake(Kind::NotAnOption, Some(meant), auth.is_some());
    }
    // A host need not have a dot, so `skep.route.old=nas` is a route, though its name is close to `hold`.
    let fits = |option: &&Setting| {
        let is_valid = option.kind.parse(value).is_some() || option.kind.normalised(value).is_some();
        is_guard(option) || (is_valid && !matches!(option.kind, Type::Text(_) | Type::Secret(_)))
    };
    let is_networks = !name.is_empty() && value.split(',').all(|one| one.trim().parse::<IpNet>().is_ok());
    let meant = same.map(|(_, option)| option).or_else(|| similar::route_option(&name).filter(fits));
    let allow = if is_networks { find(ROUTE_ALLOW_LABEL) } else { None };
    match meant.or(allow) {
        Some(meant) => mistake(Kind::NotAnOption, Some(meant), true),
        None if GUESSED_OPTIONS.split(' ').any(|guess| guess == name) => mistake(Kind::NotAnOption, None, true),
        None if parse_flag(value).is_some() || value.parse::<u64>().is_ok() => mistake(Kind::NotAHost, None, true),
        None => None,
    }
}

fn is_clearly_route(text: &str) -> bool {
    let text = text.trim();
    let host = text.split('/').next().unwrap_or_default().trim_end_matches('.');
    let is_domain = |(_, last): (&str, &str)| last.starts_with(char::is_alphabetic) && !FILE_ENDINGS.contains(&last);
    text.contains("://")
        || text.contains("->")
        || text.starts_with(['/', '*'])
        || host.rsplit_once('.').is_some_and(is_domain)
}

fn is_guard(setting: &Setting) -> bool {
    similar::GUARDS.iter().any(|(guard, _)| *guard == setting.key)
}

fn shown(text: &str) -> Cow<'_, str> {
    printable(&text[..text.floor_char_boundary(MAX_SHOWN)])
}

impl<'a> Mistake<'a> {
    fn new(key: &'a str, here: &[Object], kind: Kind, meant: Option<&'static Setting>) -> Self {
        let found_on = here.first().copied().unwrap_or(Object::OtherAnnotation);
        let is_elsewhere = meant.is_some_and(|meant| !meant.objects.iter().any(|object| here.contains(object)));
        Self { key, found_on, kind, meant, is_unsafe: false, is_elsewhere }
    }

    /// Whether it was meant to keep clients out of a route.
    pub fn is_about_guard(&self) -> bool {
        self.kind == Kind::ForeignGuard || self.meant.is_some_and(is_guard)
    }
}

impl fmt::Display for Mistake<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the {} {} ", self.found_on.noun(), shown(self.key))?;
        f.write_str(match self.kind {
            Kind::Unknown => "is unknown and has no effect",
            Kind::Misplaced => "has no effect there",
            Kind::Internal => "has no effect: skep takes this from the spec of a StatefulSet, DaemonSet or Job",
            Kind::NotAnOption => "is no option, so it adds a route",
            Kind::NotAHost => "adds a route, but names no host: remove it, or write skep.route=HOST/PATH",
            Kind::ForeignGuard if self.is_unsafe => "is for another proxy",
            Kind::ForeignGuard => "is for another proxy, and a route of the service has no such guard",
        })?;
        if self.is_unsafe && self.is_about_guard() {
            f.write_str(", and leaves the service open to anybody")?;
        }
        match self.meant {
            Some(meant) if self.kind == Kind::Misplaced && find(self.key) == Some(meant) => {
                write!(f, ": it is {}", meant.home())
            }
            Some(meant) if self.is_elsewhere => write!(f, "; did you mean {}, {}?", meant.key, meant.home()),
            Some(meant) => write!(f, "; did you mean {}?", meant.key),
            None if matches!(self.kind, Kind::Unknown | Kind::NotAnOption) => {
                f.write_str("; docs/reference/settings.md lists the settings of skep")
            }
            None if self.kind == Kind::ForeignGuard => f.write_str(
                ": give the route allow, basic-auth or forward-auth, or remove the label if the site is public",
            ),
            None => Ok(()),
        }
    }
}
