//! Options of networks whose containers share a link of the node (`docker network create -d macvlan -o`).

use std::collections::BTreeMap;

use skep_backend::EngineError;
use skep_proto::model::network::{IpvlanFlag, IpvlanMode, MacvlanMode, SharingMode};

use skep_runner::network::Sharing;

/// Reads the options of the driver `macvlan` or `ipvlan`. Unknown ones are ignored, as Docker does.
///
/// # Errors
/// [`EngineError::Invalid`] with Docker's messages, [`EngineError::Unsupported`] for another driver.
pub fn read(driver: &str, options: &BTreeMap<String, String>) -> Result<Sharing, EngineError> {
    let option = |key: &str| options.get(key).map(String::as_str).unwrap_or_default();
    let invalid = |text: String| Err(EngineError::Invalid(text));
    let mode = match driver {
        "macvlan" => SharingMode::Macvlan(match option("macvlan_mode") {
            "" | "bridge" => MacvlanMode::Bridge,
            "private" => MacvlanMode::Private,
            "vepa" => MacvlanMode::Vepa,
            "passthru" => MacvlanMode::Passthru,
            other => {
                let default = "'bridge' mode is the macvlan driver default";
                return invalid(format!("requested macvlan mode '{other}' is not valid, {default}"));
            }
        }),
        "ipvlan" => {
            let mode = match option("ipvlan_mode") {
                "" | "l2" => IpvlanMode::L2,
                "l3" => IpvlanMode::L3,
                "l3s" => IpvlanMode::L3s,
                other => {
                    let default = "'l2' mode is the ipvlan driver default";
                    return invalid(format!("requested ipvlan mode '{other}' is not valid, {default}"));
                }
            };
            let flag = match option("ipvlan_flag") {
                "" | "bridge" => IpvlanFlag::Bridge,
                "private" => IpvlanFlag::Private,
                "vepa" => IpvlanFlag::Vepa,
                other => {
                    let default = "'bridge' is the ipvlan driver default";
                    return invalid(format!("requested ipvlan flag '{other}' is not valid, {default}"));
                }
            };
            SharingMode::Ipvlan(mode, flag)
        }
        other => return Err(EngineError::Unsupported(format!("a network of this node with the driver {other}"))),
    };
    Ok(Sharing { parent: Some(option("parent").to_owned()).filter(|parent| !parent.is_empty()), mode })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn asked(driver: &str, pairs: &[(&str, &str)]) -> Result<Sharing, String> {
        let options = pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
        read(driver, &options).map_err(|error| error.to_string())
    }

    #[test]
    fn modes_have_dockers_names_and_defaults() {
        let parent = Some("eth0.50".to_owned());
        let mode = SharingMode::Macvlan(MacvlanMode::Bridge);
        assert_eq!(asked("macvlan", &[("parent", "eth0.50")]), Ok(Sharing { parent, mode }));
        let mode = SharingMode::Ipvlan(IpvlanMode::L3s, IpvlanFlag::Private);
        let options = [("ipvlan_mode", "l3s"), ("ipvlan_flag", "private")];
        assert_eq!(asked("ipvlan", &options), Ok(Sharing { parent: None, mode }));
        let refused = asked("macvlan", &[("macvlan_mode", "l2")]).unwrap_err();
        assert_eq!(refused, "requested macvlan mode 'l2' is not valid, 'bridge' mode is the macvlan driver default");
        assert!(asked("ipvlan", &[("ipvlan_mode", "l4")]).is_err() && asked("weave", &[]).is_err());
    }
}
