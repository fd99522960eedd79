//! Options of log drivers (`--log-driver`, `--log-opt`). Pure.

use std::collections::BTreeMap;
use std::str::FromStr;
use std::time::Duration;

use skep_proto::model::container::Driver;
use skep_proto::units::{parse_duration, parse_size};

use super::error::OptionError;
use super::receiver::Receiver;
use super::{fluentd, gelf, syslog};

#[derive(Debug, Clone, Copy)]
pub struct LogLimits {
    /// Bytes before rotation.
    pub max_size: u64,
    pub max_files: u32,
}

pub const DEFAULT_LOG: LogLimits = LogLimits { max_size: 10 << 20, max_files: 3 };

/// Docker's default limits of the driver `local`, and of the local copy for drivers that send lines elsewhere.
const LOCAL_LOG: LogLimits = LogLimits { max_size: 20 << 20, max_files: 5 };

/// Docker's drivers that skep does not have.
const MISSING: [&str; 4] = ["awslogs", "etwlogs", "gcplogs", "splunk"];

/// Options that select the attributes of lines. Every driver has them.
const ATTRIBUTES: [&str; 5] = ["env", "env-regex", "labels", "labels-regex", "tag"];

/// What a container's log options ask for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Settings {
    /// `None` if nothing is logged.
    pub files: Option<LogFiles>,
    /// Whether `docker logs` may read the files.
    pub readable: bool,
    /// Where the lines are sent.
    pub receiver: Option<Receiver>,
}

/// How the log is kept on disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogFiles {
    /// Bytes before rotation; 0 for never.
    pub max_size: u64,
    /// Number of files, including the current one.
    pub max_files: u32,
    /// Compress old files.
    pub compress: bool,
    /// Keep output that is not UTF-8 as it is.
    pub keeps_bytes: bool,
}

impl Settings {
    /// Reads the options of a driver; `None` is `json-file` without options.
    ///
    /// # Errors
    /// An unknown driver or option, or an invalid value.
    pub fn read(driver: Option<&Driver>) -> Result<Self, OptionError> {
        let nothing = Driver::default();
        let driver = driver.unwrap_or(&nothing);
        let kind = if driver.name.is_empty() { "json-file" } else { driver.name.as_str() };
        if kind == "none" {
            return Ok(Self { files: None, readable: false, receiver: None });
        }
        let mut options = Options { driver: kind, left: driver.options.iter().collect() };
        for name in ATTRIBUTES {
            options.text(name);
        }
        mode(&mut options)?;
        let (files, readable, receiver) = match kind {
            "json-file" => (files(&mut options, "", DEFAULT_LOG, false)?, true, None),
            // The format of `json-file`: only Docker reads its own `local` format.
            "local" => (LogFiles { keeps_bytes: true, ..files(&mut options, "", LOCAL_LOG, true)? }, true, None),
            _ => {
                let receiver = match kind {
                    "syslog" => Receiver::Syslog(syslog::Syslog::read(&mut options)?),
                    "journald" => Receiver::Journald,
                    "gelf" => Receiver::Gelf(gelf::Gelf::read(&mut options)?),
                    "fluentd" => Receiver::Fluentd(fluentd::Fluentd::read(&mut options)?),
                    other => return Err(unknown_driver(other.to_owned())),
                };
                let readable = !options.flag("cache-disabled")?.unwrap_or_default();
                (files(&mut options, "cache-", LOCAL_LOG, true)?, readable, Some(receiver))
            }
        };
        options.end()?;
        Ok(Self { files: Some(files), readable, receiver })
    }
}

/// The driver of a new container on a node with this default. As in Docker, the default's options also apply to
/// containers that name the same driver, unless they set them.
pub fn with_default(given: Option<Driver>, default: Option<&Driver>) -> Option<Driver> {
    let Some(default) = default else { return given };
    let mut driver = given.unwrap_or_default();
    let kind = |driver: &Driver| if driver.name.is_empty() { "json-file".to_owned() } else { driver.name.clone() };
    if driver.name.is_empty() {
        driver.name = kind(default);
    }
    if driver.name == kind(default) {
        for (name, value) in &default.options {
            driver.options.entry(name.clone()).or_insert_with(|| value.clone());
        }
    }
    Some(driver)
}

