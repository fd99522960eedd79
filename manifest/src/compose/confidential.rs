//! Marks the labels that have the value of a stored variable, so that viewers do not see them.

use skep_proto::labels::CONFIDENTIAL_LABEL;
use skep_proto::model::Labels;
use skep_proto::model::stack::variables::concealed;
use skep_proto::settings::is_reserved;

use super::interpolate::Variables;
use crate::stack::StackService;

/// `stored` are the stored variables that the files refer to.
pub fn mark(services: &mut [StackService], stored: &Variables) {
    if stored.is_empty() {
        return;
    }
    for StackService { spec, .. } in services {
        mark_labels(&mut spec.annotations.labels, stored);
        for container in &mut spec.task.containers {
            mark_labels(&mut container.labels, stored);
        }
    }
}

fn mark_labels(labels: &mut Labels, stored: &Variables) {
    // Settings such as the host of a route are shown in other places too.
    let is_of_user = |key: &str| !is_reserved(key) && !key.starts_with("com.docker.");
    let with_values = labels.iter().filter(|(key, value)| is_of_user(key) && concealed(value, stored) != **value);
    let mut keys: Vec<&str> = with_values.map(|(key, _)| key.as_str()).collect();
    if keys.is_empty() {
        return;
    }
    keys.extend(labels.get(CONFIDENTIAL_LABEL).map(String::as_str));
    labels.insert(CONFIDENTIAL_LABEL.to_owned(), keys.join(","));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fake::{self, FakeDisk};
    use crate::reader::Options;

    fn read(file: &str) -> Result<crate::Stack, crate::Problems> {
        let stored = [("KEY".to_owned(), "hunter4711".to_owned())].into();
        fake::read(&[("f", file)], &Options { stored, ..fake::options() }, &FakeDisk::default())
    }

    #[test]
    fn a_label_with_a_stored_value_is_marked() {
        let file = "services: {web: {image: x, labels: {a: 'user:${KEY}', b: plain}, deploy: {labels: {c: $KEY}}}}";
        let stack = read(file).unwrap();
        let spec = &stack.parts.services[0].spec;
        assert_eq!(spec.task.containers[0].labels[CONFIDENTIAL_LABEL], "a");
        assert_eq!(spec.annotations.labels[CONFIDENTIAL_LABEL], "c");
    }

    #[test]
    fn a_problem_does_not_show_a_stored_value() {
        let error = read("services: {web: {image: x, stop_grace_period: $KEY}}").unwrap_err().to_string();
        assert!(error.contains("not \"${KEY}\"") && !error.contains("hunter"), "{error}");
    }
}
