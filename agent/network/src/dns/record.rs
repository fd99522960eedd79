//! Records other than addresses.
//!
//! A zone keeps each as a name without an address, in the form of a zone file: `db.shop.svc cname example.com`. No query
//! matches a name with a space. So patches and snapshots need not know these records.

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Record {
    /// CNAME.
    Alias(String),
    /// SRV (RFC 2782).
    Server { port: u16, host: String },
}

impl Record {
    /// The name under which a zone keeps this record of `owner`.
    pub fn name(&self, owner: &str) -> String {
        match self {
            Self::Alias(target) => format!("{owner} cname {target}"),
            Self::Server { port, host } => format!("{owner} srv {port} {host}"),
        }
    }

    /// Reads what follows the owner and a space.
    pub(super) fn parse(text: &str) -> Option<Self> {
        match text.split_once(' ')? {
            ("cname", target) => Some(Self::Alias(target.to_owned())),
            ("srv", rest) => {
                let (port, host) = rest.split_once(' ')?;
                Some(Self::Server { port: port.parse().ok()?, host: host.to_owned() })
            }
            _ => None,
        }
    }
}