fn unknown_driver(name: String) -> OptionError {
    // Clients compare the whole text, so only a driver that Docker would accept gets an explanation.
    if MISSING.contains(&name.as_str()) {
        OptionError::MissingDriver { name }
    } else {
        OptionError::UnknownDriver { name }
    }
}

/// The shim never waits for a receiver, so both modes are the same; the options are checked as in Docker.
fn mode(options: &mut Options<'_>) -> Result<(), OptionError> {
    let mode = options.text("mode");
    if !matches!(mode, None | Some("" | "blocking" | "non-blocking")) {
        return Err(OptionError::Mode { mode: mode.unwrap_or_default().to_owned() });
    }
    options.size("max-buffer-size").map(drop)
}

fn files(
    options: &mut Options<'_>,
    prefix: &str,
    defaults: LogLimits,
    compress: bool,
) -> Result<LogFiles, OptionError> {
    let name = |option: &str| format!("{prefix}{option}");
    let max_size = match options.text(&name("max-size")) {
        Some("-1") => 0,
        Some(text) => parse_size(text).ok_or_else(|| options.invalid(&name("max-size"), text))?,
        None => defaults.max_size,
    };
    let max_files = options.number::<u32>(&name("max-file"))?.unwrap_or(defaults.max_files);
    if max_files == 0 {
        return Err(options.invalid(&name("max-file"), "0"));
    }
    let has_old_files = max_files > 1 && max_size > 0;
    let compress = match options.flag(&name("compress"))? {
        Some(true) if !has_old_files => {
            return Err(OptionError::NothingToCompress);
        }
        given => given.unwrap_or(compress) && has_old_files,
    };
    Ok(LogFiles { max_size, max_files, compress, keeps_bytes: false })
}

/// Options that are taken one after the other; those that are left at the end are unknown.
pub struct Options<'a> {
    driver: &'a str,
    left: BTreeMap<&'a String, &'a String>,
}

