//! The setting that a wrong key was meant to be.

use super::{Object, Setting, TABLE, find, options};
use crate::labels::{
    DEPENDS_ON_LABEL, ROUTE_ALLOW_LABEL, ROUTE_BASIC_AUTH_LABEL, ROUTE_FORWARD_AUTH_LABEL, ROUTE_LABEL,
};
use crate::text::distance;

/// No longer key is a misspelling. This bounds the cost of comparing.
const MAX_KEY: usize = 100;
/// Words of their own, though they are close to a key.
const OTHER_WORDS: [&str; 2] = ["root", "roots"];
/// The options that keep clients out of a route, with the names that other proxies have for them.
pub(super) const GUARDS: [(&str, &[&str]); 3] = [
    (ROUTE_ALLOW_LABEL, &["whitelist", "ipwhitelist", "ipallow", "sourcerange"]),
    (ROUTE_BASIC_AUTH_LABEL, &["auth", "htpasswd", "password"]),
    (ROUTE_FORWARD_AUTH_LABEL, &["authurl", "authrequest"]),
];

/// For a label or an annotation. `None` for the keys of other programs.
pub(super) fn label(key: &str, here: &[Object]) -> Option<&'static Setting> {
    let words = after_skep(key)?;
    let text = squashed(&words);
    if let [first, rest @ ..] = &words[..]
        && edits(stem(first), stem("route")).is_some()
        && let Some(option) = route_option(&rest.concat()).or_else(|| route_option(key.rsplit('.').next()?))
    {
        return Some(option);
    }
    let rank = |setting: &'static Setting| {
        let own = after_skep(setting.key)?;
        let right = squashed(&own);
        // `skep.basic-auth` lacks its family, and `skep.backup.schedule` has a word too many.
        let lacks_family = (own.len() > 1 && squashed(&own[1..]) == text).then_some(1);
        let cost = edits(&text, &right).or(lacks_family).or(text.starts_with(&right).then_some(5))?;
        let is_here = setting.objects.iter().any(|object| here.contains(object));
        Some((cost + if is_here { 0 } else { 2 }, usize::MAX - right.len()))
    };
    best(rank)
}

/// For an `x-` key. Most of those are other programs', so it must be very close.
pub(super) fn extension(key: &str) -> Option<&'static Setting> {
    let rest = key.strip_prefix("x-").filter(|rest| rest.len() <= MAX_KEY && !OTHER_WORDS.contains(rest))?;
    let text = squashed(&after_skep(rest).unwrap_or_else(|| words(rest)));
    best(|setting| {
        let own = match setting.key.strip_prefix("x-") {
            Some(name) => words(name),
            // `x-depends_on` is how people turn off Compose's own key.
            None if setting.key == DEPENDS_ON_LABEL => return None,
            None if matches!(setting.objects, [Object::Service | Object::Volume, ..]) => after_skep(setting.key)?,
            None => return None,
        };
        Some((edits(&text, &squashed(&own))?, usize::from(!setting.key.starts_with("x-"))))
    })
}

/// The option of routes that a name is close to.
pub(super) fn route_option(name: &str) -> Option<&'static Setting> {
    let text = plain(name)?;
    let rank = |(option, setting): (&str, &'static Setting)| {
        let right = plain(option)?;
        Some((edits(&text, &right).or((right.len() > 3 && text.starts_with(&right)).then_some(3))?, setting))
    };
    let is_alias = |alias: &&str| text.starts_with(alias) && (text.len() == alias.len() || alias.len() > 4);
    let closest = options(ROUTE_LABEL).filter_map(rank).min_by_key(|(cost, _)| *cost).map(|(_, setting)| setting);
    closest.or_else(|| find(GUARDS.iter().find(|(_, aliases)| aliases.iter().any(is_alias))?.0))
}

/// In lower case, and without separators.
pub(super) fn plain(name: &str) -> Option<String> {
    (name.len() <= MAX_KEY).then(|| words(name).concat())
}

fn best(rank: impl Fn(&'static Setting) -> Option<(usize, usize)>) -> Option<&'static Setting> {
    let candidates = TABLE.iter().filter(|setting| setting.is_for_users() && setting.prefix().is_none());
    candidates.filter_map(|setting| Some((rank(setting)?, setting))).min_by_key(|(rank, _)| *rank).map(|(_, best)| best)
}

/// The words of a key after `skep.`, however that is written: `SKEP_`, `io.skep.`, `skep.io/`, `skpe.`.
fn after_skep(key: &str) -> Option<Vec<String>> {
    if key.len() > MAX_KEY || !key.contains(['k', 'K']) {
        return None;
    }
    let mut words = words(key).into_iter().filter(|word| word != "io");
    // `skip.backup` and `keep.backup` are somebody else's.
    let is_skep = |word: &String| {
        word.contains('s')
            && word.contains('k')
            && word.chars().all(|c| "skep".contains(c))
            && distance(word, "skep") < 2
    };
    words.next().filter(is_skep).map(|_| words.collect())
}

fn words(text: &str) -> Vec<String> {
    text.split(|c: char| !c.is_alphanumeric()).filter(|word| !word.is_empty()).map(str::to_lowercase).collect()
}

/// As one text in which `routes`, `routing` and `route` are equal.
fn squashed(words: &[String]) -> String {
    words.iter().map(|word| stem(word)).collect()
}

fn stem(word: &str) -> &str {
    ["ing", "es", "e", "s"].iter().find_map(|ending| word.strip_suffix(ending)).unwrap_or(word)
}

/// The distance, if it is small for the length of the right word.
fn edits(text: &str, right: &str) -> Option<usize> {
    let most = if right.len() < 9 { 1 } else { 2 };
    (text.len().abs_diff(right.len()) <= most).then(|| distance(text, right)).filter(|edits| *edits <= most)
}
