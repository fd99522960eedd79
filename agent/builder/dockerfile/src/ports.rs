//! The arguments of `EXPOSE`, which have the form of `docker run --publish`.

use std::net::IpAddr;
use std::ops::RangeInclusive;

use skep_proto::model::service::Protocol;

/// `80`, `53/udp`, `8000-8010/tcp` or `127.0.0.1:8080:80`, of which the container's part counts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExposedPorts {
    pub numbers: RangeInclusive<u16>,
    pub protocol: Protocol,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ParsePortsError {
    #[error("invalid proto: {protocol}")]
    Protocol { protocol: String },
    #[error("invalid IP address: {address}")]
    Address { address: String },
    #[error("invalid hostPort: {host}")]
    HostPort { host: String },
    #[error("invalid containerPort: {numbers}")]
    ContainerPort { numbers: String },
}

impl std::str::FromStr for ExposedPorts {
    type Err = ParsePortsError;

    fn from_str(text: &str) -> Result<Self, ParsePortsError> {
        let mut parts = text.rsplitn(3, ':');
        let [own, host, address] = [(); 3].map(|()| parts.next().unwrap_or_default());
        let (numbers, protocol) = own.split_once('/').unwrap_or((own, ""));
        let protocol = match protocol.to_ascii_lowercase().as_str() {
            "tcp" | "" => Protocol::Tcp,
            "udp" => Protocol::Udp,
            "sctp" => Protocol::Sctp,
            _ => return Err(ParsePortsError::Protocol { protocol: protocol.to_owned() }),
        };
        if !address.is_empty() && address.trim_matches(['[', ']']).parse::<IpAddr>().is_err() {
            return Err(ParsePortsError::Address { address: address.to_owned() });
        }
        if !host.is_empty() && range(host).is_none() {
            return Err(ParsePortsError::HostPort { host: host.to_owned() });
        }
        Ok(Self {
            numbers: range(numbers).ok_or_else(|| ParsePortsError::ContainerPort { numbers: numbers.to_owned() })?,
            protocol,
        })
    }
}

fn range(text: &str) -> Option<RangeInclusive<u16>> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    Some(first.parse().ok()?..=last.parse().ok()?).filter(|range| !range.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_containers_part_counts() {
        let read = |text: &str| text.parse::<ExposedPorts>().map(|ports| (ports.numbers, ports.protocol));
        assert_eq!(read("80:8080"), Ok((8080..=8080, Protocol::Tcp)));
        assert_eq!(read("[::1]:53:53-54/UDP"), Ok((53..=54, Protocol::Udp)));
        assert_eq!((read("0"), read("81/")), (Ok((0..=0, Protocol::Tcp)), Ok((81..=81, Protocol::Tcp))));
        assert_eq!(read("9-8").unwrap_err().to_string(), "invalid containerPort: 9-8");
        assert_eq!(read("x:80").unwrap_err().to_string(), "invalid hostPort: x");
        assert_eq!(read("80/icmp").unwrap_err().to_string(), "invalid proto: icmp");
    }
}