impl<'a> Options<'a> {
    pub fn text(&mut self, name: &str) -> Option<&'a str> {
        self.left.remove(&name.to_owned()).map(String::as_str)
    }

    /// A Boolean as Go's `strconv.ParseBool` reads it.
    pub fn flag(&mut self, name: &str) -> Result<Option<bool>, OptionError> {
        match self.text(name) {
            None => Ok(None),
            Some("1" | "t" | "T" | "true" | "TRUE" | "True") => Ok(Some(true)),
            Some("0" | "f" | "F" | "false" | "FALSE" | "False") => Ok(Some(false)),
            Some(text) => Err(self.invalid(name, text)),
        }
    }

    pub fn number<T: FromStr>(&mut self, name: &str) -> Result<Option<T>, OptionError> {
        self.text(name).map(|text| text.parse().map_err(|_| self.invalid(name, text))).transpose()
    }

    pub fn size(&mut self, name: &str) -> Result<Option<u64>, OptionError> {
        self.text(name).map(|text| parse_size(text).ok_or_else(|| self.invalid(name, text))).transpose()
    }

    /// A duration like `1s`, `500ms` or `1m30s`.
    pub fn duration(&mut self, name: &str) -> Result<Option<Duration>, OptionError> {
        self.text(name).map(|text| parse_duration(text).ok_or_else(|| self.invalid(name, text))).transpose()
    }

    pub fn invalid(&self, name: &str, value: &str) -> OptionError {
        OptionError::InvalidValue { name: name.to_owned(), value: value.to_owned() }
    }

    fn end(self) -> Result<(), OptionError> {
        match self.left.keys().next() {
            Some(name) => Err(OptionError::UnknownOption { name: name.to_string(), driver: self.driver.to_owned() }),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn driver(name: &str, options: &[(&str, &str)]) -> Driver {
        Driver { name: name.into(), options: options.iter().map(|(a, b)| ((*a).to_owned(), (*b).to_owned())).collect() }
    }

    fn files_of(name: &str, options: &[(&str, &str)]) -> (u64, u32, bool) {
        let files = Settings::read(Some(&driver(name, options))).unwrap().files.unwrap();
        (files.max_size, files.max_files, files.compress)
    }

    #[test]
    fn limits_are_read_as_in_docker() {
        let default = Settings::read(None).unwrap();
        let files = LogFiles {
            max_size: DEFAULT_LOG.max_size,
            max_files: DEFAULT_LOG.max_files,
            compress: false,
            keeps_bytes: false,
        };
        assert_eq!(default, Settings { files: Some(files), readable: true, receiver: None });
        assert_eq!(Settings::read(Some(&driver("none", &[("x", "y")]))).unwrap().files, None);
        assert_eq!(files_of("json-file", &[("max-size", "100k"), ("max-file", "5")]), (102_400, 5, false));
        assert_eq!(files_of("json-file", &[("compress", "true"), ("tag", "{{.Name}}")]), (10 << 20, 3, true));
        assert_eq!(files_of("local", &[("max-file", "2"), ("mode", "non-blocking")]), (20 << 20, 2, true));
        assert_eq!(files_of("local", &[("max-file", "1")]), (20 << 20, 1, false));
        assert_eq!(files_of("journald", &[("cache-max-size", "1m"), ("cache-max-file", "2")]), (1 << 20, 2, true));
    }

    /// The text is one of those that docker-py's `test_invalid_log_driver_raises_exception` accepts.
    #[test]
    fn a_driver_that_docker_lacks_too_is_refused_in_exactly_its_words() {
        let error = Settings::read(Some(&driver("asdf", &[]))).unwrap_err();
        assert_eq!(error.to_string(), "logger: no log driver named 'asdf' is registered");
    }

    #[test]
    fn unknown_drivers_options_and_values_are_refused() {
        for (name, options, words) in [
            ("awslogs", &[][..], "no log driver named 'awslogs' is registered: skep does not have"),
            ("", &[("max-size", "big")], "invalid value for log-opt max-size: big"),
            ("", &[("max-file", "0")], "invalid value for log-opt max-file: 0"),
            ("", &[("colour", "red")], "unknown log opt 'colour' for json-file log driver"),
            ("", &[("compress", "perhaps")], "invalid value"),
            ("", &[("compress", "true"), ("max-size", "-1")], "compress cannot be true"),
            ("local", &[("mode", "fast")], "logging mode not supported: fast"),
            ("syslog", &[("max-size", "1m")], "unknown log opt 'max-size' for syslog log driver"),
        ] {
            let error = Settings::read(Some(&driver(name, options))).unwrap_err();
            assert!(error.to_string().contains(words), "{error}");
        }
    }

    #[test]
    fn the_nodes_default_applies_as_in_docker() {
        let default = driver("syslog", &[("tag", "a"), ("syslog-facility", "mail")]);
        assert_eq!(with_default(None, None), None);
        assert_eq!(with_default(None, Some(&default)), Some(default.clone()));
        assert_eq!(
            with_default(Some(driver("syslog", &[("tag", "b")])), Some(&default)),
            Some(driver("syslog", &[("tag", "b"), ("syslog-facility", "mail")]))
        );
        let other = driver("json-file", &[]);
        assert_eq!(with_default(Some(other.clone()), Some(&default)), Some(other));
    }

    #[test]
    fn fluentd_has_time_limits() {
        let patience =
            |options| Settings::read(Some(&driver("fluentd", options))).unwrap().receiver.unwrap().patience();
        assert_eq!(patience(&[("fluentd-write-timeout", "2s"), ("fluentd-read-timeout", "1s")]).as_secs(), 3);
        assert_eq!(patience(&[("fluentd-write-timeout", "0")]).as_secs(), 30);
    }
}
