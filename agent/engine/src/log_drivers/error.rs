//! Why a log driver or its options are refused.

use super::address::AddressError;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum OptionError {
    #[error("logger: no log driver named '{name}' is registered")]
    UnknownDriver { name: String },
    #[error(
        "logger: no log driver named '{name}' is registered: skep does not have this driver of Docker's: use {} \
         or none",
        super::DRIVERS.join(", ")
    )]
    MissingDriver { name: String },
    #[error("logger: logging mode not supported: {mode}")]
    Mode { mode: String },
    #[error("compress cannot be true when max-file is less than 2 or max-size is not set")]
    NothingToCompress,
    #[error("invalid value for log-opt {name}: {value}")]
    InvalidValue { name: String, value: String },
    #[error("unknown log opt '{name}' for {driver} log driver")]
    UnknownOption { name: String, driver: String },
    #[error("invalid fluentd-address {text}: {why}")]
    FluentdAddress { text: String, why: AddressError },
    #[error("invalid fluentd-address {text}: use tcp, tls or unix")]
    FluentdProtocol { text: String },
    #[error("conflicting options: cannot specify both 'fluentd-async' and 'fluentd-async-connect'")]
    FluentdAsyncTwice,
    #[error("gelf-address is a required parameter")]
    NoGelfAddress,
    #[error("gelf: please provide gelf-address as proto://host:port, not {text}: {why}")]
    GelfAddress { text: String, why: AddressError },
    #[error("gelf: endpoint needs to be TCP or UDP")]
    GelfProtocol,
    #[error("compression is only supported on UDP")]
    GelfCompressionOnTcp,
    #[error("gelf-tcp-max-reconnect and gelf-tcp-reconnect-delay are only valid for TCP")]
    GelfReconnectOnUdp,
    #[error("invalid syslog-address {text}: {why}")]
    SyslogAddress { text: String, why: AddressError },
    #[error("invalid syslog facility: {text}")]
    SyslogFacility { text: String },
    #[error("invalid syslog format {text}: use rfc3164, rfc5424 or rfc5424micro")]
    SyslogFormat { text: String },
    #[error("syslog-tls-cert and syslog-tls-key are only valid together")]
    SyslogHalfKeyPair,
}
