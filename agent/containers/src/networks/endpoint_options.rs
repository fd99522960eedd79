//! Driver options of a container's endpoint (`docker network connect --driver-opt`).

use std::collections::BTreeMap;

use skep_backend::EngineError;

const SYSCTLS: &str = "com.docker.network.endpoint.sysctls";
/// Options that would change the endpoint. All others are labels for plugins, which Docker ignores.
const PREFIX: &str = "com.docker.network.endpoint.";

/// Reads the kernel parameters of an endpoint, such as `net.ipv4.conf.IFNAME.log_martians=1,…`. Returns their paths below
/// `/proc/sys/net`, in which `IFNAME` stands for the link.
///
/// # Errors
/// [`EngineError::Invalid`] for parameters of something else than the endpoint's link, [`EngineError::Unsupported`].
pub fn read(options: &BTreeMap<String, String>) -> Result<Vec<(String, String)>, EngineError> {
    let mut read = Vec::new();
    for (key, value) in options.iter().filter(|(key, _)| key.starts_with(PREFIX)) {
        if key != SYSCTLS {
            return Err(EngineError::Unsupported(format!("the endpoint option {key}")));
        }
        for setting in value.split(',').filter(|setting| !setting.is_empty()) {
            let parsed = setting.split_once('=').and_then(|(name, value)| Some((path(name)?, value.to_owned())));
            let wrong = || {
                let form = "use net.ipv4.conf.IFNAME.SETTING=VALUE, with conf or neigh of ipv4, ipv6 or mpls";
                EngineError::Invalid(format!("invalid sysctl setting {setting:?} of an endpoint: {form}"))
            };
            read.push(parsed.ok_or_else(wrong)?);
        }
    }
    Ok(read)
}

/// The file of a parameter. Only those of the link itself have one, and none is outside of `/proc/sys/net`.
/// Docker's CLI sends the name in lower case.
fn path(name: &str) -> Option<String> {
    let parts: Vec<&str> = name.split('.').collect();
    let ["net", family @ ("ipv4" | "ipv6" | "mpls"), kind @ ("conf" | "neigh"), "IFNAME" | "ifname", setting] =
        parts[..]
    else {
        return None;
    };
    let is_name = !setting.is_empty() && setting.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'_');
    is_name.then(|| format!("{family}/{kind}/IFNAME/{setting}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parameters_are_those_of_the_endpoints_link() {
        let asked = |key: &str, value: &str| read(&BTreeMap::from([(key.to_owned(), value.to_owned())]));
        let two = "net.ipv4.conf.IFNAME.log_martians=1,net.ipv6.neigh.ifname.ucast_solicit=4";
        let paths = asked(SYSCTLS, two).unwrap();
        let wanted = [("ipv4/conf/IFNAME/log_martians", "1"), ("ipv6/neigh/IFNAME/ucast_solicit", "4")];
        assert_eq!(paths, wanted.map(|(path, value)| (path.to_owned(), value.to_owned())));
        for wrong in ["net.ipv4.conf.eth0.x=1", "kernel.x=1", "net.ipv4.conf.IFNAME.../x=1", "net.ipv4.conf.IFNAME.x"] {
            assert!(matches!(asked(SYSCTLS, wrong), Err(EngineError::Invalid(_))), "{wrong}");
        }
        assert!(matches!(asked("com.docker.network.endpoint.ifname", "x"), Err(EngineError::Unsupported(_))));
        assert_eq!(asked("org.example.label", "x").unwrap(), []);
    }
}
