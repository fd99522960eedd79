//! Docker's options of a bridge network (`docker network create -o`).

use std::collections::BTreeMap;
use std::net::IpAddr;

use skep_backend::EngineError;

use skep_runner::network::BridgeOptions;

const PREFIX: &str = "com.docker.network.";

/// Reads the options. Unknown ones are ignored, as Docker does.
///
/// # Errors
/// [`EngineError::Invalid`] for an invalid value, [`EngineError::Unsupported`] for one that skep does not support.
pub fn read(options: &BTreeMap<String, String>) -> Result<BridgeOptions, EngineError> {
    let mut read = BridgeOptions::default();
    for (key, value) in options {
        let Some(name) = key.strip_prefix(PREFIX) else { continue };
        let invalid = || EngineError::Invalid(format!("invalid value for {key}: {value:?}"));
        let boolean = || match value.as_str() {
            "1" | "t" | "T" | "true" | "TRUE" | "True" => Ok(true),
            "0" | "f" | "F" | "false" | "FALSE" | "False" => Ok(false),
            _ => Err(invalid()),
        };
        let supported = |is_default: bool| {
            let unsupported = || EngineError::Unsupported(format!("the network option {key}={value}"));
            if is_default { Ok(()) } else { Err(unsupported()) }
        };
        match name {
            "bridge.name" => read.link = Some(value.clone()).filter(|name| !name.is_empty()),
            // The kernel's minimum for a bridge is 68 bytes (RFC 791).
            "driver.mtu" => {
                let mtu = value.parse().ok().filter(|mtu| *mtu == 0 || (68..=65535).contains(mtu));
                read.mtu = Some(mtu.ok_or_else(invalid)?).filter(|mtu| *mtu > 0);
            }
            "bridge.enable_icc" => read.isolated = !boolean()?,
            "bridge.enable_ip_masquerade" => read.routed = !boolean()?,
            "bridge.host_binding_ipv4" => {
                let address: IpAddr = value.parse().map_err(|_| invalid())?;
                read.host_ip = Some(address).filter(|address| !address.is_unspecified());
            }
            "bridge.gateway_mode_ipv4" | "bridge.gateway_mode_ipv6" => supported(value == "nat")?,
            "bridge.inhibit_ipv4" => supported(!boolean()?)?,
            "container_iface_prefix" => {
                read.link_prefix = Some(value.clone()).filter(|prefix| !prefix.is_empty() && prefix != "eth");
            }
            _ => {}
        }
    }
    Ok(read)
}

/// Reads the options of a stored network. Release 6d35e3e accepted every value, so those that [`read`] refuses are
/// ignored.
pub fn read_stored(options: &BTreeMap<String, String>) -> BridgeOptions {
    let mut readable = options.clone();
    readable.retain(|key, value| read(&BTreeMap::from([(key.clone(), value.clone())])).is_ok());
    read(&readable).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
        pairs.iter().map(|(key, value)| (format!("{PREFIX}{key}"), (*value).to_owned())).collect()
    }

    #[test]
    fn an_invalid_stored_option_leaves_the_others_in_force() {
        let stored =
            options(&[("bridge.enable_icc", "false"), ("driver.mtu", "large"), ("bridge.inhibit_ipv4", "true")]);
        assert_eq!(read_stored(&stored), BridgeOptions { isolated: true, ..BridgeOptions::default() });
    }

    #[test]
    fn options_are_read_as_docker_reads_them() {
        let all = options(&[
            ("bridge.name", "br-lab"),
            ("driver.mtu", "1400"),
            ("bridge.enable_icc", "false"),
            ("bridge.enable_ip_masquerade", "0"),
            ("bridge.host_binding_ipv4", "127.0.0.1"),
            ("bridge.gateway_mode_ipv4", "nat"),
            ("container_iface_prefix", "lan"),
            ("something.else", "x"),
        ]);
        let wanted = BridgeOptions {
            link: Some("br-lab".into()),
            mtu: Some(1400),
            isolated: true,
            routed: true,
            host_ip: Some("127.0.0.1".parse().unwrap()),
            link_prefix: Some("lan".into()),
        };
        assert_eq!(read(&all).unwrap(), wanted);
        let usual = [("bridge.enable_icc", "true"), ("bridge.host_binding_ipv4", "0.0.0.0"), ("driver.mtu", "0")];
        assert_eq!(read(&options(&usual)).unwrap(), BridgeOptions::default());
    }

    #[test]
    fn invalid_and_unsupported_values_are_refused_by_their_key() {
        for pair in [("bridge.enable_icc", "no"), ("driver.mtu", "12"), ("bridge.host_binding_ipv4", "eth0")] {
            let error = read(&options(&[pair])).unwrap_err();
            assert!(matches!(&error, EngineError::Invalid(text) if text.contains(pair.0)), "{error}");
        }
        let error = read(&options(&[("bridge.gateway_mode_ipv4", "routed")])).unwrap_err();
        assert!(matches!(error, EngineError::Unsupported(_)));
    }
}
