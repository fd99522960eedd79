//! Actions as the fields of an HTML form, both ways.

use std::collections::HashMap;

use skep_proto::model::Availability;
use skep_proto::model::action::Action;
use skep_proto::model::validate;

/// The fields that describe an action completely.
pub fn fields(action: &Action) -> Vec<(&'static str, String)> {
    let named = |what: &str, service: &String| vec![("do", what.to_owned()), ("service", service.clone())];
    match action {
        Action::Scale { service, replicas } => {
            [named("scale", service), vec![("replicas", replicas.to_string())]].concat()
        }
        Action::SetImage { service, image } => [named("image", service), vec![("image", image.clone())]].concat(),
        Action::Restart { service } => named("restart", service),
        Action::Rollback { service } => named("rollback", service),
        Action::Remove { service } => named("remove", service),
        Action::SetAvailability { node, availability } => vec![
            ("do", "availability".to_owned()),
            ("node", node.clone()),
            ("availability", availability.as_str().to_owned()),
        ],
    }
}

/// The field that the user fills in.
pub fn asked(action: &Action) -> Option<&'static str> {
    match action {
        Action::Scale { .. } => Some("replicas"),
        Action::SetImage { .. } => Some("image"),
        Action::Restart { .. } | Action::Rollback { .. } | Action::Remove { .. } | Action::SetAvailability { .. } => {
            None
        }
    }
}

/// # Errors
/// Which field is missing or wrong.
pub fn read(form: &HashMap<String, String>) -> Result<Action, String> {
    let get = |key: &str| form.get(key).cloned().ok_or_else(|| format!("the field {key} is missing"));
    let service = || get("service");
    Ok(match get("do")?.as_str() {
        "scale" => {
            let replicas = get("replicas")?;
            let replicas = replicas.trim().parse().map_err(|_| format!("{replicas:?} is not a number of tasks"))?;
            Action::Scale { service: service()?, replicas }
        }
        "image" => {
            let image = get("image")?.trim().to_owned();
            validate::image_reference(&image).map_err(|_| format!("{image:?} is not an image, like nginx:1.27"))?;
            Action::SetImage { service: service()?, image }
        }
        "restart" => Action::Restart { service: service()? },
        "rollback" => Action::Rollback { service: service()? },
        "remove" => Action::Remove { service: service()? },
        "availability" => {
            let word = get("availability")?;
            let availability = Availability::parse(&word).ok_or_else(|| format!("{word:?} is not an availability"))?;
            Action::SetAvailability { node: get("node")?, availability }
        }
        other => return Err(format!("{other:?} is not an action")),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_action_is_read_from_its_own_fields() {
        let service = || "web".to_owned();
        for action in [
            Action::Scale { service: service(), replicas: 3 },
            Action::SetImage { service: service(), image: "a:1".into() },
            Action::Restart { service: service() },
            Action::Rollback { service: service() },
            Action::Remove { service: service() },
            Action::SetAvailability { node: "m1".into(), availability: Availability::Drain },
        ] {
            let form = fields(&action).into_iter().map(|(k, v)| (k.to_owned(), v)).collect();
            assert_eq!(read(&form), Ok(action));
        }
        assert!(read(&HashMap::new()).is_err());
    }

    #[test]
    fn an_image_is_a_reference() {
        for image in ["", "a b", "a:1\nb", "\u{1b}[2J"] {
            let form = fields(&Action::SetImage { service: "web".into(), image: image.into() });
            assert!(read(&form.into_iter().map(|(k, v)| (k.to_owned(), v)).collect()).is_err(), "{image}");
        }
    }
}
