//! What a log says of its container: the tag, and the labels and environment variables that its options select. Pure.

use std::collections::BTreeMap;

use regex::Regex;
use skep_proto::model::container::Driver;
use skep_proto::model::{Labels, Timestamp};

use super::tag;

/// Limit on the attributes of a log in bytes: they are part of each line.
const MAX_ATTRIBUTES: usize = 64 * 1024;

/// The container whose lines are logged.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Subject {
    /// 64 hexadecimal digits.
    pub id: String,
    pub name: String,
    pub image_name: String,
    /// `sha256:…`.
    pub image_id: String,
    /// Program and arguments, joined by blanks.
    pub command: String,
    pub created_at: Timestamp,
    /// `NAME=VALUE`.
    pub env: Vec<String>,
    /// Labels of image and container.
    pub labels: Labels,
}

impl Subject {
    pub fn short_id(&self) -> String {
        self.id.chars().take(12).collect()
    }

    /// The labels and environment variables that the options select.
    ///
    /// # Errors
    /// An invalid regular expression, or too many bytes.
    pub fn selected(&self, driver: &Driver) -> Result<BTreeMap<String, String>, String> {
        let env: BTreeMap<String, String> =
            self.env.iter().filter_map(|pair| pair.split_once('=')).map(|(k, v)| (k.into(), v.into())).collect();
        let mut selected = BTreeMap::new();
        for (option, all) in [("labels", &self.labels), ("env", &env)] {
            let names = driver.options.get(option).map(|names| names.split(',').collect::<Vec<_>>());
            let names = names.unwrap_or_default();
            let pattern = match driver.options.get(&format!("{option}-regex")).filter(|text| !text.is_empty()) {
                Some(text) => Some(Regex::new(text).map_err(|e| format!("invalid log-opt {option}-regex: {e}"))?),
                None => None,
            };
            let is_wanted =
                |name: &str| names.contains(&name) || pattern.as_ref().is_some_and(|pattern| pattern.is_match(name));
            selected.extend(all.iter().filter(|(name, _)| is_wanted(name)).map(|(k, v)| (k.clone(), v.clone())));
        }
        let bytes: usize = selected.iter().map(|(k, v)| k.len() + v.len()).sum();
        if bytes > MAX_ATTRIBUTES {
            return Err(format!(
                "the labels and environment variables of the log options have {bytes} bytes; each line may have \
                 {MAX_ATTRIBUTES}"
            ));
        }
        Ok(selected)
    }

    /// The attributes of each entry in the log files: what is selected, and the tag if one is given.
    ///
    /// # Errors
    /// As [`Self::selected`], and for an invalid tag.
    pub fn attributes(&self, driver: Option<&Driver>) -> Result<BTreeMap<String, String>, String> {
        let Some(driver) = driver.filter(|driver| driver.name != "none") else { return Ok(BTreeMap::new()) };
        let mut attributes = self.selected(driver)?;
        if let Some(text) = driver.options.get("tag").filter(|text| !text.is_empty()) {
            attributes.insert("tag".to_owned(), tag::expand(text, self)?);
        }
        Ok(attributes)
    }

    /// The tag for a receiver.
    ///
    /// # Errors
    /// As `tag::expand`.
    pub fn tag(&self, driver: &Driver) -> Result<String, String> {
        let given = driver.options.get("tag").filter(|text| !text.is_empty());
        tag::expand(given.map_or(tag::DEFAULT, String::as_str), self)
    }

    #[cfg(test)]
    pub fn fixture() -> Self {
        let pairs = [("team", "blue"), ("tier", "front"), ("other", "x")];
        Self {
            id: "a".repeat(64),
            name: "web".into(),
            image_name: "nginx:1".into(),
            image_id: format!("sha256:{}", "b".repeat(64)),
            command: "nginx -g x".into(),
            created_at: Timestamp(1_700_000_000_000),
            env: vec!["LANG=C".into(), "MODE=fast=1".into()],
            labels: pairs.map(|(k, v)| (k.to_owned(), v.to_owned())).into(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn attributes(options: &[(&str, &str)]) -> Result<Vec<String>, String> {
        let options = options.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect();
        let found = Subject::fixture().attributes(Some(&Driver { name: "json-file".into(), options }))?;
        Ok(found.into_iter().map(|(k, v)| format!("{k}={v}")).collect())
    }

    #[test]
    fn options_select_labels_and_variables() {
        assert_eq!(attributes(&[]).unwrap(), Vec::<String>::new());
        assert_eq!(attributes(&[("labels", "team,none"), ("env", "MODE")]).unwrap(), ["MODE=fast=1", "team=blue"]);
        let by_regex = [("labels-regex", "^t"), ("env-regex", "LAN."), ("tag", "{{.Name}}")];
        assert_eq!(attributes(&by_regex).unwrap(), ["LANG=C", "tag=web", "team=blue", "tier=front"]);
        assert!(attributes(&[("labels-regex", "(")]).is_err());
    }
}
