//! Recognises daemons that are too old to work with this release.

use http::HeaderMap;
use http::header::SERVER;
use skep_proto::model::version::{OLDEST_RELEASE, is_outdated};

/// What to do, if the answer with these headers comes from a daemon that is too old.
pub(super) fn advice(headers: &HeaderMap) -> Option<String> {
    let server = headers.get(SERVER)?.to_str().ok()?;
    let version = server.strip_prefix("Docker/skep-")?.split(' ').next()?;
    is_outdated(version).then(|| {
        format!(
            "the daemon runs skep {version}, and this client needs {OLDEST_RELEASE} or later: run `skep cluster \
             upgrade`, or stop all daemons, upgrade them and start them (docs/operate/upgrade.md)"
        )
    })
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
}
