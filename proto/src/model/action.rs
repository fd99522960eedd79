//! Changes that an operator makes with one command. The dashboard makes them, too, and shows the command.

use serde::{Deserialize, Serialize};

use super::Availability;
use crate::command_line::quote;

/// A change of a service or node, which are given by name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Action {
    Scale {
        service: String,
        replicas: u64,
    },
    SetImage {
        service: String,
        image: String,
    },
    /// Replaces all tasks without another change.
    Restart {
        service: String,
    },
    /// Returns to the previous spec.
    Rollback {
        service: String,
    },
    Remove {
        service: String,
    },
    SetAvailability {
        node: String,
        #[serde(with = "availability")]
        availability: Availability,
    },
}

impl Action {
    /// The command that makes the same change.
    pub fn command(&self) -> String {
        match self {
            Self::Scale { service, replicas } => scale(service, &replicas.to_string()),
            Self::SetImage { service, image } => set_image(service, &quote(image)),
            Self::Restart { service } => format!("skep service update --force {}", quote(service)),
            Self::Rollback { service } => format!("skep service rollback {}", quote(service)),
            Self::Remove { service } => format!("skep service rm {}", quote(service)),
            Self::SetAvailability { node, availability } => {
                format!("skep node update --availability {} {}", availability.as_str(), quote(node))
            }
        }
    }

    /// The command with `{NAME}` in place of the value that a form asks for.
    pub fn template(&self) -> String {
        match self {
            Self::Scale { service, .. } => scale(service, "{replicas}"),
            Self::SetImage { service, .. } => set_image(service, "{image}"),
            Self::Restart { .. } | Self::Rollback { .. } | Self::Remove { .. } | Self::SetAvailability { .. } => {
                self.command()
            }
        }
    }
}

fn scale(service: &str, replicas: &str) -> String {
    format!("skep service scale {}={replicas}", quote(service))
}

fn set_image(service: &str, image: &str) -> String {
    format!("skep service update --image {image} {}", quote(service))
}

mod availability {
    use serde::{Deserialize, Deserializer, Serializer, de::Error};

    use super::Availability;

    pub fn serialize<S: Serializer>(availability: &Availability, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(availability.as_str())
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Availability, D::Error> {
        let word = String::deserialize(deserializer)?;
        Availability::parse(&word).ok_or_else(|| D::Error::custom(format!("{word} is no availability of a node")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_quotes_what_a_shell_would_interpret() {
        let image = |image: &str| Action::SetImage { service: "web".into(), image: image.into() }.command();
        assert_eq!(image("nginx:1.29@sha256:ab"), "skep service update --image nginx:1.29@sha256:ab web");
        assert_eq!(image("a'b; rm x"), r"skep service update --image 'a'\''b; rm x' web");
        assert_eq!(quote(""), "''");
    }

    #[test]
    fn a_template_names_the_field_of_the_form() {
        let scale = Action::Scale { service: "web".into(), replicas: 3 };
        assert_eq!(
            (scale.command().as_str(), scale.template().as_str()),
            ("skep service scale web=3", "skep service scale web={replicas}")
        );
    }
}
