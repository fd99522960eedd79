//! Recognises daemons that are too old to work with this release.

use http::HeaderMap;
use http::header::SERVER;
use skep_proto::model::version::{OLDEST_RELEASE, is_outdated};

/// What to do, if the answer with these headers comes from a daemon that is too old.
pub(super) fn advice(headers: &HeaderMap) -> Option<String> {
    let version = release(headers)?;
    is_outdated(version).then(|| {
        format!(
            "the daemon runs skep {version}, and this client needs {OLDEST_RELEASE} or later: run `skep cluster \
             upgrade`, or stop all daemons, upgrade them and start them (docs/operate/upgrade.md)"
        )
    })
}

/// Whether the answer comes from a daemon before 0.7.0.
pub(super) fn is_earlier(headers: &HeaderMap) -> bool {
    release(headers).is_some_and(|version| version.starts_with("0.6.") || is_outdated(version))
}

/// `None` for Docker's daemon.
fn release(headers: &HeaderMap) -> Option<&str> {
    let server = headers.get(SERVER)?.to_str().ok()?;
    server.strip_prefix("Docker/skep-")?.split(' ').next()
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    #[test]
    fn only_an_old_daemon_of_skep_is_named() {
        let of = |server| advice(&HeaderMap::from_iter([(SERVER, HeaderValue::from_static(server))]));
        assert!(of("Docker/skep-0.4.0 (linux)").unwrap().starts_with("the daemon runs skep 0.4.0, and"));
        assert_eq!(of("Docker/skep-0.6.0 (linux)"), None);
        assert_eq!(of("Docker/28.2.2 (linux)"), None);
    }

    #[test]
    fn the_previous_release_is_an_earlier_one() {
        let of = |server| is_earlier(&HeaderMap::from_iter([(SERVER, HeaderValue::from_static(server))]));
        assert!(of("Docker/skep-0.6.0 (linux)"));
        assert!(of("Docker/skep-0.4.0 (linux)"));
        assert!(!of("Docker/skep-0.7.0 (linux)"));
    }
}
